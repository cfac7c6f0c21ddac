//! The limits of the fault tests. The last word of a name is its unit.

use std::time::Duration;

/// Maximum length of a history file, bytes.
pub const FILE_MAX_BYTES: u64 = 256 * 1024 * 1024;
/// Steps of the search for a linearization, for all keys of a history. Beyond that the result is `unknown`.
pub const STEPS_MAX: u64 = 50_000_000;
/// Steps of the search for one key before the next key has its turn.
pub const SLICE_STEPS: u64 = 1_000;
/// Memory for the caches of the searches for all keys, bytes. Beyond that the result is `unknown`.
pub const CACHE_MAX_BYTES: usize = 1024 * 1024 * 1024;

/// Members of a simulated group.
pub const MEMBERS_MAX: usize = keyraft_core::limits::MEMBERS_MAX;
/// Members of a group of real processes.
pub const REAL_MEMBERS_MAX: usize = 9;
/// Clients of a run.
pub const CLIENTS_MAX: usize = 64;
/// Timeout for a command of a member, which may generate keys, join or start.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for all members to be in sync after the last heal of a round.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the last answer of every client at the end of a run.
pub const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the module, milliseconds. It is shorter than the default, so that a run has many different
/// results.
pub const CALL_TIMEOUT_MS: u64 = 5_000;
/// Packets in the switch's queue for slow links. Further ones are lost.
pub const DELAYED_PACKETS_MAX: usize = 20_000;
/// Connections that are searched for plaintext keys at the same time.
pub const FLOWS_MAX: usize = 4_096;
/// Plaintext keys that are listed.
pub const LEAKS_MAX: usize = 20;
/// Maximum duration of a history in reports, seconds. A longer one has invalid times.
pub const PLOT_SECONDS_MAX: usize = 86_400;
/// Interval in which every member is observed.
pub const OBSERVATION_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of one observation.
pub const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the last use of a key at a member, including retries.
pub const FINAL_OBSERVATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after the last call of a client in which the group comes to rest: a member continues a request that
/// its client has given up for up to [`keyraft_core::limits::OVERALL`].
pub const QUIESCENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time from the start of a rotation to the fault that interrupts it, milliseconds.
pub const ROTATION_LEAD_MS: u64 = 600;
/// How long it may take until a copy of a member is refused and reported.
pub const COPY_REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one command of a ceremony, for which tokens may generate RSA keys.
pub const CEREMONY_STEP_TIMEOUT: Duration = Duration::from_secs(15);
