//! The limits of failure detection, failover and leadership.

use super::FRAME_MAX_BYTES;
use std::time::Duration;

// Standby members and recovery.

/// How often a standby member checks whether an active member serves.
pub const STANDBY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum of the attempts to readmit a member before an operator has to request it.
pub const AUTO_RECOVERY_RETRIES_MAX: i32 = 500;
/// Default pause between two attempts to readmit a member, seconds.
pub const AUTO_RECOVERY_INTERVAL_SECONDS: u32 = 1;
/// Maximum pause between two attempts to readmit a member, seconds.
pub const AUTO_RECOVERY_INTERVAL_MAX_SECONDS: u32 = 86_400;
/// Full comparisons that wait for a member's reconciler.
pub const COMPARISONS_MAX: usize = 8;
/// How long `synchronize` waits for one member's comparison.
pub const COMPARISON: Duration = Duration::from_secs(15);
/// Rows of one comparison, bytes.
pub const COMPARISON_MAX_BYTES: usize = 2 * 1024 * 1024;

// Choice of the leader and of the voters.
/// Default priority of a member. The lowest value is preferred as leader.
pub const PRIORITY_DEFAULT: u8 = 128;
/// Maximum of the margin within which uptimes count as equal, seconds: one day.
pub const UPTIME_MARGIN_MAX_SECONDS: u32 = 86_400;
/// Network interfaces that a member may monitor.
pub const INTERFACES_MAX: usize = 32;
/// How long a candidate must be better than the primary before the primary transfers the leadership to it.
pub const LEADER_TRANSFER_STEADY: Duration = Duration::from_secs(3);
/// By how much longer another candidate must have been up before the primary transfers the leadership for
/// that reason.
pub const LEADER_TRANSFER_BIAS: Duration = Duration::from_secs(1);
/// Pause between two leadership transfers that a primary starts by itself.
pub const LEADER_TRANSFER_PAUSE: Duration = Duration::from_secs(30);
/// How long no leadership is transferred to a member that lost it. Doubles with each further loss.
pub const LOST_LEAD_PAUSE: Duration = Duration::from_secs(60);
/// Maximum of these pauses. A member that has led for this long starts with the shortest one again.
pub const LOST_LEAD_PAUSE_MAX: Duration = Duration::from_secs(16 * 60);
/// Time window in which leader changes are counted.
pub const LEADER_CHANGES_WINDOW: Duration = Duration::from_secs(5 * 60);
/// Number of leader changes in that window that the log and `status` report as a problem.
pub const LEADER_CHANGES_MANY: usize = 6;
/// Leader changes that a member remembers.
pub const LEADER_CHANGES_MAX: usize = 1_000;
/// A voter that is silent for this long loses its vote to a learner, if there is one.
pub const VOTER_LOST: Duration = Duration::from_secs(30);
/// By how much each further candidate delays its candidacy when the primary's process has ended.
pub const FAST_ELECTION_STEP: Duration = Duration::from_millis(30);
/// Pause between two candidacies of one member after the primary's process has ended.
pub const FAST_ELECTION_PAUSE: Duration = Duration::from_millis(25);
/// Candidacies of one member after the primary's process has ended. After that, only Raft's own timers apply.
pub const FAST_ELECTION_TRIES: u32 = 12;
/// Attempts to find out whether a member still listens after its connection broke.
pub const LOST_PROBES: u32 = 4;

// Failing tokens, and the parent process that restarts a member whose PKCS#11 library crashed or hangs.

