//! What the shared types need to work with other releases: their released encodings, and the level of each variant.
//! docs/reference/compatibility.md has the rules, and `engine/state/src/released/mod.rs` explains the design.

mod capabilities; // the capabilities of tokens
pub(crate) mod features; // what each feature level adds
pub(crate) mod new_client; // the scope of a new client
mod options; // the options of a group
mod recovery; // what is encrypted to recovery keys
pub(crate) mod release; // which releases work together
