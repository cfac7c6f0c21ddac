//! Checks that the documentation is consistent with the code.

use super::builds::table;
use super::source::{assert_none, files, quoted, root, split_fences, text};
use keyraft_core::events::Event;
use serde_json::Value;

fn documents() -> Vec<String> {
    files(&[".md"])
}

/// The anchor of a heading, as GitHub forms it.
pub fn anchor(heading: &str) -> String {
    let is_dropped = |c: char| !c.is_alphanumeric() && !"-_".contains(c);
    heading.to_lowercase().replace(' ', "-").replace(is_dropped, "")
}

pub fn anchors(page: &str) -> Vec<String> {
    let (prose, _) = split_fences(page);
    let titles = prose.lines().filter_map(|line| Some(line.strip_prefix('#')?.trim_matches(['#', ' '])));
    titles.map(anchor).collect()
}

#[test]
fn readme_is_short() {
    assert!(text("README.md").split_whitespace().count() <= 1000);
}

/// Links refer to existing files and headings.
#[test]
fn links_refer_to_existing_files() {
    let mut problems = Vec::new();
    for document in documents() {
        let dir = root().join(&document).parent().map(|p| p.to_path_buf()).unwrap_or_default();
        for link in text(&document).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let path = if target.is_empty() { root().join(&document) } else { dir.join(target) };
            let has_anchor = || anchors(&text(&path.to_string_lossy())).iter().any(|known| known == anchor);
            let is_found = path.exists() && (anchor.is_empty() || has_anchor());
            if !is_found && !target.contains("://") {
                problems.push(format!("{document} links to {link}"));
            }
        }
    }
    assert_none(&problems, "links to missing files or headings:");
}

const FOLDERS: &[&str] = &["engine", "storage", "node", "tests", "benches", "jepsen-lite", "docs", "dev"];
const ENDINGS: &[&str] = &["rs", "md", "txt", "toml", "sh", "json"];

/// Files that are mentioned in text and comments exist.
#[test]
fn mentioned_files_exist() {
    let mut problems = Vec::new();
    for path in files(&[".md", ".rs", ".toml"]) {
        for word in text(&path).split(|c: char| !c.is_alphanumeric() && !"/_-.".contains(c)) {
            let word = word.trim_matches('.');
            let is_in_project = FOLDERS.iter().any(|dir| word.starts_with(&format!("{dir}/")));
            let extension = word.rsplit('.').next().unwrap_or_default();
            if is_in_project
                && ENDINGS.contains(&extension)
                && word.contains('.')
                && !named_file_exists(&path, word)
            {
                problems.push(format!("{path} mentions {word}"));
            }
        }
    }
    assert_none(&problems, "mentioned files that do not exist:");
}

/// Relative to the project, to the crate, or to the directory of the file.
fn named_file_exists(path: &str, word: &str) -> bool {
    let own = root().join(path);
    root().join(word).exists() || own.ancestors().skip(1).any(|dir| dir.join(word).exists())
}

/// The dependencies in the workspace's manifest.
fn dependencies() -> impl Iterator<Item = String> {
    let listed = table("Cargo.toml")["workspace"]["dependencies"].as_table().cloned().expect("is a table");
    listed.into_iter().map(|(name, _)| name).filter(|name| !name.starts_with("keyraft-"))
}

#[test]
fn every_dependency_is_explained() {
    let prose = text("tests/tests/tidy/dependencies.md") + &text("packaging/README.md");
    let words = Vec::from_iter(prose.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_'));
    let unexplained = Vec::from_iter(dependencies().filter(|name| !words.contains(&name.as_str())));
    assert_none(&unexplained, "tests/tests/tidy/dependencies.md has no reason for these dependencies:");
}

/// Every dependency is used by a crate.
#[test]
fn every_dependency_is_used() {
    let manifests: String =
        files(&["Cargo.toml"]).iter().filter(|p| *p != "Cargo.toml").map(|p| text(p)).collect();
    let unused: Vec<String> = dependencies()
        .filter(|name| {
            !manifests.lines().any(|line| {
                line.starts_with(&format!("{name}.workspace"))
                    || line.starts_with(&format!("{name} = {{ workspace"))
            })
        })
        .collect();
    assert_none(&unused, "dependencies that no crate uses:");
}

/// Every row of the comparisons with other products, and of the attacks, mentions existing tests.
#[test]
fn comparisons_mention_existing_tests() {
    let tests = files(&[".rs"]);
    let exists = |name: &str| {
        let (file, function) = name.split_once("::").expect("has one");
        tests.iter().any(|path| {
            format!("/{path}").ends_with(&format!("/{file}"))
                && text(path).contains(&format!("fn {function}("))
        })
    };
    for document in ["tests/statements/luna.md", "tests/statements/sites.md", "tests/statements/attacks.md"] {
        let content = text(document);
        let tables = content.split("\n\n").filter(|paragraph| paragraph.contains("| shown by |"));
        let heading = |line: &&str| !line.contains("| shown by |") && !line.starts_with("| ---");
        let rows: Vec<&str> =
            tables.flat_map(str::lines).filter(|line| line.starts_with("| ")).filter(heading).collect();
        assert!(rows.len() > 10, "{document} compares nothing");
        let mut problems = Vec::new();
        for row in rows {
            let names: Vec<_> = quoted(row).into_iter().filter(|word| word.contains(".rs::")).collect();
            if names.is_empty() {
                problems.push(format!("no test: {row}"));
            }
            problems.extend(names.into_iter().filter(|name| !exists(name)).map(|name| name.to_string()));
        }
        assert_none(&problems, &format!("{document} mentions missing tests, or no test:"));
    }
}

/// All vector files are listed, valid, and contain a rule with cases.
#[test]
fn vector_files_are_listed_and_valid() {
    let list = text("tests/vectors/README.md");
    let vectors: Vec<String> =
        files(&[".json"]).into_iter().filter(|path| path.starts_with("tests/vectors/")).collect();
    assert_eq!(vectors.len(), list.matches(".json |").count(), "tests/vectors/README.md lists other files");
    for path in vectors {
        let name = path.rsplit('/').next().unwrap_or_default();
        assert!(list.contains(&format!("| {name} |")), "{name} is not in tests/vectors/README.md");
        let vector: Value = serde_json::from_str(&text(&path)).unwrap_or_else(|e| panic!("{path}: {e}"));
        assert!(vector["rule"].is_string(), "{path} has no rule");
        assert!(vector["cases"].as_array().is_some_and(|cases| !cases.is_empty()), "{path} has no cases");
    }
}

/// docs/reference/events.md and the enum contain the same codes and names, and every event has an explanation and
/// an advice.
#[test]
fn event_documentation_matches_the_enum() {
    let page = text("docs/reference/events.md");
    let rows: Vec<Vec<&str>> = page
        .lines()
        .filter(|line| line.starts_with("| KR"))
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    let listed: Vec<(&str, &str)> = rows.iter().map(|row| (row[0], row[1])).collect();
    let known: Vec<(&str, &str)> = Event::ALL.iter().map(|e| (e.code(), e.name())).collect();
    assert_eq!(listed, known, "left: docs/reference/events.md; right: the enum");
    for row in rows {
        assert_eq!(row.len(), 4, "{row:?} has code, name, meaning and remedy");
        assert!(row.iter().all(|cell| !cell.is_empty()), "{row:?}");
    }
}
