//! Limits of operations that are streamed to a member.

use super::CIPHER_OVERHEAD_MAX_BYTES;
use std::time::Duration;

/// The data, or the output, of one step of a stream, bytes.
pub const STREAM_PART_BYTES: usize = 256 * 1024;
/// A message that has to be in memory as a whole, such as a plaintext until its tag is checked, bytes.
pub const WHOLE_MESSAGE_MAX_BYTES: usize = 128 * 1024 * 1024;
/// The ciphertext of such a message, bytes. Also the sum of those that a member holds for one client.
pub const WHOLE_CIPHERTEXT_MAX_BYTES: usize = WHOLE_MESSAGE_MAX_BYTES + CIPHER_OVERHEAD_MAX_BYTES;
/// The ciphertexts that a member holds for all clients, bytes.
pub const HELD_CIPHERTEXTS_MAX_BYTES: usize = 2 * WHOLE_CIPHERTEXT_MAX_BYTES;
/// The streams at one member.
pub const STREAMS_MAX: usize = 128;
/// Those of one client.
pub const STREAMS_PER_CLIENT_MAX: usize = 64;
/// How long a stream waits for an application's next data.
pub const STREAM_IDLE_MAX: Duration = Duration::from_secs(3600);
/// How long it waits for a step that its client sends without a pause, and after its connection was closed.
pub const STREAM_ABANDONED: Duration = Duration::from_secs(60);
/// After this idle time, a stream without a connection gives up its place if a new one needs it.
pub const STREAM_EVICTABLE: Duration = Duration::from_secs(5);
/// How often a member looks for streams that have expired, or whose key was deleted.
pub const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the module tries to tell a member that a stream has ended.
pub const STREAM_CLOSE_WAIT: Duration = Duration::from_millis(500);
/// How much of the data of a signature or MAC the command line reads at a time, and keeps for a replay, bytes.
pub const MAC_INPUT_PIECE_BYTES: usize = 2 * 1024 * 1024;
/// The highest `replay_bytes_max`.
pub const REPLAY_MAX_BYTES: usize = 256 * 1024 * 1024;
