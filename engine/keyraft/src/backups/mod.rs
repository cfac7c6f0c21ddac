//! Backups of the whole group.
//!
//! A member sends a backup in pages, already encrypted for the recovery key, so the library only copies bytes. It may be
//! large and its writer slow, so the timeout applies to each page. A member with a quorum is preferred. A backup from
//! another one is still written, because it may be the last chance, but the call then fails.
//!
//! The group counts a backup as its last one only when it is told so, because only the caller knows when the bytes are
//! safe. For a file, the library knows, and does both.

mod download;
pub(crate) mod summary;
