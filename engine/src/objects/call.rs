//! What follows from a call to the virtual slot alone: where it runs, how long it may take, and how it can end. Pure.

use keyraft_core::domain::{Mechanism, PartitionId, SessionObjectId, UseKind, is_slow_signature};
use keyraft_policy::{Caller, Permit};
use keyraft_protocol::{ApiError, ApiResult, SlotAnswer, SlotCall, SlotRequest, StreamAction, StreamStep};
use keyraft_token::TokenTimeouts;
use std::time::Duration;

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
