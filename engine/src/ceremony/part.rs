//! A receiver's part of a ceremony. Its keys are session objects, so they also end with the process.

use super::{Ceremonies, altered_answer, identify, refused};
use crate::context::{failpoints, internal, rejection_failure};
use keyraft_core::domain::{CeremonyId, CeremonyPurpose, Fingerprint, LockedSmk};
use keyraft_core::events::Event;
use keyraft_custody::envelope::{EnvelopeKey, tags};
use keyraft_protocol::{ApiResult, CeremonyAnswer, CeremonyReply};
use keyraft_state::{AnswerId, Ceremony, State};
use keyraft_token::{Delivery, OaepHash};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::info;

#[derive(Clone)]
pub(super) struct Part {
    ceremony: CeremonyId,
    deadline: Instant,
    /// Authenticates the answer, even if its generation is retired meanwhile.
    envelope_key: EnvelopeKey,
    stage: Stage,
}

#[derive(Clone)]
enum Stage {
    Waiting(Arc<Delivery>),
    Received(AnswerId),
}

impl Part {
    fn delivery(&self) -> Option<Arc<Delivery>> {
        if let Stage::Waiting(delivery) = &self.stage { Some(delivery.clone()) } else { None }
    }
}

impl Ceremonies {
    pub(super) fn own_reply(&self) -> CeremonyReply {
        let part = self.part.lock().clone();
        CeremonyReply {
            ceremony: part.as_ref().map(|part| part.ceremony),
            transport_key: part.and_then(|part| Some(part.delivery()?.public().to_vec())),
            oaep_sha256: self.token.oaep_hash() == OaepHash::Sha256,
            opened: self.token.opened_locked_smks(),
            rotation_failure: self.rotation.failure(),
        }
    }

    /// The ceremony that [`Self::begin_copy`] has begun with this transport key, while it runs.
    pub fn copy_delivery(&self, transport_key: &[u8]) -> Option<(CeremonyId, Arc<Delivery>)> {
        let ceremony = self.cx.state.read(|state| state.lock().unanswered().cloned())?;
        let delivery = self.part_in(ceremony.id)?.delivery()?;
        (ceremony.purpose == CeremonyPurpose::Copy && delivery.public() == transport_key)
            .then_some((ceremony.id, delivery))
    }

    fn part_in(&self, id: CeremonyId) -> Option<Part> {
        self.part.lock().clone().filter(|part| part.ceremony == id && self.cx.clock.now() < part.deadline)
    }

    fn awaiting(&self, id: CeremonyId) -> ApiResult<Ceremony> {
        let ceremony = self.cx.state.read(|state| state.lock().awaiting(id).cloned());
        let ceremony = ceremony.map_err(|rejection| rejection_failure(&rejection))?;
        if !ceremony.receivers.contains(&self.cx.me) {
            return Err(refused(format!("{} takes no part in ceremony {id}", self.cx.named(self.cx.me))));
        }
        Ok(ceremony)
    }

    /// Generates the transport key, unless this member has a part in the ceremony.
    pub(super) async fn prepare_part(&self, id: CeremonyId) -> ApiResult<()> {
        self.catch_up().await?;
        let generation = self.awaiting(id)?.generation;
        self.keyring.wait_for_generation(|_| Some(generation)).await?;
        let _changing = self.changing_part.lock().await;
        let Ceremony { purpose, life_seconds, .. } = self.awaiting(id)?;
        if self.own_reply().ceremony == Some(id) {
            return Ok(());
        }
        self.end_part().await?;
        let envelope_key = self.keyring.envelope_key(generation)?;
        let deadline = self.cx.clock.now() + Duration::from_secs(life_seconds.into());
        let delivery = self.token.begin_delivery().await.map_err(self.token_failure())?;
        let fingerprint = Fingerprint::of(delivery.public());
        *self.part.lock() =
            Some(Part { ceremony: id, deadline, envelope_key, stage: Stage::Waiting(Arc::new(delivery)) });
        info!(
            code = Event::TransportKeyGenerated.code(), ceremony = %id, %purpose, %fingerprint,
            "the token has generated the transport key for a ceremony"
        );
        self.audit.audit_event(
            "ceremony key",
            format!("{id} ({purpose}): {fingerprint}"),
            &[("ceremony", &id), ("purpose", &purpose), ("transport_key", &fingerprint)],
        );
        failpoints::point("ceremony.key_generated").await;
        Ok(())
    }

