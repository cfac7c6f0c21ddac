//! `synchronize` for changes to a single member's own slot: undoes them, or applies them to the group.

use super::operator_calls::by_operator;
use super::slot::ObjectSource;
use super::{Core, token_failure};
use crate::local_changes::{LocalChangeList, LocalChangesError, MemberObject, session_name};
use crate::{blocking, envelope};
use keyraft_core::domain::{ClientId, ContentKey, DirectChanges, MemberId, ObjectId, RequestId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Adoption, Answer, ApiError, Change, ClientRequest, FailureKind, MemberAnswer, MemberRequest, SlotRequest,
};
use std::sync::Arc;
use std::time::Instant;
use tracing::{info, warn};

impl Core {
    /// Undoes or applies the changes to all members' own slots. Returns what could not be completed.
    pub(super) async fn resolve_local_changes_everywhere(&self) -> Vec<(MemberId, String)> {
        let members: Vec<MemberId> = self.state.read(|state| state.members().map(|(id, _)| id).collect());
        let requests = members.into_iter().map(async |member| {
            self.resolve_local_changes_of(member)
                .await
                .into_iter()
                .map(|finding| (member, finding))
                .collect::<Vec<_>>()
        });
        futures::future::join_all(requests).await.concat()
    }

    async fn resolve_local_changes_of(&self, member: MemberId) -> Vec<String> {
        if member == self.me {
            return self.resolve_local_changes().await;
        }
        let reason = match self
            .call_member(member, MemberRequest::ResolveLocalChanges, limits::GENERATE_ATTEMPT)
            .await
        {
            Ok(MemberAnswer::LocalChangesResolved(findings)) => return findings,
            Ok(_) => "it sent an unexpected answer".to_string(),
            Err(failure) => failure.message,
        };
        let member = self.named(member);
        vec![format!(
            "changes in the own slot of {member} may not be undone or adopted yet: {reason}. Run 'keyraft \
             synchronize' again"
        )]
    }

    /// The same for this member.
    pub(super) async fn resolve_local_changes(&self) -> Vec<String> {
        let _turn = self.local_changes_lock.lock().await;
        let list = self.local_changes.list();
        let Some(summary) = list.summary() else { return Vec::new() };
        let me = self.named(self.me);
        // The option at the read index, which is the same for all members.
        let result = match self.wait_read_index().await {
            Err(failure) => Err(failure),
            Ok(_) => match self.state.read(|state| state.options().direct_changes) {
                DirectChanges::Undo => self.undo(&list).await,
                DirectChanges::Adopt => Ok(self.adopt_all(&list).await),
            },
        };
        match result {
            Ok(findings) => {
                info!(
                    code = Event::LocalChangesResolved.code(),
                    changes = summary,
                    left = findings.len(),
                    "the local changes of this member are undone or adopted"
                );
                findings.into_iter().map(|finding| format!("{me}: {finding}")).collect()
            }
            Err(failure) => vec![format!("{me}: {summary}. These changes remain: {failure}")],
        }
    }

