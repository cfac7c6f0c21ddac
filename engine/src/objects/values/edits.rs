//! Makes the next envelope of a value, for a put or an edit. Runs at the primary.

use std::collections::BTreeMap;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Expiry, Feature,
    Generation, ObjectClass, Version, VersionState,
};
use keyraft_policy::key_uses::may_touch;
use keyraft_policy::names::Origin;
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, ValueEdit, ValuePut};
use keyraft_state::command::FIRST_VERSION;
use keyraft_state::{EditedValue, Hiding, NewObject, State, ValueStep};

use super::Values;
use super::index::Holder;
use super::patch::patched;
use super::versions::{Versions, no_versions_left};
use super::writes::CustomMetadata;
use crate::context::{internal, quoted_label};
use crate::objects::creation::plan::set_token_attributes;
use crate::virtual_slot::template::{self, ImportedObject};

/// A name that is written, in the state in which it was looked up.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub state: &'a State,
    pub name: &'a str,
    /// The objects with this name, the value first.
    pub holders: &'a [Holder],
    pub permit: &'a Permit<'a>,
    pub generation: Generation,
    pub now: UnixMillis,
}

impl Target<'_> {
    /// A delete or an expiry would either destroy objects that no listing has shown, or leave an earlier content as the
    /// value.
    pub fn check_may_remove(&self, record: &AttributeRecord) -> ApiResult<()> {
        if !self.holders.is_empty() {
            may_touch(&ObjectFlags::of(record), A::DESTROYABLE, self.permit)?;
        }
        match self.holders {
            // The log refuses a protected value, which deleting the others would not change.
            [value, other, ..] if !value.object.protected => {
                let text = format!(
                    "nothing was changed, because {} data objects have the name {}, and only object {} is the value: \
                     delete the others first, as with 'keyraft key delete id:{}'",
                    self.holders.len(),
                    quoted_label(self.name),
                    value.id(),
                    other.id()
                );
                Err(ApiError::new(FailureKind::Refused, text))
            }
            _ => Ok(()),
        }
    }
}

/// A value while it is changed.
struct Draft {
    record: AttributeRecord,
    versions: Versions,
    expiry: Expiry,
    /// What [`Draft::bytes`] was before.
    old_bytes: usize,
}

impl Draft {
    /// What the writers have chosen.
    fn bytes(&self) -> usize {
        let custom = self.versions.metadata.custom.iter().map(|(key, text)| key.len() + text.len());
        self.record.bytes(A::VALUE).len() + custom.sum::<usize>()
    }

    fn set_content(&mut self, data: &[u8]) {
        if let Some(V::Bytes(old)) = self.record.attributes.insert(A::VALUE, V::Bytes(data.to_vec())) {
            drop(zeroize::Zeroizing::new(old));
        }
    }

    fn check_condition(&self, has_condition: bool) -> ApiResult<()> {
        if self.versions.metadata.cas_required && !has_condition {
            let text = "check-and-set parameter required for this call: the value has cas_required, so name its version \
                        or its revision";
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        Ok(())
    }

    fn add_version(&mut self, data: &[u8], now: UnixMillis) -> ApiResult<()> {
        self.set_content(data);
        self.versions.add(now)
    }
}

impl Values {
    pub(super) async fn decide_put(
        &self,
        at: Target<'_>,
        put: &ValuePut,
        has_condition: bool,
    ) -> ApiResult<ValueStep> {
        let mut draft = Draft { expiry: put.expiry, ..self.draft(at)? };
        draft.check_condition(has_condition)?;
        draft.add_version(&put.data.0, at.now)?;
        self.step_of(at, draft, None).await
    }

