//! Which member serves which process of an application. Pure: times are arguments.

#[path = "../telemetry/callers.rs"]
mod callers; // counts the processes that members serve
#[path = "../telemetry/process_table.rs"]
mod process_table; // a bounded table of processes
mod source_table; // the member of each source, and its copies at other members
#[cfg(test)]
mod tests;

pub use callers::{CallerTable, count_processes};
pub use source_table::{PickupCursor, Source, SourceTable, batch_bytes_max};