    /// Replaces the list `before`. The new one is on disk when this returns.
    pub(super) async fn save_local_changes(
        &self,
        before: &Arc<LocalChangeList>,
        list: LocalChangeList,
    ) -> Result<(), ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        let (local_changes, before) = (self.local_changes.clone(), before.clone());
        let saved = blocking::spawn_blocking(move || local_changes.save(&before, list)).await;
        saved.map_err(|e| internal(&e))?.map_err(|error| match error {
            LocalChangesError::Superseded => ApiError::new(FailureKind::Busy, error),
            error => internal(&error),
        })
    }

    /// Removes the remaining copies of an object that existed on this member only.
    pub(super) async fn forget_member_object(&self, content: ContentKey) {
        let name = session_name(content);
        self.local.session_objects.lock().forget(name);
        if let Err(error) = self.local.token.drop_session_object(name).await {
            // Nothing refers to the copy any more, and it disappears when the process exits.
            warn!(
                code = Event::DeletedCopyNotDestroyed.code(), object = %content.object, %error,
                "a copy of a deleted object is still in the token"
            );
        }
    }

    async fn undo(&self, old: &Arc<LocalChangeList>) -> Result<Vec<String>, ApiError> {
        let mut list = LocalChangeList::clone(old);
        old.created().for_each(|local_object| list.discard(local_object.content.object));
        old.deleted().for_each(|object| list.restore(object));
        self.save_local_changes(old, list).await?;
        for local_object in old.created() {
            self.forget_member_object(local_object.content).await;
        }
        self.compare_soon();
        let deadline = self.clock.now() + limits::OVERALL;
        loop {
            let missing: Vec<ObjectId> = old.deleted().filter(|object| self.is_missing(*object)).collect();
            if missing.is_empty() {
                return Ok(Vec::new());
            }
            if self.clock.now() >= deadline {
                return Ok(missing
                    .iter()
                    .map(|id| format!("object {id} is not imported again yet"))
                    .collect());
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// True if the token should have an object but does not.
    fn is_missing(&self, object: ObjectId) -> bool {
        let is_expected =
            self.state.read(|state| state.object(object).is_some_and(|row| row.is_held_by(self.me)));
        is_expected && self.local.token.imported_version(object).is_none()
    }

    async fn adopt_all(&self, old: &LocalChangeList) -> Vec<String> {
        let mut findings = Vec::new();
        for local_object in old.created() {
            if let Err(failure) = self.adopt_object(local_object).await {
                findings.push(format!(
                    "object {} still exists on this member only: {failure}",
                    local_object.content.object
                ));
            }
        }
        for object in old.deleted() {
            if let Err(failure) = self.delete_in_group(object).await {
                findings.push(format!("object {object} is still deleted on this member only: {failure}"));
            }
        }
        findings
    }

    /// The id of a request that this member makes itself.
    pub(super) fn own_request(&self) -> Result<RequestId, ApiError> {
        let nonce = crate::transport::random_bytes().map_err(|e| ApiError::new(FailureKind::Internal, e))?;
        let client =
            ClientId { born: self.state.read(|state| state.applied()), nonce: u64::from_be_bytes(nonce) };
        Ok(RequestId { client, sequence: 1 })
    }

    async fn adopt_object(&self, local_object: &MemberObject) -> Result<(), ApiError> {
        let object = local_object.content.object;
        let request = match local_object.adoption {
            Some(request) => request,
            None => {
                // Stored first, so that the group creates the object only once whatever happens.
                let request = self.own_request()?;
                let before = self.local_changes.list();
                let mut list = LocalChangeList::clone(&before);
                list.begin_adoption(object, request);
                self.save_local_changes(&before, list).await?;
                request
            }
        };
        let adoption =
            Adoption { request, content: local_object.content, envelope: local_object.envelope.clone() };
        if let Err(failure) = self.at_primary(ClientRequest::Adopt(Box::new(adoption))).await {
            // The group refuses this id forever, so the next attempt needs a new one.
            if failure.kind == FailureKind::Refused {
                let before = self.local_changes.list();
                let mut list = LocalChangeList::clone(&before);
                list.end_adoption(object);
                self.save_local_changes(&before, list).await?;
            }
            return Err(failure);
        }
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        list.discard(object);
        self.save_local_changes(&before, list).await?;
        self.forget_member_object(local_object.content).await;
        Ok(())
    }

    async fn delete_in_group(&self, object: ObjectId) -> Result<(), ApiError> {
        let request = self.own_request()?;
        let destroy = SlotRequest::Destroy { change: Change { request, watermark: 0 }, object };
        match self.at_primary(ClientRequest::Slot(Box::new(by_operator(destroy)))).await {
            Ok(_) => {}
            Err(failure) if failure.is_not_found() => {}
            Err(failure) => return Err(failure),
        }
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        list.restore(object);
        self.save_local_changes(&before, list).await
    }

    /// Makes an object of a single member an object of the group: the same key with a new id. Runs at the
    /// primary.
    pub(super) async fn adopt(&self, adoption: Adoption, until: Instant) -> Result<Answer, ApiError> {
        let name = adoption.content;
        let context = self.context(adoption.request, 0, &(name.object, name.version))?;
        let bad_request = |text: String| ApiError::new(FailureKind::BadRequest, text);
        let key = self.envelope_key(name.generation)?;
        let content = envelope::open(&key, self.group, name, &adoption.envelope)
            .map_err(|error| bad_request(format!("the object is not one of this group's: {error}")))?;
        self.check_not_forged(&content, name.generation, cryptoki_sys::CKR_ACTION_PROHIBITED)?;
        let generation = content.wrapped.is_some().then_some(name.generation);
        let source = ObjectSource::Record { generation, content: Box::new(content) };
        self.create_and_replicate(context, &source, None, until).await?;
        Ok(Answer::Done)
    }

    /// Deletes this member's copies of an object of the group, and prevents further imports.
    pub(super) async fn drop_directly(&self, object: ObjectId) -> Result<(), ApiError> {
        // The reconciler undoes an import that is in progress, and completes the deletion if the caller
        // disappears.
        self.compare_soon();
        let dropped = self.local.token.drop_object(object).await;
        dropped.map_err(|error| token_failure(self.me, &error))
    }
}
