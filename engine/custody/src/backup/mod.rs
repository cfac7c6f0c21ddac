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
//! # Reasons
//!
//! A backup contains the whole replicated state and its envelopes, unchanged. So writing a backup needs no token
//! operation, and a backup is consistent even during a rotation. A new field of the state is included in backups
//! without further code.
//!
//! A restore keeps the group's id and starts the next epoch, with the code of `force-restore`. A new id for the group
//! would require encrypting every envelope again, and new certificates for every application, at the moment when time
//! matters most.
//!
//! The file format of the encryption tool age does not fit: an age stream is written once, from beginning to end, but a
//! member must be able to produce any part of a backup again if the answer with that part was lost. age would also add
//! a second implementation of RSA.
//!
//! The proof of the author consists of HMACs of the file's key, one under each envelope key of the state in the backup.
//!
//! Only the recovery key can check these HMACs, so the member also signs the file with its TLS key. The group's CA does
//! not fit, because every rotation replaces it. A lasting key of the group would be known to every former member.
//!
//! A change of the recovery keys encrypts all live generations to the new keys, in the entry that installs the next
//! generation. Otherwise an absent member, or an interrupted ceremony, would make backups depend on a key that is lost.
//! For the same reason, the answer of such a ceremony wraps the old locked SMKs for the new keys.
//!
//! To restore single keys, the machine that has the recovery key wraps them for the group's current generation. So the
//! members' tokens need no function beyond those that replication uses. The request to restore is encrypted and
//! authenticated with the current envelope key. An operator can get that key only with the recovery key, so the request
//! proves that its sender has the recovery key. Without this proof, any operator could submit a wrapped key with
//! different attributes.
//!
//! A member writes a backup even without a quorum or a lease. It then checks a remote operator against its own list of
//! operators, which may be out of date. So a removed operator can get a backup from a member that has missed the
//! removal. That operator gets only a file that nothing but the recovery key opens, and the labels of the objects that
//! the backup leaves out.
//!
//! The command reports a backup to the group once the file is on disk. `status` counts the keys that are newer than the
//! last backup. For this count, the state records which object ids were still unused when the backup was taken, and
//! only objects with these ids count. So a rotation or a changed attribute does not make a key count as newer.

mod format; // the parts of the file
mod reader; // reads and verifies a file
mod signature; // checks a file without the recovery key
#[cfg(test)]
mod tests;
mod writer; // produces the pages of a file

pub use format::{BackupError, Header, Origin};
pub use reader::BackupReader;
pub use signature::{Signer, check_signature};
pub use writer::BackupWriter;
