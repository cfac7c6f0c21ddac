//! Selects how the groups of a test replicate their keys, so that the same tests run both ways.

use keyraft_core::domain::{Generation, Replication};
use std::cell::Cell;

thread_local! {
    static SELECTED: Cell<Option<Replication>> = const { Cell::new(None) };
}

/// Runs a test with groups that replicate by cloning.
pub fn with_cloning(test: fn()) {
    SELECTED.set(Some(Replication::Cloning));
    test();
    SELECTED.set(None);
}

/// The replication of new groups: that of [`with_cloning`], of `KEYRAFT_REPLICATION`, or the default.
pub fn replication() -> Replication {
    let from_environment =
        || std::env::var("KEYRAFT_REPLICATION").ok().map(|name| name.parse().expect(&name));
    SELECTED.get().or_else(from_environment).unwrap_or_default()
}

/// The SMKs in a token of a group that has only this generation.
pub fn expected_smks(generation: Generation) -> Vec<Generation> {
    if replication() == Replication::Smk { vec![generation] } else { Vec::new() }
}
