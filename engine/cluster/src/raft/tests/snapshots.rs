use super::fakes::{MemoryLog, MemoryStore};
use super::group::{Disk, Group, M1, M2, M3, SLOW_TIMINGS, TIMEOUT};
use super::samples::{self, StateBuilder};
use crate::raft::Consensus;
use crate::raft::message::{EncodedEntry, Part, SnapshotChunk, SnapshotChunkResponse, decode, encode};
use keyraft_core::codec;
use keyraft_core::limits::{FRAME_MAX_BYTES, SNAPSHOT_CHUNK_MAX_BYTES, SNAPSHOT_STATE_MAX_BYTES};
use keyraft_protocol::RaftCall;
use keyraft_state::raft::Vote;
use keyraft_state::store::Store;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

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
