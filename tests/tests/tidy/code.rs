//! Rules that neither the compiler nor clippy can check.

use super::source::{assert_none, files, production, text};

const LINES_MAX: usize = 600;

#[test]
fn files_are_not_too_long() {
    let long: Vec<String> = files(&[".rs"])
        .into_iter()
        .map(|path| (text(&path).lines().count(), path))
        .filter(|(lines, _)| *lines > LINES_MAX)
        .map(|(lines, path)| format!("{path} has {lines} lines"))
        .collect();
    assert_none(&long, "a file has at most 600 lines; split it by topic:");
}

#[test]
fn files_have_no_whitespace_errors_or_todo_marks() {
    let mut problems = Vec::new();
    // Composed here, so that this file does not contain them.
    let marks = [["TO", "DO"], ["FIX", "ME"], ["XX", "X"], ["HA", "CK"]].map(|halves| halves.concat());
    for path in files(&[".rs", ".md", ".toml", ".sh", "Makefile", "run"]) {
        let text = text(&path);
        for (number, line) in text.lines().enumerate() {
            let at = format!("{path}:{}", number + 1);
            if line.trim_end() != line {
                problems.push(format!("{at} ends in blanks"));
            }
            let mut words = line.split(|c: char| !c.is_alphanumeric());
            if let Some(mark) = words.find(|word| marks.iter().any(|mark| mark == word)) {
                problems.push(format!("{at} contains {mark}: finish it, or create an issue"));
            }
        }
        if !text.ends_with('\n') || text.ends_with("\n\n") {
            problems.push(format!("{path} does not end in one line end"));
        }
    }
    assert_none(&problems, "whitespace errors and marks:");
}

/// A limit that is not used would be a false promise.
#[test]
fn every_limit_is_used() {
    let sources = production(&["engine/", "storage/", "node/", "pkcs11/"]);
    let mut problems = Vec::new();
    let is_home =
        |path: &&String| path.starts_with("engine/core/src/limits") || *path == "storage/src/limits.rs";
    let paths = files(&[".rs"]);
    let homes = paths.iter().filter(is_home);
    for home in homes {
        for line in text(home).lines() {
            let name = line.strip_prefix("pub const ").and_then(|rest| rest.split(':').next());
            let Some(name) = name else { continue };
            let uses: usize = sources.iter().map(|(_, code)| code.matches(name).count()).sum();
            if uses < 2 {
                problems.push(format!("{name} in {home}"));
            }
        }
    }
    assert_none(&problems, "these limits are not used:");
}

/// A wrong or endless file would fill the memory.
#[test]
fn files_are_read_with_a_limit() {
    let calls =
        ["fs::read(", "read_to_string", "read_to_end(", "read_until(", ".read_line(", "stdin().lines("];
    let mut problems = Vec::new();
    for (path, code) in production(&["engine/", "storage/", "node/", "pkcs11/"]) {
        let statements = code.split(';').filter(|_| path != "engine/core/src/bounded_read.rs");
        // The audit log is read in pages, and has no secret to wipe.
        let unbounded = statements.filter(|statement| !statement.contains(".take(limits::AUDIT_"));
        let found = unbounded.filter_map(|statement| calls.iter().find(|call| statement.contains(**call)));
        problems.extend(found.map(|call| format!("{path}: {call}")));
    }
    assert_none(
        &problems,
        "use keyraft_core::bounded_read, and state the limit in docs/reference/limits.md:",
    );
}

/// A signal would leave what only a `Drop` deletes.
#[test]
fn temporary_paths_are_known_to_the_handler_of_signals() {
    let named = ["tempdir(", "tempdir_in(", "NamedTempFile", "tempfile::Builder"];
    let sources = production(&["engine/", "storage/", "node/", "pkcs11/"]).into_iter();
    let users = sources.filter(|(_, code)| named.iter().any(|name| code.contains(name)));
    assert_none(&Vec::from_iter(users.map(|(path, _)| path)), "use a file without a name, or TemporaryPath:");
}

/// An event that is never logged would confuse operators.
#[test]
fn every_event_is_logged() {
    let sources = production(&["engine/", "storage/", "node/"]);
    let events = text("engine/core/src/events.rs");
    let names = events.lines().filter_map(|line| line.trim().split_once(" = \"").map(|(name, _)| name));
    let unused: Vec<String> = names
        .map(|name| format!("Event::{name}"))
        .filter(|event| !sources.iter().any(|(_, code)| code.contains(event)))
        .collect();
    assert_none(&unused, "these events are never logged:");
}

/// A message that may require an action has a code.
#[test]
fn warnings_have_a_code() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for (path, code) in production(&["engine/", "storage/", "node/"]) {
        for call in ["warn!(", "error!("] {
            for after in code.split(call).skip(1) {
                count += 1;
                if !after.trim_start().starts_with("code") && !path.ends_with("context/failpoints.rs") {
                    problems
                        .push(format!("{path}: {}", after.trim_start().lines().next().unwrap_or_default()));
                }
            }
        }
    }
    assert!(count > 20, "only {count} warnings were found");
    assert_none(&problems, "warnings and errors begin with a code from engine/core/src/events.rs:");
}

#[test]
fn engine_modules_use_only_those_below_them_in_the_architecture() {
    let page = text("docs/internals/architecture.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| module |"));
    let rows: Vec<&str> = table.map_while(|line| line.split('|').nth(1)).collect();
    let row = |path: &str| {
        let module: String = path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        let row = rows.iter().position(|row| row.contains(&format!("`{module}`")));
        (row.unwrap_or_else(|| panic!("the architecture does not list {module}")), module)
    };
    let mut problems = Vec::new();
    for (path, code) in production(&["engine/src/"]).iter().filter(|(path, _)| !path.ends_with("fuzz_api.rs"))
    {
        for used in code.lines().flat_map(|line| line.split("crate::").skip(1)) {
            let names = used.strip_prefix('{').map_or(vec![used], |list| list.split(", ").collect());
            let own = row(&path["engine/src/".len()..]);
            let upwards = names.into_iter().map(row).filter(|used| used.0 <= own.0 && *used != own);
            problems.extend(upwards.map(|(_, module)| format!("{path} uses {module}")));
        }
    }
    assert_none(&problems, "these could form a circle:");
}

/// On some machine, a path that is meant to be missing exists, and a file with a fixed name belongs to someone else.
#[test]
fn code_has_no_fixed_paths_for_missing_or_temporary_files() {
    let prefixes =
        ["nonexist", "non-exist", "no/such", "no-such", "nowhere", "missing", "tmp/", "var/tmp/", "dev/shm/"];
    let mut problems = Vec::new();
    for path in files(&[".rs", ".py", ".java"]) {
        for (number, line) in text(&path).lines().enumerate() {
            let mut absolute_paths = line.split("\"/").skip(1);
            if absolute_paths.any(|rest| prefixes.iter().any(|prefix| rest.starts_with(prefix))) {
                problems.push(format!("{path}:{}", number + 1));
            }
        }
    }
    assert_none(&problems, "use a path in a temporary directory of the test:");
}
