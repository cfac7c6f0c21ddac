//! The group's feature level, as far as this member has applied the log.

use super::Context;
use keyraft_core::domain::{Feature, FeatureLevel, TokenCapabilities};
use keyraft_core::limits;
use keyraft_state::State;

impl Context {
    /// True if the group uses a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level().supports(feature)
    }

    /// The level for which this member announces its token. While the log is applied after a start, the state has a
    /// lower one than the identity file, by which `announced` was made.
    pub fn level_to_announce(&self, announced: &TokenCapabilities) -> FeatureLevel {
        self.feature_level().max(announced.feature().level())
    }

    /// The group's feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.state.read(State::feature_level)
    }

    /// A new group starts at the first level, which its primary raises a moment later.
    pub async fn wait_for_due_upgrade(&self) {
        let (level, next) = self.state.read(|state| (state.feature_level(), state.next_feature_level()));
        if next.is_some() {
            let _ = tokio::time::timeout(limits::ATTEMPT, self.level_above(level)).await;
        }
    }

    /// Resolves with the group's level when it is higher than `level`.
    pub async fn level_above(&self, level: FeatureLevel) -> FeatureLevel {
        let mut applied = self.state.last_non_routine();
        loop {
            applied.mark_unchanged();
            let current = self.feature_level();
            if current > level {
                return current;
            }
            if applied.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}
