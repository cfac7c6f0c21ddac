//! Keeps in the data directory what a later start or a command must know without the store: the size of the group, and
//! a conflict of histories.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyraft_core::atomic_file::{self, AtomicFileError};
use keyraft_core::domain::{ClusterEpoch, MemberId};
use keyraft_core::events::Event;
use keyraft_core::{group_size, limits, simulation};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::blocking::spawn_blocking;
use crate::context::{Context, ticks};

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

// Records a conflict of histories in the data directory, so that a restart without the other members does not end it.

/// The size of the file that records a conflict in a data directory, bytes.
const CONFLICT_FILE_MAX_BYTES: usize = 64;
const CONFLICT_FILE: &str = "history-conflict";

/// The epoch, this member, and the primary with the other history.
type Record = (ClusterEpoch, MemberId, MemberId);

/// The primary with which an earlier process was in conflict. `force-quorum` ends a conflict by its new epoch.
pub(super) fn load_conflict(
    dir: &Path,
    epoch: ClusterEpoch,
    me: MemberId,
) -> Result<Option<MemberId>, AtomicFileError> {
    let record: Option<Record> = atomic_file::read(&dir.join(CONFLICT_FILE), CONFLICT_FILE_MAX_BYTES)?;
    Ok(record.filter(|record| (record.0, record.1) == (epoch, me)).map(|record| record.2))
}

fn store(path: &Path, record: Option<Record>) -> io::Result<()> {
    match record {
        Some(record) => atomic_file::write(path, &record, CONFLICT_FILE_MAX_BYTES).map_err(io::Error::other),
        None => std::fs::remove_file(path)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }),
    }
}

/// Logs and stores the beginning and the end of a conflict. `stored` is the result of [`load`].
pub(super) async fn record_conflicts(cx: Arc<Context>, dir: PathBuf, mut stored: Option<MemberId>) {
    let (mut changes, mut tick) = (cx.consensus.conflict_changes(), ticks(limits::SELF_CHECK_INTERVAL));
    let mut was_logged = false;
    loop {
        // A quorum with this member's history has elected it.
        if cx.leads() && cx.has_primary_contact() {
            cx.consensus.set_conflict(None);
        }
        let (conflict, mut not_saved) = (*changes.borrow_and_update(), None);
        if conflict != stored {
            let (path, record) =
                (dir.join(CONFLICT_FILE), conflict.map(|primary| (cx.epoch, cx.me, primary)));
            match spawn_blocking(move || store(&path, record)).await.flatten() {
                Ok(()) => stored = conflict,
                Err(error) => not_saved = Some(error.to_string()),
            }
        }
        match (std::mem::replace(&mut was_logged, conflict.is_some()), conflict) {
            (false, Some(_)) => {
                error!(code = Event::HistoryConflict.code(), not_saved, "{}", cx.conflict_advice(cx.me))
            }
            (true, None) => {
                info!(code = Event::HistoryConflictEnded.code(), "this member has the group's history again")
            }
            _ => {}
        }
        tokio::select! {
            Ok(()) = changes.changed() => {}
            _ = tick.tick(), if conflict.is_some() || stored.is_some() => {}
            else => return,
        }
    }
}
