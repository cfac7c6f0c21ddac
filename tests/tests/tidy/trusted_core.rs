//! Keeps the auditors' list of files true. The tables of the guide are the only list.

use super::builds::table;
use super::source::{assert_none, production, root, text};
use std::collections::BTreeSet;

const GUIDE: &str = "docs/security/auditors-guide.md";
const CRYPTOGRAPHY: &str = "cryptography";
const UNSAFE: &str = "unsafe";

/// Ciphers, hashes, key derivations, secret sharing and TLS. Crates that only encode keys are not among them.
const CRYPTOGRAPHIC_CRATES: &str = "aes-gcm argon2 aws-lc-rs blahaj cbc hkdf hmac kryoptic-lib md-5 openssl \
    openssl-sys pkcs12 pkcs5 rc2 rcgen rustls sha1 sha2 sha3 ssh-key subtle tokio-rustls";

/// A row of the guide: files or folders, and what they may use.
struct Row {
    paths: Vec<String>,
    may_use: String,
}

fn rows() -> Vec<Row> {
    let row = |line: &str| {
        let cells: Vec<&str> = line.split('|').collect();
        let paths = cells[1].split('`').skip(1).step_by(2).map(String::from).collect();
        Row { paths, may_use: cells[3].into() }
    };
    text(GUIDE).lines().filter(|line| line.starts_with("| `")).map(row).collect()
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

#[test]
fn cryptography_and_unsafe_are_only_in_the_files_that_are_listed_for_them() {
    let (rows, mut problems, mut needed) = (rows(), Vec::new(), BTreeSet::new());
    for (path, code) in shipped() {
        for used in restricted_uses(&code, &crates_within_reach(&path)) {
            let permits = |row: &Row| {
                row.may_use.contains(used) && row.paths.iter().any(|listed| covers(listed, &path))
            };
            match rows.iter().position(permits) {
                Some(row) => _ = needed.insert((row, used)),
                None => problems.push(format!("{path} uses {used}")),
            }
        }
    }
    for (number, row) in rows.iter().enumerate() {
        let permitted = [CRYPTOGRAPHY, UNSAFE].into_iter().filter(|what| row.may_use.contains(*what));
        let needless = permitted.filter(|what| !needed.contains(&(number, *what)));
        problems.extend(needless.map(|what| format!("{:?} need no {what}", row.paths)));
    }
    assert_none(&problems, &format!("move this code to a listed file, or correct {GUIDE}:"));
}

#[test]
fn list_names_existing_files_and_states_its_size() {
    let listed: Vec<String> = rows().into_iter().flat_map(|row| row.paths).collect();
    let is_missing = |path: &&String| {
        let found = root().join(path.as_str());
        !if path.ends_with('/') { found.is_dir() } else { found.is_file() }
    };
    assert_none(&Vec::from_iter(listed.iter().filter(is_missing).cloned()), "these do not exist:");
    for whole in ["engine/custody/src/", "engine/key-file/src/", "engine/policy/src/"] {
        assert!(listed.iter().any(|path| path == whole), "{GUIDE} does not list {whole}");
    }
    let files = shipped().into_iter().filter(|(path, _)| listed.iter().any(|listed| covers(listed, path)));
    let lines: usize = files.map(|(_, code)| code.lines().filter(|line| !line.is_empty()).count()).sum();
    let guide = text(GUIDE);
    let stated = guide.split("The listed files have about ").nth(1).and_then(|rest| rest.split(' ').next());
    let stated: usize =
        stated.and_then(|number| number.replace(',', "").parse().ok()).expect("states a size");
    assert!(lines.abs_diff(stated) <= 1000, "the files in {GUIDE} have {lines} lines");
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
