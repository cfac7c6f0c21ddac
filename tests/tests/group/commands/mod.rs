//! What commands print and refuse.

mod invalid_input; // invalid input
mod json_fields; // the fields of every command's JSON
mod labels; // labels that are taken, or look like others
mod large_files; // long and endless input
pub(crate) mod telemetry; // diagnostics
mod token_check; // `token check`
mod value_locks; // `value lock`
mod values; // values and watches
