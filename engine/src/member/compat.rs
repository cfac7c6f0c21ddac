//! Follows the group's feature level. The primary raises it in `primary/membership.rs`.

use crate::blocking::spawn_blocking;
use crate::context::Context;
use crate::data_dir;
use keyraft_core::domain::{FeatureLevel, Release, UnsupportedLevel};
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Stores the level in the identity file, so that an older release refuses the data directory before it meets
/// log entries that it cannot decode.
pub async fn store_upgrades(
    cx: Arc<Context>,
    dir: PathBuf,
    mut stored: FeatureLevel,
    stop: CancellationToken,
) {
    let mut applied = cx.state.last_non_routine();
    let mut has_failed = false;
    while !stop.is_cancelled() {
        applied.mark_unchanged();
        let level = cx.feature_level();
        if level > stored {
            let dir = dir.clone();
            let update = move || data_dir::update(&dir, |identity| identity.level = level);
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
            () = stop.cancelled() => {}
        }
    }
}

/// Resolves if the level is raised above this member's. That happens if it was downgraded while the
/// primary decided.
pub async fn unsupported_level(cx: &Context) -> UnsupportedLevel {
    let release = Release::current();
    UnsupportedLevel { release, level: cx.level_above(release.newest_level).await }
}
