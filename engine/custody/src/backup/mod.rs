//! The backup file: the replicated state at one log index, and the envelopes of its objects.
//!
//! ```text
//! "KRBACKUP"
//! header      the public recovery keys, a random file key that is encrypted to each, the origin, and
//!             whether a quorum has confirmed the state
//! record 0    the manifest
//! records     the checkpoint, in as many parts as the manifest implies
//! records     one envelope for each object of the checkpoint, in the order of their ids
//! signature   of all that, by the TLS key of the member. Files of earlier releases have neither origin nor signature
//! ```
//!
//! A length precedes the header and each record. Records are encrypted with the file key (AES-256-GCM), and their
//! number is the nonce. Earlier records determine how many follow, so a record cannot be altered, moved, added or
//! removed unnoticed.
//!
//! Only the recovery key opens a file. But anybody can encrypt to it, so the manifest also proves that its author had
//! every envelope key. A former member can still forge a backup of its own time.
//!
//! engine/src/member/backup/mod.rs has the reasons for this design.

mod format; // the parts of the file
mod reader; // reads and verifies a file
#[cfg(test)]
mod tests;
mod writer; // produces the pages of a file

pub use format::{BackupError, Header, Origin, Signer, check_signature};
pub use reader::BackupReader;
pub use writer::BackupWriter;
