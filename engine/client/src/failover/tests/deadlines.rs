//! The error of a call whose deadline passes during an attempt.

use super::*;
use keyraft_protocol::ApiError;
use std::io::ErrorKind;

/// What the only member does in one attempt.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Answers at once that it has no quorum.
    NoQuorum,
    /// Sends nothing until the deadline.
    Silent,
    /// Reports that it is working, but its answer does not arrive before the deadline.
    Working,
    /// Is not running.
    Gone,
}

/// A transport that takes one step for each attempt, and repeats the last one. Its pauses take no time.
struct Script(Mutex<Vec<Step>>);

impl Io for Script {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let step = {
            let mut steps = self.0.lock();
            if steps.len() > 1 { steps.remove(0) } else { steps[0] }
        };
        if matches!(step, Step::Working) {
            assert!((attempt.keep_waiting)(), "there is no other member");
        }
        AttemptResult::done(Err(match step {
            Step::NoQuorum => ApiError::new(FailureKind::NoQuorum, "simulated error").into(),
            Step::Gone => CallError::Unreachable(ErrorKind::ConnectionRefused.into()),
            Step::Silent | Step::Working => {
                std::thread::sleep(attempt.deadline.saturating_duration_since(Clock.now()));
                CallError::Lost(ErrorKind::TimedOut.into())
            }
        }))
    }

    async fn probe(&self, _: usize, _: Duration, _: bool) -> Result<bool, CallError> {
        Ok(true)
    }

    async fn sleep(&self, _: Duration) {}
}

/// The kind of the error that a call returns if each attempt has less than its full time.
fn failure_after(steps: &[Step], request: ClientRequest) -> Option<FailureKind> {
    failure_within(limits::ATTEMPT, steps, request)
}

/// The kind of the error that a call returns. None if it reached no member.
fn failure_within(timeout: Duration, steps: &[Step], request: ClientRequest) -> Option<FailureKind> {
    let _lock = TEST_LOCK.lock();
    let client = GroupClient::new(Script(Mutex::new(steps.to_vec())), ClientOptions::new(1, timeout));
    match run_blocking(client.call(request, CallClass::Signing)).answer {
        Err(GroupCallError::Failed(failure)) => Some(failure.kind),
        Err(GroupCallError::Unreachable) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn attempt_cut_short_keeps_the_error_of_the_one_before() {
    for last in [Step::Silent, Step::Working] {
        let failure = failure_after(&[Step::NoQuorum, last], signature_request(1));
        assert_eq!(failure, Some(FailureKind::NoQuorum), "{last:?}");
    }
}

#[test]
fn attempt_with_its_full_time_replaces_the_error() {
    let failure = failure_within(limits::ATTEMPT * 2, &[Step::NoQuorum, Step::Working], signature_request(1));
    assert_eq!(failure, Some(FailureKind::Deadline));
}

/// The member may still execute the last attempt, so the earlier refusal must not be the result.
#[test]
fn change_cut_short_stays_in_doubt() {
    let failure = failure_after(&[Step::NoQuorum, Step::Silent], destroy_request());
    assert_eq!(failure, Some(FailureKind::Deadline));
}

#[test]
fn member_that_works_until_the_deadline_was_reached() {
    assert_eq!(failure_after(&[Step::Working], signature_request(1)), Some(FailureKind::Deadline));
}

#[test]
fn member_that_never_responds_was_not_reached() {
    assert_eq!(failure_after(&[Step::Silent], signature_request(1)), None);
}

#[test]
fn error_of_a_member_that_has_gone_since_is_not_returned() {
    assert_eq!(failure_after(&[Step::NoQuorum, Step::Gone], signature_request(1)), None);
}
