//! What every call to the slot needs: its permit, its time limit and its errors.

use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{Mechanism, PartitionId, SessionObjectId, UseKind, is_slow_signature};
use keyraft_core::events::Event;
use keyraft_policy::{Action, Caller, Facts, Permit, Refusal, authorize};
use keyraft_protocol::{ApiError, ApiResult, SlotAnswer, SlotCall, SlotRequest, StreamAction, StreamStep};
use keyraft_state::State;
use keyraft_token::TokenTimeouts;

use crate::context::Context;
use crate::logins::Logins;
use crate::quotas::Quotas;

// What follows from a call to the virtual slot alone: where it runs, how long it may take, and how it can end. Pure.

pub(crate) type SlotResult = ApiResult<SlotAnswer>;

/// Why a call cannot continue: an error, or a session object that this member does not have.
#[derive(derive_more::From)]
pub(crate) enum SlotError {
    #[from]
    Failed(ApiError),
    Unknown(SessionObjectId),
}

pub(crate) fn to_slot_result(result: Result<SlotAnswer, SlotError>) -> SlotResult {
    match result {
        Ok(answer) => Ok(answer),
        Err(SlotError::Failed(failure)) => Err(failure),
        Err(SlotError::Unknown(name)) => Ok(SlotAnswer::SendSealed(name)),
    }
}

/// The timeout of one attempt at another member.
pub(crate) fn attempt_limit(request: &SlotRequest, timeouts: TokenTimeouts) -> Duration {
    match request {
        _ if request.generates_large_key() => timeouts.generate_large(),
        SlotRequest::Create { .. } => timeouts.generate,
        SlotRequest::Use { kind, mechanism, .. } => use_limit(kind, mechanism, timeouts),
        SlotRequest::Values(call) => timeouts.use_key + call.wait(),
        SlotRequest::Stream {
            kind: UseKind::Decrypt,
            step: StreamStep::Continue { action: StreamAction::Finish { from: 0 }, .. },
            ..
        } => timeouts.generate,
        _ => timeouts.use_key,
    }
}

/// The time that a token has for an operation with a key.
pub(super) fn use_limit(kind: &UseKind, mechanism: &Mechanism, timeouts: TokenTimeouts) -> Duration {
    if is_slow_signature(kind, mechanism) { timeouts.generate } else { timeouts.use_key }
}

/// A call with the permissions of an operator.
pub(crate) fn by_operator(partition: PartitionId, request: SlotRequest) -> SlotCall {
    SlotCall { slot: partition.into(), who: Caller::AnyOperator.principal(), ..SlotCall::new(request) }
}

pub(super) fn is_kmip(permit: &Permit<'_>) -> bool {
    matches!(permit.caller(), Caller::Kmip(_))
}

// Asks for the [`Permit`] that a call to a slot needs, with the facts that only a member knows.

/// Issues the permits of the calls that this member executes.
#[derive(derive_new::new)]
pub(crate) struct Permits {
    cx: Arc<Context>,
    quotas: Arc<Quotas>,
    logins: Arc<Logins>,
}

impl Permits {
    pub(super) fn authorize<'a>(
        &self,
        state: &State,
        caller: &'a Caller,
        action: Action<'a>,
        is_delegated: bool,
    ) -> Result<Permit<'a>, Refusal> {
        let facts = Facts {
            member: self.cx.me,
            now: (self.cx.clock.unix().0 / 1000).cast_signed(),
            is_delegated,
            verify_ticket: &|call, ticket| self.logins.verify_ticket(state, call, ticket),
        };
        authorize(state, caller, action, &facts)
    }

    /// The permit of a call that this member executes.
    pub fn of_call<'a>(
        &self,
        caller: &'a Caller,
        call: &'a SlotCall,
        is_delegated: bool,
    ) -> ApiResult<Permit<'a>> {
        let result =
            self.cx.state.read(|state| self.authorize(state, caller, Action::Call(call), is_delegated));
        if let Err(Refusal::ChangeWithoutLogin(failure)) = &result {
            self.quotas.warn_about_client(Event::ChangeWithoutLogin, &call.who, &failure.message);
        }
        Ok(result?)
    }

    /// The permit of a request that is declared only for operators.
    pub fn of_operator(&self, partition: PartitionId) -> ApiResult<Permit<'static>> {
        Ok(self
            .cx
            .state
            .read(|state| self.authorize(state, &Caller::AnyOperator, Action::Manage(partition), false))?)
    }
}
