//! The health of each member, as a client observes it from the results of its calls. Pure: times are arguments.
//!
//! A member is ejected when its connections break, when it is silent, or when it answers with errors or much more
//! slowly than the others. The time of an ejection doubles with each one. After it, one caller at a time probes the
//! member, so that a dead member delays one call and not all of them.
//!
//! An error that every member would return says nothing about the member that has returned it. Slow answers count
//! only within a class of similar calls. At most half of the members are ejected for errors or slow answers, and
//! never the last healthy one, because the cause may be the client or its requests.

mod hedge; // when a call is also sent to another member
mod member; // the health of one member
mod tracker; // all members, and how many can be ejected at the same time

pub use hedge::hedge_delay;
pub use tracker::HealthTracker;

use std::time::{Duration, Instant};

use keyraft_core::domain::{UseKind, is_slow_signature};
use keyraft_core::limits::{self, MEMBERS_LOST_PER_REQUEST};
use keyraft_protocol::{
    ApiError, ClientRequest, CreateMethod, FailureKind, Persistence, RetryAdvice, SlotRequest,
};

/// Missed heartbeats after which a member counts as dead.
const HEARTBEATS_LOST: u32 = 3;

/// The kind of work that a call causes at a token. Calls in progress and response times are tracked
/// separately for each class, so that long calls are spread over the members and are only compared with each
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Symmetric operations on little data, random bytes, verification.
    Quick,
    /// An operation with a private key.
    Signing,
    /// Operations that take long: RSA-4096 keys, much data, all changes.
    Long,
    /// Searches and reads, which do not use the token.
    Search,
}

impl Class {
    /// The number of classes.
    pub const COUNT: usize = 4;

    /// The index of this class in a table of [`Class::COUNT`].
    pub fn index(self) -> usize {
        match self {
            Self::Quick => 0,
            Self::Signing => 1,
            Self::Long => 2,
            Self::Search => 3,
        }
    }

    /// True if calls of this class are similar to each other, so that a slow answer says something about the
    /// member.
    fn is_comparable(self) -> bool {
        matches!(self, Self::Quick | Self::Signing)
    }
}

/// A call in progress at a member.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The member's index in the caller's configuration.
    pub member: usize,
    pub class: Class,
    pub started: Instant,
    /// The number of calls in progress there when it started, including itself.
    concurrent_calls: u32,
    /// The number of the thread that has begun it.
    pub(crate) thread: usize,
}

impl Call {
    pub(crate) fn by_thread(self, thread: usize) -> Self {
        Self { thread, ..self }
    }
}

/// The result of a call, as far as it says something about the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// It answered, possibly with an error that any member would return.
    Answered,
    /// It is alive but does not serve now: not in sync, stopping, or its token has failed.
    NotServing,
    /// It is alive, but the call failed.
    Failed,
    /// It is alive, but the call took too long.
    Late,
    /// The connection broke, or nothing listens at the member's address.
    Lost,
    /// Nothing was received for [`dead_after`]: the process is stopped, or the network is interrupted.
    Silent,
    /// Unknown, because the caller's own timeout was too short, or another member has answered first.
    Unknown,
}

/// The health of a member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HealthState {
    /// It serves. Its share of the calls is 1, or less for a while after it was readmitted.
    Healthy(f64),
    /// It has not answered a call in progress, or one that was hedged: others are tried first.
    Suspect,
    /// It or the group reported that it does not serve: others are tried first.
    NotServing,
    /// It was ejected for errors or slow answers, but responds: it is tried last.
    Ejected,
    /// It is down, and a caller may check now whether it is back: see [`HealthTracker::begin_probe`].
    ProbeDue,
    Down,
}

/// How to check whether a member is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// With a greeting that may take this long.
    Greet(Duration),
    /// With a call, because it has refused calls, or was ejected for its answers.
    Call,
}

/// Silence after which a member counts as dead, with the default heartbeat.
pub const DEAD_AFTER: Duration = dead_after(limits::MEMBER_HEARTBEAT, HEARTBEATS_LOST);

