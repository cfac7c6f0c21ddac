//! Limits of the files that are read into memory.

/// A file with keys, certificates or an invitation, and each file in the folder of a client or an operator, bytes.
pub const CREDENTIALS_FILE_MAX_BYTES: usize = 1024 * 1024;
/// A file with a PIN, a password or another secret, bytes.
pub const SECRET_FILE_MAX_BYTES: usize = 4096;
/// A file of the system, such as /etc/passwd or one in /proc, and a file of the demo, bytes.
pub const SYSTEM_FILE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// A file that keyraft has written into a data directory and reads as a whole, such as a checkpoint, bytes.
pub const STORED_FILE_MAX_BYTES: usize = 2 * super::SNAPSHOT_STATE_MAX_BYTES;
/// The answer to a question on the terminal, bytes.
pub const TYPED_LINE_MAX_BYTES: usize = 64 * 1024;
/// A member's configuration, and client.toml, bytes.
pub const CONFIG_FILE_MAX_BYTES: usize = 1024 * 1024;
/// The file of `keyraft apply`, bytes.
pub const DECLARED_FILE_MAX_BYTES: usize = 16 * 1024 * 1024;
