//! Issues, checks and renews the tickets of logins.

use super::{Logins, PinAttempt, ValidPin, not_logged_in};
use crate::virtual_slot::pin::PinKey;
use crate::virtual_slot::ticket::{self, TicketError};
use cryptoki_sys::CKR_USER_NOT_LOGGED_IN;
use keyraft_core::domain::Role;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::{Caller, login_role};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, PinMark, SlotAnswer, SlotCall, Ticket};
use keyraft_state::State;

impl Logins {
    /// See [`login_role`].
    pub(super) fn ticket_role(&self, call: &SlotCall) -> ApiResult<Option<Role>> {
        self.cx.state.read(|state| {
            login_role(state, &Caller::of_call(call), call, &|call, ticket| {
                self.verify_ticket(state, call, ticket)
            })
        })
    }

    /// CKR_USER_NOT_LOGGED_IN if the ticket does not prove a valid PIN.
    pub fn verify_ticket(&self, state: &State, call: &SlotCall, ticket: &Ticket) -> ApiResult<()> {
        let checked = self.check_ticket(state, call, ticket, true);
        if let Err(error @ (TicketError::Forged | TicketError::UnknownPin | TicketError::PinRequired)) =
            checked
        {
            self.quotas.warn_about_client(Event::TicketNotVerified, &call.who, &error);
        }
        if matches!(checked, Err(TicketError::OldPin | TicketError::PinRequired))
            && self.may_be_behind(state, call, ticket)
        {
            let text =
                format!("{} is not up to date, and cannot check this login", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        checked.map_err(not_logged_in)
    }

    pub(super) fn check_ticket(
        &self,
        state: &State,
        call: &SlotCall,
        ticket: &Ticket,
        accepts_old: bool,
    ) -> Result<(), TicketError> {
        let (exposed, id) = (state.rotation().exposed, (call.partition(), ticket.role));
        let Self { proved, keys, cx, .. } = self;
        let check = |pin| ticket::check(proved, keys, exposed, cx.epoch, (id.0, pin), ticket, &call.who);
        match check(state.pin(id)) {
            Err(TicketError::OldPin) if accepts_old => check(state.old_pin(id).ok_or(TicketError::OldPin)?),
            checked => checked,
        }
    }

    /// True if a ticket may have been issued under a PIN or a login method that this member does not know yet.
    fn may_be_behind(&self, state: &State, call: &SlotCall, ticket: &Ticket) -> bool {
        // Before its own admission, a new member's state may be as old as the epoch, or empty.
        let (is_admitted, applied) = (state.member(self.cx.me).is_some(), state.applied());
        match &ticket.pin {
            None => !is_admitted || applied < call.seen,
            Some(proof) => {
                !is_admitted || (proof.mark.epoch > self.cx.epoch && !self.cx.has_primary_contact())
            }
        }
    }

    /// Replaces a ticket by a new one if its PIN is still valid. Applications use this to check whether they
    /// are still logged in. The member first waits for the read index, because the PIN may have been changed.
    pub(super) async fn renew(&self, call: &SlotCall) -> ApiResult<SlotAnswer> {
        // A member that cannot catch up in time answers from its own state, so that a login survives every
        // outage.
        self.quorum.catch_up(limits::RENEWAL_WAIT).await;
        match (&call.ticket, self.ticket_role(call)?) {
            (Some(old), Some(role)) => {
                let partition = call.partition();
                let ticket = self
                    .cx
                    .state
                    .read(|state| ticket::renew(&self.keys, (partition, state.pin((partition, role))), old));
                Ok(SlotAnswer::Ticket(ticket.map_err(not_logged_in)?))
            }
            _ => Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, "nobody is logged in: log in first")),
        }
    }

    /// Creates the ticket for an attempt whose PIN was correct.
    pub(super) fn ticket(
        &self,
        pin_attempt: &PinAttempt<'_>,
        valid: &ValidPin,
        key: &PinKey,
    ) -> ApiResult<Ticket> {
        let PinAttempt { who, id: (partition, role), attempt, .. } = *pin_attempt;
        let ticket = Ticket { client: attempt.client, who: who.clone(), role, pin: None };
        let mark = PinMark { epoch: self.cx.epoch, version: valid.version };
        ticket::with_proof(&self.keys, partition, ticket, mark, &valid.verifier, key).map_err(not_logged_in)
    }
}
