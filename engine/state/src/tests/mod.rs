//! Tests of the whole state machine.

#[cfg(feature = "test-hooks")]
pub(crate) mod deliberate_defects; // tests that deliberate defects are detected
pub(crate) mod fixtures; // what tests start from
pub(crate) mod properties; // properties of all sequences of commands
pub(crate) mod scripts; // golden tests

use crate::truncate;
use keyraft_core::limits::TEXT_MAX_BYTES;

#[test]
fn long_reasons_are_truncated_at_a_character_boundary() {
    assert_eq!(truncate("short".into()), "short");
    let long = truncate("é".repeat(TEXT_MAX_BYTES));
    assert_eq!(long.len(), TEXT_MAX_BYTES);
    let unaligned = truncate(format!("x{}", "é".repeat(TEXT_MAX_BYTES)));
    assert_eq!(unaligned.len(), TEXT_MAX_BYTES - 1);
}
