//! Tests of the whole state machine.

#[cfg(feature = "test-hooks")]
pub(crate) mod deliberate_defects; // tests that deliberate defects are detected
pub(crate) mod fixtures; // what tests start from
pub(crate) mod properties; // properties of all sequences of commands
pub(crate) mod scripts; // golden tests
