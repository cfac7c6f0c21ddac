//! The primary begins a ceremony, hands its answer to the receivers, and ends it. It also executes `recovery-key add`,
//! `replace` and `remove`.

use super::{Ceremonies, altered_answer, identify, refused};
use crate::context::{failpoints, internal, rejection_failure};
use crate::transport::random_bytes;
use futures::future::join_all;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CeremonyId, CeremonyPurpose, CeremonyRecovery, LockedSmk, MemberId, Receiver, RecoveryCopies,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope::tags;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, BeginCeremony, CeremonyAnswer, CeremonyReply, CeremonyRequest, CeremonyStep,
    FailureKind, LockAnswer, SetRecoveryKeys,
};
use keyraft_state::{
    Ceremony, LockChange, LockRejection, RecoveryChange, Rejection, RequestContext, RotationChange, State,
};
use std::collections::{BTreeMap, BTreeSet};
use tracing::info;

type Replies = BTreeMap<MemberId, CeremonyReply>;

fn rejected(rejection: impl Into<Rejection>) -> ApiError {
    rejection_failure(&rejection.into())
}

impl Ceremonies {
    pub(super) async fn begin(
        &self,
        begin: BeginCeremony,
        change: Option<&SetRecoveryKeys>,
    ) -> ApiResult<CeremonyRequest> {
        let BeginCeremony { purpose, life_seconds, without, accept } = begin;
        if purpose == CeremonyPurpose::Copy || without.len().max(accept.len()) > limits::MEMBERS_MAX {
            return Err(ApiError::new(
                FailureKind::BadRequest,
                "the request is for a copy, or names too many members",
            ));
        }
        let _conducting = self.conducting.lock().await;
        self.catch_up().await?;
        self.cx.state.read(|state| state.check_purpose(purpose)).map_err(rejected)?;
        self.end_if_abandoned().await?;
        let (running, _) =
            self.send_to_all(&(&BTreeSet::from_iter(self.cx.members()) - &without), CeremonyStep::Show).await;
        let mut reachable = BTreeSet::from_iter(running.keys().copied());
        // A failed token elsewhere must not keep a new member from replacing it.
        let (examined, failure) = self.send_to_all(&reachable, CeremonyStep::Examine).await;
        reachable.retain(|member| examined.contains_key(member));
        let (purpose, receivers) =
            match (self.cx.state.read(|state| plan(state, purpose, reachable)), failure) {
                (Ok((purpose, _)), Some(failure)) if purpose.creates_smk() => return Err(failure),
                (Err(_), Some(failure)) => return Err(failure),
                (planned, _) => planned?,
            };

        let new = Ceremony { without, ..self.new_ceremony(purpose, receivers, life_seconds).await? };
        let (state, new_keys) = (self.cx.state.read(State::clone), change.map(|change| &change.after[..]));
        change.map_or(Ok(()), |change| check_unchanged(&state, change))?;
        let can_be_answered = |old: &Ceremony| {
            let has_key =
                |reply: &CeremonyReply| reply.ceremony == Some(old.id) && reply.transport_key.is_some();
            *old == Ceremony { id: old.id, expires: old.expires, ..new.clone() }
                && state.new_recovery_keys(old.id) == new_keys
                && old.receivers.iter().all(|member| running.get(member).is_some_and(has_key))
        };
        let same = state.lock().unanswered().cloned().filter(can_be_answered);
        let is_new = same.is_none();
        let ceremony = same.unwrap_or(new);
        if is_new {
            self.start(&ceremony, accept, new_keys).await?;
        }
        let receivers = self.collect_transport_keys(&ceremony).await?;

        let smk = state.smks().find(|smk| smk.generation == ceremony.generation);
        let recovery = smk.map(|smk| CeremonyRecovery {
            copies: RecoveryCopies(smk.recovery.clone()),
            new_keys: new_keys.unwrap_or_default().to_vec(),
        });
        let mut request = CeremonyRequest {
            id: ceremony.id,
            group: self.cx.group,
            label: state.group().map(|group| group.label.clone()).unwrap_or_default(),
            purpose,
            expires: ceremony.expires,
            recovery: recovery.ok_or_else(|| rejected(Rejection::StaleGeneration(ceremony.generation)))?,
            smks: requested_smks(&state, purpose, change.is_some()),
            receivers,
            tag: [0; 32],
        };
        request.tag = tags::request_tag(&self.keyring.envelope_key(ceremony.generation)?, &request)
            .map_err(internal)?;
        failpoints::point("ceremony.requested").await;
        Ok(request)
    }