    /// [`ValueStep::Absent`] if there is nothing to change. Also returns the custom metadata from before the edit. The
    /// caller has compared `cas`.
    pub(super) async fn decide_edit(
        &self,
        at: Target<'_>,
        edit: &ValueEdit,
    ) -> ApiResult<(ValueStep, CustomMetadata)> {
        let (mut draft, value) = (self.draft(at)?, at.holders.first().map(|holder| holder.object));
        let before = draft.versions.clone();
        match edit {
            ValueEdit::Put { data, cas } => {
                draft.check_condition(cas.is_some())?;
                draft.add_version(&data.0, at.now)?;
            }
            ValueEdit::Patch { data, cas } => {
                draft.check_condition(cas.is_some())?;
                if draft.versions.is_readable() {
                    let merged = patched(at.name, draft.record.bytes(A::VALUE), &data.0)?;
                    draft.add_version(&merged.0, at.now)?;
                }
            }
            ValueEdit::Delete(numbers) => draft.versions.delete(numbers, at.now),
            ValueEdit::Undelete(numbers) => {
                let stored = |value: &keyraft_state::DataObject, number| {
                    number == value.version
                        || at.state.earlier().of(value.content.object).any(|row| row.version == number)
                };
                draft
                    .versions
                    .undelete(numbers, at.now, |number| value.is_some_and(|it| stored(&it, number)))?;
            }
            ValueEdit::Destroy(numbers) => {
                draft.versions.destroy(numbers);
                if draft.versions.present_row().is_some_and(|row| row.state == VersionState::Destroyed) {
                    draft.set_content(&[]);
                }
            }
            ValueEdit::Configure(change) if value.is_some() || change.may_create => {
                draft.versions.configure(change, at.now)?;
            }
            ValueEdit::Configure(_) => {}
        }
        let is_configured = value.is_some() && matches!(edit, ValueEdit::Configure(_));
        if draft.versions == before && !is_configured {
            return Ok((ValueStep::Absent, before.metadata.custom));
        }
        if draft.versions.present == before.present && value.is_some_and(|it| it.expiry != Expiry::Never) {
            let text = "the value has a lifetime or a lease, and so keeps neither a deleted version nor settings: delete \
                        it with its metadata, or write it again first";
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        draft.versions.metadata.is_secret = true;
        Ok((self.step_of(at, draft, Some(edit)).await?, before.metadata.custom))
    }

    fn draft(&self, at: Target<'_>) -> ApiResult<Draft> {
        let (record, versions) = match at.holders.first() {
            Some(holder) => {
                let record = self.record_of(at.state, holder)?;
                may_touch(&ObjectFlags::of(&record), A::MODIFIABLE, at.permit)?;
                let versions = Versions::of(&record, &holder.object, at.now)?;
                (record, versions)
            }
            None => {
                let template = [
                    (A::CLASS, V::Number(ObjectClass::Data.number())),
                    (A::PRIVATE, V::Bool(true)),
                    (A::LABEL, V::Bytes(at.name.into())),
                ];
                let ImportedObject::Plain(record) = template::create(&template.into())? else {
                    return Err(internal("a data object has a key"));
                };
                (record, Versions::new(at.now))
            }
        };
        let draft = Draft { record, versions, expiry: Expiry::Never, old_bytes: 0 };
        Ok(Draft { old_bytes: draft.bytes(), ..draft })
    }

    async fn step_of(&self, at: Target<'_>, draft: Draft, edit: Option<&ValueEdit>) -> ApiResult<ValueStep> {
        let grows = draft.bytes() > draft.old_bytes;
        let Draft { mut record, versions, expiry, .. } = draft;
        if expiry != Expiry::Never || versions.hiding() != Hiding::Never || !versions.withdrawn.is_empty() {
            at.check_may_remove(&record)?;
        }
        // Members of the previous release would show the attribute to applications.
        if at.state.supports(Feature::Transactions) {
            versions.store_in(&mut record)?;
        }
        let object = match at.holders.first() {
            Some(holder) => self.next_envelope(at, holder, record, grows)?,
            None => self.first_envelope(at, record).await?,
        };
        if !versions.metadata.is_secret {
            return Ok(ValueStep::Put(object, expiry));
        }
        let is_reported = matches!(edit, Some(ValueEdit::Put { .. } | ValueEdit::Patch { .. }));
        Ok(ValueStep::Edit(Box::new(EditedValue {
            object,
            expiry,
            version: versions.present,
            hiding: versions.hiding(),
            kept: versions.kept(),
            destroys: matches!(edit, Some(ValueEdit::Destroy(_))),
            reported: versions.present_row().filter(|_| is_reported),
            withdrawn: versions.withdrawn,
        })))
    }

    async fn first_envelope(&self, at: Target<'_>, mut record: AttributeRecord) -> ApiResult<NewObject> {
        let Target { name, permit, generation, .. } = at;
        self.creation.check_limits()?;
        self.names.check_not_named_by_kmip(permit.partition(), name)?;
        let object = self.primary.take_ids(1).await?.pop().ok_or_else(|| internal("no id was reserved"))?;
        set_token_attributes(&mut record, object);
        let content = ContentKey { object, version: FIRST_VERSION, generation };
        let body = EnvelopeContent { record, wrapped: None };
        self.names.check_known(&body, Origin::Elsewhere, permit)?;
        let mut new = self.creation.seal(content, &body, &BTreeMap::new())?;
        new.owner = permit.author().owner().cloned();
        Ok(new)
    }

    fn next_envelope(
        &self,
        at: Target<'_>,
        old: &Holder,
        record: AttributeRecord,
        grows: bool,
    ) -> ApiResult<NewObject> {
        let version = Version(old.object.content.version.0.checked_add(1).ok_or_else(no_versions_left)?);
        let content = ContentKey { object: old.id(), version, generation: at.generation };
        let mut new =
            self.creation.seal(content, &EnvelopeContent { record, wrapped: None }, &BTreeMap::new())?;
        // Otherwise a client could store its data in the objects of others.
        if grows {
            self.creation.check_limits()?;
            new.owner = at.permit.author().owner().cloned();
        }
        Ok(new)
    }
}
