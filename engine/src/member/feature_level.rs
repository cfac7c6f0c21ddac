//! Follows the group's feature level. The primary raises it with its other decisions about members.

use super::Core;
use crate::blocking::spawn_blocking;
use crate::member::data_dir;
use keyraft_core::domain::{FeatureLevel, Release, UnsupportedLevel};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_state::State;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::{info, warn};

impl Core {
    /// The group's feature level, as far as this member has applied the log.
    pub fn feature_level(&self) -> FeatureLevel {
        self.state.read(State::feature_level)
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

    /// Resolves if the level is raised above this member's. That happens if it was downgraded while the
    /// primary decided.
    pub async fn unsupported_level(&self) -> UnsupportedLevel {
        let release = Release::current();
        UnsupportedLevel { release, level: self.level_above(release.newest_level).await }
    }
}

/// Stores the level in the identity file, so that an older release refuses the data directory before it meets
/// log entries that it cannot decode.
pub async fn store_feature_level(
    core: Arc<Core>,
    dir: PathBuf,
    mut stored: FeatureLevel,
    mut stop: watch::Receiver<bool>,
) {
    let mut applied = core.state.last_non_routine();
    let mut has_failed = false;
    while !*stop.borrow() {
        applied.mark_unchanged();
        let level = core.feature_level();
        if level > stored {
            let dir = dir.clone();
            let update = move || data_dir::update(&dir, |identity| identity.feature_level = level);
            match spawn_blocking(update).await.and_then(|saved| saved.map_err(io::Error::other)) {
                Ok(()) => {
                    info!(code = Event::FeatureLevelRaised.code(), %level, "the group is at a new feature level");
                    (stored, has_failed) = (level, false);
                }
                Err(error) if !std::mem::replace(&mut has_failed, true) => warn!(
                    code = Event::FeatureLevelNotSaved.code(), %level, %error,
                    "this member has not saved the group's feature level yet"
                ),
                Err(_) => {}
            }
        }
        tokio::select! {
            Ok(()) = applied.changed() => {}
            () = tokio::time::sleep(limits::MEMBER_DEAD), if has_failed => {}
            _ = stop.changed() => {}
        }
    }
}
