//! `key copy`: clones objects for another group, and creates those that another group has cloned. Runs at the primary,
//! which asks other members for what its token cannot wrap. [`keyraft_custody::key_copy`] authenticates the groups.
//!
//! The groups never connect to each other. The operator carries the messages between them, and is not trusted: each
//! group proves a cloning domain that both have, and the target's proof covers the key of its token. The source's token
//! wraps the key for that key alone. The target then treats it like a new key of its own, with a new id, so the copy is
//! replicated, and passes the same checks of names and key types.
//!
//! A locked key cannot leave its tokens this way. Its copy needs a ceremony.

use std::sync::Arc;
use std::time::Instant;

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, CloneRecipients, CloningKey, Envelope,
    EnvelopeContent, Generation, GroupId, MemberId, Name, ObjectId, RecoveryCopies, WrapAlgorithm,
    WrappedKey,
};
use keyraft_core::events::Event;
use keyraft_core::limits::OBJECTS_PER_REQUEST_MAX;
use keyraft_custody::key_copy::{self, CopiedObjects, LockedExport};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Change, ClientRequest, CopyAnswer, CopyCeremony, CopyRecipient, CopyRequest,
    CopySummary, CopyTarget, FailureKind, KeyCopyAnswer, KeyCopyRequest, RotationAnswer, RotationRequest,
};
use keyraft_state::command::RequestContext;
use keyraft_state::{LockRejection, State};
use keyraft_token::{Token, TransferMode};
use tracing::{info, warn};

use crate::admission::Admission;
use crate::ceremony::Ceremonies;
use crate::context::{Context, calls, internal, rejection_failure, token_failure, unexpected_answer};
use crate::keyring::{Keyring, may_pass_by_value};
use crate::objects::{Destination, ObjectSource, Objects};
use crate::quorum::Quorum;
use crate::rotation::{Rotation, rewrap_limit};
use crate::router::Losses;
use crate::serving::Serving;
use crate::transport::random_bytes;

/// Both sides of a copy between groups.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct KeyCopies {
    cx: Arc<Context>,
    token: Token,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    rotation: Arc<Rotation>,
    admission: Arc<Admission>,
    objects: Arc<Objects>,
    ceremonies: Arc<Ceremonies>,
    /// Two imports of one answer must not both find its ceremony running.
    #[new(default)]
    importing: tokio::sync::Mutex<()>,
}

impl KeyCopies {
    pub async fn execute_key_copy(&self, request: KeyCopyRequest, until: Instant) -> ApiResult<Answer> {
        let answer = match request {
            KeyCopyRequest::Prepare(change) => KeyCopyAnswer::Prepared(self.prepare_copy(change).await?),
            KeyCopyRequest::Export { target, objects } => match self.export_copy(&target, &objects).await {
                Err(refusal) if refusal.needs_another_token() && self.cx.leads() => {
                    let request = KeyCopyRequest::Export { target, objects };
                    self.ask_other_members(refusal, |member| self.step_at(member, request.clone())).await?
                }
                exported => KeyCopyAnswer::Exported(exported?),
            },
            KeyCopyRequest::Import { target, objects, partition, protected } => {
                let permit = self.objects.permits.of_operator(partition)?;
                let to = Destination::of_transfer(&permit, protected);
                KeyCopyAnswer::Imported(self.import_copy(&target, &objects, &to, until).await?)
            }
            KeyCopyRequest::PrepareLocked => {
                KeyCopyAnswer::PreparedLocked(self.prepare_locked().await?.into())
            }
            KeyCopyRequest::ExportLocked { change, recipient, objects, partition, protected } => {
                let request = self.export_locked(*recipient, &objects, partition, protected).await?;
                // Now, because this group never learns whether the request is answered.
                if let Some(key) = objects.first().filter(|_| !request.summary.target.is_locked) {
                    Box::pin(self.objects.mark_was_unlocked(change, *key, until)).await?;
                }
                KeyCopyAnswer::ExportedLocked(request.into())
            }
            KeyCopyRequest::ImportLocked { change, answer, part, partition } => {
                let permit = self.objects.permits.of_operator(partition)?;
                let to = Destination::of_transfer(&permit, answer.summary.protected);
                KeyCopyAnswer::Imported(self.import_locked(change, &answer, part, &to, until).await?)
            }
            KeyCopyRequest::ReceiveLocked(answer, to) => {
                KeyCopyAnswer::Received(self.receive_locked(&answer, to).await?)
            }
        };
        Ok(Answer::KeyCopy(Box::new(answer)))
    }

