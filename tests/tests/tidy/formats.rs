//! What earlier releases need stays in the `compat` modules.

use super::source::{files, text};
use keyraft_core::domain::Release;
use keyraft_tests::releases::{recorded, recording};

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

/// Each feature with its level, from the arms of `Feature::level`.
fn features() -> Vec<(u16, String)> {
    let source = text("engine/core/src/compat/features.rs");
    let arms = source.split("FeatureLevel(match self {").nth(1).and_then(|rest| rest.split("})").next());
    let mut features = Vec::new();
    for (names, level) in arms.expect("has the table").split(',').filter_map(|arm| arm.split_once("=>")) {
        let level = level.trim().parse().expect("is a level");
        features.extend(names.split('|').map(|name| (level, name.trim().replace("Self::", ""))));
    }
    features.sort();
    features
}

/// A member of a release cannot decode what a later one would add to its level.
#[test]
fn levels_of_all_releases_keep_their_features() {
    let (features, newest) = (features(), Release::BUILT.newest_level.0);
    assert_eq!(features.last().map(|(level, _)| *level), Some(newest), "`newest_level` is not the highest");
    let up_to = |last: u16| -> String {
        let features = features.iter().filter(|(level, _)| *level <= last);
        features.map(|(level, name)| format!("{level} {name}\n")).collect()
    };
    if let Some(path) = recording("features.txt") {
        std::fs::write(path, up_to(newest)).expect("is written");
    }
    for path in recorded("features.txt") {
        let released = std::fs::read_to_string(&path).expect("is there");
        let last = released.lines().last().and_then(|line| line.split(' ').next()?.parse().ok());
        let last = last.expect("ends in a feature");
        assert_eq!(up_to(last), released, "{}: a new feature needs a level above {last}", path.display());
    }
}