/// Failed imports after which a key counts as refused, if the token returns an error code that a broken
/// device returns too.
pub const REFUSALS_MIN: u32 = 3;
/// How often the tasks at a token are checked for one that hangs.
pub const TOKEN_HANG_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a search over all objects in a token.
pub const TOKEN_SEARCH: Duration = Duration::from_secs(120);
/// A token call that exceeds its timeout by this much is never expected to return: the member's process is
/// restarted.
pub const TOKEN_HANG_MAX: Duration = Duration::from_secs(20);
/// A token that answers, but has lost this process's login for this long, is opened anew.
pub const LOGIN_LOST_MAX: Duration = Duration::from_secs(5);
/// A token that has failed its health check for this long, with any error, is opened anew once it answers.
pub const TOKEN_FAILURE_MAX: Duration = Duration::from_secs(10);
/// The number of refused PINs that a member remembers.
pub const REFUSED_PINS_MAX: usize = 32;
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
/// A process that has to restart is killed if it has not ended after this time.
pub const END_GRACE: Duration = Duration::from_secs(2);

// How applications select members and detect lost ones.

/// Missed heartbeats after which a member counts as dead.
pub const HEARTBEATS_LOST: u32 = 3;
/// How often a member tells the caller of a long call that it is still working.
pub const WORKING_INTERVAL: Duration = Duration::from_millis(100);
/// How often the calls in progress are checked for callers that must be told that the member is alive.
pub const WORKING_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// How long a thread polls a socket before it sleeps. It is enough for the peer to wake up and answer.
pub const SPIN_MAX: Duration = Duration::from_micros(100);
/// It polls only after a wait that was shorter than this, which may have included its own wake-up.
pub const SPIN_AFTER_WAIT_MAX: Duration = Duration::from_micros(150);
/// A connection that has just brought an answer is not tested before the next call. A member that ends within this time
/// counts as lost during that call, as it would a moment later.
pub const KNOWN_OPEN: Duration = Duration::from_micros(500);
/// How long the calls of a single busy caller stay at one member, whose thread is then still awake.
pub const BURST_MAX: Duration = Duration::from_millis(5);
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
/// A readmitted member that stays healthy for this long is ejected for the shortest time again.
pub const EJECTION_RESET: Duration = Duration::from_secs(60);
/// How long a member that reported that it does not serve is skipped. Doubles each time.
pub const NOT_SERVING_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum of that time.
pub const NOT_SERVING_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a call may be delayed to fetch the topology. It is enough to detect one silent member.
pub const TOPOLOGY_FETCH: Duration = Duration::from_secs(1);
/// Pause between the starts of two fetches of the topology, if the first brought nothing new.
pub const TOPOLOGY_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// An encoded topology with its signature, bytes.
pub const TOPOLOGY_MAX_BYTES: usize = 256 * 1024;
/// Consecutive failures after which a member is ejected. A late answer counts as half a failure.
pub const FAILURES_MAX: u32 = 5;
/// Consecutive slow answers after which a member is ejected.
pub const SLOW_ANSWERS: u32 = 3;
/// Minimum duration of slow answers before a member is ejected.
pub const SLOW_SPAN: Duration = Duration::from_millis(250);
/// An answer is slow if it takes this many times the usual response time of the other members,
pub const SLOW_FACTOR: f64 = 3.0;
/// and at least this much longer.
pub const SLOW_MARGIN: Duration = Duration::from_millis(5);
/// Time constant of the response time estimate: after this time, a measurement has lost two thirds of its
/// weight.
pub const ESTIMATE_DECAY: Duration = Duration::from_secs(10);
/// Retries at healthy members that are always allowed, per second.
pub const RETRIES_PER_SECOND: f64 = 10.0;
/// Additional retries for each call.
pub const RETRIES_PER_CALL: f64 = 0.2;
/// Maximum number of retries that can accumulate.
pub const RETRY_BUDGET_MAX: f64 = 100.0;
/// Maximum weight of a member.
pub const WEIGHT_MAX: u32 = 1000;

// Service modes.

