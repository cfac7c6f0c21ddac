//! Declared state: `keyraft apply` and `keyraft export`.

pub(crate) mod apply; // the command, which plans and executes until nothing differs
mod execute; // makes one change
pub(crate) mod export; // the present state as a file
pub mod file; // the format (pure)
pub mod plan; // compares a file with a group (pure)
pub mod present; // reads what a group has
