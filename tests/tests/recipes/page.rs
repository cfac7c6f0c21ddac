//! The commands and the measured table of a page.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The sections of every page, in order.
const SECTIONS: [&str; 4] = ["Install", "Set up", "Check", "When members fail"];
/// The first line of the measured table.
pub const TABLE_HEADER: &str = "| fault | checks | while the member was away | failed | longest check |\n";

/// A recipe.
#[derive(Debug)]
pub struct Page {
    /// The name of its file, without the extension.
    pub name: &'static str,
    path: PathBuf,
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
    /// Reads a page. Panics if it does not have the format of a recipe.
    pub fn read(dir: &Path, name: &str) -> Self {
        let path = dir.join(format!("{name}.md"));
        let scripts =
            fs::read_to_string(&path).map_err(|error| error.to_string()).and_then(|text| scripts(&text));
        let [install, set_up, check] = scripts.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Self { name: name.to_string().leak(), path, install, set_up, check }
    }

    /// True if the page shows a measured table.
    pub fn has_table(&self) -> bool {
        find_table(&self.text()).is_some()
    }

    /// Replaces the measured table, or appends the first one.
    pub fn write_table(&self, table: &str) {
        fs::write(&self.path, with_table(&self.text(), table)).expect("writes the page");
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.path).expect("was read before")
    }
}

/// The commands of the first three sections. A block that would never be run is an error, because readers
/// take all of them as tested.
fn scripts(text: &str) -> Result<[String; 3], String> {
    let mut sections: Vec<(&str, Vec<String>)> = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(title) = line.strip_prefix("## ") {
            sections.push((title, Vec::new()));
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let content = lines.by_ref().take_while(|line| line.trim() != "```");
            let block: String = content.flat_map(|line| [line, "\n"]).collect();
            match sections.last_mut() {
                _ if language != "sh" => {}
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

/// The bytes of `When members fail`.
fn last_section(text: &str) -> Range<usize> {
    let start = text.find(&format!("\n## {}\n", SECTIONS[3])).expect("the page is a recipe") + 1;
    start..text[start..].find("\n## ").map_or(text.len(), |length| start + length)
}

/// The bytes of the measured table, if it has a row.
fn find_table(text: &str) -> Option<Range<usize>> {
    let section = last_section(text);
    let start = section.start + text[section].find(TABLE_HEADER)?;
    let lines: Vec<&str> =
        text[start..].split_inclusive('\n').take_while(|line| line.starts_with('|')).collect();
    (lines.len() > 2).then(|| start..start + lines.concat().len())
}

fn with_table(text: &str, table: &str) -> String {
    match find_table(text) {
        Some(old) => format!("{}{table}{}", &text[..old.start], &text[old.end..]),
        None => {
            let (before, after) = text.split_at(last_section(text).end);
            format!("{}\n\n{table}{after}", before.trim_end())
        }
    }
}

const EXAMPLE: &str = "# Title\n## Install\n```sh\na\n```\n## Set up\n```sh\n## b\n```\n```ini\nc\n```\n```sh\nd\n```\n\
                       ## Check\n```sh\ne\n```\n## When members fail\n\nText.\n";

#[test]
fn blocks_of_sh_are_the_commands_of_their_section() {
    assert_eq!(scripts(EXAMPLE), Ok(["a\n", "## b\nd\n", "e\n"].map(String::from)));
}

#[test]
fn pages_with_another_format_are_refused() {
    assert!(scripts(&EXAMPLE.replace("## When members fail", "## Faults")).is_err());
    assert!(scripts(&EXAMPLE.replace("```sh\ne", "```text\ne")).is_err(), "nothing is checked");
    assert!(scripts(&format!("{EXAMPLE}```sh\nf\n```\n")).is_err(), "a block is not run");
}

#[test]
fn table_is_appended_once_and_then_replaced() {
    let table = |row: &str| format!("{TABLE_HEADER}| --- |\n| {row} |\n");
    assert_eq!(find_table(EXAMPLE), None);
    for rest in ["", "\n## More\n"] {
        let first = with_table(&format!("{EXAMPLE}{rest}"), &table("old"));
        assert_eq!(first, format!("{EXAMPLE}\n{}{rest}", table("old")));
        assert_eq!(with_table(&first, &table("new")), first.replace("old", "new"));
    }
}
