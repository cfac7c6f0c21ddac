//! The examples in the library's documentation run and assert something, and no public function is left untried.

use super::interface_listing::{library_files, listing};
use super::source::{assert_none, files, split_fences, text};

/// The code blocks in the doc comments of a file. The first line of each is its language.
fn examples(path: &str) -> Vec<String> {
    let source = text(path);
    let lines = source.lines().map(str::trim_start);
    let comments = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let page: String = comments.flat_map(|line| [line, "\n"]).collect();
    split_fences(&page).1.into_iter().map(String::from).collect()
}

#[test]
fn every_example_runs_and_asserts_something() {
    let (mut problems, mut checked) = (Vec::new(), 0);
    for path in library_files() {
        for example in examples(&path) {
            if !example.starts_with('\n') || !example.contains("assert") {
                problems.push(format!("{path}:{example}"));
            }
            checked += 1;
        }
    }
    assert!(checked > 30, "only {checked} examples were found");
    assert_none(&problems, "these examples do not run, or assert nothing:");
}

/// Both forms of a function have one source, so a call of either counts. Functions are told apart only by their names.
#[test]
fn every_public_function_is_called_by_an_example_or_a_test() {
    let tests = files(&[".rs"]).into_iter().filter(|path| path.starts_with("engine/keyraft/tests/"));
    let callers: String =
        library_files().iter().flat_map(|path| examples(path)).chain(tests.map(|path| text(&path))).collect();
    let sources: String = library_files().iter().map(|path| text(path)).collect();
    let (mut problems, mut checked) = (Vec::new(), 0);
    for line in listing() {
        let Some(name) = line.split("fn ").nth(1).and_then(|rest| rest.split(['(', '<']).next()) else {
            continue;
        };
        let is_own = [" ", " async "].iter().any(|kind| sources.contains(&format!("pub{kind}fn {name}(")));
        let is_hidden = sources.contains(&format!("#[doc(hidden)]\n    pub fn {name}("));
        if is_own
            && !is_hidden
            && ![".", "::"].iter().any(|before| callers.contains(&format!("{before}{name}(")))
        {
            problems.push(line.clone());
        }
        checked += 1;
    }
    assert!(checked > 300, "only {checked} functions were found");
    assert_none(&problems, "call these in the example of their topic, or in a test of the library:");
}
