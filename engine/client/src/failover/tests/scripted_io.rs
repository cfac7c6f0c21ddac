//! A transport whose members follow scripts, in virtual time.

use super::*;
use keyraft_protocol::{ApiError, SlotAnswer, SlotReply};
use std::io::ErrorKind;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

/// The step of the clock, and the time of an answer.
pub const MS: Duration = Duration::from_millis(1);

/// What a member does with a call.
#[derive(Clone, Copy, Debug)]
pub enum Script {
    Answers,
    /// It reports for this time that it is working, and then answers.
    Works(Duration),
    Fails(&'static FailureKind),
    Crashes,
    /// It is not running.
    Gone,
    /// It sends nothing, not even a greeting.
    Silent,
    /// It has no quorum at the first attempt, and then continues like this.
    NoQuorumThen(&'static Script),
    /// It is silent until the call is hedged, and then continues like this.
    SilentThen(&'static Script),
}

/// Runs tasks side by side, and advances the clock while all wait. The results are in the order of their ends.
pub fn run_all<F: Future>(tasks: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let (mut tasks, mut results) = (Vec::from_iter(tasks.into_iter().map(Box::pin)), Vec::new());
    let mut context = Context::from_waker(Waker::noop());
    loop {
        tasks.retain_mut(|task| {
            task.as_mut().poll(&mut context).map(|result| results.push(result)).is_pending()
        });
        if tasks.is_empty() {
            return results;
        }
        Clock.advance(MS);
    }
}

pub fn run<T>(task: impl Future<Output = T>) -> T {
    run_all([task]).remove(0)
}

async fn sleep_until(end: Instant) {
    std::future::poll_fn(|_| if Clock.now() < end { Poll::Pending } else { Poll::Ready(()) }).await;
}

pub struct ScriptedIo {
    pub scripts: Mutex<Vec<Script>>,
    /// For each attempt: the member, the number of the attempt, and whether it may use an idle connection.
    pub attempts: Mutex<Vec<(usize, u8, bool)>>,
}

impl ScriptedIo {
    /// Stops the clock of this thread.
    pub fn new(scripts: &[Script]) -> Self {
        Clock.advance(Duration::ZERO);
        Self { scripts: scripts.to_vec().into(), attempts: Mutex::default() }
    }
}

impl Io for ScriptedIo {
    async fn attempt(&self, mut attempt: Attempt<'_>) -> AttemptResult {
        let tries = if let ClientRequest::Slot(call) = attempt.request { call.tries } else { 1 };
        self.attempts.lock().push((attempt.member, tries, attempt.may_resend));
        let (start, mut script) = (Clock.now(), self.scripts.lock()[attempt.member]);
        let lost = |kind: ErrorKind| AttemptResult::done(Err(CallError::Lost(kind.into())));
        loop {
            if let Some(hedge) = attempt.hedge.take_if(|_| matches!(script, Silent | SilentThen(_))) {
                self.sleep(hedge.delay).await;
                if hedge.attempt.await {
                    return AttemptResult::superseded(true);
                }
            }
            script = match script {
                NoQuorumThen(_) if tries == 1 => Fails(&FailureKind::NoQuorum),
                NoQuorumThen(next) | SilentThen(next) => *next,
                Answers => Works(MS),
                Works(time) => {
                    sleep_until(attempt.deadline.min(Clock.now() + time.min(limits::WORKING_INTERVAL))).await;
                    if Clock.now() == attempt.deadline {
                        return lost(ErrorKind::TimedOut);
                    } else if time <= limits::WORKING_INTERVAL {
                        let reply = SlotReply::new(LogIndex(1), SlotAnswer::Done);
                        let is_slot = matches!(attempt.request, ClientRequest::Slot(_));
                        let answer = if is_slot { Answer::Slot(Box::new(reply)) } else { Answer::Done };
                        return AttemptResult::done(Ok(answer));
                    } else if !(attempt.keep_waiting)() {
                        return AttemptResult::abandoned();
                    }
                    Works(time.saturating_sub(limits::WORKING_INTERVAL))
                }
                Silent => {
                    sleep_until(attempt.deadline.min(start + attempt.silence_max)).await;
                    return lost(ErrorKind::TimedOut);
                }
                Fails(kind) => {
                    return AttemptResult::done(Err(ApiError::new(kind.clone(), "scripted").into()));
                }
                Gone => return AttemptResult::done(Err(CallError::Unreachable(ErrorKind::NotFound.into()))),
                Crashes => return AttemptResult { member_lost: true, ..lost(ErrorKind::UnexpectedEof) },
            };
        }
    }

    async fn probe(&self, member: usize, limit: Duration, may_wait: bool) -> Result<bool, CallError> {
        let script = self.scripts.lock()[member];
        match script {
            Gone => Err(CallError::Unreachable(ErrorKind::NotFound.into())),
            Silent if may_wait => {
                self.sleep(limit).await;
                Err(CallError::Unreachable(ErrorKind::TimedOut.into()))
            }
            _ => Ok(!matches!(script, Silent)),
        }
    }

    async fn sleep(&self, time: Duration) {
        sleep_until(Clock.now() + time).await;
    }
}
