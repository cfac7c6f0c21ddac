//! Declared state: `keyraft apply` and `keyraft export`.

pub(crate) mod apply; // the command, and its report
mod execute; // makes one change
pub(crate) mod export; // the present state as a file
pub mod file; // the format (pure)
pub mod plan; // compares a file with a group (pure)
pub mod present;
mod run; // executes plans, and goes on past the steps that fail // reads what a group has
