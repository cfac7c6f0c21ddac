//! Logins at a member that reaches no primary, and so cannot count attempts in the log.

use super::{Logins, PinAttempt, delay, wrong_pin};
use crate::context::internal;
use cryptoki_sys::CKR_PIN_LOCKED;
use keyraft_core::domain::IsolatedService;
use keyraft_core::limits;
use keyraft_policy::Caller;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, RetryAdvice, SlotAnswer, SlotCall, SlotReply, SlotRequest,
    Ticket,
};
use keyraft_state::PinId;

impl Logins {
    /// Logs in at the primary, or without a quorum at this member.
    pub async fn login_with_fallback(
        &self,
        call: &SlotCall,
        at_primary: impl Future<Output = ApiResult<Answer>>,
    ) -> ApiResult<Answer> {
        let SlotRequest::Login { role, pin, attempt } = &call.request else {
            return Err(internal("this request is not a login"));
        };

        let pin_attempt = self.pin_attempt(call, *role, pin, *attempt);

        // A primary that has lost its quorum would wait for it until the caller has given up.
        let result = tokio::select! {
            result = at_primary => result,
            () = self.quorum.wait_until_quorum_is_lost() => {
                Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"))
            }
        };
        let failure = match result {
            // Another primary that is only slow or busy will count the attempt itself.
            Err(failure) if self.is_without_quorum(&failure) => failure,
            result => {
                if result.as_ref().is_ok_and(|answer| !self.is_by_old_pin(pin_attempt.id, answer)) {
                    self.attempts.clear(&(call.who.clone(), pin_attempt.id));
                }
                return result;
            }
        };
        let serves = self.cx.state.read(|state| state.options().isolated_service == IsolatedService::Serve);
        if !serves || self.serving.check_may_answer().is_err() {
            return Err(failure);
        }
        let checked = self.run_in_turn(&pin_attempt, self.verify_pin_isolated(&pin_attempt)).await;
        let ticket = checked.map_err(|refusal| self.unconfirmed_refusal(call, refusal))?;
        let index = self.cx.state.read(|state| state.applied());
        Ok(Answer::Slot(Box::new(SlotReply::new(index, SlotAnswer::Ticket(ticket)))))
    }

    /// Such a login resets no counter, or its client could guess the new PIN without a limit.
    fn is_by_old_pin(&self, id: PinId, answer: &Answer) -> bool {
        let Answer::Slot(reply) = answer else { return false };
        let SlotAnswer::Ticket(Ticket { pin: Some(proof), .. }) = &reply.answer else { return false };
        self.cx.state.read(|state| proof.mark.version < state.pin(id).version)
    }

    /// A member without a quorum may have missed a new PIN. Its refusal is temporary until the caller has had an
    /// attempt for each member.
    fn unconfirmed_refusal(&self, call: &SlotCall, refusal: ApiError) -> ApiError {
        let members = self.cx.state.read(|state| state.members().count());
        // Behind a single address there may be a load balancer, or members from the group's list.
        let may_know_others = call.ranked || Caller::of_call(call).application().is_some();
        match refusal.retry_advice() {
            RetryAdvice::Fail if may_know_others && (1..=members).contains(&usize::from(call.tries)) => {
                ApiError { kind: FailureKind::NoQuorum, ..refusal.unconfirmed() }
            }
            RetryAdvice::Fail => refusal.unconfirmed(),
            RetryAdvice::RetrySame | RetryAdvice::RetryElsewhere => refusal,
        }
    }

    /// True if an error means that there is no quorum: there is no leader, or this member is the leader and
    /// hears from no quorum.
    fn is_without_quorum(&self, failure: &ApiError) -> bool {
        let leader = self.cx.consensus.current_leadership().leader;
        match failure.kind {
            FailureKind::NoQuorum | FailureKind::NotPrimary { .. } => true,
            FailureKind::Deadline => leader.is_none_or(|leader| leader == self.cx.me),
            _ => false,
        }
    }

    /// Checks a PIN without a quorum. The replicated counter still applies, and this member allows only a
    /// limited number of further attempts.
    async fn verify_pin_isolated(&self, pin_attempt: &PinAttempt<'_>) -> ApiResult<Ticket> {
        let PinAttempt { who, id: id @ (partition, role), accepts_old, pin, attempt, .. } = *pin_attempt;
        let client = (who.clone(), id);
        let (current, old) = self.valid_pins(id, accepts_old)?;
        let id = [attempt.client.nonce, attempt.sequence, current.version.into()].map(u64::to_be_bytes);
        let tag = self
            .keyring
            .envelope_key(self.keys.newest())?
            .mac(b"keyraft isolated attempt", &[id.as_flattened(), &pin.0]);
        if self.attempts.isolated_attempts.lock().get(&client).is_some_and(|wrong| wrong.contains(&tag)) {
            return Err(wrong_pin());
        }
        let counted = self.cx.state.read(|state| state.pins_in(partition).tries(who, role));
        let remaining = limits::PIN_TRIES_MAX.saturating_sub(counted);
        let budget = remaining.min(limits::PIN_TRIES_ISOLATED_MAX);
        let tries = self.attempts.count_attempt(&client, budget).ok_or_else(|| {
            let text = format!(
                "{} accepts no more login attempts of this client, because no quorum is reachable: log in \
                 when there is a quorum again",
                self.cx.me
            );
            ApiError::pkcs11(CKR_PIN_LOCKED, text)
        })?;
        let key = self.derive_key(&current, pin).await?;
        let Some((valid, key)) = self.matching_pin((current, old), key, pin).await? else {
            self.attempts.isolated_attempts.lock().entry(client).or_default().push(tag);
            tokio::time::sleep(delay(counted.saturating_add(tries))).await;
            return Err(wrong_pin());
        };
        if valid.is_old {
            self.attempts.isolated.lock().entry(client).and_modify(|tries| *tries = tries.saturating_sub(1));
        } else {
            self.attempts.clear(&client);
        }
        self.ticket(pin_attempt, &valid, &key)
    }
}
