//! Common code of all changes: waiting until a request is finalized, and deletion.

use super::{Core, consensus_failure, failpoints};
use cryptoki_sys::{CKR_DEVICE_MEMORY, CKR_PIN_LOCKED, CKR_USER_PIN_NOT_INITIALIZED};
use keyraft_core::domain::{ObjectId, RequestId};
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Answer, ApiError, Change, FailureKind};
use keyraft_state::{Command, CommandResult, ManagementRejection, Rejection, RequestContext, RequestState};
use std::pin::Pin;
use std::time::Instant;

impl Core {
    /// Executes work that has no effect yet, and stops it when its caller stops waiting. Calls that are still
    /// queued for the token are then never made. All steps of a change before the proposal to the log run
    /// inside this function. Once a command was proposed, it may be applied regardless, so the remaining
    /// steps are never stopped.
    ///
    /// The future is boxed, because passing it by value would copy it several times onto the stack, and the
    /// threads that serve applications have small stacks.
    pub(super) async fn run_until<T, E: From<ApiError>>(
        &self,
        until: Instant,
        work: Pin<Box<impl Future<Output = Result<T, E>>>>,
    ) -> Result<T, E> {
        let remaining = until.saturating_duration_since(self.clock.now());
        if !remaining.is_zero()
            && let Ok(result) = tokio::time::timeout(remaining, work).await
        {
            return result;
        }
        let text = format!("{} did not complete this request before it timed out", self.named(self.me));
        Err(ApiError::new(FailureKind::Deadline, text).into())
    }

    /// Waits until a request is neither being created nor being deleted.
    pub(super) async fn wait_finished(
        &self,
        id: RequestId,
        mut state: RequestState,
    ) -> Result<RequestState, ApiError> {
        self.primary.work_available.notify_one();
        if let RequestState::Creating(ids) = &state
            && mutant::is_on(Mutant::AcknowledgeBeforeFinalize)
        {
            return Ok(RequestState::Created(ids.clone()));
        }
        let mut applied = self.state.applied();
        let result = tokio::time::timeout(limits::OVERALL, async {
            while matches!(state, RequestState::Creating(_) | RequestState::Removing(_)) {
                // Marked as seen before the check, so that an entry applied after it wakes this task again.
                applied.borrow_and_update();
                if let Some(now) = self.state.read(|s| s.request(id)) {
                    state = now;
                }
                let is_unfinished = matches!(state, RequestState::Creating(_) | RequestState::Removing(_));
                if is_unfinished && applied.changed().await.is_err() {
                    break;
                }
            }
            state
        });
        result.await.map_err(|_| {
            let text = "the members did not finish the change in time. It may still happen";
            ApiError::new(FailureKind::Deadline, text)
        })
    }

    /// The state of a repeated request. An error if its id was used for another request.
    pub(super) fn repeated(&self, request: &RequestContext) -> Result<Option<RequestState>, ApiError> {
        self.state.read(|s| s.repeated(request)).map_err(|rejection| rejection_failure(&rejection))
    }

    /// Deletes an object. Runs at the primary.
    pub(super) async fn delete(&self, change: Change, object: ObjectId) -> Result<(), ApiError> {
        let objects = vec![object];
        let request = self.context(change.request, change.watermark, &objects)?;
        let remove = Command::Remove { request, objects };
        failpoints::point("delete.checked").await;
        let state = match self.repeated(&request)? {
            Some(state) => state,
            None => match self.consensus.propose(remove).await.map_err(|e| consensus_failure(&e))?.1 {
                CommandResult::Request(state) => state,
                CommandResult::Rejected(rejection) => return Err(rejection_failure(&rejection)),
                other => return Err(unexpected(&other)),
            },
        };
        failpoints::point("delete.removed").await;
        let state = self.wait_finished(request.id, state).await?;
        failpoints::point("delete.finalized").await;
        match state {
            RequestState::Removed(_) => Ok(()),
            RequestState::Rejected(rejection) => Err(rejection_failure(&rejection)),
            _ => Err(ApiError::new(FailureKind::Expired, "the request id was used for a creation")),
        }
    }

    /// Proposes a command that is either applied or rejected, without a further result.
    pub(super) async fn propose_simple(&self, command: Command) -> Result<Answer, ApiError> {
        match self.consensus.propose(command).await.map_err(|e| consensus_failure(&e))?.1 {
            CommandResult::Applied => Ok(Answer::Done),
            CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Converts a rejection into an error for the caller.
pub(super) fn rejection_failure(rejection: &Rejection) -> ApiError {
    let kind = match rejection {
        Rejection::Management(
            ManagementRejection::NoSuchHostConfig(_) | ManagementRejection::NoSuchOperator(_),
        ) => FailureKind::NotFound,
        Rejection::NoSuchAddress(_)
        | Rejection::NoSuchObject(_)
        | Rejection::NoSuchMember(_)
        | Rejection::NoSuchClient(_) => FailureKind::NotFound,
        Rejection::Expired | Rejection::ParametersDiffer => FailureKind::Expired,
        Rejection::TooManyRequests | Rejection::PinChanged(_) => FailureKind::Busy,
        Rejection::StaleGeneration(_) | Rejection::RecipientChanged(_) => FailureKind::Busy,
        Rejection::Quota(_) => FailureKind::Pkcs11 { code: CKR_DEVICE_MEMORY },
        Rejection::PinLocked => FailureKind::Pkcs11 { code: CKR_PIN_LOCKED },
        Rejection::PinNotSet(_) => FailureKind::Pkcs11 { code: CKR_USER_PIN_NOT_INITIALIZED },
        _ => FailureKind::Refused,
    };
    ApiError::new(kind, rejection)
}

/// The command cannot have this result.
pub(super) fn unexpected(outcome: &CommandResult) -> ApiError {
    ApiError::new(FailureKind::Internal, format!("the log answered {outcome:?} to another command"))
}
