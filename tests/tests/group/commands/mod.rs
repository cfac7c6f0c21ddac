//! What commands print and refuse.

mod invalid_input; // invalid input
pub(crate) mod telemetry; // diagnostics
mod token_check; // `token check`
