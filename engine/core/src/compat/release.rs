//! Releases of keyraft, and which of them work together. docs/reference/compatibility.md has the rules.

use super::features::{Feature, FeatureLevel};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A release, with the feature levels that it supports. Every hello begins with it, so its encoding must never
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}.{}.{}", version[0], version[1], version[2])]
pub struct Release {
    /// Major, minor and patch number.
    pub version: [u16; 3],
    /// The lowest level whose stored data it opens. A member's record is part of the state at such a level, and the state
    /// machine of every release rejects a record that lacks the state's level.
    pub oldest_level: FeatureLevel,
    /// The highest level that it supports.
    pub newest_level: FeatureLevel,
}

/// A release does not support a group's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct UnsupportedLevel {
    pub release: Release,
    pub level: FeatureLevel,
}

impl fmt::Display for UnsupportedLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { release, level } = self;
        if *level > release.newest_level {
            write!(
                f,
                "keyraft {release} is too old: it supports feature levels up to {}, and the group is at level \
                 {level}. Install the version that the other members run",
                release.newest_level
            )
        } else {
            write!(
                f,
                "keyraft {release} is too new: it supports feature levels from {}, and the group is at level \
                 {level}. First upgrade all members to a release in between (see CHANGELOG.md)",
                release.oldest_level
            )
        }
    }
}

/// A number from the package's version.
const fn version_number(text: &str) -> u16 {
    match u16::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => u16::MAX,
    }
}

impl Release {
    /// The release of this source code.
    pub const BUILT: Self = Self {
        version: [
            version_number(env!("CARGO_PKG_VERSION_MAJOR")),
            version_number(env!("CARGO_PKG_VERSION_MINOR")),
            version_number(env!("CARGO_PKG_VERSION_PATCH")),
        ],
        oldest_level: FeatureLevel(1),
        newest_level: Feature::Finality.level(),
    };

    /// The release of this process. With the feature `test-hooks` and $KEYRAFT_NEXT_RELEASE, the process
    /// claims to be the next release, with one more feature level.
    pub fn current() -> Self {
        #[cfg(feature = "test-hooks")]
        if let Some(release) = crate::simulation::RELEASE.get() {
            return release;
        }
        if cfg!(feature = "test-hooks") && std::env::var_os("KEYRAFT_NEXT_RELEASE").is_some() {
            return Self::BUILT.next();
        }
        Self::BUILT
    }

    /// The next minor release, if it adds a feature level.
    pub fn next(self) -> Self {
        let [major, minor, _] = self.version;
        let newest_level = FeatureLevel(self.newest_level.0.saturating_add(1));
        Self { version: [major, minor.saturating_add(1), 0], newest_level, ..self }
    }

    /// This release, as if it supported all later levels too, so that no member refuses it as too old. It is for
    /// connections that only show who answers.
    pub fn claiming_all_levels(self) -> Self {
        Self { newest_level: FeatureLevel(u16::MAX), ..self }
    }

    /// True for the result of [`Release::claiming_all_levels`].
    pub fn claims_all_levels(self) -> bool {
        self == self.claiming_all_levels()
    }

    /// Checks whether this release can be a member of a group at this level.
    pub fn check_level(self, level: FeatureLevel) -> Result<(), UnsupportedLevel> {
        if (self.oldest_level..=self.newest_level).contains(&level) {
            Ok(())
        } else {
            Err(UnsupportedLevel { release: self, level })
        }
    }

    /// The highest level that both releases support.
    ///
    /// # Errors
    /// A message for the operator if they have none in common.
    pub fn common_level(self, other: Self) -> Result<FeatureLevel, String> {
        let level = self.newest_level.min(other.newest_level);
        if level >= self.oldest_level.max(other.oldest_level) {
            return Ok(level);
        }
        let (older, newer) =
            if self.newest_level < other.newest_level { (self, other) } else { (other, self) };
        Err(format!(
            "keyraft {older} is too old to work with keyraft {newer}, which needs feature level {} or higher: \
             upgrade it",
            newer.oldest_level
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(minor: u16, oldest: u16, newest: u16) -> Release {
        Release {
            version: [0, minor, 0],
            oldest_level: FeatureLevel(oldest),
            newest_level: FeatureLevel(newest),
        }
    }

    #[test]
    fn version_is_that_of_the_package() {
        assert_eq!(Release::BUILT.to_string(), env!("CARGO_PKG_VERSION"));
    }

    #[test]
    fn release_supports_only_its_levels() {
        let check = |level| release(4, 2, 3).check_level(FeatureLevel(level)).map_err(|e| e.to_string());
        assert_eq!((check(2), check(3)), (Ok(()), Ok(())));
        assert!(check(4).expect_err("too old").starts_with("keyraft 0.4.0 is too old"));
        assert!(check(1).expect_err("too new").starts_with("keyraft 0.4.0 is too new"));
    }

    #[test]
    fn releases_work_together_at_their_highest_common_level() {
        let (first, second, third) = (release(1, 1, 1), release(2, 1, 2), release(3, 2, 3));
        assert_eq!(first.common_level(second), Ok(FeatureLevel(1)));
        assert_eq!(third.common_level(second), Ok(FeatureLevel(2)));
        for result in [first.common_level(third), third.common_level(first)] {
            assert!(
                result
                    .expect_err("no level")
                    .starts_with("keyraft 0.1.0 is too old to work with keyraft 0.3.0")
            );
        }
    }
}
