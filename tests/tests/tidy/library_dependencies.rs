//! What the library brings into a program's build.

use super::interface_listing::LIBRARY;
use super::source::{assert_none, production, root};
use std::collections::BTreeSet;
use std::process::Command;

/// With build dependencies and the project's own crates.
const CLIENT_CRATES_MAX: usize = 90;
const OF_EMBEDDED_TOKEN: [&str; 4] = ["kryoptic-lib", "libsqlite3-sys", "openssl-src", "rusqlite"];

/// The name and version of each crate that the library compiles with only these features.
fn crates(features: &str) -> BTreeSet<(String, String)> {
    let tree =
        "tree --offline --locked --package keyraft --no-default-features --edges normal,build --prefix none";
    let mut command = Command::new(env!("CARGO"));
    command.args(tree.split(' ')).args(["--color", "never", "--features", features]).current_dir(root());
    let output = command.output().expect("runs cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let name_and_version = |line: &str| {
        let mut words = line.split(' ').map(String::from);
        words.next().zip(words.next())
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(name_and_version).collect()
}

#[test]
fn client_compiles_few_crates() {
    let crates = crates("");
    assert!(crates.iter().any(|(name, _)| name == "rustls"), "{crates:?}");
    assert!(crates.len() <= CLIENT_CRATES_MAX, "a client compiles {} crates: {crates:?}", crates.len());
}

#[test]
fn only_the_embedded_token_brings_sqlite_and_its_own_openssl() {
    let cases = [("hsm-member,post-quantum,rcgen,rustls", false), ("embedded-token", true), ("member", true)];
    for (features, is_embedded) in cases {
        let names: BTreeSet<String> = crates(features).into_iter().map(|(name, _)| name).collect();
        assert!(names.contains("keyraft-engine"), "{features}");
        assert_eq!(OF_EMBEDDED_TOKEN.map(|name| names.contains(name)), [is_embedded; 4], "{features}");
    }
}

#[test]
fn members_without_the_embedded_token_have_all_functions() {
    let files = production(&[LIBRARY]).into_iter().filter(|(_, code)| code.contains(r#"feature = "member""#));
    assert_none(
        &files.map(|(path, _)| path).collect::<Vec<_>>(),
        "use the feature hsm-member instead of member:",
    );
}
