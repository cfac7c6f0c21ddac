//! Programs that use the library of a release since 0.3.0 still compile, and new types will not break those of this one.

use super::interface_listing::{EXHAUSTIVE, listing};
use super::source::{assert_none, root};
use keyraft_tests::releases::{recorded, recording};
use std::collections::BTreeSet;

const FILE: &str = "library.txt";

/// The beginnings of the released lines that do not hold. The changelog says what to use instead.
const WITHDRAWN: [&str; 5] = [
    // Two modules.
    "setup: ",
    "cfg(feature = \"member\") mod setup",
    "unstable: ",
    "mod unstable",
    // The error of the first one.
    "Error: impl From<SetupError>",
];

/// The types of inner crates that only the module `setup` exported.
const WITHDRAWN_TYPES: [&str; 15] = [
    "Domain",
    "InitGroup",
    "InitReport",
    "Invitation",
    "InvitationError",
    "JoinReport",
    "KmipConfig",
    "MemberConfig",
    "ModuleSource",
    "Pin",
    "RestoreReport",
    "SlotChoice",
    "StorageError",
    "Timings",
    "TokenConfig",
];

fn is_promised(line: &str) -> bool {
    let definition =
        line.trim_start_matches(EXHAUSTIVE).trim_start_matches("struct ").trim_start_matches("enum ");
    let subject = definition.split([':', ' ']).next().unwrap_or_default();
    // The listing has a private trait too, which no program could name.
    let is_private = line.ends_with(": impl Handle");
    !is_private
        && !WITHDRAWN_TYPES.contains(&subject)
        && !WITHDRAWN.iter().any(|start| line.starts_with(start))
}

#[test]
fn library_keeps_the_interface_of_all_releases_and_new_types_can_grow() {
    let present = listing();
    if let Some(path) = recording(FILE) {
        std::fs::write(path, present.iter().flat_map(|line| [line, "\n"]).collect::<String>())
            .expect("writes");
    }
    let files = recorded(FILE);
    let last = root().join("tests/releases").join(env!("CARGO_PKG_VERSION")).join(FILE);
    assert!(files.contains(&last), "{} is not recorded", last.display());

    let texts = files.iter().map(|path| std::fs::read_to_string(path).expect("is read"));
    let released: BTreeSet<String> = texts.collect::<String>().lines().map(String::from).collect();
    assert!(released.len() > 100, "only {} lines are recorded", released.len());
    let broken: Vec<String> =
        released.difference(&present).filter(|line| is_promised(line)).cloned().collect();
    assert_none(&broken, "this was released, and is now changed or missing:");
    let closed: Vec<String> =
        present.difference(&released).filter(|line| line.contains(EXHAUSTIVE)).cloned().collect();
    assert_none(&closed, "a new public type needs #[non_exhaustive] or a private field:");
}