/// How long a passive member waits for an earlier one to take over. That one may still hear the primary.
pub const TAKEOVER_WAIT_MAX: Duration = Duration::from_millis(2_700);
/// A call that a member relays, bytes. The rest of a frame is for its header.
pub const RELAYED_CALL_MAX_BYTES: usize = FRAME_MAX_BYTES - 64;
/// Weight of a member unless an operator sets one.
pub const WEIGHT_DEFAULT: u32 = 1;
/// Entries in a member's source table.
pub const SOURCES_MAX: usize = 100_000;
/// How long such an entry lasts after its last use.
pub const SOURCE_LIFE: Duration = Duration::from_secs(10 * 60);
/// With session pickup, a source that is older than this keeps its member when another member distributes.
pub const PICKUP_AGE: Duration = Duration::from_secs(30);
/// How often an entry that is in use is sent to the other members again.
pub const PICKUP_REFRESH: Duration = Duration::from_secs(60);
/// What a member sends for session pickup to all others together, bytes per second.
pub const PICKUP_BYTES_PER_SECOND: usize = 1_000_000;
/// Entries in one request of session pickup, bytes.
pub const PICKUP_BATCH_MAX_BYTES: usize = 32 * 1024;
/// How long a member catches up before it refuses an unknown client: less than the silence that clients tolerate.
pub const NEW_CLIENT_WAIT: Duration = Duration::from_millis(600);
/// How long a call that has failed at all usable members waits for the greeting of one that only the group lists.
pub const LISTED_GREETING_WAIT: Duration = Duration::from_millis(50);
/// How often an application that uses only one member tells it so.
pub const FIXED_MEMBER_REPORT_INTERVAL: Duration = Duration::from_secs(30);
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
/// How long an operator waits for members that answer, but have not stored a revocation yet.
pub const FINALITY_WAIT: Duration = Duration::from_secs(5);
/// The revocations that are listed one by one while they are not final.
pub const REVOCATIONS_LISTED_MAX: usize = 16;
/// The removed machines whose secrets are remembered. One that may still serve is never forgotten.
pub const REMOVED_MACHINES_MAX: usize = 32;
/// Timeout of one lease request.
pub const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long `option set isolated_service fence` waits until every member has confirmed it.
pub const FENCE_CONFIRM: Duration = Duration::from_secs(5);
/// Log indexes and object ids that a forced new cluster skips, because the lost members may have used them.
pub const FORCED_GAP: u64 = 1 << 20;
/// Member ids that a forced new cluster skips.
pub const FORCED_MEMBER_GAP: u64 = 1000;
/// Missing keys that `force-quorum` lists by name.
pub const FORCED_NAMED_MAX: usize = 100;

// Virtual addresses.

/// Virtual addresses of a group.
pub const ADDRESSES_MAX: usize = 32;
/// Length of the name of a network interface in Linux, bytes.
pub const INTERFACE_NAME_MAX_BYTES: usize = 15;
/// How long a machine answers for an address after its member has begun a lease request that was granted.
pub const ADDRESS_LEASE: Duration = Duration::from_millis(800);
/// How long a primary assumes that such a lease is valid: a tenth longer, for clock rates and the kernel's tick.
pub const ADDRESS_LEASE_WAIT: Duration = Duration::from_millis(880);
/// How long a new holder keeps an address from a preferred member. Each move breaks the connections to the address, and a
/// call ends when its connection has broken twice. So the calls that one move has interrupted must finish first.
pub const ADDRESS_PREEMPT_DELAY: Duration = Duration::from_secs(2);
/// Timeout of a lease request. Slower answers could not renew a lease before the previous one ends.
pub const ADDRESS_REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
/// How often a member asks the primary while an address moves to it or away from it.
pub const ADDRESS_TAKEOVER_INTERVAL: Duration = Duration::from_millis(25);
/// How often a holder announces its address, because neighbours may have missed the last announcement.
pub const ADDRESS_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long an address stays on its interface after the last renewal, seconds.
pub const ADDRESS_LIFETIME_SECONDS: u32 = 2;
/// Pause after the kernel has refused an address twice. It doubles with each further failure.
pub const ADDRESS_RETRY_MIN: Duration = Duration::from_secs(2);
/// Maximum of that pause.
pub const ADDRESS_RETRY_MAX: Duration = Duration::from_secs(60);
/// Connections to a virtual address that wait to be accepted. After a takeover, all applications connect at once.
pub const ADDRESS_LISTEN_BACKLOG: u32 = 1024;
