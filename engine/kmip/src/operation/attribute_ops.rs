//! The operations that read and change attributes.

use crate::Tag;
use crate::attributes::edit::Edit;
use crate::attributes::table::exists_in;
use crate::attributes::{self, GAP, Instance, table};
use crate::failure::{Failure, Reason, Result, name_in_use};
use crate::message::Version;
use crate::object::{self, Object, identifier_item, link};
use crate::operation::Call;
use crate::slot::Settings;
use crate::ttlv::{Item, Value};
use cryptoki_sys::{CKR_ATTRIBUTE_READ_ONLY, CKR_TEMPLATE_INCONSISTENT};
use keyraft_client::objects::pair;
use keyraft_core::domain::ObjectId;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};
use std::collections::BTreeSet;

/// Attempts to change an object that other connections change too. One of them wins each round.
const KMIP_CHANGE_TRIES: u32 = 64;

/// True for what PyKMIP cannot decode in some release. It would lose the whole response.
fn breaks_pykmip(tag: Tag, version: Version) -> bool {
    match tag {
        Tag::LINK
        | Tag::REVOCATION_REASON
        | Tag::EXTRACTABLE
        | Tag::ALWAYS_SENSITIVE
        | Tag::NEVER_EXTRACTABLE
        | Tag::ORIGINAL_CREATION_DATE
        | Tag::RANDOM_NUMBER_GENERATOR
        | Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS
        | Tag::SHORT_UNIQUE_IDENTIFIER
        | Tag::KEY_FORMAT_TYPE
        | Tag::PROTECTION_STORAGE_MASK
        | Tag::OPAQUE_DATA_TYPE => true,
        Tag::CERTIFICATE_TYPE => version == Version::V2_0,
        Tag::DIGEST => version == Version(1, 0),
        _ => table::is_part(tag),
    }
}

/// Keeps the attributes with these names, in their order.
fn keep_named(all: &mut Vec<Item>, names: &[String]) {
    all.retain(|item| names.contains(&attributes::name(item)));
    all.sort_by_cached_key(|item| {
        let own = attributes::name(item);
        names.iter().position(|name| *name == own)
    });
}

