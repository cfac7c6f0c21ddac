//! What the shared types need to work with other releases. docs/UPGRADING.md has the rules.

mod capabilities; // the capabilities of tokens
pub(crate) mod features; // what each feature level adds
pub(crate) mod release; // which releases work together
