//! Reads the project's files for the rules.

use std::fs;
use std::path::Path;

/// The project's directory.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the project")
}

/// All files of the project with one of these extensions, as sorted relative paths.
pub fn files(extensions: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    collect(root(), extensions, &mut found);
    assert!(!found.is_empty(), "the project's files are not at {}", root().display());
    found.sort();
    found
}

fn collect(dir: &Path, extensions: &[&str], found: &mut Vec<String>) {
    for entry in fs::read_dir(dir).expect("lists a directory of the project") {
        let path = entry.expect("reads a directory entry").path();
        let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default().to_string();
        // Only directories of the project, and not a target directory or files of a user.
        let foreign = name == "target" || (name.starts_with('.') && name != ".ci" && name != ".cargo");
        if path.is_dir() {
            let nested_target = path.join("CACHEDIR.TAG").exists();
            if !foreign && !nested_target {
                collect(&path, extensions, found);
            }
        } else if extensions.iter().any(|extension| name.ends_with(extension)) {
            found.push(path.strip_prefix(root()).expect("is in the project").display().to_string());
        }
    }
}

/// The content of a file.
pub fn text(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Compares a generated page with its file, or replaces the file on request.
pub fn assert_generated(path: &str, page: &str) {
    const UPDATE: &str = "KEYRAFT_UPDATE_SCRIPTS";
    if std::env::var_os(UPDATE).is_some() {
        fs::write(root().join(path), page).expect("is written");
    }
    assert!(text(path) == page, "{path} differs from the code: run this test with {UPDATE}=1");
}

/// The code in the `src` directories of these crates, by path: without comment lines and unit tests.
pub fn production(crates: &[&str]) -> Vec<(String, String)> {
    let in_crates =
        |path: &String| crates.iter().any(|name| path.starts_with(name) && path.contains("/src/"));
    let is_test = |path: &str| path.contains("/tests/") || path.ends_with("/tests.rs");
    let code = |path: String| {
        let text = text(&path);
        let before_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let lines = before_tests.lines().filter(|line| !line.trim_start().starts_with("//"));
        let code = lines.flat_map(|line| [line, "\n"]).collect();
        (path, code)
    };
    files(&[".rs"]).into_iter().filter(|path| in_crates(path) && !is_test(path)).map(code).collect()
}

/// A page's prose, and its code blocks. The first line of a block is its language.
pub fn split_fences(page: &str) -> (String, Vec<&str>) {
    let parts = page.split("```");
    (parts.clone().step_by(2).collect(), parts.skip(1).step_by(2).collect())
}

/// The code within a page's prose.
pub fn inline_code(page: &str) -> Vec<String> {
    split_fences(page).0.split('`').skip(1).step_by(2).map(|code| code.replace('\n', " ")).collect()
}

/// The inline code, followed by the lines of the code blocks.
pub fn quoted(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let lines = split_fences(&page).1.into_iter().flat_map(|block| block.lines().skip(1));
    inline_code(&page).into_iter().chain(lines.map(String::from)).collect()
}

pub fn assert_none(problems: &[String], rule: &str) {
    assert!(problems.is_empty(), "{rule}\n  {}", problems.join("\n  "));
}
