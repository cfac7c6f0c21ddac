//! The views of the status report. `keyraft::operations::status` gathers and judges, and explains how.
//!
//! The JSON is the report itself. The text and the dashboard select from it and lay it out. Neither may derive a verdict,
//! a finding or an advice of its own: that belongs into the report, so that every view gets it.

pub mod dashboard; // `keyraft dashboard`
mod text; // `status` and `member can-stop`

pub use text::{show, show_can_stop};

#[cfg(test)]
pub(crate) mod tests;
