//! Keeps the size of the group in the data directory.

use crate::blocking::spawn_blocking;
use crate::context::Context;
use keyraft_core::{group_size, simulation};
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Stores the number of members whenever it changes. It only selects advice, so a write that fails is repeated with
/// the next change of the state.
pub async fn store_group_size(cx: Arc<Context>, dir: PathBuf, stop: CancellationToken) {
    // The store of a simulated member is not in its data directory.
    if simulation::is_on() {
        return stop.cancelled().await;
    }
    let (mut applied, mut stored) = (cx.state.last_non_routine(), group_size::load(&dir));
    while !stop.is_cancelled() {
        applied.mark_unchanged();
        let members = cx.members();
        // Until a new member has applied its own admission, its state is that of an earlier time.
        if members.contains(&cx.me) && stored != Some(members.len()) {
            let (dir, size) = (dir.clone(), members.len());
            if matches!(spawn_blocking(move || group_size::save(&dir, size)).await, Ok(Ok(()))) {
                stored = Some(size);
            }
        }
        tokio::select! {
            Ok(()) = applied.changed() => {}
            () = stop.cancelled() => {}
        }
    }
}