/// Silence after which a member counts as dead.
pub const fn dead_after(heartbeat: Duration, lost_threshold: u32) -> Duration {
    heartbeat.saturating_mul(lost_threshold)
}

// What a member's error says about it, whether the call is retried at another member, and how many members one
// request can crash.

/// Whether to retry a call that a member has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    /// Do not retry: every member would return the same error.
    End,
    /// Retry at another member. This does not count against the retry budget.
    Retry,
    /// Retry at another member if the retry budget allows, because this member has already worked on the
    /// request.
    RetryWithinBudget,
}

/// The effect of an error on the member's health, and whether to retry the call.
pub fn evaluate_error(failure: &ApiError) -> (CallOutcome, RetryDecision) {
    if failure.kind == FailureKind::Forbidden {
        // The member refuses this application. Another member may already know about a change of permissions.
        // A fast refusal must not make the member look fast.
        return (CallOutcome::NotServing, RetryDecision::Retry);
    }
    let outcome = match failure.kind {
        FailureKind::Internal | FailureKind::Busy => CallOutcome::Failed,
        // This is caused by the primary, not by the member.
        FailureKind::NotPrimary { .. } => CallOutcome::Answered,
        _ if failure.retry_advice() == RetryAdvice::RetryElsewhere => CallOutcome::NotServing,
        _ => CallOutcome::Answered,
    };
    let decision = match failure.retry_advice() {
        RetryAdvice::Fail => RetryDecision::End,
        // The member has worked on the request, and so would the next one.
        RetryAdvice::RetryElsewhere
            if matches!(failure.kind, FailureKind::TokenFailed | FailureKind::Internal) =>
        {
            RetryDecision::RetryWithinBudget
        }
        RetryAdvice::RetryElsewhere => RetryDecision::Retry,
        // The same as after a broken connection of the caller.
        RetryAdvice::RetrySame if failure.kind == FailureKind::MemberLost => RetryDecision::Retry,
        RetryAdvice::RetrySame => RetryDecision::RetryWithinBudget,
    };
    (outcome, decision)
}

/// Counts the members that were lost after they had received the request completely. The sender that repeats the
/// request counts them. After the first loss, the request is only sent to members that have just answered
/// another request, so that each counted loss is a different member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::From)]
pub struct LostMembers(u8);

impl LostMembers {
    pub fn record(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// How many members were lost.
    pub fn count(self) -> u8 {
        self.0
    }

    /// True if at least one member was lost.
    pub fn is_any(self) -> bool {
        self.0 > 0
    }

    /// True if the request must not be sent to another member.
    pub fn is_exhausted(self) -> bool {
        self.0 >= MEMBERS_LOST_PER_REQUEST
    }
}

// The timeout of a call at one member, depending on the operation.

/// The kind of a call, which determines how long one member may take before another one is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// Symmetric work, verification, random bytes.
    Quick,
    /// An operation with a private key.
    Signing,
    /// An operation that takes long: with a large key, with SLH-DSA, or on much data.
    Heavy,
    /// Searches and reads. They stay at one member while it is healthy, unless they prefer the primary.
    Search,
    /// Changes. They may generate a key and wait for every member.
    Slow,
}

impl CallClass {
    /// The kind of a request, for callers that know nothing about the key.
    pub fn of(request: &ClientRequest) -> Self {
        match request {
            ClientRequest::Slot(call) => Self::of_slot(&call.request),
            ClientRequest::Operator(call) => Self::of_slot(&call.request),
            ClientRequest::Status => Self::Search,
            _ => Self::Slow,
        }
    }

