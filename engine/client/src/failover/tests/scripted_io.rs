//! A transport whose members follow scripts.

use super::*;
use keyraft_protocol::{ApiError, SlotAnswer, SlotReply};
use std::io;

/// What a member does with a call.
#[derive(Clone, Copy, Debug)]
pub enum Script {
    Answers,
    NotInSync,
    Crashes,
    /// It is not running.
    Gone,
    /// It sends nothing until the deadline.
    Silent,
    /// It reports that it is working, but its answer does not arrive before the deadline.
    Working,
    /// It has no quorum at the first attempt, and then continues like this.
    NoQuorumThen(&'static Script),
    /// It is silent until the call is hedged, and then continues like this.
    SilentThen(&'static Script),
}

use Script::{Answers, Crashes, Gone, NoQuorumThen, NotInSync, Silent, SilentThen, Working};

/// Members that take no time, unless they wait for the deadline. Pauses take no time either.
pub struct ScriptedIo {
    scripts: Vec<Script>,
    /// For each attempt: the member, the number of the attempt, and whether it may use an idle connection.
    pub attempts: Mutex<Vec<(usize, u8, bool)>>,
}

impl ScriptedIo {
    pub fn new(scripts: &[Script]) -> Self {
        Self { scripts: scripts.to_vec(), attempts: Mutex::default() }
    }
}

impl Io for ScriptedIo {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let ClientRequest::Slot(call) = attempt.request else { panic!("is a call to the slot") };
        self.attempts.lock().push((attempt.member, call.tries, attempt.may_resend));
        let mut script = self.scripts[attempt.member];
        if let NoQuorumThen(next) = script
            && call.tries > 1
        {
            script = *next;
        }
        if let SilentThen(next) = script {
            if let Some(hedge) = attempt.hedge
                && hedge.attempt.await
            {
                return AttemptResult::superseded(true);
            }
            script = *next;
        }
        let fails = |kind| AttemptResult::done(Err(ApiError::new(kind, "simulated").into()));
        match script {
            Answers | SilentThen(_) => {
                let reply = SlotReply::new(keyraft_core::domain::LogIndex(1), SlotAnswer::Done);
                AttemptResult::done(Ok(Answer::Slot(Box::new(reply))))
            }
            NotInSync => fails(FailureKind::NotInSync),
            NoQuorumThen(_) => fails(FailureKind::NoQuorum),
            Gone => AttemptResult::done(Err(CallError::Unreachable(io::ErrorKind::ConnectionRefused.into()))),
            Silent | Working => {
                if matches!(script, Working) {
                    assert!((attempt.keep_waiting)(), "there is no other member");
                }
                std::thread::sleep(attempt.deadline.saturating_duration_since(Clock.now()));
                AttemptResult::done(Err(CallError::Lost(io::ErrorKind::TimedOut.into())))
            }
            Crashes => {
                let error = CallError::Lost(io::ErrorKind::UnexpectedEof.into());
                AttemptResult { member_lost: true, ..AttemptResult::done(Err(error)) }
            }
        }
    }

    async fn probe(&self, _: usize, _: Duration, _: bool) -> Result<bool, CallError> {
        Ok(false)
    }

    async fn sleep(&self, _: Duration) {}
}
