//! A member's own slot, and the commands that make the members' tokens equal again.
//!
//! Besides the group's slot, an application can open the slot of a single member. It shows what that member's token
//! holds, and its calls are never forwarded. Only attempts to log in go to the primary, because the PINs belong to the
//! group.
//!
//! A change in this slot does not enter the log. A new object is stored, encrypted, in the file `direct` of the data
//! directory, and is used like a session object. A deleted object of the group is noted in the same file, so that the
//! reconciler does not import it again. The checks of templates, names and uses are those of `objects`, so this slot is
//! no way around them.
//!
//! `synchronize` ends these differences. An option of the group says whether they are undone or applied to the group.
//! Before an object is handed to the primary, the id of that request is stored, so the group creates the object only
//! once, whatever is interrupted. Then every member compares its whole token with the state.
//!
//! `key adopt` takes in the keys that a token held before keyraft. A key that can be wrapped is copied into the group.
//! Any other gets a reference in the member's own slot, because it cannot leave its token.

mod key_adoption; // takes the keys of this member's token into the group
mod synchronize; // compares the replicated state with all tokens, and resolves differences

use std::sync::Arc;
use std::time::Instant;

use cryptoki_sys::{
    CKR_ACTION_PROHIBITED, CKR_DEVICE_MEMORY, CKR_FUNCTION_REJECTED, CKR_KEY_HANDLE_INVALID,
    CKR_OBJECT_HANDLE_INVALID, CKR_WRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::domain::{
    AttributeType as A, Attributes, ContentKey, EnvelopeContent, ObjectId, PartitionId, RequestId, Version,
};
use keyraft_core::limits;
use keyraft_policy::key_uses::{KeyUsage, may_see, may_touch};
use keyraft_policy::names::Origin;
use keyraft_policy::{Caller, Permit, named_objects};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Change, Comparison, CreatedObject, FailureKind, KeyRef, Persistence,
    SlotAnswer, SlotCall, SlotName, SlotRequest,
};
use keyraft_state::State;
use keyraft_state::command::FIRST_VERSION;
use keyraft_token::Token;
use tokio::sync::{mpsc, oneshot};

use crate::context::{Context, internal};
use crate::keyring::{Keyring, may_pass_by_value};
use crate::local_changes::{ListFull, LocalChangeList, LocalChanges, MemberObject, is_direct, session_name};
use crate::objects::{Objects, SlotError, SlotResult, origin_of, set_token_attributes, to_slot_result};
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::serving::Serving;
use crate::virtual_slot::{mechanisms, template, visible, visible_to_creator};

/// The objects in this member's token.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct OwnSlot {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    objects: Arc<Objects>,
    /// Requests a full comparison from the reconciler.
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
}

// A member's own slot: the objects in this member's token, and changes that affect only this member. Nothing
// is forwarded to other members, except for counting PIN attempts, because the PINs belong to the group.
//
// An object that exists on this member only is used like a session object. Its name refers to the entry in
// the list.

impl From<ListFull> for ApiError {
    fn from(full: ListFull) -> Self {
        Self::pkcs11(CKR_DEVICE_MEMORY, full)
    }
}

fn not_on_own_slot(what: &str) -> ApiError {
    let text = format!("{what} on the group's slot. This slot belongs to one member");
    ApiError::pkcs11(CKR_FUNCTION_REJECTED, text)
}

/// Refuses an object that is being transferred to the group: the group would receive it without this change.
fn check_not_adopted(object: &MemberObject) -> ApiResult<&MemberObject> {
    if object.adoption.is_none() {
        return Ok(object);
    }
    let text = format!(
        "object {} may already belong to the group: run 'keyraft synchronize', then try again",
        object.content.object
    );
    Err(ApiError::new(FailureKind::Busy, text))
}

impl OwnSlot {
    pub async fn execute_on_member_slot(&self, mut call: SlotCall) -> ApiResult<Answer> {
        if matches!(call.request, SlotRequest::Login { .. }) {
            call.slot = SlotName::Default;
            return self.objects.login_anywhere(Box::new(call)).await;
        }
        let until = self.cx.clock.now() + call.time_left();
        let answer = Box::pin(self.direct_answer(&call, until));
        let answer =
            if call.request.is_change() { answer.await } else { self.cx.run_until(until, answer).await };
        let answer = answer.map_err(|failure| self.without_retry(failure))?;
        let index = self.cx.state.read(|state| state.applied());
        Ok(Answer::Slot(Box::new(self.objects.slot_reply(index, answer))))
    }