impl Call<'_> {
    pub async fn get_attributes(&self) -> Result<Vec<Item>> {
        let id = self.object_id(&[Tag::ATTRIBUTE_NAME, Tag::ATTRIBUTE_REFERENCE])?;
        let names = attributes::requested_names(self.payload)?;
        let all = match self.read(id).await {
            Ok(object) => self.requested_attributes(&object, &names).await?,
            Err(failure) => self.attributes_if_destroyed(id, failure, &names)?,
        };
        Ok([identifier_item(Tag::UNIQUE_IDENTIFIER, id)]
            .into_iter()
            .chain(attributes::write_list(self.version, all))
            .collect())
    }

    fn attributes_if_destroyed(&self, id: ObjectId, failure: Failure, names: &[String]) -> Result<Vec<Item>> {
        let tombstone = failure.tombstone.filter(|_| object::is_answered(names, self.version));
        let mut all = object::attributes(id, tombstone.ok_or(failure)?);
        if !names.is_empty() {
            keep_named(&mut all, names);
        }
        Ok(all)
    }

    async fn requested_attributes(&self, object: &Object, names: &[String]) -> Result<Vec<Item>> {
        // PyKMIP lacks KMIP 2.1, and cannot read an object to which a client has given one of these anyway.
        let given = [Tag::ALTERNATIVE_NAME, Tag::USAGE_LIMITS, Tag::DESCRIPTION, Tag::COMMENT];
        let is_returned = |tag: &Tag| object.stored.get(*tag).is_some() && exists_in(*tag, self.version);
        let is_complete = self.version > Version::V2_0 || given.iter().any(is_returned);
        let mut all = object.attributes(self.now);
        if names.is_empty() {
            if is_complete {
                all.extend(self.link_within_pair(object).await.unwrap_or_default());
            }
            all.retain(|item| {
                exists_in(item.tag, self.version) && (is_complete || !breaks_pykmip(item.tag, self.version))
            });
        } else {
            if names.contains(&Tag::LINK.to_string()) {
                all.extend(self.link_within_pair(object).await?);
            }
            keep_named(&mut all, names);
        }
        if let Some(at) = all.iter().position(|item| *item == Tag::DIGEST.structure([])) {
            let digest = match self.objects.fetch(object.row.object).await {
                // The other attributes do not depend on a token that hashes keys.
                Err(error)
                    if object.has_token_digest()
                        && (names.is_empty() || error.retry_advice() == RetryAdvice::Fail) =>
                {
                    None
                }
                row => Object::new(row?).known_digest(),
            };
            all.splice(at..=at, digest);
        }
        for item in all.iter_mut().filter(|item| item.tag == Tag::DIGEST && self.version == Version(1, 0)) {
            item.value = Value::Structure(
                item.fields().iter().filter(|field| field.tag != Tag::KEY_FORMAT_TYPE).cloned().collect(),
            );
        }
        Ok(all)
    }

    pub async fn get_attribute_list(&self) -> Result<Vec<Item>> {
        let (id, mut seen) = (self.object_id(&[])?, BTreeSet::new());
        let mut all = match self.read(id).await {
            Ok(object) => {
                let link = self.link_within_pair(&object).await?;
                object.attributes(self.now).into_iter().chain(link).collect()
            }
            Err(failure) => self.attributes_if_destroyed(id, failure, &[])?,
        };
        all.retain(|item| {
            item.tag != GAP && exists_in(item.tag, self.version) && seen.insert(attributes::name(item))
        });
        Ok([identifier_item(Tag::UNIQUE_IDENTIFIER, id)]
            .into_iter()
            .chain(all.iter().map(|item| attributes::reference(self.version, item)))
            .collect())
    }

    /// A stored link takes precedence.
    pub async fn link_within_pair(&self, key: &Object) -> Result<Option<Item>> {
        let Some(link_type) = key.missing_pair_link() else { return Ok(None) };
        Ok(self.other_half(key).await?.map(|id| link(link_type, id)))
    }

    pub async fn other_half(&self, key: &Object) -> Result<Option<ObjectId>> {
        let Some(template) = key.other_half_template() else { return Ok(None) };
        let half = match self.objects.find(&template, None).await?.0[..] {
            [] => None,
            [only] => Some(only),
            // The key was registered more than once, and a client destroys what the link names.
            _ => {
                let (rows, _) = self.objects.list(&template, usize::MAX).await?;
                pair::other_half(&key.row, &rows).map(|half| half.object)
            }
        };
        Ok(half)
    }

    pub async fn add_attribute(&self) -> Result<Vec<Item>> {
        self.write_attribute(&[], &Edit::add).await
    }

    pub async fn set_attribute(&self) -> Result<Vec<Item>> {
        self.write_attribute(&[], &Edit::set).await
    }

    pub async fn modify_attribute(&self) -> Result<Vec<Item>> {
        let which = Instance::read(self.version, self.payload.get(Tag::ATTRIBUTE).unwrap_or(self.payload))?;
        let modified =
            self.write_attribute(&[Tag::CURRENT_ATTRIBUTE], &|edit, new| edit.modify(new, &which)).await;
        modified.map_err(|failure| match failure.reason {
            Reason::AttributeNotFound if self.version < Version::V2_0 => {
                Reason::InvalidField.because(failure.message)
            }
            _ => failure,
        })
    }

    async fn write_attribute(
        &self,
        fields: &[Tag],
        write: &(dyn Fn(&mut Edit, &Item) -> Result<usize> + Sync),
    ) -> Result<Vec<Item>> {
        let is_old = self.version < Version::V2_0;
        let field = self.payload.require(if is_old { Tag::ATTRIBUTE } else { Tag::NEW_ATTRIBUTE })?;
        let attribute = if is_old { attributes::read_named(field) } else { attributes::read_wrapped(field) }?;
        let id = self.object_id(&[&[field.tag], fields].concat())?;
        let index = self.change(id, self.settings().await?, &|_, edit| write(edit, &attribute)).await?;
        Ok(self.changed(id, &[(index, attribute)]))
    }

    pub async fn delete_attribute(&self) -> Result<Vec<Item>> {
        let id = self.object_id(match self.version < Version::V2_0 {
            true => &[Tag::ATTRIBUTE_NAME, Tag::ATTRIBUTE_INDEX],
            false => &[Tag::CURRENT_ATTRIBUTE, Tag::ATTRIBUTE_REFERENCE],
        })?;
        let which = Instance::read(self.version, self.payload)?;
        let name = match (&which, &attributes::requested_names(self.payload)?[..]) {
            (Instance::Value(current), _) => attributes::name(current),
            (_, [name]) => name.clone(),
            _ => return Err(Reason::InvalidField.because("DeleteAttribute must name one attribute")),
        };
        let deleted = self.change(id, self.settings().await?, &|_, edit| edit.delete(&name, &which)).await?;
        Ok(self.changed(id, &deleted))
    }

    /// Only KMIP 1 repeats the attribute in the response.
    fn changed(&self, id: ObjectId, instances: &[(usize, Item)]) -> Vec<Item> {
        let repeated = instances.iter().filter(|_| self.version < Version::V2_0);
        let repeated = repeated.map(|(index, item)| attributes::write_named(item, *index));
        [identifier_item(Tag::UNIQUE_IDENTIFIER, id)].into_iter().chain(repeated).collect()
    }

    /// Reads, edits and writes an object, and starts again if another change came first.
    pub async fn change<T>(
        &self,
        id: ObjectId,
        mut settings: Settings,
        apply: &(dyn Fn(&Object, &mut Edit) -> Result<T> + Sync),
    ) -> Result<T> {
        let mut object = self.read(id).await?;
        for _ in 0..KMIP_CHANGE_TRIES {
            let mut edit = Edit::of(&object, settings, self.now);
            let result = apply(&object, &mut edit)?;
            let refusal = match self.objects.set_attributes(id, &edit.finish()?).await {
                Ok(()) => return Ok(result),
                Err(error) if error.ckr() == CKR_ATTRIBUTE_READ_ONLY => error,
                Err(error) if error.ckr() == CKR_TEMPLATE_INCONSISTENT => return Err(name_in_use()),
                Err(error) => return Err(error.into()),
            };
            // This waits until the member has applied the change that came first.
            settings = self.settings().await?;
            let before = std::mem::replace(&mut object, self.read(id).await?);
            if before.row.attributes == object.row.attributes {
                return Err(refusal.into());
            }
        }
        Err(ApiError::new(FailureKind::Busy, format!("object {id} keeps changing: try again")).into())
    }
}
