//! openraft's configuration, with the reason for each value.

use super::ConsensusError;
use keyraft_core::limits;
use keyraft_core::time_format::millis;
use openraft::{Config, SnapshotPolicy};
use std::time::Duration;

/// Timeout of the last snapshot chunk: the receiver has to write the snapshot to disk.
const SNAPSHOT_INSTALL: Duration = Duration::from_secs(60);
/// Applied entries that stay in the log after a snapshot, for members that lag slightly.
const LOG_KEPT_ENTRIES: u64 = 5_000;

/// The times that determine how fast a failed leader is replaced. A follower waits for `election_max`, then
/// for another random time between `election_min` and `election_max`. So a new candidate appears after at
/// most about twice `election_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Interval of heartbeats. Less than `election_min`.
    pub heartbeat: Duration,
    /// Minimum time before a candidacy.
    pub election_min: Duration,
    /// Maximum time before a candidacy, and the lease that this member gives its leader. More than `election_min`.
    pub election_max: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat: limits::RAFT_HEARTBEAT,
            election_min: limits::ELECTION_MIN,
            election_max: limits::ELECTION_MAX,
        }
    }
}

impl Timings {
    /// A member gets no heartbeat for this long after a request that it has answered. Heartbeats are most of an idle
    /// member's work, so every second one is left out if three still fit into the lease.
    fn heartbeat_pause(self) -> Duration {
        let may_skip = self.heartbeat * 6 <= self.election_max && self.heartbeat * 3 <= self.election_min;
        if may_skip { self.heartbeat * 5 / 4 } else { Duration::ZERO }
    }
}

/// Why Raft would not keep a leader with some timings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimingsError {
    /// `election_min` is less than twice the heartbeat, so one lost heartbeat would start an election.
    ElectionMinTooShort,
    /// `election_max` is not greater than `election_min`.
    ElectionMaxTooShort,
}

/// Checks the timings that an operator or a program has set.
pub fn check_timings(timings: Timings) -> Result<(), TimingsError> {
    if timings.election_min < timings.heartbeat.saturating_mul(2) {
        return Err(TimingsError::ElectionMinTooShort);
    }
    if timings.election_max <= timings.election_min {
        return Err(TimingsError::ElectionMaxTooShort);
    }
    Ok(())
}

/// The runtime for Raft and its connections. It has one thread: see the [module](super).
pub fn runtime_builder() -> tokio::runtime::Builder {
    // A runtime of the kind `current_thread` makes a system call for each task that another thread wakes, even while it
    // is awake, and cannot pass its tasks on during long work.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("keyraft-raft").enable_all();
    builder
}

pub(super) fn config(timings: Timings) -> Result<Config, ConsensusError> {
    let election_max = millis(timings.election_max);
    let config = Config {
        cluster_name: "keyraft".into(),
        heartbeat_interval: millis(timings.heartbeat),
        heartbeat_min_interval: Some(millis(timings.heartbeat_pause())),
        election_timeout_min: millis(timings.election_min),
        election_timeout_max: election_max,
        // A partitioned member asks for pre-votes before it increases the term.
        enable_pre_vote: Some(true),
        // A leader that has lost its quorum stops its heartbeats now and then, so that members with a quorum
        // can elect another one.
        quorum_loss_probe_interval: Some(election_max.saturating_mul(2)),
        // A restarted leader would begin a new term without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // A read within the lease wakes no other thread.
        enable_local_lease_read: Some(true),
        // The network code limits the bytes as well.
        max_payload_entries: limits::APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(limits::SNAPSHOT_EVERY_ENTRIES),
        max_in_snapshot_log_to_keep: LOG_KEPT_ENTRIES,
        replication_lag_threshold: limits::SNAPSHOT_EVERY_ENTRIES + LOG_KEPT_ENTRIES,
        install_snapshot_timeout: millis(SNAPSHOT_INSTALL),
        // The connections have their own backoff. This one must not delay a member that is back.
        backoff: Some("10ms 20ms ...200ms".into()),
        api_channel_size: Some(limits::RAFT_QUEUE_MAX),
        ..Config::default()
    };
    config.validate().map_err(|e| ConsensusError::Settings(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_left_out_only_if_the_timeouts_are_long() {
        let pause = |heartbeat, election_min| {
            let (heartbeat, election_min) =
                (Duration::from_millis(heartbeat), Duration::from_millis(election_min));
            config(Timings { heartbeat, election_min, ..Timings::default() })
                .expect("is valid")
                .heartbeat_min_interval
        };
        assert_eq!([pause(50, 150), pause(51, 200), pause(50, 100)], [Some(62), Some(0), Some(0)]);
    }
}
