//! Create, CreateKeyPair and ReKey.

use crate::Tag;
use crate::attributes::table::DATE_TAGS;
use crate::attributes::table::{self, Access};
use crate::attributes::template::{new_object, with_owner_and_defaults};
use crate::attributes::{self, COMMON, Instance, OF_OBJECT, OF_PRIVATE_KEY, OF_PUBLIC_KEY, read_list};
use crate::failure::{Reason, Result, name_in_use};
use crate::message::Version;
use crate::object::key_block::PKCS1;
use crate::object::{self, object_type};
use crate::object::{Object, algorithm, identifier_item, is_unique_name, link};
use crate::operation::Call;
use crate::slot::Settings;
use crate::ttlv::Item;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, KeyState, ObjectClass, ObjectId,
};

use keyraft_protocol::{ApiError, Condition};

const REPLACEMENT_OBJECT_LINK: u32 = 0x106;
const REPLACED_OBJECT_LINK: u32 = 0x107;
/// The operator decides where objects are stored, so the masks are ignored.
pub(crate) const FIELDS: [Tag; 3] = [OF_OBJECT[0], OF_OBJECT[1], Tag::PROTECTION_STORAGE_MASKS];

impl Call<'_> {
    pub async fn create(&mut self) -> Result<Vec<Item>> {
        self.payload.allow_only(&[&[Tag::OBJECT_TYPE], &FIELDS[..]].concat())?;
        let class = object::class_of_type(self.payload.require(Tag::OBJECT_TYPE)?)?;
        let wrong_type = || {
            Reason::InvalidObjectType.because("Create makes symmetric keys: use CreateKeyPair or Register")
        };
        if class != ObjectClass::SecretKey {
            return Err(wrong_type());
        }
        let attributes = Tag::ATTRIBUTES.structure(read_list(self.payload, OF_OBJECT)?);
        let algorithm = algorithm::requested(&attributes)?;
        if algorithm.is_pair() {
            return Err(wrong_type());
        }
        let settings = self.settings().await?;
        let template = self.generated(class, algorithm, &attributes, settings)?;
        let id = self.create_one(&NewObject::Generated(algorithm), &template, settings, None).await?;
        Ok(vec![object_type(class), self.created(id)])
    }

    pub async fn create_key_pair(&mut self) -> Result<Vec<Item>> {
        let masks = [
            Tag::COMMON_PROTECTION_STORAGE_MASKS,
            Tag::PRIVATE_PROTECTION_STORAGE_MASKS,
            Tag::PUBLIC_PROTECTION_STORAGE_MASKS,
        ];
        self.payload.allow_only(&[&COMMON[..], &OF_PRIVATE_KEY, &OF_PUBLIC_KEY, &masks].concat())?;
        let common = read_list(self.payload, COMMON)?;
        let private = overriding(read_list(self.payload, OF_PRIVATE_KEY)?, &common);
        let public = overriding(read_list(self.payload, OF_PUBLIC_KEY)?, &common);
        let algorithm = algorithm::requested(&private)?;
        if !algorithm.is_pair() {
            return Err(
                Reason::InvalidField.because(format!("keys of type {algorithm} are no pairs: use Create"))
            );
        }
        let settings = self.settings().await?;
        let private = self.generated(ObjectClass::PrivateKey, algorithm, &private, settings)?;
        let mut public = self.generated(ObjectClass::PublicKey, algorithm, &public, settings)?;
        if settings.is_readable() {
            // It would inherit the private key's Name.
            public.entry(A::LABEL).or_insert(V::Bytes(Vec::new()));
        }
        let ids = self
            .create_objects(&NewObject::Generated(algorithm), [&private, &public], settings, None)
            .await?;
        *self.placeholder = ids.first().copied();
        let tags = [Tag::PRIVATE_KEY_UNIQUE_IDENTIFIER, Tag::PUBLIC_KEY_UNIQUE_IDENTIFIER];
        Ok(tags.into_iter().zip(ids).map(|(tag, id)| identifier_item(tag, id)).collect())
    }

    /// The template of a generated key.
    fn generated(
        &self,
        class: ObjectClass,
        key: KeyAlgorithm,
        attributes: &Item,
        settings: Settings,
    ) -> Result<Attributes> {
        let mut edit = new_object(class, Some(key), attributes.fields(), settings, self.now)?;
        if !settings.is_readable() || !class.is_resident() {
            return edit.finish();
        }
        // Only KMIP 2 prescribes a default format.
        if matches!(key, KeyAlgorithm::Rsa { .. })
            && self.version >= Version::V2_0
            && attributes.get(Tag::KEY_FORMAT_TYPE).is_none()
        {
            edit.store(Tag::KEY_FORMAT_TYPE.enumeration(PKCS1));
        }
        Ok(with_owner_and_defaults(&edit.finish()?))
    }

    /// The new key gets the Name before the old one loses it, so Locate always finds one.
    pub async fn rekey(&mut self) -> Result<Vec<Item>> {
        let id = self.object_id(&[&[Tag::OFFSET], &FIELDS[..]].concat());
        *self.placeholder = None;
        let (id, settings) = (id?, self.settings().await?);
        let old = self.read(id).await?;
        let (algorithm, template) = self.replacement(&old, settings)?;
        if old.row.bytes(A::OWNER).is_some() && !old.flag(A::EXTRACTABLE) {
            // Another client's key looks like this, and then this fails. Its owner could not fetch the new key.
            self.objects.fetch(id).await?;
        }
        // The old key may be protected. A client could fetch the new one by its Name before it is deleted again.
        self.change(id, settings, &|_, _| Ok(())).await?;
        let (new, is_ours) =
            match self.create_one(&NewObject::Generated(algorithm), &template, settings, Some(id)).await {
                Err(failure) if failure.reason == Reason::NonUniqueNameAttribute => {
                    (self.unfinished_replacement(&old).await?.ok_or(failure)?, false)
                }
                created => (created?, true),
            };
        let to_new = link(REPLACEMENT_OBJECT_LINK, new);
        let handed_over = self
            .change(id, settings, &|old, edit| {
                if old.row.bytes(A::LABEL).is_some() {
                    edit.delete(&Tag::NAME.to_string(), &Instance::All)?;
                }
                if !old.stored.fields().contains(&to_new) {
                    edit.add(&to_new)?;
                }
                Ok(())
            })
            .await;
        // The Link may exceed a quota, for example.
        if is_ours && handed_over.as_ref().is_err_and(|failure| !failure.is_transient) {
            self.objects.delete(new).await?;
        }
        handed_over.map(|()| vec![self.created(new)])
    }

    /// The type and the template of the key that replaces `old`.
    fn replacement(&self, old: &Object, settings: Settings) -> Result<(KeyAlgorithm, Attributes)> {
        let Some(algorithm) = old.row.algorithm.filter(|key| !key.is_pair()) else {
            return Err(
                Reason::IllegalObjectType.because(format!("object {} is no symmetric key", old.row.object))
            );
        };
        let (given, offset) =
            (read_list(self.payload, OF_OBJECT)?, self.payload.optional(Tag::OFFSET, Item::interval)?);
        if offset.is_some() && given.iter().any(|item| DATE_TAGS.contains(&item.tag)) {
            return Err(Reason::InvalidMessage.because("ReKey takes an Offset or dates, not both"));
        }
        let attributes = overriding(given, &inherited(old, offset, self.now));
        let mut edit = new_object(old.row.class, Some(algorithm), attributes.fields(), settings, self.now)?;
        edit.add(&link(REPLACED_OBJECT_LINK, old.row.object))?;
        let mut template = edit.finish()?;
        let is_restriction =
            |a: &A| matches!(*a, A::WRAP_WITH_TRUSTED | A::ALLOWED_MECHANISMS) || A::TEMPLATES.contains(a);
        template.extend(
            old.row.attributes.iter().filter(|(a, _)| is_restriction(a)).map(|(a, v)| (*a, v.clone())),
        );
        let has_owner = old.row.bytes(A::OWNER).is_some();
        Ok((algorithm, if has_owner { with_owner_and_defaults(&template) } else { template }))
    }

    /// The key of an earlier ReKey that was interrupted while both keys had the Name.
    async fn unfinished_replacement(&self, old: &Object) -> Result<Option<ObjectId>> {
        let Some(name) = old.row.bytes(A::LABEL) else { return Ok(None) };
        let (mut found, _) = self.objects.find(&[(A::LABEL, V::Bytes(name.to_vec()))].into(), None).await?;
        let Some(newest) = found.pop() else { return Ok(None) };
        let to_old = link(REPLACED_OBJECT_LINK, old.row.object);
        Ok(self.read(newest).await?.stored.fields().contains(&to_old).then_some(newest))
    }

    pub fn created(&mut self, id: ObjectId) -> Item {
        *self.placeholder = Some(id);
        identifier_item(Tag::UNIQUE_IDENTIFIER, id)
    }

    pub async fn create_one(
        &self,
        object: &NewObject,
        template: &Attributes,
        settings: Settings,
        replaced: Option<ObjectId>,
    ) -> Result<ObjectId> {
        let ids = self.create_objects(object, [template, &Attributes::new()], settings, replaced).await?;
        Ok(*ids.first().ok_or_else(ApiError::unexpected_answer)?)
    }

    /// The second template is that of a generated public key.
    async fn create_objects(
        &self,
        object: &NewObject,
        templates: [&Attributes; 2],
        settings: Settings,
        replaced: Option<ObjectId>,
    ) -> Result<Vec<ObjectId>> {
        let unique = |template: &&Attributes| match template.get(&A::LABEL) {
            Some(V::Bytes(name)) if is_unique_name(name, settings.keys) => Some((A::LABEL, name.clone())),
            _ => None,
        };
        let condition = Condition {
            unused: templates.iter().filter_map(unique).collect(),
            except: replaced.into_iter().collect(),
        };
        let [template, public] = templates;
        if condition.unused.is_empty() {
            return Ok(self.objects.create_exactly(object, template, public).await?);
        }
        self.objects.create_exactly_if(object, template, public, &condition).await?.ok_or_else(name_in_use)
    }
}