    /// The same for a request to the virtual slot.
    pub fn of_slot(request: &SlotRequest) -> Self {
        match request {
            SlotRequest::Info
            | SlotRequest::Renew
            | SlotRequest::Partitions
            | SlotRequest::Find { .. }
            | SlotRequest::Read(_)
            | SlotRequest::ReadValue(_)
            | SlotRequest::ReadAhead { .. } => Self::Search,
            SlotRequest::Use { kind, mechanism, .. } if is_slow_signature(kind, mechanism) => Self::Heavy,
            // A call that waits for a change says nothing about its member's speed.
            SlotRequest::Values(call) if !call.is_write() && call.wait().is_zero() => Self::Search,
            SlotRequest::Stream { .. } => Self::Heavy,
            SlotRequest::Create { keep: Persistence::Session, by, .. } => match **by {
                CreateMethod::Encapsulate { .. } | CreateMethod::Decapsulate { .. } => Self::Signing,
                _ => Self::Slow,
            },
            SlotRequest::Use { kind: UseKind::Sign | UseKind::Decrypt, .. } => Self::Signing,
            SlotRequest::Use { .. }
            | SlotRequest::Wrap { .. }
            | SlotRequest::Reseal { .. }
            | SlotRequest::Random { .. } => Self::Quick,
            _ => Self::Slow,
        }
    }

    /// The work that it causes at a token.
    pub fn class(self) -> Class {
        match self {
            Self::Quick => Class::Quick,
            Self::Signing => Class::Signing,
            Self::Heavy | Self::Slow => Class::Long,
            Self::Search => Class::Search,
        }
    }

    /// The timeout at one member while another one could be tried.
    pub fn attempt(self) -> Duration {
        match self {
            Self::Quick | Self::Signing | Self::Search => limits::ATTEMPT,
            Self::Heavy => limits::GENERATE_ATTEMPT,
            Self::Slow => limits::GENERATE_ATTEMPT + limits::IMPORT,
        }
    }
}

#[cfg(test)]
mod tests {
    use cryptoki_sys::{CKM_ML_DSA, CKM_SLH_DSA};
    use keyraft_core::domain::{Mechanism, ObjectId};
    use keyraft_protocol::{KeyRef, SecretBytes, SlotCall};

    use super::*;

    #[test]
    fn matches_failure_detection_vectors() {
        let text = include_str!("../../vectors/failure_detection.json");
        let vectors: serde_json::Value = serde_json::from_str(text).expect("is JSON");
        let cases = vectors["cases"].as_array().expect("has cases");
        assert!(!cases.is_empty());
        for case in cases {
            let number = |key: &str| case[key].as_u64().expect("is a number");
            let threshold = u32::try_from(number("lost_threshold")).expect("is small");
            let dead = dead_after(Duration::from_millis(number("interval_ms")), threshold);
            assert_eq!(dead, Duration::from_millis(number("dead_after_ms")), "{case}");
        }
        assert_eq!(DEAD_AFTER, limits::MEMBER_DEAD);
    }

    #[test]
    fn refusals_are_distinguished_from_failures() {
        let evaluate = |kind| evaluate_error(&ApiError::new(kind, "why"));
        assert_eq!(evaluate(FailureKind::BadRequest), (CallOutcome::Answered, RetryDecision::End));
        assert_eq!(evaluate(FailureKind::Forbidden), (CallOutcome::NotServing, RetryDecision::Retry));
        assert_eq!(
            evaluate(FailureKind::TokenFailed),
            (CallOutcome::NotServing, RetryDecision::RetryWithinBudget)
        );
        assert_eq!(evaluate(FailureKind::Internal).0, CallOutcome::Failed);
        assert_eq!(evaluate(FailureKind::Busy).0, CallOutcome::Failed);
        assert_eq!(evaluate(FailureKind::NotPrimary { primary: None }).0, CallOutcome::Answered);
        assert_eq!(evaluate(FailureKind::MemberLost), (CallOutcome::Answered, RetryDecision::Retry));
    }

    #[test]
    fn signing_with_slh_dsa_is_heavy() {
        let class = |kind, number| {
            let (key, data) = (KeyRef::Object(ObjectId(1)), SecretBytes(Vec::new().into()));
            let request = SlotRequest::Use { key, kind, mechanism: Mechanism::plain(number), data };
            CallClass::of(&ClientRequest::Slot(Box::new(SlotCall::new(request))))
        };
        assert_eq!(class(UseKind::Sign, CKM_SLH_DSA), CallClass::Heavy);
        assert_eq!(class(UseKind::Verify(Vec::new()), CKM_SLH_DSA), CallClass::Quick);
        assert_eq!(class(UseKind::Sign, CKM_ML_DSA), CallClass::Signing);
    }
}