    /// Begins a ceremony in which this member's token receives keys of another group, until the returned time.
    pub async fn begin_copy(&self) -> ApiResult<(Receiver, UnixMillis)> {
        let _conducting = self.conducting.lock().await;
        self.end_if_abandoned().await?;
        let ceremony = self.new_ceremony(CeremonyPurpose::Copy, [self.cx.me].into(), None).await?;
        self.start(&ceremony, BTreeSet::new(), None).await?;
        let receiver = self.collect_transport_keys(&ceremony).await?.pop();
        Ok((receiver.ok_or_else(|| internal("a ceremony has no receiver"))?, ceremony.expires))
    }

    async fn new_ceremony(
        &self,
        purpose: CeremonyPurpose,
        receivers: BTreeSet<MemberId>,
        life_seconds: Option<u32>,
    ) -> ApiResult<Ceremony> {
        let life_seconds = life_seconds.unwrap_or(limits::CEREMONY_LIFE_DEFAULT.as_secs() as u32);
        let max = limits::CEREMONY_LIFE_MAX.as_secs();
        if !(1..=max).contains(&life_seconds.into()) {
            let text = format!("a ceremony expires after at least 1 s, and at most {} days", max / 86_400);
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        Ok(Ceremony {
            id: CeremonyId(random_bytes().map_err(internal)?),
            purpose,
            generation: self.keyring.writable_generation().await?,
            receivers,
            without: BTreeSet::new(),
            life_seconds,
            expires: UnixMillis(self.cx.clock.unix().0.saturating_add(u64::from(life_seconds) * 1000)),
        })
    }

    async fn start(
        &self,
        ceremony: &Ceremony,
        accept: BTreeSet<String>,
        new_keys: Option<&[Vec<u8>]>,
    ) -> ApiResult<()> {
        let Ceremony { id, purpose, .. } = *ceremony;
        match new_keys.map(|keys| RecoveryChange::Begin(ceremony.clone(), keys.to_vec())) {
            Some(change) => {
                self.rotation.propose_rotation(RotationChange::SetRecoveryKeys(change.into())).await?
            }
            None => self.propose(LockChange::Begin(ceremony.clone(), accept)).await?,
        }
        info!(code = Event::CeremonyBegun.code(), ceremony = %id, %purpose, "a ceremony has begun");
        failpoints::point("ceremony.begun").await;
        Ok(())
    }

    async fn collect_transport_keys(&self, ceremony: &Ceremony) -> ApiResult<Vec<Receiver>> {
        let id = ceremony.id;
        let (replies, failure) = self.send_to_all(&ceremony.receivers, CeremonyStep::Prepare(id)).await;
        if let Some(failure) = failure {
            self.end(id, "a receiver has no transport key").await?;
            return Err(failure);
        }
        let receiver = |(member, reply): (MemberId, CeremonyReply)| {
            let name = self.cx.state.read(|state| Some(state.member(member)?.info.name.clone()))?;
            Some(Receiver {
                member,
                name,
                transport_key: reply.transport_key?,
                oaep_sha256: reply.oaep_sha256,
            })
        };
        replies
            .into_iter()
            .map(receiver)
            .collect::<Option<_>>()
            .ok_or_else(|| rejected(LockRejection::NotRunning(id)))
    }

    pub(super) async fn apply(&self, answer: Box<CeremonyAnswer>) -> ApiResult<LockAnswer> {
        let id = identify(&answer)?;
        if answer.request.group != self.cx.group {
            let (other, own) = (answer.request.group, self.cx.group);
            return Err(refused(format!(
                "the answer is for another group: apply it in group {other}. This is group {own}"
            )));
        }
        let _conducting = self.conducting.lock().await;
        self.catch_up().await?;
        let state = self.cx.state.read(State::clone);
        if state.lock().applied == Some(id)
            && !answer.request.receivers.iter().any(|receiver| state.lacks_locked_smk(receiver.member))
        {
            return Ok(LockAnswer::Applied { repeated: true });
        }
        let ceremony = state.lock().awaiting(id.ceremony).map_err(rejected)?;
        let (purpose, receivers) = (ceremony.purpose, &ceremony.receivers);
        let CeremonyRecovery { copies, new_keys } = &answer.request.recovery;
        if answer.request.purpose != purpose
            || copies.recipients() != state.recovery_keys()
            || new_keys != state.new_recovery_keys(id.ceremony).unwrap_or_default()
        {
            return Err(altered_answer());
        }
        state.check_receivers(ceremony).map_err(rejected)?;

        // The receivers of a delivery are independent. Otherwise none uses its transport key up unless all can.
        let (able, unable) = self.send_to_all(receivers, CeremonyStep::Check(answer.clone())).await;
        let unable = unable.map_or(Ok(()), Err);
        if purpose != CeremonyPurpose::Deliver {
            unable.clone()?;
            // Only a member that still has its part has verified the MAC.
            if !able.values().any(|reply| reply.ceremony == Some(id.ceremony)) {
                return Err(rejected(LockRejection::NotRunning(id.ceremony)));
            }
        }
        failpoints::point("ceremony.checked").await;
        let (_, failure) =
            self.send_to_all(&able.into_keys().collect(), CeremonyStep::Receive(answer.clone())).await;
        failure.map_or(unable, Err)?;
        failpoints::point("ceremony.received").await;

        match answer.new {
            Some(_) => Box::pin(self.rotation.install_locked_smk(&answer, id)).await?,
            None => self.propose(LockChange::Received(id)).await?,
        }
        info!(code = Event::CeremonyApplied.code(), ceremony = %id.ceremony, %purpose, "the answer of a ceremony was applied");
        failpoints::point("ceremony.applied").await;
        self.clean_up().await;
        Ok(LockAnswer::Applied { repeated: false })
    }

    /// Does not wait for `conducting`, so that it also stops a step that hangs.
    /// A repeated request leaves a later ceremony alone.
    pub(super) async fn cancel(&self, request: Option<RequestContext>) -> ApiResult<Option<CeremonyId>> {
        self.catch_up().await?;
        if let Some(answer) = self.cx.earlier_answer(request) {
            return answer.map(|_| None);
        }
        let Some(Ceremony { id, .. }) = self.running() else { return Ok(None) };
        self.end_once(id, "it was cancelled", request).await.map(|()| Some(id))
    }

    /// Ends a ceremony. A receiver that does not answer destroys its keys when it learns of that, or at the expiry.
    pub async fn end(&self, id: CeremonyId, reason: &str) -> ApiResult<()> {
        self.end_once(id, reason, None).await
    }

    async fn end_once(&self, id: CeremonyId, reason: &str, request: Option<RequestContext>) -> ApiResult<()> {
        if self.running().is_none_or(|ceremony| ceremony.id != id) {
            return Ok(());
        }
        failpoints::point("ceremony.ending").await;
        self.propose_once(LockChange::End(id), request).await?;
        info!(code = Event::CeremonyEnded.code(), ceremony = %id, reason, "a ceremony has ended");
        self.audit.audit_event("ceremony end", format!("{id}: {reason}"), &[("ceremony", &id)]);
        self.clean_up().await;
        Ok(())
    }

    /// Lets the receivers destroy the keys that they no longer need, and records which of them have none left.
    async fn clean_up(&self) {
        // Until the answer is applied, a receiver without a part may still get one.
        let unclosed =
            |state: &State| state.lock().unanswered().is_none().then(|| state.lock().unclosed.clone());
        let Some(mut closed) = self.cx.state.read(unclosed) else { return };
        let members = BTreeSet::from_iter(closed.keys().copied());
        let (replies, _) = self.send_to_all(&members, CeremonyStep::CleanUp).await;
        closed.retain(|member, _| replies.get(member).is_some_and(|reply| reply.ceremony.is_none()));
        if !closed.is_empty() {
            // `watch_ceremony` repeats this.
            let _ = self.propose(LockChange::Closed(closed)).await;
        }
    }

    fn running(&self) -> Option<Ceremony> {
        self.cx.state.read(|state| state.lock().ceremony.clone())
    }

    pub(super) async fn watch_ceremony(&self) -> ApiResult<()> {
        if self.cx.leads() && self.running().is_none() {
            self.clean_up().await;
        }
        let _conducting = self.conducting.lock().await;
        self.end_if_abandoned().await
    }

    /// Ends the ceremony once no receiver has a part in it. One that is silent may have one until the expiry.
    async fn end_if_abandoned(&self) -> ApiResult<()> {
        let Some(ceremony) = self.running().filter(|_| self.cx.leads()) else { return Ok(()) };
        let receivers = &ceremony.receivers & &BTreeSet::from_iter(self.cx.members());
        let (replies, _) = self.send_to_all(&receivers, CeremonyStep::Show).await;
        let has_expired = self.cx.clock.unix() >= ceremony.expires;
        let may_have_part = |member: &MemberId| match replies.get(member) {
            Some(reply) => reply.ceremony == Some(ceremony.id),
            None => !has_expired && !self.cx.links.is_absent(*member),
        };
        if receivers.iter().any(may_have_part) {
            return Ok(());
        }
        let is_applied = self.cx.state.read(|state| state.lock().applied.is_some());
        if is_applied {
            // Their last reports may be older than the rewrap of their own slots.
            self.send_to_all(&replies.into_keys().collect(), CeremonyStep::Examine).await;
        }
        let reason = match (is_applied && !self.cx.state.read(State::uses_old_locked_smk), has_expired) {
            (true, _) => "all keys are under the new locked SMK",
            (false, true) => "it has expired",
            (false, false) => "its receivers have stopped or restarted",
        };
        self.end(ceremony.id, reason).await
    }

    /// The replies of the members that have executed a step, and the first error of the others.
    async fn send_to_all(
        &self,
        members: &BTreeSet<MemberId>,
        step: CeremonyStep,
    ) -> (Replies, Option<ApiError>) {
        let is_short = matches!(step, CeremonyStep::Show | CeremonyStep::CleanUp);
        let limit = if is_short { limits::ATTEMPT } else { self.cx.timeouts.change() };
        let results =
            join_all(members.iter().map(|member| self.send_step(*member, step.clone(), limit))).await;
        let (mut replies, mut first) = (Replies::new(), None);
        for (member, result) in members.iter().zip(results) {
            match result {
                Ok(reply) => _ = replies.insert(*member, reply),
                // The caller must not take the loss of a receiver for that of the primary.
                Err(failure)
                    if failure.kind == FailureKind::MemberLost || self.cx.links.is_absent(*member) =>
                {
                    first.get_or_insert(refused(format!(
                        "{failure}. Try again when it runs, or make a new request"
                    )));
                }
                Err(failure) => _ = first.get_or_insert(failure),
            }
        }
        (replies, first)
    }
}

/// The ceremony that serves an operator's purpose, and its receivers among the available members.
fn plan(
    state: &State,
    purpose: CeremonyPurpose,
    available: BTreeSet<MemberId>,
) -> ApiResult<(CeremonyPurpose, BTreeSet<MemberId>)> {
    let waiting =
        BTreeSet::from_iter(available.iter().copied().filter(|member| state.lacks_locked_smk(*member)));
    match purpose {
        CeremonyPurpose::Deliver if !waiting.is_empty() => Ok((purpose, waiting)),
        _ if purpose.creates_smk() => Ok((purpose, available)),
        // Keys only move to an SMK that the same answer brings. A stolen host may have planted the current one.
        _ if state.uses_old_locked_smk() => Ok((CeremonyPurpose::Rotate, available)),
        _ => Err(refused(
            "no running member lacks the locked SMK. Start the member that needs it first, or add --rotate to \
             replace the locked SMK",
        )),
    }
}

/// The live locked SMKs, and for a rewrap also those that only own slots still use. New recovery keys get all, because
/// a member that is away may turn out to need any.
fn requested_smks(state: &State, purpose: CeremonyPurpose, has_new_keys: bool) -> Vec<LockedSmk> {
    let lock = state.lock();
    let in_own_slot = |id| lock.tokens.values().any(|token| token.report.own_slot.contains(&id));
    let needed = lock
        .smks
        .iter()
        .filter(|(id, _)| has_new_keys || lock.is_live(**id) || (purpose.opens_smks() && in_own_slot(**id)));
    needed.map(|(_, smk)| smk.clone()).collect()
}

impl Ceremonies {
    pub(super) async fn set_recovery_keys(&self, change: &SetRecoveryKeys) -> ApiResult<Answer> {
        self.catch_up().await?;
        let state = self.cx.state.read(State::clone);
        // The answer to an earlier attempt may have been lost.
        if state.recovery_keys() == change.after {
            return Ok(Answer::Done);
        }
        check_unchanged(&state, change)?;
        state.check_recovery_keys(&change.after).map_err(|rejection| rejection_failure(&rejection))?;
        for key in change.after.iter().filter(|key| !change.before.contains(key)) {
            keyraft_token::check_recovery_key(key)
                .map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
            self.token.prove_restore(key).await.map_err(refused)?;
        }
        match &change.ceremony {
            None => self.rotation.install_recovery_keys(&state, &change.after).await.map(|()| Answer::Done),
            Some(begin) if begin.purpose == CeremonyPurpose::Rotate && begin.accept.is_empty() => {
                Ok(Answer::Lock(LockAnswer::Begun(self.begin(begin.clone(), Some(change)).await?.into())))
            }
            Some(_) => Err(ApiError::new(FailureKind::BadRequest, "this ceremony only rotates")),
        }
    }
}

pub(super) fn check_unchanged(state: &State, change: &SetRecoveryKeys) -> ApiResult<()> {
    if state.recovery_keys() == change.before && state.is_locked() == change.ceremony.is_some() {
        return Ok(());
    }
    Err(refused(
        "the group was locked meanwhile, or its recovery keys have changed: see 'keyraft recovery-key list', and run \
         the command again",
    ))
}
