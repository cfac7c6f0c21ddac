use super::fakes::MemoryStore;
use super::samples;
use crate::raft::applied_state::{ChangeSet, DataEntry};
use crate::raft::snapshot_store::SnapshotStore;
use keyraft_core::domain::{ContentKey, LogIndex, PartitionId};
use keyraft_state::store::{Checkpoint, Store};
use keyraft_state::{Command, DataChange, DataObject};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

struct Fixture {
    store: Arc<MemoryStore>,
    snapshot_store: Arc<SnapshotStore>,
}

impl Fixture {
    fn new() -> Self {
        let store = Arc::new(MemoryStore::default());
        let snapshot_store = Arc::new(SnapshotStore::open(store.clone()).expect("opens"));
        Self { store, snapshot_store }
    }

    async fn apply(&self, command: Command) {
        let mut live = Checkpoint::clone(&self.snapshot_store.state().live());
        let index = live.last.map_or(1, |last| last.index + 1);
        let effects = live.state.apply(LogIndex(index), command);
        live.last = Some(samples::log_id(1, index));
        self.snapshot_store
            .publish(live, effects.contents, ChangeSet::default(), Vec::new(), false)
            .await
            .expect("publishes");
    }

    async fn bootstrap(&self, ids: u64) {
        self.apply(Command::Bootstrap(Box::new(samples::bootstrap()))).await;
        self.apply(samples::reserve(ids)).await;
    }

    async fn put(&self, object: u64) {
        self.apply(samples::put(object, 10)).await;
        self.apply(samples::finalize(object)).await;
    }

    async fn remove(&self, object: u64) {
        self.apply(samples::remove(object)).await;
        self.apply(samples::finalize_removal(object)).await;
    }

    async fn save(&self) -> Arc<Checkpoint> {
        self.snapshot_store.save(self.snapshot_store.state().live()).await.expect("saves")
    }

    fn collect(&self) -> u64 {
        self.snapshot_store.collect_garbage().expect("collects")
    }

    fn contents(&self) -> BTreeSet<ContentKey> {
        self.store.contents().into_keys().collect()
    }
}

