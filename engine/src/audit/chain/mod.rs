//! The chain of records on disk. Nothing here needs a running member, so the commands read and verify copies with the
//! same code.

pub(crate) mod files;
pub(crate) mod gaps; // what the logs of a group lack (pure)
pub(crate) mod heads; // the heads that this member holds for the others
pub(crate) mod kept; // keeps the records of each share when a file is deleted
pub(crate) mod reader; // reads one log, and merges several
pub(crate) mod record; // a record and its line (pure)
pub(crate) mod verify; // checks a chain against heads
pub(crate) mod writer; // appends to the files // names and reads the files
