//! The audit log: a chain of records on this member's disk, each with the hash of the one before it. The other
//! members hold the head of the chain, so that a chain that was shortened or computed again is detected.
//!
//! Invariants: a head is only published after its record was synced. Synced bytes are never changed. A file is only
//! deleted after all other members hold a head that allows it. Nothing here awaits: `api::audit_task` does.

mod files; // names and reads the files
mod heads; // the heads that this member holds for the others
mod queue; // records that wait for the disk (pure)
mod record; // a record and its line (pure)
mod requests; // what is recorded about each request (pure)
#[cfg(test)]
mod tests;
mod verify; // checks a chain against heads
mod writer; // appends, rotates and deletes files

pub use files::{AuditFile, FileContent, directory, list_files};
pub use heads::HeadFile;
pub use queue::Queue;
pub use record::{Class, Outcome, Record};
pub(crate) use requests::{add_answer, describe_call, describe_request, describe_values};
pub use verify::{Verification, continues, verify};
pub use writer::Writer;
