//! docs/reference/configuration.md is generated from the code, and the other pages name only keys and options that exist.

use super::source::{assert_generated, files, inline_code, production, quoted, split_fences, text};
use keyraft_core::domain::{OPTIONS, Options};
use std::collections::BTreeSet;

const PAGE: &str = "docs/reference/configuration.md";

/// The fields of a struct in a source file, with their comments.
fn fields(path: &str, name: &str) -> Vec<(String, String)> {
    let source = text(path);
    let (_, rest) = source.split_once(&format!("struct {name} {{\n")).expect("the struct is in this file");
    let (mut fields, mut comment) = (Vec::new(), Vec::new());
    for line in rest.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(words) = line.strip_prefix("/// ") {
            comment.push(words);
        } else if let Some((field, _)) = line.trim_start_matches("pub ").split_once(": ") {
            assert!(!comment.is_empty(), "{path}: {field} needs a comment for {PAGE}");
            fields.push((field.to_string(), std::mem::take(&mut comment).join(" ")));
        }
    }
    fields
}

fn client_rows() -> String {
    let rows = |(section, name): (&'static str, _)| {
        let row = move |(key, meaning)| format!("| `{section}.{key}` | {meaning} |\n");
        fields("engine/client/src/config/file.rs", name).into_iter().map(row)
    };
    [("group", "GroupTable"), ("group.cluster", "ClusterTable")].into_iter().flat_map(rows).collect()
}

fn option_rows() -> String {
    let listing = format!("{:#?}", Options::default());
    let is_field =
        |line: &&str| line.strip_prefix("    ").is_some_and(|line| line.starts_with(char::is_lowercase));
    assert_eq!(listing.lines().filter(is_field).count(), OPTIONS.len(), "each option needs a row");
    let rows = OPTIONS.iter().map(|option| {
        let default = (option.value)(&Options::default());
        format!("| `{}` | {} | `{default}` | {} |\n", option.name, option.values, option.meaning)
    });
    rows.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn reference_is_current() {
    let page = text("tests/tests/tidy/configuration.txt")
        .replace("{member}\n\n", &keyraft_node::config::reference())
        .replace("{client}\n", &client_rows())
        .replace("{options}\n", &option_rows());
    assert_generated(PAGE, &page);
}

/// The first column of the reference's tables.
fn known_names() -> BTreeSet<String> {
    let name = |line: &str| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_string());
    text(PAGE).lines().filter_map(name).collect()
}

/// The keys below a section's heading in a code block, with that section.
fn keys_in_block(block: &str) -> Vec<String> {
    let (mut keys, mut section) = (Vec::new(), None);
    for line in block.lines().map(str::trim) {
        if ["END", "EOF"].contains(&line) {
            section = None;
        } else if line.starts_with('[') {
            section = line.trim_start_matches('[').split(']').next();
        } else if let (Some(section), Some((key, _))) = (section, line.split_once(" = ")) {
            keys.push(format!("{section}.{}", key.trim_start_matches("# ")));
        }
    }
    keys
}

fn is_name(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_lowercase() || "_.".contains(c))
}

/// What a page takes for a key or for the value of an option, but is none.
fn unknown_settings(page: &str, known: &BTreeSet<String>) -> Vec<String> {
    const FILES_AND_HOSTS: [&str; 4] = ["pem", "sql", "toml", "keyraft.internal"];
    let is_unknown_key = |word: &str| {
        let Some((section, name)) = word.split_once('.') else { return false };
        let is_section = known.iter().any(|key| key.starts_with(&format!("{section}.")));
        is_section && is_name(name) && !FILES_AND_HOSTS.contains(&name) && !known.contains(word)
    };
    let accepts = |name: &str, value: &str| {
        let option = OPTIONS.iter().find(|option| option.name == name)?;
        Some((option.parse)(value.trim_matches(['"', '\''])).is_some())
    };
    let is_wrong = |code: &String| {
        let words: Vec<&str> = code.split_whitespace().filter(|word| *word != "--").collect();
        let is_wrong_command =
            |words: &[&str]| words[..2] == ["option", "set"] && accepts(words[2], words[3]) != Some(true);
        words.first().is_some_and(|word| is_unknown_key(word))
            || words.windows(4).any(is_wrong_command)
            || matches!(words[..], [name, "=", value] | [name, value] if accepts(name, value) == Some(false))
    };
    let keys = split_fences(page).1.into_iter().flat_map(keys_in_block);
    quoted(page).into_iter().chain(keys).filter(is_wrong).collect()
}

#[test]
fn unknown_settings_are_recognized() {
    let page = "`log.json`, `log.format`, `weak_keys = on`, `weak_keys = allow`, `keyraft option set weak on`\n\
                ```toml\n[[group]]\nslot = 0\ntimeout = 5\n```\n";
    let unknown = ["log.json", "weak_keys = on", "keyraft option set weak on", "group.timeout"];
    assert_eq!(unknown_settings(page, &known_names()), unknown);
}

#[test]
fn pages_name_existing_keys_and_options() {
    let known = known_names();
    for path in files(&[".md"]) {
        assert_eq!(unknown_settings(&text(&path), &known), [""; 0], "{path}");
    }
}

/// Without its section, a key looks like a JSON field or a function, so any name in the code counts. Recipes
/// also name the settings of other programs.
#[test]
fn manual_names_only_words_of_the_code() {
    let sources = production(&["engine/", "storage/", "node/", "pkcs11/", "jepsen-lite/"]);
    let words: BTreeSet<&str> =
        sources.iter().flat_map(|(_, code)| code.split(|c: char| !c.is_alphanumeric() && c != '_')).collect();
    let mut unknown = Vec::new();
    let is_manual = |path: &String| !["tests/", "/recipes/"].iter().any(|dir| path.contains(dir));
    for path in files(&[".md"]).into_iter().filter(is_manual) {
        for code in inline_code(&text(&path)) {
            // The registry of the metrics adds this prefix and suffix.
            let name = code.split(' ').next().unwrap_or_default();
            let metric = name.trim_start_matches("keyraft_").trim_end_matches("_total");
            let is_key = is_name(name) && name.contains('_') && !name.contains('.');
            if is_key && !words.contains(name) && !words.contains(metric) {
                unknown.push(format!("{path}: {name}"));
            }
        }
    }
    assert_eq!(unknown, [""; 0]);
}
