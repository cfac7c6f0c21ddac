//! Keeps the auditors' list of files true. People write the tables of the guide, and its last section is generated.

use super::builds::table;
use super::source::{assert_generated, assert_none, production, root, text};
use std::collections::BTreeSet;

const GUIDE: &str = "tests/tests/tidy/trusted_core.md";
const GENERATED: &str = "## Uses of cryptography and unsafe code\n";
const CRYPTOGRAPHY: &str = "cryptography";
const UNSAFE: &str = "unsafe";

/// Ciphers, hashes, key derivations, secret sharing and TLS. Crates that only encode keys are not among them.
const CRYPTOGRAPHIC_CRATES: &str = "aes-gcm argon2 aws-lc-rs blahaj cbc hkdf hmac kryoptic-lib md-5 openssl \
    openssl-sys pkcs12 pkcs5 rc2 rcgen rustls sha1 sha2 sha3 ssh-key subtle tokio-rustls";

/// The files and folders in the tables of the guide.
fn listed(guide: &str) -> Vec<&str> {
    let cells =
        guide.lines().filter(|line| line.starts_with("| `")).filter_map(|line| line.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

fn covers(listed: &str, path: &str) -> bool {
    path == listed || listed.ends_with('/') && path.starts_with(listed)
}

/// The code that a release contains, without comments and unit tests. Only test builds have the simulated token.
fn shipped() -> Vec<(String, String)> {
    let without_tests = |(path, code): (String, String)| {
        let shared_tests = ["super", "crate"].map(|to| format!("#[cfg(test)]\npub({to}) mod tests {{"));
        let end = shared_tests.iter().find_map(|start| code.find(start.as_str())).unwrap_or(code.len());
        (path, code[..end].to_string())
    };
    let all = production(&["engine/", "storage/", "node/", "pkcs11/"]).into_iter();
    all.filter(|(path, _)| !path.starts_with("engine/token/src/model/")).map(without_tests).collect()
}

/// The cryptographic crates that the crate of a file depends on, as its code names them.
fn crates_within_reach(path: &str) -> Vec<String> {
    let (dir, _) = path.split_once("/src/").expect("is a source file");
    let manifest = table(&format!("{dir}/Cargo.toml"));
    let names = CRYPTOGRAPHIC_CRATES.split(' ').filter(|name| manifest["dependencies"].get(*name).is_some());
    names.map(|name| name.replace("md-5", "md5").replace('-', "_")).collect()
}

fn restricted_uses(code: &str, crates: &[String]) -> BTreeSet<&'static str> {
    let code = code.replace("::", ":: ");
    let words: Vec<&str> = code.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).collect();
    let is_crate = |word: &str| crates.iter().any(|name| name == word);
    let has_cryptography = words.iter().any(|word| word.strip_suffix("::").is_some_and(is_crate))
        || words.windows(2).any(|pair| pair[1] == "as" && is_crate(pair[0]));
    let has_unsafe = words.iter().any(|word| [UNSAFE, "unsafe_code"].contains(word));
    [has_cryptography.then_some(CRYPTOGRAPHY), has_unsafe.then_some(UNSAFE)].into_iter().flatten().collect()
}

/// The stated size stays while it is about right, so that not every commit changes the guide.
fn size_to_state(generated: &str, lines: usize) -> usize {
    let stated =
        generated.split("have about ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<usize>().ok());
    stated.filter(|stated| lines.abs_diff(*stated) <= 1000).unwrap_or(lines.next_multiple_of(100))
}

#[test]
fn cryptography_and_unsafe_are_only_in_the_files_that_are_listed_for_them() {
    let guide = text(GUIDE);
    let (written, generated) = guide.split_once(GENERATED).expect("has this section");
    let listed = listed(written);
    let exists = |path: &str| {
        if path.ends_with('/') { root().join(path).is_dir() } else { root().join(path).is_file() }
    };
    let missing = Vec::from_iter(listed.iter().copied().filter(|path| !exists(path)).map(String::from));
    assert_none(&missing, &format!("{GUIDE} lists files that do not exist:"));
    for whole in ["engine/custody/src/", "engine/key-file/src/", "engine/policy/src/"] {
        assert!(listed.contains(&whole), "{GUIDE} does not list {whole}");
    }

    let (mut lines, mut users, mut unlisted) = (0, Vec::new(), Vec::new());
    for (path, code) in shipped() {
        let uses = Vec::from_iter(restricted_uses(&code, &crates_within_reach(&path))).join(", ");
        let is_listed = listed.iter().any(|listed| covers(listed, &path));
        if is_listed {
            lines += code.lines().filter(|line| !line.is_empty()).count();
        }
        if !uses.is_empty() {
            let list = if is_listed { &mut users } else { &mut unlisted };
            list.push(format!("- `{path}`: {uses}"));
        }
    }
    assert_none(
        &unlisted,
        &format!("move this code to a listed file, or add its file to a table of {GUIDE}:"),
    );
    let page = format!(
        "{written}{GENERATED}\n\
         The listed files have about {} lines of code, without blank lines, comments and unit tests.\n\
         Only these use a cryptographic crate or `unsafe`:\n\n{}\n",
        size_to_state(generated, lines),
        users.join("\n"),
    );
    assert_generated(GUIDE, &page);
}

#[test]
fn restricted_uses_are_recognized() {
    let workspace = table("Cargo.toml");
    for name in CRYPTOGRAPHIC_CRATES.split(' ') {
        assert!(workspace["workspace"]["dependencies"].get(name).is_some(), "{name} is no dependency");
    }
    let uses = |code: &str| Vec::from_iter(restricted_uses(code, &["sha2".to_string()]));
    for code in ["use sha2::Digest;", "use sha2 as hash;", "let x = ::sha2::Sha256::new();"] {
        assert_eq!(uses(code), [CRYPTOGRAPHY], "{code}");
    }
    for code in ["unsafe { f() }", "#![allow(unsafe_code)]"] {
        assert_eq!(uses(code), [UNSAFE], "{code}");
    }
    assert!(uses("let sha2 = my_sha2::is_unsafe();").is_empty());
}