/// `own`, and those of `others` whose names it lacks.
pub(crate) fn overriding(own: Vec<Item>, others: &[Item]) -> Item {
    let names: Vec<String> = own.iter().map(attributes::name).collect();
    let others = others.iter().filter(|attribute| !names.contains(&attributes::name(attribute)));
    Tag::ATTRIBUTES.structure(own.into_iter().chain(others.cloned()))
}

/// The attributes that ReKey copies. With an offset, all dates move as far as the Activation Date does.
fn inherited(old: &Object, offset: Option<u32>, now: i64) -> Vec<Item> {
    let activated = old.date(Tag::ACTIVATION_DATE).or((old.state(now) == KeyState::Active).then_some(now));
    let activation = offset.map(|offset| now + i64::from(offset)).or(activated);
    let shift = activation.zip(activated).map_or(0, |(new, old)| new.saturating_sub(old));
    let copy = |item: Item| match item.tag {
        Tag::ACTIVATION_DATE
        | Tag::ORIGINAL_CREATION_DATE
        | Tag::RANDOM_NUMBER_GENERATOR
        | Tag::FRESH
        | Tag::LINK => None,
        // The date of a revocation was no plan.
        Tag::DEACTIVATION_DATE
            if old.stored.get(Tag::REVOCATION_REASON).is_some() && item.date().ok()? <= now =>
        {
            None
        }
        Tag::CRYPTOGRAPHIC_ALGORITHM => old.stored.get(item.tag).cloned(),
        tag if DATE_TAGS.contains(&tag) => Some(tag.date(item.date().ok()?.saturating_add(shift))),
        _ => table::check(&item).is_ok_and(|access| access != Access::Server).then_some(item),
    };
    old.attributes(now)
        .into_iter()
        .filter_map(copy)
        .chain(activation.map(|date| Tag::ACTIVATION_DATE.date(date)))
        .collect()
}
