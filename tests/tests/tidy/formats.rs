//! What earlier releases need stays in the `compat` modules.

use super::source::{files, text};

const FILES_WITH_LEVELS_MAX: usize = 15;

/// Other code names a `Feature`, where its behaviour depends on one.
#[test]
fn few_files_outside_compat_mention_a_feature_level() {
    let is_shipped = |path: &String| {
        let mut parts = path.trim_end_matches(".rs").split('/');
        ["engine/", "storage/", "node/", "pkcs11/"].iter().any(|root| path.starts_with(root))
            && !parts.any(|part| ["compat", "tests"].contains(&part))
    };
    let mentions_level = |path: &String| {
        let text = text(path);
        let before_tests = text.split("mod tests {").next().unwrap_or_default();
        before_tests.contains("FeatureLevel") || before_tests.contains("feature_level")
    };
    let found: Vec<String> = files(&[".rs"]).into_iter().filter(is_shipped).filter(mentions_level).collect();
    assert!(
        found.iter().any(|path| path == "engine/state/src/lib.rs"),
        "the search misses the state's level"
    );
    assert!(
        found.len() <= FILES_WITH_LEVELS_MAX,
        "ask for a `Feature`, or move the code into a `compat` module:\n  {}",
        found.join("\n  ")
    );
}
