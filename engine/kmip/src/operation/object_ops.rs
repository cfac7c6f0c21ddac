//! The operations that find and fetch objects, and those of their life cycle.

use crate::Tag;
use crate::attributes::edit::Edit;
use crate::attributes::usage;
use crate::failure::{Reason, Result};
use crate::message::Version;
use crate::object::key_block;
use crate::object::{Object, identifier_item};
use crate::operation::Call;
use crate::search::Search;
use crate::ttlv::{Item, Value};
use keyraft_client::objects::Found;
use keyraft_core::domain::{AttributeType as A, KeyState};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};
use std::time::Duration;

/// How long a Get waits for the change of the attribute Fresh.
const KMIP_FRESH_WAIT: Duration = Duration::from_secs(2);

impl Call<'_> {
    /// The member compares all attributes, so this is one call.
    pub async fn locate(&mut self) -> Result<Vec<Item>> {
        const ONLINE: i32 = 1;
        let payload = self.payload;
        payload.allow_only(&[
            Tag::MAXIMUM_ITEMS,
            Tag::OFFSET_ITEMS,
            Tag::STORAGE_STATUS_MASK,
            Tag::OBJECT_GROUP_MEMBER,
            Tag::ATTRIBUTE,
            Tag::ATTRIBUTES,
            Tag::TEMPLATE_ATTRIBUTE,
        ])?;
        // Nothing is archived, and destroyed objects are only known by their identifiers.
        if payload
            .optional(Tag::STORAGE_STATUS_MASK, Item::integer)?
            .is_some_and(|mask| mask != 0 && mask & ONLINE == 0)
        {
            return Ok(Vec::new());
        }
        let offset = payload.optional(Tag::OFFSET_ITEMS, Item::count)?;
        let maximum = payload.optional(Tag::MAXIMUM_ITEMS, Item::count)?.unwrap_or(usize::MAX);
        // Counting reads every match, which only clients that page or count wait for.
        let counts = self.version >= Version(1, 3) && (offset.is_some() || maximum == 0);
        let (offset, search) = (offset.unwrap_or(0), Search::read(payload)?);
        let needed = if counts { usize::MAX } else { offset.saturating_add(maximum) };
        let Found { objects: found, more, is_confirmed } = self.find_matches(&search, needed).await?;
        // A search for only a Name and an Object Type stops at the oldest matches, and the others at the newest.
        if more && (found.len() < needed || search.others.fields().is_empty()) {
            let text = format!("Locate finds at most {} objects: add further attributes", limits::FOUND_MAX);
            return Err(Reason::ResponseTooLarge.because(text));
        }
        let has_total = !more && (counts || self.version >= Version(1, 3) && maximum != usize::MAX);
        let total = found.len().try_into().ok().filter(|_| has_total).map(|n| Tag::LOCATED_ITEMS.integer(n));
        // KMIP returns the newest first.
        let found: Vec<_> = found.into_iter().rev().skip(offset).take(maximum).collect();
        // Clients take the result as complete, and ask no other server.
        if !is_confirmed && (found.is_empty() || !search.template.contains_key(&A::LABEL)) {
            let text = "no quorum of members is reachable, and this member may not know the newest objects";
            return Err(ApiError::new(FailureKind::NoQuorum, text).into());
        }
        *self.placeholder = found.first().copied().filter(|_| found.len() == 1);
        Ok(total
            .into_iter()
            .chain(found.iter().map(|id| identifier_item(Tag::UNIQUE_IDENTIFIER, *id)))
            .collect())
    }

    /// During an upgrade, a member that does not serve can pass the search to one that cannot compare KMIP's attributes.
    async fn find_matches(&self, search: &Search, needed: usize) -> Result<Found> {
        match self.objects.search(&search.to_template(needed, self.now), None).await {
            Err(failure) if failure.kind == FailureKind::Unsupported => {}
            found => return Ok(found?),
        }
        let candidates = self.objects.search(&search.template, None).await?;
        let mut objects = Vec::new();
        for object in self.objects.read_all(&candidates.objects).await?.into_iter().map(Object::new) {
            let mut attributes = object.attributes(self.now);
            if search.others.get(Tag::LINK).is_some() {
                attributes.extend(self.link_within_pair(&object).await?);
            }
            objects
                .extend(search.matches(&Tag::ATTRIBUTES.structure(attributes))?.then_some(object.row.object));
        }
        // These would be the oldest matches.
        objects.retain(|_| !candidates.more);
        Ok(Found { objects, ..candidates })
    }

    pub async fn get(&self) -> Result<Vec<Item>> {
        const NOT_WRAPPED: u32 = 1;
        let id = self.object_id(&[
            Tag::KEY_FORMAT_TYPE,
            Tag::KEY_WRAP_TYPE,
            Tag::KEY_COMPRESSION_TYPE,
            Tag::KEY_WRAPPING_SPECIFICATION,
        ])?;
        let format = self.payload.optional(Tag::KEY_FORMAT_TYPE, Item::enumeration)?;
        let object = self.read(id).await?;
        key_block::check_compression(&object, self.payload)?;
        let wrap_type = self.payload.optional(Tag::KEY_WRAP_TYPE, Item::enumeration)?;
        let registered = object.stored.get(Tag::KEY_WRAPPING_DATA).filter(|_| wrap_type != Some(NOT_WRAPPED));
        let value = match (self.payload.get(Tag::KEY_WRAPPING_SPECIFICATION), registered) {
            (Some(specification), _) => self.wrap(&object, format, specification).await?,
            (None, Some(data)) => self.wrap_as_registered(&object, format, data).await?,
            (None, None) => self.value_in_clear(&object, format).await?,
        };
        self.clear_fresh(&object).await;
        Ok(vec![object.object_type(), object.identifier(), value])
    }

    /// A database needs its key in time even if nothing can be changed, for example without a quorum.
    async fn clear_fresh(&self, object: &Object) {
        // Early releases have appended each new value, so the last one counts.
        if object.stored.fields().iter().rfind(|item| item.tag == Tag::FRESH)
            != Some(&Tag::FRESH.boolean(true))
        {
            return;
        }
        let slot = self.objects.requests();
        let change = async {
            let Some(settings) = slot.settings(Duration::ZERO).await else { return };
            let clear = |_: &Object, edit: &mut Edit| {
                edit.store(Tag::FRESH.boolean(false));
                Ok(())
            };
            let _ = self.change(object.row.object, settings, &clear).await;
        };
        slot.run_within(KMIP_FRESH_WAIT, Box::pin(change)).await;
    }

    pub async fn value_in_clear(&self, object: &Object, format: Option<u32>) -> Result<Item> {
        // This refuses the key. Fetching it would only make a token compute its Digest.
        if object.has_token_digest() {
            return key_block::write(object, format);
        }
        key_block::write(&Object::new(self.objects.fetch(object.row.object).await?), format)
    }

    /// Counts a use against the key's Usage Limits. Its result must be withheld if this fails.
    pub async fn charge_usage(&self, key: &Object, bytes: usize) -> Result<()> {
        if key.stored.get(Tag::USAGE_LIMITS).is_none() {
            return Ok(());
        }
        let charge = |key: &Object, edit: &mut Edit| {
            if let Some(limits) = key.stored.get(Tag::USAGE_LIMITS) {
                edit.store(usage::charge(limits, bytes)?);
            }
            Ok(())
        };
        self.change(key.row.object, self.settings().await?, &charge).await
    }

    /// After a refusal, the rest of the batch must not get the object.
    pub async fn check(&mut self) -> Result<Vec<Item>> {
        let object =
            self.object(&[Tag::USAGE_LIMITS_COUNT, Tag::CRYPTOGRAPHIC_USAGE_MASK, Tag::LEASE_TIME]).await;
        let (placeholder, object) = (self.placeholder.take(), object?);
        let count = self.payload.optional(Tag::USAGE_LIMITS_COUNT, Item::long_integer)?;
        if let Some((limits, count)) = object.stored.get(Tag::USAGE_LIMITS).zip(count) {
            usage::left_after(limits, count)?;
        }
        let wanted = self.payload.optional(Tag::CRYPTOGRAPHIC_USAGE_MASK, Item::integer)?.unwrap_or(0);
        let mask = usage::mask_of(&object).unwrap_or(0);
        if mask & wanted != wanted && mask & usage::UNRESTRICTED == 0 {
            let text = format!(
                "the Cryptographic Usage Mask of object {} lacks one of these uses",
                object.row.object
            );
            return Err(Reason::IncompatibleCryptographicUsageMask.because(text));
        }
        if self.payload.optional(Tag::LEASE_TIME, Item::interval)? > Some(limits::KMIP_LEASE_SECONDS) {
            return Err(Reason::PermissionDenied
                .because(format!("the Lease Time is {} seconds", limits::KMIP_LEASE_SECONDS)));
        }
        *self.placeholder = placeholder;
        Ok(vec![object.identifier()])
    }

    pub async fn obtain_lease(&self) -> Result<Vec<Item>> {
        let object = self.object(&[]).await?;
        if object.state(self.now) == KeyState::Compromised {
            return Err(
                Reason::PermissionDenied.because(format!("object {} is compromised", object.row.object))
            );
        }
        let changed = Tag::LAST_CHANGE_DATE.date(object.last_change(self.now).unwrap_or(self.now));
        Ok(vec![
            object.identifier(),
            Tag::LEASE_TIME.with(Value::Interval(limits::KMIP_LEASE_SECONDS)),
            changed,
        ])
    }

    pub async fn activate(&self) -> Result<Vec<Item>> {
        let activate = |object: &Object, edit: &mut Edit| edit.activate().map(|()| vec![object.identifier()]);
        self.change(self.object_id(&[])?, self.settings().await?, &activate).await
    }

    pub async fn revoke(&self) -> Result<Vec<Item>> {
        let id = self.object_id(&[Tag::REVOCATION_REASON, Tag::COMPROMISE_OCCURRENCE_DATE])?;
        let settings = self.settings().await?;
        match self.change(id, settings, &|_, edit| edit.revoke(self.payload)).await {
            // The reason and the date may not fit, for example because of a quota. That must not keep the key active.
            Err(failure) if !failure.is_transient => {
                let mut edit = Edit::of(&self.read(id).await?, settings, self.now);
                edit.revoke(self.payload)?;
                self.objects.set_attributes(id, &edit.state_only()).await.map_err(|_| failure)?;
            }
            result => result?,
        }
        Ok(vec![identifier_item(Tag::UNIQUE_IDENTIFIER, id)])
    }

    pub async fn destroy(&self) -> Result<Vec<Item>> {
        let object = self.object(&[]).await?;
        if object.state(self.now) == KeyState::Active {
            let text = format!("object {} is active: revoke it first", object.row.object);
            return Err(Reason::WrongKeyLifecycleState.because(text));
        }
        self.objects.delete(object.row.object).await?;
        Ok(vec![object.identifier()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot::Slot;
    use futures::FutureExt;
    use keyraft_client::objects::ObjectClient;
    use keyraft_core::domain::{Attributes, ObjectClass, ObjectId};
    use keyraft_protocol::ObjectRow;

    #[test]
    fn get_waits_for_a_silent_group_only_if_fresh_and_until_the_timer_ends() {
        let waits = |slot: &Slot, fresh: &[bool]| {
            let (class, attributes) = (ObjectClass::Data, Attributes::new());
            let row =
                ObjectRow { object: ObjectId(1), class, algorithm: None, attributes, warnings: Vec::new() };
            let stored = Tag::ATTRIBUTES.structure(fresh.iter().map(|flag| Tag::FRESH.boolean(*flag)));
            let (objects, payload) =
                (&ObjectClient::new(slot.clone(), 0), &Tag::REQUEST_PAYLOAD.structure([]));
            let call = Call { objects, version: Version::V1_4, now: 0, payload, placeholder: &mut None };
            call.clear_fresh(&Object { row, stored }).now_or_never().is_none()
        };
        let silent = Slot::new(|_| std::future::pending().boxed());
        assert!(waits(&silent, &[true]));
        assert!(!waits(&silent, &[true, false]));
        assert!(!waits(&silent.with_timer(|_| async {}.boxed()), &[true]));
    }
}