    /// The first success of another in-sync member, after this member's token has refused a key.
    async fn ask_other_members<T, F: Future<Output = ApiResult<T>>>(
        &self,
        refusal: ApiError,
        ask: impl Fn(MemberId) -> F,
    ) -> ApiResult<T> {
        let mut last =
            ApiError::new(refusal.kind, format!("{}. No other member can do this", refusal.message));
        let mut losses = Losses::default();
        for member in self.serving.in_serving_order(self.cx.me) {
            match ask(member).await {
                Err(failure) if failure.needs_another_token() => {}
                Err(failure) => {
                    losses.count(&failure)?;
                    last = failure;
                }
                answer => return answer,
            }
        }
        Err(last)
    }

    async fn step_at(&self, member: MemberId, request: KeyCopyRequest) -> ApiResult<KeyCopyAnswer> {
        let call = calls::forward(ClientRequest::KeyCopy(Box::new(request)));
        match self.cx.call_member(member, call, rewrap_limit(self.cx.timeouts)).await? {
            Answer::KeyCopy(answer) => Ok(*answer),
            _ => Err(unexpected_answer(member)),
        }
    }

    async fn clone_for(
        &self,
        recipient: CloningKey,
        generation: Generation,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> ApiResult<WrappedKey> {
        let cloning = Some(CloneRecipients { tokens: vec![recipient], recovery: Vec::new() });
        let cloned =
            self.token.rewrap(generation, TransferMode { cloning, ..generation.into() }, record, key).await;
        cloned.map_err(|error| token_failure(self.cx.me, &error))
    }

    /// Hands a received key on to another member's token, which wraps it for this group. For that, this token wraps
    /// only the object key.
    async fn rewrap_at(
        &self,
        member: MemberId,
        change: Change,
        generation: Generation,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> ApiResult<WrappedKey> {
        let KeyCopyAnswer::Prepared(target) = self.step_at(member, KeyCopyRequest::Prepare(change)).await?
        else {
            return Err(unexpected_answer(member));
        };
        let key = self.clone_for(target.token, generation, record, key).await?;
        let request =
            RotationRequest::Rewrap { from: generation, to: generation, record: record.clone(), key };
        match self.cx.call_member(member, calls::rotation(request), rewrap_limit(self.cx.timeouts)).await? {
            RotationAnswer::Rewrapped(key) => Ok(key),
            _ => Err(unexpected_answer(member)),
        }
    }

    async fn prepare_copy(&self, change: Change) -> ApiResult<CopyTarget> {
        let target = CopyTarget {
            group: self.cx.group,
            change,
            token: self.rotation.cloning_key().await?,
            proofs: Vec::new(),
        };
        key_copy::prove(target, &self.admission.domain_keys(self.cx.group).await?).map_err(internal)
    }

    async fn export_copy(&self, target: &CopyTarget, objects: &[ObjectId]) -> ApiResult<Envelope> {
        check_count(objects.len())?;
        let domains = self.admission.domain_keys(target.group).await?;
        let domain = key_copy::proved_domain(target, &domains)
            .ok_or_else(|| no_common_domain(&self.cx, target.group))?;
        self.quorum.wait_read_index_with_retry().await?;
        let mut copied = CopiedObjects { source: self.cx.group, contents: Vec::new() };
        for object in objects {
            copied.contents.push(self.clone_object(*object, target.token).await?);
        }
        let nonce = random_bytes().map_err(internal)?;
        let sealed = key_copy::seal(domain, target, &copied, nonce)
            .map_err(|e| ApiError::new(FailureKind::Refused, e))?;
        info!(code = Event::ObjectsExported.code(), ?objects, to = %target.group, "objects were cloned for another group");
        Ok(sealed)
    }

    fn copyable_content(&self, object: ObjectId) -> ApiResult<(Generation, EnvelopeContent)> {
        let not_found = || ApiError::new(FailureKind::NotFound, format!("there is no object {object}"));
        let partition = self.cx.state.read(|state| state.partitions().placement(object).partition);
        let name = self.cx.active_content(partition, object).ok_or_else(not_found)?;
        let content = self.keyring.content(name)?;
        if content.record.attributes.get(&A::COPYABLE) == Some(&V::Bool(false)) {
            return Err(refuse_copy(format!(
                "object {object} has CKA_COPYABLE=false, so it stays in this group"
            )));
        }
        if self.cx.state.read(|state| state.data_object(object)).is_some_and(|value| value.expires()) {
            return Err(refuse_copy(format!(
                "object {object} is a value that expires, and its copy would be permanent"
            )));
        }
        Ok((name.generation, content))
    }

    async fn clone_object(&self, object: ObjectId, recipient: CloningKey) -> ApiResult<EnvelopeContent> {
        let (generation, mut content) = self.copyable_content(object)?;
        if content.locked_smk().is_some() {
            let text = format!(
                "object {object} is locked, so its copy is a ceremony with the recovery key: add --out REQUEST to \
                 'keyraft key copy', which then prints the next steps"
            );
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        if let Some(key) = content.wrapped.as_mut().filter(|key| key.algorithm != WrapAlgorithm::InEnvelope) {
            *key = self.clone_for(recipient, generation, &content.record, key).await?;
        }
        Ok(content)
    }

    async fn import_copy(
        &self,
        target: &CopyTarget,
        sealed: &Envelope,
        to: &Destination<'_>,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let context = self.keyring.request_context(target.change.request, target.change.watermark, sealed)?;
        if let Some(state) = self.cx.repeated(&context)? {
            return self.objects.creation.created(context.id, state).await;
        }
        let CopiedObjects { source, contents } =
            key_copy::open(&self.admission.domain_keys(self.cx.group).await?, target, sealed).map_err(
                |error| refuse_copy(format!("the sender has not proved a cloning domain: {error}")),
            )?;
        check_count(contents.len())?;
        if target.token != self.rotation.cloning_key().await? {
            let text = "the primary of the target group changed, and nothing was copied: run 'keyraft key copy' again";
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let generation = self.keyring.writable_generation().await?;
        let mut received = Vec::new();
        for content in contents {
            received.push((generation, self.receive_object(target.change, content, generation).await?));
        }
        self.create_copies(context, source, received, to, until).await
    }

    async fn create_copies(
        &self,
        context: RequestContext,
        source: GroupId,
        received: Vec<(Generation, EnvelopeContent)>,
        to: &Destination<'_>,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let objects = self
            .objects
            .creation
            .create_and_replicate(context, &ObjectSource::Delegated(received), to, until)
            .await?;
        info!(code = Event::ObjectsImported.code(), ?objects, from = %source, "objects of another group were created");
        Ok(objects)
    }

    /// Wraps the key of a copied object like a new key of this group.
    async fn receive_object(
        &self,
        change: Change,
        mut content: EnvelopeContent,
        generation: Generation,
    ) -> ApiResult<EnvelopeContent> {
        self.objects
            .creation
            .check_key_type(content.record.algorithm.filter(|_| content.record.class.is_resident()))?;
        // Only the security officer of this group decides which keys may export its others.
        content.record.attributes.entry(A::TRUSTED).and_modify(|trusted| *trusted = V::Bool(false));
        let is_allowed = |algorithm| self.cx.state.read(|state| may_pass_by_value(state, algorithm));
        let by_value = content.record.algorithm.is_some_and(is_allowed);
        let Some(key) = &mut content.wrapped else { return Ok(content) };
        match key.algorithm {
            WrapAlgorithm::Cloned => {
                let (record, cloned) = (&content.record, &*key);
                *key = match self.rotation.rewrap_here(generation, generation, record, cloned).await {
                    Err(refusal) if refusal.needs_another_token() => {
                        let rewrap = |member| self.rewrap_at(member, change, generation, record, cloned);
                        self.ask_other_members(refusal, rewrap).await?
                    }
                    rewrapped => rewrapped?,
                };
            }
            WrapAlgorithm::InEnvelope if by_value => {}
            WrapAlgorithm::InEnvelope => {
                let text = "the source group replicates this key by value. The target group accepts such keys after \
                            'keyraft option set allow_inmemory_import true'";
                return Err(ApiError::new(FailureKind::Refused, text));
            }
            // These would name a key of this group, even its SMK, with attributes of the sender's choice.
            WrapAlgorithm::Rfc5649 | WrapAlgorithm::InToken | WrapAlgorithm::Locked { .. } => {
                return Err(refuse_copy("the sender's key is not a cloned key".into()));
            }
        }
        Ok(content)
    }
}

fn check_count(count: usize) -> ApiResult<()> {
    if (1..=OBJECTS_PER_REQUEST_MAX).contains(&count) {
        return Ok(());
    }
    Err(ApiError::new(FailureKind::BadRequest, "a copy consists of one object, or both keys of a pair"))
}

fn no_common_domain(cx: &Context, target: GroupId) -> ApiError {
    refuse_copy(format!(
        "group {target} has not proved a cloning domain of {}. Give the members of both groups a common one with \
         'keyraft domain add'",
        cx.named(cx.me)
    ))
}

/// Logs a refusal that may be an attack, and returns its error.
fn refuse_copy(reason: String) -> ApiError {
    warn!(code = Event::KeyCopyRefused.code(), "a copy between groups was refused: {reason}");
    ApiError::new(FailureKind::Refused, reason)
}

// The copy of a locked key. No token of its group can export it, so the holder of the recovery key does, for a one-time
// transport key in the target group.

impl KeyCopies {
    async fn prepare_locked(&self) -> ApiResult<CopyRecipient> {
        let group = self.cx.group;
        let domains = self.admission.domain_keys(group).await?;
        let (receiver, expires) = self.ceremonies.begin_copy().await?;
        let running = self.ceremonies.copy_delivery(&receiver.transport_key);
        let (id, _) = running.ok_or_else(|| refused("the ceremony was cancelled: run the command again"))?;
        let target =
            CopyCeremony { group, is_locked: self.cx.state.read(State::keeps_locked_keys), id, expires };
        let proofs = key_copy::proofs(&(&target, &receiver), &domains).map_err(internal)?;
        Ok(CopyRecipient { target, receiver, proofs })
    }

    async fn export_locked(
        &self,
        CopyRecipient { target, receiver, proofs }: CopyRecipient,
        objects: &[ObjectId],
        partition: Name,
        protected: bool,
    ) -> ApiResult<CopyRequest> {
        let domains = self.admission.domain_keys(target.group).await?;
        let domain = key_copy::domain_of_proofs(&(&target, &receiver), &proofs, &domains)
            .ok_or_else(|| no_common_domain(&self.cx, target.group))?;
        if objects.len() > CopySummary::OBJECTS_MAX {
            return Err(refused("the key has too many certificates: copy it and them by their ids"));
        }
        self.quorum.wait_read_index_with_retry().await?;
        let contents = objects.iter().map(|object| Ok(self.copyable_content(*object)?.1));
        let contents = contents.collect::<ApiResult<Vec<_>>>()?;
        let id = locked_key(&contents)?.algorithm.locked_smk();
        let generation = self.keyring.writable_generation().await?;
        let stored = self.cx.state.read(|state| {
            let recovery =
                RecoveryCopies(state.smks().find(|smk| smk.generation == generation)?.recovery.clone());
            Some((state.locked_smks().find(|smk| Some(smk.id()) == id)?.clone(), recovery))
        });
        let (smk, recovery) =
            stored.ok_or_else(|| refused("the SMK was just rotated: run the command again"))?;
        let (source, described) = (self.cx.group, key_copy::describe_contents(&contents));
        let summary = CopySummary { source, target, receiver, objects: described, partition, protected };
        let export = LockedExport::new(domain, &summary, smk, contents).map_err(internal)?;
        let sealed = export
            .seal(&self.keyring.envelope_key(generation)?, &summary, random_bytes().map_err(internal)?)
            .map_err(|error| ApiError::new(FailureKind::Refused, error))?;
        info!(code = Event::ObjectsExported.code(), ?objects, to = %target.group, "a copy of a locked key was requested");
        Ok(CopyRequest { summary, recovery, objects: sealed })
    }

    /// The first part has the key, and ends the ceremony.
    async fn import_locked(
        &self,
        change: Change,
        answer: &CopyAnswer,
        part: u8,
        to: &Destination<'_>,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let _importing = self.importing.lock().await;
        let contents = self.open_answer(answer).await?;
        let contents = contents.chunks(OBJECTS_PER_REQUEST_MAX).nth(part.into());
        let contents = contents.ok_or_else(|| refused("the answer has no such part"))?;
        let context = self.keyring.request_context(change.request, change.watermark, &(answer, part))?;
        let objects = if let Some(state) = self.cx.repeated(&context)? {
            self.objects.creation.created(context.id, state).await?
        } else {
            let generation = self.keyring.writable_generation().await?;
            let mut received = Vec::new();
            for EnvelopeContent { record, wrapped } in contents {
                let bare = EnvelopeContent { record: record.clone(), wrapped: None };
                let mut content = self.receive_object(change, bare, generation).await?;
                if wrapped.is_some() {
                    content.wrapped = Some(self.ask_receiver(answer, generation).await?);
                }
                received.push((generation, content));
            }
            self.create_copies(context, answer.summary.source, received, to, until).await?
        };
        if part == 0 {
            self.ceremonies.end(answer.summary.target.id, "the key was copied").await?;
        }
        Ok(objects)
    }

    /// The receiver need not be the primary any more.
    async fn ask_receiver(&self, answer: &CopyAnswer, generation: Generation) -> ApiResult<WrappedKey> {
        let (id, member) = (answer.summary.target.id, answer.summary.receiver.member);
        self.cx
            .state
            .read(|state| state.lock().awaiting(id).map(drop))
            .map_err(|why| rejection_failure(&why))?;
        if member == self.cx.me {
            return self.receive_locked(answer, generation).await;
        }
        match self.step_at(member, KeyCopyRequest::ReceiveLocked(answer.clone().into(), generation)).await? {
            KeyCopyAnswer::Received(key) => Ok(key),
            _ => Err(unexpected_answer(member)),
        }
    }

    async fn receive_locked(&self, answer: &CopyAnswer, to: Generation) -> ApiResult<WrappedKey> {
        let contents = self.open_answer(answer).await?;
        let (sent, CopySummary { target, receiver, .. }) = (locked_key(&contents)?, &answer.summary);
        let (_, delivery) = (self.ceremonies.copy_delivery(&receiver.transport_key))
            .filter(|(id, _)| *id == target.id)
            .ok_or_else(|| rejection_failure(&LockRejection::NotRunning(target.id).into()))?;
        // An older generation may be unlocked, or known to a former member.
        self.keyring
            .wait_for_generation(|state| state.writable_generation().filter(|now| *now == to))
            .await?;
        let mode = self.keyring.transfer_mode(to)?;
        if target.is_locked && mode.locked.is_none() {
            return Err(refuse_copy("the answer is for a locked group, and this one is not locked".into()));
        }
        let key = self.token.receive_key(&delivery, mode, &contents[0].record, &sent.bytes).await;
        let mut key = key.map_err(|error| token_failure(self.cx.me, &error))?;
        if let WrapAlgorithm::Locked { was_unlocked, .. } = &mut key.algorithm {
            *was_unlocked = !matches!(sent.algorithm, WrapAlgorithm::Locked { was_unlocked: false, .. });
        }
        Ok(key)
    }

    async fn open_answer(&self, answer: &CopyAnswer) -> ApiResult<Vec<EnvelopeContent>> {
        let domains = self.admission.domain_keys(self.cx.group).await?;
        let copied = key_copy::open_for(&domains, &answer.summary, &answer.objects).map_err(|_| {
            refuse_copy("the answer was altered, or its source has no cloning domain of this member".into())
        })?;
        locked_key(&copied.contents)?;
        Ok(copied.contents)
    }
}

/// The key of the first object, if it is locked and no other object has a key.
fn locked_key(contents: &[EnvelopeContent]) -> ApiResult<&WrappedKey> {
    let first = contents.split_first().filter(|(first, others)| {
        first.locked_smk().is_some() && others.iter().all(|other| other.wrapped.is_none())
    });
    first
        .and_then(|(first, _)| first.wrapped.as_ref())
        .ok_or_else(|| refused("a ceremony copies one locked key, with its public key and its certificates"))
}

fn refused(text: &str) -> ApiError {
    ApiError::new(FailureKind::Refused, text)
}

#[cfg(test)]
mod tests {
    use keyraft_core::limits::{ATTEMPT, IMPORT};

    use super::*;

    #[test]
    fn delegated_step_gets_the_configured_time() {
        let mut timeouts = keyraft_token::TokenTimeouts::default();
        assert_eq!(rewrap_limit(timeouts), ATTEMPT);
        (timeouts.use_key, timeouts.write) = (3 * ATTEMPT, 2 * IMPORT);
        assert_eq!(rewrap_limit(timeouts), 3 * ATTEMPT + IMPORT);
    }
}
