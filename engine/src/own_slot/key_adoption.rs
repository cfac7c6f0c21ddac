//! `key adopt`: copies the foreign objects of this member's token into the group. A key that cannot be copied
//! gets a reference in the member's own slot.

use super::OwnSlot;
use crate::context::token_failure;
use crate::local_changes::LocalChangeList;
use crate::objects::set_token_attributes;
use crate::virtual_slot::adoption;
use crate::virtual_slot::template::{self, Provenance};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ContentKey, EnvelopeContent, Fingerprint, ForeignObject, Generation,
    ObjectClass, ObjectId, PartitionId,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Adoption, AdoptionOutcome, AdoptionRow, Answer, ApiError, ApiResult, ClientRequest, FailureKind,
    KeyAdoptionAnswer, KeyAdoptionRequest,
};
use keyraft_state::command::FIRST_VERSION;
use keyraft_token::ForeignRecord;
use std::collections::BTreeSet;
use tracing::info;

/// Objects that one `key adopt` looks at. Their list fits into one frame.
const ADOPTED_OBJECTS_MAX: usize = 50_000;

impl OwnSlot {
    pub async fn execute_key_adoption(&self, request: KeyAdoptionRequest) -> ApiResult<Answer> {
        // A repeated request waits for the first one, and then finds its object in the group.
        let _turn = self.local_changes.lock().await;
        Ok(Answer::KeyAdoption(match request {
            KeyAdoptionRequest::List { label } => KeyAdoptionAnswer::Listed(self.list_foreign(label).await?),
            KeyAdoptionRequest::Adopt(object, partition) => {
                KeyAdoptionAnswer::Adopted(self.adopt_foreign(object, partition).await?)
            }
        }))
    }

