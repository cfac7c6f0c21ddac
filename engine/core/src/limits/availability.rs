//! The limits of failure detection, failover and leadership.

use std::time::Duration;

// Standby members and recovery.

/// How often a standby member checks whether an active member serves.
pub const STANDBY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long `synchronize` waits for one member's comparison.
pub const COMPARISON: Duration = Duration::from_secs(15);
/// Rows of one comparison, bytes.
pub const COMPARISON_MAX_BYTES: usize = 2 * 1024 * 1024;

// Choice of the leader and of the voters.
/// Default priority of a member. The lowest value is preferred as leader.
pub const PRIORITY_DEFAULT: u8 = 128;
/// Maximum of the margin within which uptimes count as equal, seconds: one day.
pub const UPTIME_MARGIN_MAX_SECONDS: u32 = 86_400;
/// How long a candidate must be better than the primary before the primary transfers the leadership to it.
pub const LEADER_TRANSFER_STEADY: Duration = Duration::from_secs(3);
/// By how much longer another candidate must have been up before the primary transfers the leadership for
/// that reason.
pub const LEADER_TRANSFER_BIAS: Duration = Duration::from_secs(1);
/// Time window in which leader changes are counted.
pub const LEADER_CHANGES_WINDOW: Duration = Duration::from_secs(5 * 60);
/// Number of leader changes in that window that the log and `status` report as a problem.
pub const LEADER_CHANGES_MANY: usize = 6;
/// A voter that is silent for this long loses its vote to a learner, if there is one.
pub const VOTER_LOST: Duration = Duration::from_secs(30);
/// By how much each further candidate delays its candidacy when the primary's process has ended.
pub const FAST_ELECTION_STEP: Duration = Duration::from_millis(30);
/// Pause between two candidacies of one member after the primary's process has ended.
pub const FAST_ELECTION_PAUSE: Duration = Duration::from_millis(25);
/// Attempts to find out whether a member still listens after its connection broke.
pub const LOST_PROBES: u32 = 4;

// Failing tokens, and the parent process that restarts a member whose PKCS#11 library crashed or hangs.

/// How often the tasks at a token are checked for one that hangs.
pub const TOKEN_HANG_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A token call that exceeds its timeout by this much is never expected to return: the member's process is
/// restarted.
pub const TOKEN_HANG_MAX: Duration = Duration::from_secs(20);
/// A token that answers, but has lost this process's login for this long, is opened anew.
pub const LOGIN_LOST_MAX: Duration = Duration::from_secs(5);
/// Maximum length of the reason for a restart. It fits into the buffer of a pipe.
pub const RESTART_REASON_MAX_BYTES: usize = 2048;
/// Pause before a crashed member process is started again. It doubles with each further crash.
pub const RESTART_MIN: Duration = Duration::from_millis(100);
/// Maximum pause between two starts of a member's process.
pub const RESTART_MAX: Duration = Duration::from_secs(30);
/// A member process that has run for this long did not crash at its start: the pause is reset to its minimum.
pub const RESTART_PAUSE_RESET: Duration = Duration::from_secs(60);
/// How long a starting member waits for the data directory that an ending process still locks.
pub const DATA_DIR_LOCK_WAIT: Duration = Duration::from_secs(3);
/// How often a member that cannot start because its disk is full checks the free space.
pub const DISK_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// By how much each of these checks extends systemd's start timeout.
pub const DISK_FULL_START_EXTENSION: Duration = Duration::from_secs(30);

// How applications select members and detect lost ones.

