use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyraft_core::codec;
use keyraft_core::domain::{ContentKey, LogIndex, PartitionId};
use keyraft_core::limits::{FRAME_MAX_BYTES, SNAPSHOT_CHUNK_MAX_BYTES, SNAPSHOT_STATE_MAX_BYTES};
use keyraft_protocol::RaftCall;
use keyraft_state::raft::Vote;
use keyraft_state::store::{Checkpoint, Store};
use keyraft_state::{Command, DataChange, DataObject};
use tokio::time::Instant;

use super::fakes::{MemoryLog, MemoryStore};
use super::group::{Disk, Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples::{self, StateBuilder};
use crate::raft::Consensus;
use crate::raft::applied_state::{ChangeSet, DataEntry};
use crate::raft::message::{EncodedEntry, Part, SnapshotChunk, SnapshotChunkResponse, decode, encode};
use crate::raft::snapshot_store::SnapshotStore;

/// A group with one member whose log begins after a checkpoint, so that a new member needs a snapshot.
async fn group_of(builder: StateBuilder) -> Group {
    let (checkpoint, contents) = builder.checkpoint();
    let store = MemoryStore::default();
    store.put_contents(&contents).expect("puts");
    let log = MemoryLog::purged_up_to(checkpoint.last.expect("it has entries"));
    store.save_checkpoint(&checkpoint).expect("saves");
    let mut group = Group::new(SLOW_TIMINGS);
    group.disks.insert(M1, Disk { log, store: Arc::new(store) });
    group.start(M1).await;
    group.leader(None).await;
    group
}

async fn wait_until(what: &str, is_met: &dyn Fn() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !is_met() {
        assert!(Instant::now() < end, "timeout: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_member_receives_state_and_contents() {
    let mut group = group_of(StateBuilder::bootstrapped().objects(600, 4000)).await;
    group.start(M2).await;
    group.members[&M1].add_learner(M2).await.expect("follows");
    group.assert_equal().await;
    let chunks = group.network.snapshot_chunks.load(Ordering::Relaxed);
    assert!(chunks >= 600 * 4000 / SNAPSHOT_CHUNK_MAX_BYTES, "{chunks} chunks");
    assert_eq!(group.disks[&M1].store.contents(), group.disks[&M2].store.contents());
    assert!(group.members[&M2].state().take_changes().0.all);
    group.promote(M1, M2).await;

    // From then on it can restart by itself.
    group.stop(M2).await;
    group.start(M2).await;
    group.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_larger_than_one_frame_is_transferred() {
    let mut group = group_of(StateBuilder::bootstrapped().wide_objects(20_000)).await;
    let state = group.members[&M1].state().read(codec::encode).expect("encodes").len();
    assert!(state > FRAME_MAX_BYTES, "{state}");
    group.start(M2).await;
    let start = Instant::now();
    group.members[&M1].add_learner(M2).await.expect("follows");
    group.assert_equal().await;
    println!("20,000 objects, {state} bytes of state: {:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_behind_the_purged_log_receives_a_snapshot() {
    let mut group = Group::of_three(SLOW_TIMINGS).await;
    group.propose(samples::reserve(60)).await;
    group.propose(samples::put(1, 100)).await;
    group.stop(M3).await;
    for object in 2..=50 {
        group.propose(samples::put(object, 2000)).await;
    }
    let leader = group.members[&M1].clone();
    leader.inner.raft.trigger().snapshot().await.expect("runs");
    let last = leader.state().live().last.expect("it has entries").index;
    let end = Instant::now() + TIMEOUT;
    while group.disks[&M1].log.purged().is_none_or(|purged| purged.index < last) {
        assert!(Instant::now() < end, "the log is not purged");
        leader.inner.raft.trigger().purge_log(last).await.expect("runs");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    group.start(M3).await;
    group.assert_equal().await;
    assert!(group.network.snapshot_chunks.load(Ordering::Relaxed) > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_transfer_survives_connection_loss() {
    let mut group = group_of(StateBuilder::bootstrapped().objects(2000, 4000)).await;
    group.start(M2).await;
    group.members[&M1].add_learner(M2).await.expect("follows");
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        group.network.isolate(M2);
        tokio::time::sleep(Duration::from_millis(50)).await;
        group.network.heal();
    }
    group.assert_equal().await;
    assert_eq!(group.disks[&M1].store.contents(), group.disks[&M2].store.contents());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_during_a_checkpoint() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    group.assert_equal().await;
    for disk in group.disks.values() {
        disk.store.checkpoints_blocked.store(true, Ordering::Relaxed);
    }
    for member in group.members.values() {
        member.inner.raft.trigger().snapshot().await.expect("runs");
    }
    let are_waiting =
        || group.disks.values().all(|disk| disk.store.checkpoint_waiting.load(Ordering::Relaxed));
    wait_until("every member writes a checkpoint", &are_waiting).await;
    for _ in 0..20 {
        group.propose(samples::reserve_one()).await;
    }
    assert!(are_waiting(), "the commands waited for the end of a checkpoint");
    for disk in group.disks.values() {
        disk.store.checkpoints_blocked.store(false, Ordering::Relaxed);
    }
    group.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_is_persisted_although_an_older_checkpoint_is_being_written() {
    let group = Group::of_one(SLOW_TIMINGS).await;
    let (member, store) = (&group.members[&M1], &group.disks[&M1].store);
    store.checkpoints_blocked.store(true, Ordering::Relaxed);
    member.inner.raft.trigger().snapshot().await.expect("runs");
    wait_until("a checkpoint is being written", &|| store.checkpoint_waiting.load(Ordering::Relaxed)).await;
    group.propose(samples::reserve_one()).await;
    let index = member.state().read(|state| state.applied());

    let finish_the_older_one = async {
        // Raft handles requests in order, so it has seen the one for a checkpoint when this one is answered.
        group.propose(samples::reserve_one()).await;
        store.checkpoints_blocked.store(false, Ordering::Relaxed);
    };
    let (persisted, ()) = tokio::join!(member.persist_applied(index), finish_the_older_one);
    persisted.expect("another checkpoint follows");
    let saved = store.load_checkpoint().expect("is read").expect("exists");
    assert!(saved.state.applied() >= index);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_during_a_snapshot_is_logged_once() {
    let mut group = group_of(StateBuilder::bootstrapped().objects(20, 4000)).await;
    let m2 = group.start(M2).await;
    let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    group.disks[&M2].store.full.store(true, Ordering::Relaxed);
    group.members[&M1].add_learner(M2).await.expect("follows");
    // The first failure has been handled once the leader tries again.
    let refused_writes = &group.disks[&M2].store.refused_writes;
    wait_until("the snapshot is sent again", &|| refused_writes.load(Ordering::SeqCst) >= 2).await;
    assert_eq!(m2.state().live().last, None);
    assert!(!m2.inner.rpc_server.log_disk_full(&full), "it was logged already");
    group.disks[&M2].store.full.store(false, Ordering::Relaxed);
    group.assert_equal().await;
    assert!(m2.inner.rpc_server.log_disk_full(&full), "it would be logged again");
}

async fn send(to: &Consensus, transfer: u64, part: Part) -> SnapshotChunkResponse {
    let vote = Vote::new_committed(50, 1);
    let body = encode(&SnapshotChunk { transfer, vote, part }).expect("encodes");
    let answer = to.handle(M1, RaftCall::Snapshot, body).await.expect("answers");
    decode(&answer).expect("decodes")
}

fn state_part(total: u64, offset: u64, bytes: &[u8]) -> Part {
    Part::State { total, offset, bytes: EncodedEntry(bytes.to_vec()) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_snapshot_parts_are_refused() {
    let mut group = Group::new(SLOW_TIMINGS);
    let m3 = group.start(M3).await;
    let refused = |answer: SnapshotChunkResponse| matches!(answer, SnapshotChunkResponse::Refused(_));
    let accepted = |answer: SnapshotChunkResponse| matches!(answer, SnapshotChunkResponse::Accepted);
    let too_long = SNAPSHOT_STATE_MAX_BYTES as u64 + 1;
    assert!(refused(send(&m3, 1, state_part(too_long, 0, &[1])).await), "over the limit");
    assert!(refused(send(&m3, 1, Part::End { contents: 0 }).await), "nothing has begun");
    assert!(accepted(send(&m3, 1, state_part(10, 0, &[1; 4])).await));
    assert!(refused(send(&m3, 1, state_part(10, 5, &[1; 4])).await), "a gap");
    assert!(accepted(send(&m3, 2, state_part(10, 0, &[1; 4])).await));
    assert!(refused(send(&m3, 1, state_part(10, 4, &[1; 4])).await), "a transfer that was replaced");
    assert!(refused(send(&m3, 2, state_part(10, 4, &[1; 7])).await), "more than announced");
    assert!(accepted(send(&m3, 3, state_part(10, 0, &[1; 4])).await));
    assert!(refused(send(&m3, 3, state_part(10, 4, &[1; 6])).await), "not a state");

    let (checkpoint, contents) = StateBuilder::bootstrapped().objects(2, 10).checkpoint();
    let bytes = encode(&checkpoint).expect("encodes");
    let total = bytes.len() as u64;
    assert!(accepted(send(&m3, 4, state_part(total, 0, &bytes)).await));
    let (_, envelope) = contents[0].clone();
    let foreign = vec![(samples::content_key(77), envelope)];
    assert!(refused(send(&m3, 4, Part::Contents { offset: 0, contents: foreign }).await), "not in the state");
    assert!(accepted(send(&m3, 5, state_part(total, 0, &bytes)).await));
    assert!(refused(send(&m3, 5, Part::End { contents: 0 }).await), "contents are missing");
    assert_eq!(m3.state().live().last, None);

    assert!(accepted(send(&m3, 6, state_part(total, 0, &bytes)).await));
    assert!(accepted(send(&m3, 6, Part::Contents { offset: 0, contents }).await));
    let ended = send(&m3, 6, Part::End { contents: 2 }).await;
    assert!(matches!(ended, SnapshotChunkResponse::Ended(_)), "{ended:?}");
    assert_eq!(*m3.state().live(), checkpoint);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_member_gets_a_snapshot_instead_of_holding_up_a_purge() {
    let group = Group::of_three(SLOW_TIMINGS).await;
    group.assert_equal().await;
    // At this rate, it needs several seconds for the entries below.
    *group.network.slow.lock() = Some((M3, Duration::from_millis(700)));
    let proposals =
        (0..12 * keyraft_core::limits::APPEND_ENTRIES_MAX).map(|_| group.propose(samples::reserve_one()));
    let last = futures::future::join_all(proposals).await.into_iter().map(|(index, _)| index).max();
    let last = last.expect("there are entries");
    assert!(group.members[&M1].erase_up_to(last).await.is_ok());
    assert_eq!(group.disks[&M1].log.purged().map(|id| id.index), Some(last.0));
    *group.network.slow.lock() = None;
    group.assert_equal().await;
    assert!(group.network.snapshot_chunks.load(Ordering::Relaxed) > 0, "the purge has waited for it");
}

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
        let object = DataObject {
            hiding: Default::default(),
            content,
            partition: PartitionId::DEFAULT,
            protected: false,
            index,
            version: 1,
            expiry: Default::default(),
        };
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