    /// Lists foreign objects, and removes the references to those that are gone.
    async fn list_foreign(&self, label: Option<String>) -> ApiResult<Vec<ForeignObject>> {
        let mut found = self.token.list_foreign().await.map_err(|e| token_failure(self.cx.me, &e))?;
        let names: BTreeSet<Fingerprint> = found.iter().map(|(object, _)| object.name).collect();
        self.remove_references(|name| !names.contains(&name)).await?;
        found.retain(|(_, other)| label.as_ref().is_none_or(|label| label.as_bytes() == other));
        if found.len() > ADOPTED_OBJECTS_MAX {
            let max = ADOPTED_OBJECTS_MAX;
            let text = format!("the token has more than {max} objects to adopt: select some with --label");
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        Ok(found.into_iter().map(|(object, _)| object).collect())
    }

    async fn adopt_foreign(&self, object: ForeignObject, partition: PartitionId) -> ApiResult<AdoptionRow> {
        self.quorum.wait_read_index_with_retry().await?;
        let generation = self.keyring.writable_generation().await?;
        let foreign = self.token.read_foreign(object, generation).await;
        let foreign = foreign.map_err(|e| token_failure(self.cx.me, &e))?;
        let record = &foreign.record;
        let outcome = match split_refusal(self.copy_to_group(object, &foreign, generation, partition).await)?
        {
            Ok(outcome) => {
                self.remove_references(|name| name == object.name).await?;
                outcome
            }
            Err(reason) if record.algorithm.is_none() => AdoptionOutcome::Skipped(reason),
            Err(reason) if !partition.is_default() => AdoptionOutcome::Skipped(format!(
                "{reason}; only the partition 'default' can have member-only keys"
            )),
            Err(reason) => match split_refusal(self.add_reference(object, record, generation).await)? {
                Ok(()) => AdoptionOutcome::MemberOnly(reason),
                Err(second) => AdoptionOutcome::Skipped(format!("{reason}; {second}")),
            },
        };
        let (label, id, class) = (record.label(), record.bytes(A::ID).to_vec(), record.class);
        info!(code = Event::ForeignObjectExamined.code(), %class, ?outcome, "'key adopt' examined an object");
        Ok(AdoptionRow { label, id, class, algorithm: record.algorithm, outcome })
    }

    async fn copy_to_group(
        &self,
        object: ForeignObject,
        foreign: &ForeignRecord,
        generation: Generation,
        partition: PartitionId,
    ) -> ApiResult<AdoptionOutcome> {
        let content = self.copy_foreign(object, foreign, generation).await?;
        if let Some(present) = self.find_adopted(&content, generation, partition).await? {
            return Ok(self.cx.state.read(|state| {
                match state.partitions().get(state.partitions().placement(present).partition) {
                    // A second copy would give the key to the clients of both partitions.
                    Some(other) if state.is_foreign(partition, present) => AdoptionOutcome::Skipped(format!(
                        "the partition '{}' has it as object {present}: see 'keyraft key move'",
                        other.name
                    )),
                    _ => AdoptionOutcome::Present(present),
                }
            }));
        }
        let request = self.cx.own_request()?;
        // The primary assigns the id. No object has the one that is used until then.
        let name = ContentKey { object: ObjectId(0), version: FIRST_VERSION, generation };
        let envelope = self.seal_direct(name, &content, request)?.envelope;
        let adoption = Box::new(Adoption { request, content: name, envelope });
        let request = ClientRequest::Adopt(adoption, partition);
        self.objects.change_at_primary(request, limits::OVERALL).await?;
        Ok(AdoptionOutcome::Adopted)
    }

    async fn copy_foreign(
        &self,
        object: ForeignObject,
        foreign: &ForeignRecord,
        generation: Generation,
    ) -> ApiResult<EnvelopeContent> {
        let plan =
            foreign.record.class.is_resident().then(|| adoption::key_plan(&foreign.record)).transpose()?;
        adoption::check_copyable(foreign)?;
        let Some(plan) = plan else {
            return Ok(EnvelopeContent { record: adoption::plain_record(&foreign.record)?, wrapped: None });
        };
        let transfer = self.keyring.transfer_mode(generation)?;
        let key = self.token.wrap_foreign(object, transfer, plan.algorithm, plan.attributes.clone()).await;
        let key = key.map_err(|e| token_failure(self.cx.me, &e))?;
        let record = template::key_record(plan, &key.public_attributes, Provenance::Imported);
        Ok(EnvelopeContent { record, wrapped: key.wrapped })
    }

    /// The object of the group with the same label, id and value. Refuses a key whose label and id belong to
    /// another key in `target`, because applications would then get either of them.
    async fn find_adopted(
        &self,
        content: &EnvelopeContent,
        generation: Generation,
        target: PartitionId,
    ) -> ApiResult<Option<ObjectId>> {
        let record = &content.record;
        let template = adoption::search_template(record);
        let candidates = self.index.search(&template, true, None, limits::OBJECTS_MAX, |_| true).objects;
        for &object in &candidates {
            let partition = self.cx.state.read(|state| state.partitions().placement(object).partition);
            let name = self.cx.active_content(partition, object).ok_or_else(|| {
                ApiError::new(FailureKind::Busy, format!("object {object} is being created or deleted"))
            })?;
            if self.has_value_of(name, content, generation).await? {
                return Ok(Some(object));
            }
        }
        let is_named = [A::LABEL, A::ID].iter().any(|attribute| !record.bytes(*attribute).is_empty());
        match candidates.iter().find(|other| !self.cx.state.read(|state| state.is_foreign(target, **other))) {
            Some(other) if is_named && record.class != ObjectClass::Certificate => {
                let text =
                    format!("object {other} is another key with this label and id: rename one of them");
                Err(ApiError::new(FailureKind::Refused, text))
            }
            _ => Ok(None),
        }
    }

    /// The operator may delete the original after this was true, so a check value of three bytes does not suffice.
    async fn has_value_of(
        &self,
        name: ContentKey,
        content: &EnvelopeContent,
        generation: Generation,
    ) -> ApiResult<bool> {
        let present = self.keyring.content(name)?;
        let is_equal = |attribute| present.record.bytes(attribute) == content.record.bytes(attribute);
        match content.record.class {
            ObjectClass::Certificate | ObjectClass::Data => Ok(is_equal(A::VALUE)),
            ObjectClass::PublicKey | ObjectClass::PrivateKey => Ok(is_equal(A::PUBLIC_KEY_INFO)),
            ObjectClass::SecretKey if present.record.algorithm != content.record.algorithm => Ok(false),
            ObjectClass::SecretKey if !is_equal(A::CHECK_VALUE) => Ok(false),
            ObjectClass::SecretKey => {
                let keys = [(name.generation, present), (generation, content.clone())];
                self.token.is_same_secret(keys).await.map_err(|e| token_failure(self.cx.me, &e))
            }
        }
    }
}

/// Separates the reason why one object is refused from the errors after which the request is repeated.
fn split_refusal<T>(result: ApiResult<T>) -> ApiResult<Result<T, String>> {
    match result {
        Err(ApiError {
            kind: FailureKind::Refused | FailureKind::Unsupported | FailureKind::Pkcs11 { .. },
            message,
            ..
        }) => Ok(Err(message)),
        other => other.map(Ok),
    }
}

impl OwnSlot {
    /// Shows a key in this member's own slot, unless it is already there.
    pub(super) async fn add_reference(
        &self,
        key: ForeignObject,
        record: &AttributeRecord,
        generation: Generation,
    ) -> ApiResult<()> {
        let mut content = adoption::reference(record, key.name)?;
        let is_unique = self.token.check_foreign_name(key, record.clone()).await;
        is_unique.map_err(|e| token_failure(self.cx.me, &e))?;
        let before = self.local_changes.list();
        if before.references().any(|(name, _)| name == key.name) {
            return Ok(());
        }
        let mut list = LocalChangeList::clone(&before);
        let is_full = |_| {
            let text = format!("a member's own slot holds at most {} objects", limits::DIRECT_OBJECTS_MAX);
            ApiError::new(FailureKind::Refused, text)
        };
        let object = list.next_ids(1).map_err(is_full)?[0];
        set_token_attributes(&mut content.record, object);
        let name = ContentKey { object, version: FIRST_VERSION, generation };
        list.put_reference(key.name, self.seal_direct(name, &content, self.cx.own_request()?)?)
            .map_err(is_full)?;
        self.local_changes.replace(&before, list).await
    }

    pub(super) async fn remove_references(&self, is_obsolete: impl Fn(Fingerprint) -> bool) -> ApiResult<()> {
        let before = self.local_changes.list();
        let obsolete: Vec<ContentKey> =
            before.references().filter(|(name, _)| is_obsolete(*name)).map(|(_, content)| content).collect();
        if obsolete.is_empty() {
            return Ok(());
        }
        let mut list = LocalChangeList::clone(&before);
        obsolete.iter().for_each(|content| list.discard(content.object));
        self.local_changes.replace(&before, list).await?;
        for content in obsolete {
            self.objects.session_objects.forget_member_object(content).await;
        }
        Ok(())
    }
}
