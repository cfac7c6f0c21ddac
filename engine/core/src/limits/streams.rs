//! Limits of operations that are streamed to a member.

use super::CIPHER_OVERHEAD_MAX_BYTES;

/// The data, or the output, of one step of a stream, bytes.
pub const STREAM_PART_BYTES: usize = 256 * 1024;
/// A message that has to be in memory as a whole, such as a plaintext until its tag is checked, bytes.
pub const WHOLE_MESSAGE_MAX_BYTES: usize = 128 * 1024 * 1024;
/// The ciphertext of such a message, bytes. Also the sum of those that a member holds for one client.
pub const WHOLE_CIPHERTEXT_MAX_BYTES: usize = WHOLE_MESSAGE_MAX_BYTES + CIPHER_OVERHEAD_MAX_BYTES;
/// The streams at one member.
pub const STREAMS_MAX: usize = 128;
/// How much of the data of a signature or MAC the command line reads at a time, and keeps for a replay, bytes.
pub const MAC_INPUT_PIECE_BYTES: usize = 2 * 1024 * 1024;
/// The highest `replay_bytes_max`.
pub const REPLAY_MAX_BYTES: usize = 256 * 1024 * 1024;
