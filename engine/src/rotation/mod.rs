//! Replaces the SMK and the envelope key (docs/KEY_PROTECTION.md). Every step follows from the replicated state, so a
//! member or a new primary continues after a crash without knowing what was in progress.

#[path = "../keyring/generations.rs"]
mod generations; // the generations that requests use
#[path = "install.rs"]
mod install; // the primary installs and delivers a generation
#[path = "local_keys.rs"]
mod local_keys; // every member imports, confirms and destroys generations
#[path = "rewrap.rs"]
mod rewrap; // the primary rewraps objects, and retires generations
#[path = "session_objects.rs"]
mod session_objects; // session objects of older generations
#[path = "tasks.rs"]
mod tasks; // repeats these steps

pub(super) use generations::smk_status;
pub use tasks::run_rotation;

use super::Core;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, MemberAnswer, MemberRequest, RotationAnswer, RotationRequest};
use keyraft_state::{Command, RotationChange};

impl Core {
    /// Executes a member's request here, without asking a third member.
    pub(super) async fn answer_rotation_request(
        &self,
        sender: MemberId,
        request: RotationRequest,
    ) -> Result<RotationAnswer, ApiError> {
        match request {
            RotationRequest::Confirm { generation, recipient } => {
                self.propose_rotation(RotationChange::Confirm { member: sender, generation, recipient })
                    .await?;
                Ok(RotationAnswer::Confirmed)
            }
            RotationRequest::Rewrap { from, to, record, key } => {
                self.rewrap_here(from, to, &record, &key).await.map(RotationAnswer::Rewrapped)
            }
            RotationRequest::Reseal { name, sealed } => {
                self.reseal_here(name, &sealed).await.map(RotationAnswer::Resealed)
            }
        }
    }

    /// Lets a member execute a request. It may be this one.
    async fn send_rotation_request(
        &self,
        to: MemberId,
        request: RotationRequest,
    ) -> Result<RotationAnswer, ApiError> {
        if to == self.me {
            return self.answer_rotation_request(to, request).await;
        }
        match self.call_member(to, MemberRequest::Rotation(Box::new(request)), limits::ATTEMPT).await? {
            MemberAnswer::Rotation(answer) => Ok(answer),
            _ => Err(unexpected_answer()),
        }
    }

    /// The first successful answer of this member or another in-sync member. Otherwise this member's error.
    async fn ask_any_member(&self, request: RotationRequest) -> Result<RotationAnswer, ApiError> {
        let own = self.answer_rotation_request(self.me, request.clone()).await;
        if own.is_err() {
            for member in self.in_serving_order().into_iter().filter(|member| *member != self.me) {
                match self.send_rotation_request(member, request.clone()).await {
                    Ok(answer) => return Ok(answer),
                    Err(failure) => tracing::debug!(%member, %failure, "a member could not rewrap an object"),
                }
            }
        }
        own
    }

    async fn propose_rotation(&self, change: RotationChange) -> Result<(), ApiError> {
        let proposal = Box::pin(self.propose_simple(Command::Rotation(change)));
        self.run_until(self.clock.now() + limits::OVERALL, proposal).await.map(drop)
    }

    /// Logs that a record has a wrong MAC, and returns the error.
    fn altered_record(&self, what: &str) -> ApiError {
        let text = format!(
            "the store of {} was altered: {what} has a wrong MAC, and is not used. Remove this member",
            self.named(self.me)
        );
        if self.local.altered_records.should_log(what.to_string(), self.clock.now()) {
            tracing::error!(code = Event::RotationRecordAltered.code(), "{text}");
        }
        ApiError::new(FailureKind::Refused, text)
    }
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Internal, error)
}

fn unexpected_answer() -> ApiError {
    internal("a member sent an unexpected answer")
}
