//! The commands of a page.

use std::fs;
use std::path::Path;

/// The sections of every page, in order.
const SECTIONS: [&str; 4] = ["Install", "Set up", "Check", "When members fail"];

/// Where a page runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// This machine's, with OpenSSL's engine.
    Own,
    /// The one that dev/deps.sh creates, with OpenSSL's provider and without the engine.
    Debian13,
}

impl System {
    /// The beginning of the blocks that are meant for the other system.
    fn skipped_blocks(self) -> &'static str {
        match self {
            Self::Own => "# With the provider",
            Self::Debian13 => "# With the engine",
        }
    }
}

/// A recipe.
#[derive(Debug)]
pub struct Page {
    /// The name of its file, without the extension.
    pub name: &'static str,
    /// The system whose commands these are.
    pub system: System,
    /// The commands of `Install`.
    pub install: String,
    /// The commands of `Set up`.
    pub set_up: String,
    /// The commands of `Check`.
    pub check: String,
}

/// The names of all recipes in a directory, sorted.
pub fn names(dir: &Path) -> Vec<String> {
    let files =
        fs::read_dir(dir).expect("is a directory").map(|entry| entry.expect("is readable").file_name());
    let mut names: Vec<String> =
        files.filter_map(|file| Some(file.to_str()?.strip_suffix(".md")?.to_string())).collect();
    names.retain(|name| name != "README");
    names.sort();
    names
}

impl Page {
    /// Reads a page, once for each system that it has commands for. Panics if it does not have the format of a recipe.
    pub fn read(dir: &Path, name: &str) -> Vec<Self> {
        let path = dir.join(format!("{name}.md"));
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let other = text.contains(System::Own.skipped_blocks()).then_some(System::Debian13);
        let page = |system| {
            let [install, set_up, check] =
                scripts(&text, system).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            Self { name: name.to_string().leak(), system, install, set_up, check }
        };
        [System::Own].into_iter().chain(other).map(page).collect()
    }
}

/// The commands of the first three sections. A block that would never be run is an error, because readers
/// take all of them as tested.
fn scripts(text: &str, system: System) -> Result<[String; 3], String> {
    let mut sections: Vec<(&str, Vec<String>)> = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(title) = line.strip_prefix("## ") {
            sections.push((title, Vec::new()));
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let content = lines.by_ref().take_while(|line| line.trim() != "```");
            let block: String = content.flat_map(|line| [line, "\n"]).collect();
            match sections.last_mut() {
                _ if language != "sh" || block.starts_with(system.skipped_blocks()) => {}
                Some((title, blocks)) if SECTIONS[..3].contains(title) => blocks.push(block),
                _ => return Err(format!("a block of sh outside {:?} would not be run", &SECTIONS[..3])),
            }
        }
    }
    let titles: Vec<&str> = sections.iter().map(|(title, _)| *title).collect();
    if !titles.starts_with(&SECTIONS) {
        return Err(format!("its sections are {titles:?}, and must begin with {SECTIONS:?}"));
    }
    if !matches!(sections[2].1.as_slice(), [check] if !check.trim().is_empty()) {
        return Err("'Check' must have exactly one block of sh".into());
    }
    Ok([0, 1, 2].map(|index| sections[index].1.concat()))
}

const EXAMPLE: &str = "# Title\n## Install\n```sh\na\n```\n## Set up\n```sh\n## b\n```\n```ini\nc\n```\n```sh\nd\n```\n\
                       ## Check\n```sh\ne\n```\n## When members fail\n\nText.\n";

#[test]
fn blocks_of_sh_are_the_commands_of_their_section() {
    assert_eq!(scripts(EXAMPLE, System::Own), Ok(["a\n", "## b\nd\n", "e\n"].map(String::from)));
}

#[test]
fn each_system_runs_its_own_alternative() {
    let text = EXAMPLE.replace("\na\n", "\n# With the provider\n```\n```sh\n# With the engine\n");
    let install = |system| scripts(&text, system).expect("is a recipe")[0].clone();
    assert_eq!(
        [System::Debian13, System::Own].map(install),
        ["# With the provider\n", "# With the engine\n"]
    );
}

#[test]
fn pages_with_another_format_are_refused() {
    let scripts = |text: &str| scripts(text, System::Own);
    assert!(scripts(&EXAMPLE.replace("## When members fail", "## Faults")).is_err());
    assert!(scripts(&EXAMPLE.replace("```sh\ne", "```text\ne")).is_err(), "nothing is checked");
    assert!(scripts(&format!("{EXAMPLE}```sh\nf\n```\n")).is_err(), "a block is not run");
}