    /// No other member can execute this, so an error that suggests another member would only lead to retries
    /// until the timeout.
    fn without_retry(&self, failure: ApiError) -> ApiError {
        if failure.kind != FailureKind::Standby {
            return failure;
        }
        let me = self.cx.named(self.cx.me);
        let text = format!(
            "the own slot of {me} cannot be used, because it is a standby and active members serve: use the \
             group's slot, or run 'keyraft member activate {}'",
            self.cx.me
        );
        ApiError::pkcs11(CKR_FUNCTION_REJECTED, text)
    }

    async fn direct_answer(&self, call: &SlotCall, until: Instant) -> SlotResult {
        match &call.request {
            SlotRequest::Info | SlotRequest::Renew => {}
            SlotRequest::SetPin { .. } | SlotRequest::InitPin { .. } => {
                return Err(not_on_own_slot("the PINs belong to the group: change them"));
            }
            SlotRequest::InitToken { .. } => {
                return Err(not_on_own_slot("C_InitToken deletes every key of a partition: call it"));
            }
            _ => self.serving.check_may_use_keys()?,
        }
        // A follower learns that a creation is complete later than its creator does.
        let is_unknown = |id| !is_direct(id) && self.cx.active_content(PartitionId::DEFAULT, id).is_none();
        if named_objects(call).any(is_unknown) {
            self.quorum.catch_up(limits::FIND_WAIT).await;
        }
        let caller = Caller::of_call(call);
        let permit = &self.objects.permits.of_call(&caller, call, false)?;
        match &call.request {
            SlotRequest::Info => self.direct_info(permit),
            SlotRequest::Find { template, after } => self.direct_find(template, *after, permit).await,
            SlotRequest::Read(object) | SlotRequest::ReadValue(object) => {
                self.direct_read(*object, permit).await
            }
            SlotRequest::ReadAhead { object, next } => self.direct_read_ahead(*object, next, permit).await,
            SlotRequest::Destroy { change, object } => {
                self.direct_destroy(*change, *object, permit, until).await
            }
            SlotRequest::SetAttributes { key: KeyRef::Object(object), attributes, .. } => {
                self.direct_set_attributes(*object, attributes, permit, until).await
            }
            request @ SlotRequest::Create { change, keep: Persistence::Replicated, .. } => {
                to_slot_result(self.direct_create(*change, request, permit, until).await)
            }
            request => {
                let local = SlotCall { request: self.with_local_keys(request)?, ..call.clone() };
                let answer = self.objects.slot_answer(&local, permit, until).await?;
                // If the key was deleted while the token was working, the result must not be returned after
                // the deletion.
                self.with_local_keys(request)?;
                Ok(answer)
            }
        }
    }

    fn direct_info(&self, permit: &Permit<'_>) -> SlotResult {
        let mut info = self.objects.reads.slot_info(permit, permit.partition())?;
        self.cx.state.read(|state| {
            if let Some(row) = state.member(self.cx.me) {
                let by_value = |key| may_pass_by_value(state, key);
                let rules = mechanisms::KeyRules::new(state, &by_value);
                info.mechanisms = mechanisms::offered(&[&row.info.profile], &rules);
                info.member = Some((self.cx.me, row.info.name.clone()));
            }
        });
        Ok(SlotAnswer::Info(info))
    }

    /// The content of a finalized object of the group that this member has.
    fn local_content(&self, state: &State, object: ObjectId) -> Option<ContentKey> {
        let row = state.content_in(PartitionId::DEFAULT, object).and(state.object(object))?;
        let is_present = !row.class.is_resident() || self.token.imported_version(object).is_some();
        (is_present && !self.local_changes.is_deleted(object)).then_some(row.content)
    }

    /// The same. The error has the given code.
    fn find_local_content(&self, object: ObjectId, code: u64) -> ApiResult<ContentKey> {
        let name = self.cx.state.read(|state| self.local_content(state, object));
        name.ok_or_else(|| {
            if self.serving.is_starting() {
                let text =
                    format!("{} has just started and is still reading its token", self.cx.named(self.cx.me));
                return ApiError::new(FailureKind::NotInSync, text);
            }
            ApiError::pkcs11(code, format!("{} holds no object {object}", self.cx.me))
        })
    }