    /// The transport key, and what an authentic answer has for it. None if this member has received that before.
    pub(super) fn check_answer<'a>(&self, answer: &'a CeremonyAnswer) -> ApiResult<Option<Addressed<'a>>> {
        let (id, me) = (identify(answer)?, self.cx.named(self.cx.me));
        let ceremony = self.awaiting(id.ceremony)?;
        let key_is_gone = || {
            refused(format!(
                "{me} no longer has its transport key for ceremony {}: it has restarted, or the ceremony has expired. \
                 No key is lost. Make a new request",
                id.ceremony
            ))
        };
        let Some(part) = self.part_in(id.ceremony) else {
            let held = self.token.locked_smks();
            let has_all = answer.smks().all(|smk| held.contains(&smk.id()));
            return if has_all { Ok(None) } else { Err(key_is_gone()) };
        };
        let expected = tags::answer_tag(&part.envelope_key, answer).map_err(internal)?;
        if !tags::is_equal(&answer.tag, &expected) || answer.request.purpose != ceremony.purpose {
            return Err(altered_answer());
        }
        match part.stage {
            Stage::Received(earlier) if earlier == id || answer.new.is_none() => Ok(None),
            Stage::Received(_) => Err(refused(format!(
                "{me} has received another answer to this request: apply that one again, or make a new request"
            ))),
            Stage::Waiting(delivery) => {
                let mut rows = answer.request.receivers.iter().zip(&answer.wrapped);
                let own = rows.find(|(receiver, _)| receiver.transport_key == delivery.public());
                Ok(Some((delivery, own.ok_or_else(key_is_gone)?.1.as_slice())))
            }
        }
    }

    /// After an error the transport key stays, so that the answer can be applied again.
    pub(super) async fn receive(&self, answer: &CeremonyAnswer) -> ApiResult<()> {
        let _changing = self.changing_part.lock().await;
        let Some((delivery, wrapped)) = self.check_answer(answer)? else { return Ok(()) };
        let (id, lock) = (identify(answer)?, self.cx.state.read(|state| state.lock().clone()));
        let target = answer.new.as_ref().map(LockedSmk::id).or(lock.current()).ok_or_else(altered_answer)?;
        let smks: Vec<_> = answer.smks().zip(wrapped).collect();
        for (smk, wrapped) in &smks {
            if smk.id() == target || lock.is_live(smk.id()) {
                self.token.import_locked_smk(&delivery, smk, wrapped).await.map_err(self.token_failure())?;
            }
        }
        failpoints::point("ceremony.imported").await;
        for (smk, wrapped) in &smks {
            if answer.request.purpose.opens_smks()
                && smk.id() != target
                && self.token.locked_smks().contains(&smk.id())
            {
                self.token
                    .open_locked_smk(&delivery, smk, wrapped, target)
                    .await
                    .map_err(self.token_failure())?;
            }
        }
        failpoints::point("ceremony.opened").await;
        delivery.end().await.map_err(self.token_failure())?;
        self.part.lock().iter_mut().for_each(|part| part.stage = Stage::Received(id));
        info!(
            code = Event::LockedSmkReceived.code(), ceremony = %id.ceremony, smk = %target,
            "the token has received the locked SMK, and destroyed its transport key"
        );
        self.audit.audit_event(
            "ceremony receive",
            format!("{}: locked SMK {target}", id.ceremony),
            &[("ceremony", &id.ceremony), ("locked_smk", &target)],
        );
        failpoints::point("ceremony.key_destroyed").await;
        Ok(())
    }

    /// Needs neither a quorum nor the date.
    pub(super) async fn end_part_if_over(&self) -> ApiResult<()> {
        let _changing = self.changing_part.lock().await;
        let state = self.cx.state.read(State::clone);
        let lock = state.lock();
        let takes_part = lock.ceremony.as_ref().is_some_and(|ceremony| self.part_in(ceremony.id).is_some());
        let is_old = |smk| Some(smk) != lock.current();
        let has_work = || {
            lock.applied.is_none()
                || state.needs_locked_smk(is_old)
                || self.own_slot_smks().into_iter().any(is_old)
        };
        if takes_part && state.member(self.cx.me).is_some() && has_work() {
            return Ok(());
        }
        self.end_part().await
    }

    /// The part stays visible until the token has confirmed that its keys are gone.
    async fn end_part(&self) -> ApiResult<()> {
        let part = self.part.lock().clone();
        if part.is_none() && self.token.opened_locked_smks().is_empty() {
            return Ok(());
        }
        failpoints::point("ceremony.closing").await;
        let closed = self.token.close_locked_smks().await;
        if let Some(delivery) = part.and_then(|part| part.delivery()) {
            delivery.end().await.map_err(self.token_failure())?;
        }
        closed.map_err(self.token_failure())?;
        let ended = self.part.lock().take();
        if let Some(Part { ceremony, .. }) = ended {
            info!(code = Event::CeremonyKeysDestroyed.code(), %ceremony, "the token has no key of the ceremony any more");
            self.audit.audit_event("ceremony close", ceremony, &[("ceremony", &ceremony)]);
        }
        Ok(())
    }
}

/// A transport key, and the locked SMKs that are wrapped for it.
type Addressed<'a> = (Arc<Delivery>, &'a [Vec<u8>]);
