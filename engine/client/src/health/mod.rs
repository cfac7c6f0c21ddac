//! The health of each member, as a client observes it from the results of its calls. Pure: times are arguments.
//!
//! A member is ejected when its connections break, when it is silent, or when it answers with errors or much more
//! slowly than the others. The time of an ejection doubles with each one. After it, one caller at a time probes the
//! member, so that a dead member delays one call and not all of them.
//!
//! An error that every member would return says nothing about the member that has returned it. Slow answers count
//! only within a class of similar calls. At most half of the members are ejected for errors or slow answers, and
//! never the last healthy one, because the cause may be the client or its requests.

mod call_class; // the timeout of a call, depending on the operation
mod hedge; // when a call is also sent to another member
mod member; // the health of one member
mod outlier_detection; // detects members that are slower than the others
mod retry_decision; // interprets errors
mod tracker; // all members, and how many can be ejected at the same time

pub use call_class::CallClass;
pub use hedge::hedge_delay;
pub use retry_decision::{LostMembers, RetryDecision, evaluate_error};
pub use tracker::HealthTracker;

use keyraft_core::limits;
use std::time::{Duration, Instant};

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

#[cfg(test)]
mod tests {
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
}