fn keys(objects: &[u64]) -> BTreeSet<ContentKey> {
    objects.iter().map(|object| samples::content_key(*object)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_unreferenced_contents_are_deleted() {
    let fixture = Fixture::new();
    fixture.bootstrap(10).await;
    fixture.apply(samples::keep_no_deleted_objects()).await;
    for object in 1..=4 {
        fixture.put(object).await;
    }
    fixture.apply(samples::put(5, 10)).await;
    drop(fixture.save().await);
    fixture.remove(1).await;
    assert_eq!(fixture.collect(), 0, "the checkpoint on disk refers to it");
    assert_eq!(fixture.contents(), keys(&[1, 2, 3, 4, 5]));

    let sending = fixture.snapshot_store.current().expect("saved");
    drop(fixture.save().await);
    assert_eq!(fixture.collect(), 0, "a snapshot in use refers to it");
    drop(sending);
    assert_eq!(fixture.collect(), 1);
    assert_eq!(fixture.contents(), keys(&[2, 3, 4, 5]), "that of a pending object remains too");

    // Only the live state refers to it, because it is newer than the checkpoint.
    fixture.put(6).await;
    assert_eq!(fixture.collect(), 0);
    // Left by a member that crashed while it was writing.
    let envelope = fixture.store.contents()[&samples::content_key(2)].clone();
    fixture.store.put_contents(&[(samples::content_key(9), envelope)]).expect("puts");
    assert_eq!(fixture.collect(), 1);
    assert_eq!(fixture.contents(), keys(&[2, 3, 4, 5, 6]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_checkpoint_never_replaces_a_newer_one() {
    let fixture = Fixture::new();
    fixture.bootstrap(10).await;
    let old = fixture.snapshot_store.state().live();
    fixture.put(1).await;
    let new = fixture.save().await;
    let saved = fixture.snapshot_store.save(old).await.expect("nothing to do");
    assert_eq!(saved.last, new.last);
    assert_eq!(fixture.store.load_checkpoint().expect("loads"), Some(Checkpoint::clone(&new)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contents_being_written_are_not_deleted() {
    let fixture = Fixture::new();
    fixture.bootstrap(10).await;
    fixture.put(1).await;
    let envelope = fixture.store.contents()[&samples::content_key(1)].clone();
    let pin = fixture.snapshot_store.put(vec![(samples::content_key(2), envelope)]).await.expect("puts");
    assert_eq!(fixture.collect(), 0, "it is being written");
    drop(pin);
    assert_eq!(fixture.collect(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_content_stays_until_the_index_of_values_has_read_it() {
    let fixture = Fixture::new();
    fixture.bootstrap(10).await;
    fixture.put(1).await;
    let (snapshot_store, content) = (&fixture.snapshot_store, samples::content_key(2));
    let journal = snapshot_store.state().data_journal();
    assert!(journal.take_base().is_some());
    let live = Checkpoint::clone(&snapshot_store.state().live());
    let index = live.state.applied();
    let envelope = fixture.store.contents()[&samples::content_key(1)].clone();
    // The state does not refer to the envelope, as if the same batch had replaced it.
    let publish = || {
        let object = DataObject { content, partition: PartitionId::DEFAULT, protected: false, index };
        let data = vec![DataEntry { index, changes: vec![DataChange::Set(object)] }];
        let contents = vec![(content, envelope.clone())];
        snapshot_store.publish(live.clone(), contents, ChangeSet::default(), data, true)
    };

    publish().await.expect("publishes");
    assert_eq!(fixture.collect(), 0, "its entry is in the journal");
    assert!(journal.take_entries().is_some());
    assert_eq!(fixture.collect(), 0, "its entry is being processed");
    journal.release_taken();
    assert_eq!(fixture.collect(), 1);

    publish().await.expect("publishes");
    assert!(snapshot_store.erase_up_to(index).expect("erases"));
    assert_eq!(fixture.contents(), keys(&[1]), "an erasure does not wait for the index");
}

/// While an envelope is being deleted, a replay or a snapshot refers to it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_waits_while_the_same_content_is_deleted() {
    let fixture = Arc::new(Fixture::new());
    fixture.bootstrap(10).await;
    fixture.put(1).await;
    let envelope = fixture.store.contents()[&samples::content_key(1)].clone();
    fixture.store.put_contents(&[(samples::content_key(3), envelope)]).expect("puts");
    *fixture.store.delete_delay.lock() = Duration::from_millis(100);
    let collector = std::thread::spawn({
        let fixture = fixture.clone();
        move || fixture.collect()
    });
    while !fixture.store.deleting.load(Ordering::Relaxed) {
        std::thread::yield_now();
    }
    // Writes of other envelopes do not wait.
    fixture.put(2).await;
    assert!(!collector.is_finished());
    fixture.put(3).await;
    assert_eq!(collector.join().expect("collects"), 1);
    assert_eq!(fixture.contents(), keys(&[1, 2, 3]));
}

/// Replays entries whose envelopes are already stored, as after a restart, while the garbage collection runs
/// continuously.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_collection_loses_no_applied_content() {
    let fixture = Arc::new(Fixture::new());
    let end = Arc::new(AtomicBool::new(false));
    for object in 1..=250 {
        let objects = samples::put(object, 10).new_objects().to_vec();
        let contents: Vec<_> = objects.into_iter().map(|new| (new.content, new.envelope)).collect();
        fixture.store.put_contents(&contents).expect("puts");
    }
    let collector = {
        let (fixture, end) = (fixture.clone(), end.clone());
        std::thread::spawn(move || {
            let mut rounds = 0;
            while !end.load(Ordering::Relaxed) {
                fixture.collect();
                rounds += 1;
            }
            rounds
        })
    };
    fixture.bootstrap(250).await;
    for object in 1..=250 {
        fixture.put(object).await;
        assert!(fixture.contents().contains(&samples::content_key(object)), "{object} is lost");
        if object % 3 == 0 {
            fixture.remove(object).await;
        }
    }
    end.store(true, Ordering::Relaxed);
    let rounds = collector.join().expect("collects");
    fixture.collect();
    let named: BTreeSet<ContentKey> = fixture.snapshot_store.state().live().state.contents().collect();
    assert_eq!(fixture.contents(), named, "after {rounds} rounds");
}
