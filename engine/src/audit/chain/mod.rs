//! The chain of records on disk. Nothing here needs a running member, so the commands read and verify copies with the
//! same code.

pub(crate) mod export; // reads the output of `audit export` as logs
pub(crate) mod files; // names and reads the files
pub(crate) mod former; // the logs of former members
pub(crate) mod gaps; // what the logs of a group lack (pure)
pub(crate) mod heads; // the heads that this member holds for the others
pub(crate) mod kept; // keeps the records of each share when a file is deleted
pub(crate) mod reader; // reads one log, and merges several
pub(crate) mod record; // a record and its line (pure)
pub(crate) mod search; // what the records show about a signature and its key (pure)
pub(crate) mod verify; // checks a chain against heads
pub(crate) mod writer; // appends to the files
