//! What the shared types need to work with other releases. docs/UPGRADING.md has the rules.

pub(crate) mod features; // what each feature level adds