/// How often a member tells the caller of a long call that it is still working.
pub const WORKING_INTERVAL: Duration = Duration::from_millis(100);
/// How often the calls in progress are checked for callers that must be told that the member is alive.
pub const WORKING_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// How long a thread polls a socket before it sleeps. It is enough for the peer to wake up and answer.
pub const SPIN_MAX: Duration = Duration::from_micros(100);
/// It polls only after a wait that was shorter than this, which may have included its own wake-up.
pub const SPIN_AFTER_WAIT_MAX: Duration = Duration::from_micros(150);
/// The most waits that do not poll after polling was in vain.
pub const SPIN_BACKOFF_MAX: u32 = 256;
/// The shortest silence after which a use of a key is also sent to another member.
pub const HEDGE_DELAY_MIN: Duration = Duration::from_millis(200);
/// The silence also has to last this many times the member's response time.
pub const HEDGE_DELAY_FACTOR: f64 = 2.0;
/// A member that has calls in progress and is silent for this long is asked after the others.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(450);
/// How long a member whose connections broke is not used. Doubles each time.
pub const DOWN_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum of that time.
pub const DOWN_PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a member that stopped answering is not used. Doubles each time.
pub const SILENT_MIN: Duration = Duration::from_secs(1);
/// Maximum of that time.
pub const SILENT_MAX: Duration = Duration::from_secs(10);
/// How long a member with errors or slow answers is ejected. Doubles each time.
pub const OUTLIER_EJECTION_MIN: Duration = Duration::from_secs(1);
/// Maximum of that time.
pub const OUTLIER_EJECTION_MAX: Duration = Duration::from_secs(5);
/// The same pause for every member while none is healthy.
pub const NONE_HEALTHY_PAUSE: Duration = Duration::from_millis(100);
/// A caller that probes an ejected member and does not report a result within this time is presumed dead.
pub const PROBE_LEASE: Duration = Duration::from_secs(5);
/// How long the first probe of a member waits for its greeting, once it has to wait. Each further probe waits
/// this much longer.
pub const PROBE_TIMEOUT_STEP: Duration = Duration::from_millis(300);
/// How often a pending probe is checked for an answer.
pub const PROBE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Time in which a readmitted member's share of the calls grows to its full size.
pub const SLOW_START: Duration = Duration::from_secs(5);
/// The share that it starts with, from 0 to 1.
pub const SLOW_START_SHARE: f64 = 0.1;
/// How long a member that reported that it does not serve is skipped. Doubles each time.
pub const NOT_SERVING_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum of that time.
pub const NOT_SERVING_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a call may be delayed to fetch the topology. It is enough to detect one silent member.
pub const TOPOLOGY_FETCH: Duration = Duration::from_secs(1);
/// An encoded topology with its signature, bytes.
pub const TOPOLOGY_MAX_BYTES: usize = 256 * 1024;
/// Consecutive failures after which a member is ejected. A late answer counts as half a failure.
pub const FAILURES_MAX: u32 = 5;
/// Minimum duration of slow answers before a member is ejected.
pub const SLOW_SPAN: Duration = Duration::from_millis(250);
/// Maximum weight of a member.
pub const WEIGHT_MAX: u32 = 1000;

// Service modes.

/// How long a passive member waits for an earlier one to take over. That one may still hear the primary.
pub const TAKEOVER_WAIT_MAX: Duration = Duration::from_millis(2_700);
/// Weight of a member unless an operator sets one.
pub const WEIGHT_DEFAULT: u32 = 1;
/// Entries in a member's source table.
pub const SOURCES_MAX: usize = 100_000;
/// How long such an entry lasts after its last use.
pub const SOURCE_LIFE: Duration = Duration::from_secs(10 * 60);
/// With session pickup, a source that is older than this keeps its member when another member distributes.
pub const PICKUP_AGE: Duration = Duration::from_secs(30);
/// Entries in one request of session pickup, bytes.
pub const PICKUP_BATCH_MAX_BYTES: usize = 32 * 1024;
/// How long a member catches up before it refuses an unknown client: less than the silence that clients tolerate.
pub const NEW_CLIENT_WAIT: Duration = Duration::from_millis(600);
/// Processes that a member counts for `status`.
pub const CALLERS_MAX: usize = 16_384;
/// How long a process is counted after its last use of a key.
pub const CALLER_LIFE: Duration = Duration::from_secs(60);

// Isolated members: leases of the fence, and a new cluster started with `force-quorum`.

/// How often a member of a group with fencing asks the primary for a lease.
pub const LEASE_REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member may use keys after it sent a lease request that was granted, by its own clock.
pub const LEASE: Duration = Duration::from_millis(1000);
/// How long a primary assumes that a lease it granted is valid, by its own clock: a tenth longer than the
/// lease, which covers the difference between two machines' clock rates.
pub const LEASE_WAIT: Duration = Duration::from_millis(1100);
/// The revocations that are listed one by one while they are not final.
pub const REVOCATIONS_LISTED_MAX: usize = 16;
/// How long `option set isolated_service fence` waits until every member has confirmed it.
pub const FENCE_CONFIRM: Duration = Duration::from_secs(5);
/// Log indexes and object ids that a forced new cluster skips, because the lost members may have used them.
pub const FORCED_GAP: u64 = 1 << 20;
/// Member ids that a forced new cluster skips.
pub const FORCED_MEMBER_GAP: u64 = 1000;

// Virtual addresses.

/// Virtual addresses of a group.
pub const ADDRESSES_MAX: usize = 32;
/// How long a machine answers for an address after its member has begun a lease request that was granted.
pub const ADDRESS_LEASE: Duration = Duration::from_millis(800);
/// How long a primary assumes that such a lease is valid: a tenth longer, for clock rates and the kernel's tick.
pub const ADDRESS_LEASE_WAIT: Duration = Duration::from_millis(880);
/// How long a new holder keeps an address from a preferred member. Each move breaks the connections to the address, and a
/// call ends when its connection has broken twice. So the calls that one move has interrupted must finish first.
pub const ADDRESS_PREEMPT_DELAY: Duration = Duration::from_secs(2);
