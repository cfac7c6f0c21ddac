//! openraft's state machine: applies committed entries to the state, and creates snapshots of it.

use super::applied_state::{AppliedState, ChangeSet, DataEntry};
use super::snapshot_store::{SnapshotStore, blocking};
use crate::blocking;
use futures::{Stream, StreamExt};
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex};
use keyraft_core::events::Event;
use keyraft_core::limits::SNAPSHOT_EVERY_ENTRIES;
use keyraft_state::raft::{LogId, Membership, TypeConfig, is_routine};
use keyraft_state::store::{Checkpoint, is_disk_full};
use keyraft_state::{Command, CommandResult, EntryDigest};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;

/// Log entries that are applied and published in one step.
const APPLY_ENTRIES_MAX: usize = 1024;
/// Envelopes that are written in one step while entries are applied, bytes.
const APPLY_CONTENTS_MAX_BYTES: usize = 4 * 1024 * 1024;
/// A snapshot contains all objects. So a large group waits for one entry per this number of objects, which keeps the cost
/// per entry constant.
const SNAPSHOT_OBJECTS_PER_ENTRY: u64 = 16;

/// A snapshot: the state, and access to the envelopes that it refers to, which are protected as long as it
/// exists.
/// Its checkpoint must be marked as in use.
#[derive(derive_new::new)]
pub(super) struct Snapshot {
    pub(super) checkpoint: Arc<Checkpoint>,
    snapshot_store: Arc<SnapshotStore>,
}

impl Snapshot {
    pub(super) fn content(&self, key: ContentKey) -> io::Result<Option<Envelope>> {
        self.snapshot_store.content(key)
    }

    /// Adds the metadata for openraft.
    pub(super) fn with_metadata(self) -> SnapshotOf<TypeConfig, Self> {
        SnapshotOf::<TypeConfig, Self> {
            meta: SnapshotMetaOf::<TypeConfig> {
                last_log_id: self.checkpoint.last,
                last_membership: self.checkpoint.membership.clone(),
            },
            snapshot: self,
        }
    }
}

#[derive(derive_new::new)]
pub(super) struct StateMachine {
    snapshot_store: Arc<SnapshotStore>,
}

impl StateMachine {
    async fn publish(&self, batch: Batch) -> io::Result<()> {
        self.snapshot_store
            .publish(batch.live, batch.contents, batch.dirty, batch.data, batch.is_routine)
            .await?;
        for (responder, outcome) in batch.responses {
            responder.send(outcome);
        }
        Ok(())
    }
}

/// Entries that are applied to a copy of the live state and not published yet.
struct Batch {
    /// The state after these entries, with the data that a checkpoint of it needs.
    live: Checkpoint,
    contents: Vec<(ContentKey, Envelope)>,
    bytes: usize,
    dirty: ChangeSet,
    data: Vec<DataEntry>,
    responses: Vec<(ApplyResponder<TypeConfig>, CommandResult)>,
    entries: usize,
    /// True if all entries are routine.
    is_routine: bool,
}

impl Batch {
    fn new(live: &Checkpoint) -> Self {
        Self {
            live: live.clone(),
            contents: Vec::new(),
            bytes: 0,
            dirty: ChangeSet::default(),
            data: Vec::new(),
            responses: Vec::new(),
            entries: 0,
            is_routine: true,
        }
    }

    fn is_full(&self) -> bool {
        self.entries >= APPLY_ENTRIES_MAX || self.bytes >= APPLY_CONTENTS_MAX_BYTES
    }

