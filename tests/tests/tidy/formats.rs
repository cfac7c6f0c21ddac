//! What earlier releases need stays in the `compat` modules, and levels before the oldest peer's stay in one folder.

use super::source::{files, production, text};
use keyraft_core::domain::{Feature, Release};
use keyraft_tests::releases::{recorded, recording};

const FILES_WITH_LEVELS_MAX: usize = 15;

/// Other code names a `Feature`, where its behaviour depends on one.
#[test]
fn few_files_outside_compat_mention_a_feature_level() {
    let is_shipped = |path: &String| {
        let mut parts = path.trim_end_matches(".rs").split('/');
        ["engine/", "storage/", "node/", "pkcs11/"].iter().any(|root| path.starts_with(root))
            && !parts.any(|part| ["compat", "released", "tests"].contains(&part))
    };
    let mentions_level = |path: &String| {
        let text = text(path);
        let before_tests = text.split("mod tests {").next().unwrap_or_default();
        before_tests.contains("FeatureLevel") || before_tests.contains("feature_level")
    };
    let found: Vec<String> = files(&[".rs"]).into_iter().filter(is_shipped).filter(mentions_level).collect();
    assert!(
        found.iter().any(|path| path == "engine/state/src/command/mod.rs"),
        "the search misses the level in `Command::Upgrade`"
    );
    assert!(
        found.len() <= FILES_WITH_LEVELS_MAX,
        "ask for a `Feature`, or move the code into a `compat` module:\n  {}",
        found.join("\n  ")
    );
}

/// Without its number, a level can be named only by a `Feature`.
#[test]
fn only_the_released_folder_knows_a_level_below_that_of_base() {
    let base = Feature::Base.level().0;
    let old = Vec::from_iter(features().into_iter().filter(|(level, _)| *level <= base));
    assert_eq!(
        old,
        [(base, "Base".into())],
        "a rule of an old level belongs in engine/state/src/released/rules.rs"
    );

    let mut numbered = Vec::new();
    for (path, code) in production(&["engine/", "storage/", "node/", "pkcs11/", "jepsen-lite/"]) {
        let is_number = |rest: &&str| rest.starts_with(|first: char| first.is_ascii_digit());
        let numbers = code.split("FeatureLevel(").skip(1).filter(is_number);
        numbered.extend(
            numbers.filter(|_| !path.starts_with("engine/state/src/released/")).map(|_| path.clone()),
        );
    }
    // The record of a member names the oldest level whose data it opens.
    assert_eq!(numbered, ["engine/core/src/compat/release.rs"], "ask for a `Feature` instead of a number");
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

/// The lines of a list of features that `Feature::Base` does not stand for.
fn after_base(list: &str) -> Vec<&str> {
    let level = |line: &str| line.split(' ').next().and_then(|level| level.parse::<u16>().ok());
    list.lines().filter(|line| level(line) > Some(Feature::Base.level().0)).collect()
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
        let (now, then) = (up_to(last), path.display());
        assert_eq!(
            after_base(&now),
            after_base(&released),
            "{then}: a new feature needs a level above {last}"
        );
    }
}