    /// The same request, in which objects of this member are named as session objects. Refuses handles of
    /// objects that are not on this member.
    fn with_local_keys(&self, request: &SlotRequest) -> ApiResult<SlotRequest> {
        let mut request = request.clone();
        match &mut request {
            SlotRequest::Use { key, kind, .. } | SlotRequest::Stream { key, kind, .. } => {
                self.resolve_local_key(key, KeyUsage::from(&*kind).bad_handle())?
            }
            SlotRequest::Wrap { wrapping, key, .. } => {
                self.resolve_local_key(wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID)?;
                self.resolve_local_key(key, CKR_KEY_HANDLE_INVALID)?;
            }
            SlotRequest::Create { by, .. } => {
                let code = by.bad_handle();
                if let Some(key) = by.used_key_mut() {
                    self.resolve_local_key(key, code)?;
                }
            }
            _ => {}
        }
        Ok(request)
    }

    fn resolve_local_key(&self, key: &mut KeyRef, code: u64) -> ApiResult<()> {
        match key {
            KeyRef::Object(object) if is_direct(*object) => {
                let not_found =
                    || ApiError::pkcs11(code, format!("{} has no object {object} of its own", self.cx.me));
                let (content, opened) = self.local_changes.get(*object).ok_or_else(not_found)?;
                let name = session_name(content);
                self.objects.session_objects.admit_member_object(name, opened);
                *key = KeyRef::Session { name, sealed: None };
                Ok(())
            }
            KeyRef::Object(object) => self.find_local_content(*object, code).map(|_| ()),
            KeyRef::Session { .. } => Ok(()),
        }
    }

    async fn direct_find(
        &self,
        template: &Attributes,
        after: Option<ObjectId>,
        permit: &Permit<'_>,
    ) -> SlotResult {
        // Waits for what the group acknowledged before, if the group can be reached. This member answers in
        // any case.
        self.quorum.catch_up(limits::FIND_WAIT).await;
        let private = permit.sees_private();
        let mut objects = Vec::new();
        if !after.is_some_and(is_direct) {
            let page = self.cx.state.read(|state| {
                let is_here = |id| self.local_content(state, id).is_some();
                self.index.search(template, private, after, limits::FOUND_MAX, is_here)
            });
            if page.more {
                return Ok(SlotAnswer::Found { objects: page.objects, more: true });
            }
            objects = page.objects;
        }
        let own_objects =
            self.local_changes.find(template, private, after, limits::FOUND_MAX - objects.len());
        objects.extend(own_objects.objects);
        Ok(SlotAnswer::Found { objects, more: own_objects.more })
    }

    async fn direct_read(&self, object: ObjectId, permit: &Permit<'_>) -> SlotResult {
        if let Some((_, opened)) = self.local_changes.get(object) {
            may_see(&opened.traits, permit)?;
            return Ok(SlotAnswer::Record(Box::new(visible(&opened.content.record))));
        }
        self.find_local_content(object, CKR_OBJECT_HANDLE_INVALID)?;
        self.objects.reads.slot_read(object, permit).await
    }

    async fn direct_read_ahead(
        &self,
        object: ObjectId,
        next: &[ObjectId],
        permit: &Permit<'_>,
    ) -> SlotResult {
        let first = self.direct_read(object, permit).await?;
        let read = |id| match self.local_changes.get(id) {
            Some((_, opened)) => {
                may_see(&opened.traits, permit).ok()?;
                Some(visible(&opened.content.record))
            }
            None => self
                .objects
                .reads
                .read_along(self.find_local_content(id, CKR_OBJECT_HANDLE_INVALID).ok()?, permit),
        };
        Ok(self.objects.reads.with_next((object, first), next, read))
    }