    fn apply(
        &mut self,
        (entry, responder): EntryResponder<TypeConfig>,
        state: &AppliedState,
    ) -> Result<(), CodecError> {
        let digest = EntryDigest::of(&entry)?;
        let index = LogIndex(entry.log_id.index);
        self.live.last = Some(entry.log_id);
        self.entries += 1;
        self.is_routine &= is_routine(&entry);
        let outcome = match entry.payload {
            EntryPayload::Blank => CommandResult::Applied,
            EntryPayload::Membership(membership) => {
                self.live.membership = Membership::new(Some(entry.log_id), membership);
                CommandResult::Applied
            }
            EntryPayload::Normal(command) => {
                let request = if let Command::ChangeObjects { request, .. } = &command {
                    Some(request.id)
                } else {
                    None
                };
                let effects = self.live.state.apply(index, command);
                request.inspect(|id| state.note_outcome(*id, &self.live.state));
                self.bytes += effects.contents.iter().map(|(_, e)| e.sealed.len()).sum::<usize>();
                self.contents.extend(effects.contents);
                self.dirty.objects.extend(effects.objects);
                self.dirty.group_data_changed |= effects.group_data_changed;
                if !effects.data_changes.is_empty() {
                    self.data.push(DataEntry { index, changes: effects.data_changes });
                }
                effects.outcome
            }
        };
        // Every entry advances the applied index, whatever it contains.
        self.live.state.skip(index);
        if let Some(responder) = responder {
            self.responses.push((responder, outcome));
        }
        self.live.state.extend_history(digest)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = CheckpointWriter;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        let live = self.snapshot_store.state().live();
        Ok((live.last, live.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::new(&self.snapshot_store.state().live());
        while let Some(entry) = entries.next().await {
            let entry = entry?;
            // An entry of an operator may concern every object.
            let is_short = is_routine(&entry.0);
            let apply = || batch.apply(entry, self.snapshot_store.state());
            let applied = if is_short { apply() } else { blocking::in_place(apply) };
            applied.map_err(io::Error::other)?;
            tokio::task::coop::consume_budget().await;
            if batch.is_full() {
                let next = Batch::new(&batch.live);
                self.publish(std::mem::replace(&mut batch, next)).await?;
            }
        }
        self.publish(batch).await
    }

    /// openraft asks every [`SNAPSHOT_EVERY_ENTRIES`], and again after that number if the answer is None.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<CheckpointWriter> {
        let (live, saved) = (self.snapshot_store.state().live(), self.snapshot_store.saved_index());
        let entries = live.state.applied().0.saturating_sub(saved.0);
        let is_wanted = force || saved < self.snapshot_store.requested_index();
        let is_due = is_wanted || is_checkpoint_due(entries, live.state.object_count() as u64);
        match is_due && (force || self.snapshot_store.has_space_for_checkpoint()) {
            true => Some(self.get_snapshot_builder().await),
            false => None,
        }
    }

    /// The builder works on its own copy of the state, so entries are applied while it writes.
    async fn get_snapshot_builder(&mut self) -> CheckpointWriter {
        CheckpointWriter {
            snapshot_store: self.snapshot_store.clone(),
            checkpoint: self.snapshot_store.state().live(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Snapshot,
    ) -> Result<(), io::Error> {
        self.snapshot_store.install(snapshot.checkpoint.clone()).await?;
        drop(snapshot);
        let snapshot_store = self.snapshot_store.clone();
        // Nobody waits for the result. If it fails, the store refuses all further writes, which then report
        // the error.
        drop(blocking::spawn_blocking(move || {
            if let Err(error) = snapshot_store.collect_garbage() {
                tracing::error!(
                    code = Event::ContentsNotDeleted.code(), %error,
                    "unused object contents could not be deleted"
                );
            }
        }));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Snapshot>>, io::Error> {
        let current = self.snapshot_store.current();
        Ok(current.map(|checkpoint| Snapshot::new(checkpoint, self.snapshot_store.clone()).with_metadata()))
    }
}

/// False if a group with so many objects should wait for more entries since its last checkpoint.
fn is_checkpoint_due(entries: u64, objects: u64) -> bool {
    entries.max(SNAPSHOT_EVERY_ENTRIES) >= objects / SNAPSHOT_OBJECTS_PER_ENTRY
}

/// Writes one checkpoint, then deletes envelopes that are not needed any more.
pub(super) struct CheckpointWriter {
    snapshot_store: Arc<SnapshotStore>,
    checkpoint: Arc<Checkpoint>,
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointWriter {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Snapshot>, io::Error> {
        let saved = match self.snapshot_store.save(self.checkpoint.clone()).await {
            // An error would stop Raft. It ignores a snapshot that is not newer than the last one.
            Err(error) if is_disk_full(error.kind()) && !self.snapshot_store.has_space_for_checkpoint() => {
                let last = self.snapshot_store.current().unwrap_or_default();
                return Ok(Snapshot::new(last, self.snapshot_store.clone()).with_metadata());
            }
            saved => saved?,
        };
        // It may be older than the one on disk, and would keep its envelopes.
        self.checkpoint = saved.clone();
        self.snapshot_store.use_snapshot(&saved);
        let snapshot_store = self.snapshot_store.clone();
        let dropped = blocking(move || snapshot_store.collect_garbage()).await?;
        tracing::debug!(last = ?saved.last, dropped, "checkpoint written");
        Ok(Snapshot::new(saved, self.snapshot_store.clone()).with_metadata())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_groups_postpone_checkpoints() {
        assert!(is_checkpoint_due(1, 320_000));
        assert!(!is_checkpoint_due(120_000, 2_000_000));
        assert!(is_checkpoint_due(140_000, 2_000_000));
    }
}