    /// Waits until no other change of this member's own objects is in progress, but not for the end of a long
    /// one.
    async fn lock_changes(&self, until: Instant) -> ApiResult<tokio::sync::MutexGuard<'_, ()>> {
        let lock = Box::pin(async {
            tokio::time::timeout(limits::ATTEMPT, self.local_changes.lock()).await.map_err(|_| {
                let text = format!("another local change on {} is in progress: try again", self.cx.me);
                ApiError::new(FailureKind::Busy, text)
            })
        });
        self.cx.run_until(until, lock).await
    }

    /// Creates objects on this member only.
    async fn direct_create(
        &self,
        change: Change,
        request: &SlotRequest,
        permit: &Permit<'_>,
        until: Instant,
    ) -> Result<SlotAnswer, SlotError> {
        let _lock = self.lock_changes(until).await?;
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        let mut ids = list.created_by(change.request);
        if ids.is_empty() {
            let SlotRequest::Create { by, .. } = self.with_local_keys(request)? else {
                return Err(internal("a call became another one").into());
            };
            let source = self.cx.run_until(until, Box::pin(self.objects.planner.plan(&by, permit))).await?;
            let (generation, contents) = self
                .cx
                .run_until(until, Box::pin(self.objects.creation.create_local_objects(&source, permit)))
                .await?;
            // A source key may have been deleted, or this member isolated, while the token was working.
            self.serving.check_lease()?;
            self.with_local_keys(request)?;
            ids = list.next_ids(contents.len() as u64).map_err(ApiError::from)?;
            let origin =
                if let SlotRequest::Create { by, .. } = request { origin_of(by) } else { Origin::Elsewhere };
            let mut new_objects = Vec::new();
            for (object, mut content) in ids.iter().zip(contents) {
                self.objects.creation.check_lock(permit.partition(), generation, &content)?;
                self.objects.names.check_known(&content, origin, permit)?;
                set_token_attributes(&mut content.record, *object);
                let content_key = ContentKey { object: *object, version: FIRST_VERSION, generation };
                new_objects.push(self.seal_direct(content_key, &content, change.request)?);
            }
            list.put(new_objects).map_err(ApiError::from)?;
            self.local_changes.replace(&before, list).await?;
        }
        let created = ids.into_iter().map(|object| {
            let deleted = || {
                ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, format!("object {object} has been deleted again"))
            };
            let (_, opened) = self.local_changes.get(object).ok_or_else(deleted)?;
            Ok(CreatedObject {
                key: KeyRef::Object(object),
                record: Some(visible_to_creator(&opened.content.record)),
                warnings: Vec::new(),
            })
        });
        Ok(SlotAnswer::Created(created.collect::<ApiResult<_>>()?))
    }

    fn seal_direct(
        &self,
        content: ContentKey,
        body: &EnvelopeContent,
        request: RequestId,
    ) -> ApiResult<MemberObject> {
        Ok(MemberObject {
            content,
            envelope: self.keyring.seal_content(content, body)?,
            request,
            adoption: None,
        })
    }

    /// C_SetAttributeValue for an object of this member only.
    async fn direct_set_attributes(
        &self,
        object: ObjectId,
        attributes: &Attributes,
        permit: &Permit<'_>,
        until: Instant,
    ) -> SlotResult {
        if !is_direct(object) {
            self.find_local_content(object, CKR_OBJECT_HANDLE_INVALID)?;
            let text = "the object belongs to the group: change its attributes on the group's slot";
            return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
        }
        let _lock = self.lock_changes(until).await?;
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        let not_found =
            || ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, format!("there is no object {object}"));
        let (old, opened) = self.local_changes.get(object).ok_or_else(not_found)?;
        may_touch(&opened.traits, A::MODIFIABLE, permit)?;
        let record = template::change(&opened.content.record, attributes, permit.role())?;
        let changed =
            self.objects.change_local_object(&opened.content, record, old.generation, old.generation);
        let body = self.cx.run_until(until, Box::pin(changed)).await?;
        self.objects.names.check_known(&body, Origin::Changed(&opened.content.record), permit)?;
        let next = ContentKey { version: Version(old.version.0 + 1), ..old };
        let request = check_not_adopted(list.object(object).ok_or_else(not_found)?)?.request;
        list.put(vec![self.seal_direct(next, &body, request)?])?;
        self.local_changes.replace(&before, list).await?;
        self.objects.session_objects.forget_member_object(old).await;
        Ok(SlotAnswer::Record(Box::new(visible(&body.record))))
    }

    /// C_DestroyObject on this member only. The other members keep an object of the group.
    async fn direct_destroy(
        &self,
        change: Change,
        object: ObjectId,
        permit: &Permit<'_>,
        until: Instant,
    ) -> SlotResult {
        let _lock = self.lock_changes(until).await?;
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        if list.has_deleted(change.request) {
            return Ok(SlotAnswer::Done);
        }
        if let Some((content, opened)) = self.local_changes.get(object) {
            may_touch(&opened.traits, A::DESTROYABLE, permit)?;
            list.remove(object, change.request);
            self.local_changes.replace(&before, list).await?;
            self.objects.session_objects.forget_member_object(content).await;
            return Ok(SlotAnswer::Done);
        }
        let name = self.find_local_content(object, CKR_OBJECT_HANDLE_INVALID)?;
        let (traits, _) = self.objects.lookup.known_key(object, name)?;
        may_touch(&traits, A::DESTROYABLE, permit)?;
        list.delete(object, change.request)?;
        self.local_changes.replace(&before, list).await?;
        self.drop_directly(object).await?;
        Ok(SlotAnswer::Done)
    }
}
