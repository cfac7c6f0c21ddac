//! The simulated disk has the guarantees and the failures of a real one.

use super::fakes::{FakeNetwork, Link};
use super::group::{M1, SLOW_TIMINGS};
use super::samples::{self, content_key, log_id};
use crate::raft::model_disk::{DiskFault, ModelDisk};
use crate::raft::snapshot_store::SnapshotStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::{Consensus, ConsensusError};
use futures::FutureExt;
use keyraft_core::domain::Envelope;
use keyraft_core::limits;
use keyraft_state::State;
use keyraft_state::log::RaftLog;
use keyraft_state::raft::{Entry, TypeConfig, Vote};
use keyraft_state::store::Checkpoint;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::{EntryPayload, RaftLogReader};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const SYNC: Duration = Duration::from_millis(20);

struct EmptyDisk;

impl StoreBuilder<TypeConfig, RaftLog, StateMachine, ()> for EmptyDisk {
    async fn build(&self) -> Result<((), RaftLog, StateMachine), openraft::StorageError<TypeConfig>> {
        let disk = ModelDisk::default();
        let snapshot_store = SnapshotStore::open(disk.store()).expect("a blank store opens");
        Ok(((), disk.log().expect("a blank log opens"), StateMachine::new(Arc::new(snapshot_store))))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_openraft_storage_suite() {
    Suite::test_all(EmptyDisk).await.expect("openraft's suite passes");
}

fn entry(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Blank }
}

/// Receives the result of an append.
type AppendResult = OneshotReceiverOf<TypeConfig, io::Result<()>>;

/// Appends entries. The receiver gets the result once they are durable.
async fn append(log: &mut RaftLog, entries: Vec<Entry>) -> io::Result<AppendResult> {
    let (sender, receiver) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await?;
    Ok(receiver)
}

async fn indexes(log: &mut RaftLog) -> Vec<u64> {
    let entries = log.try_get_log_entries(..).await.expect("reads");
    entries.into_iter().map(|entry| entry.log_id.index).collect()
}

fn contents(object: u64) -> [(keyraft_core::domain::ContentKey, Envelope); 1] {
    [(content_key(object), Envelope { nonce: [0; 12], sealed: vec![7; 40] })]
}

#[tokio::test(start_paused = true)]
async fn write_observer_receives_all_data_once() {
    let disk = ModelDisk::default();
    let written = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let sink = written.clone();
    disk.set_write_observer(Arc::new(move |bytes| sink.lock().push(bytes.to_vec())));
    let secret = b"this must not be written";
    let (mut log, store) = (disk.log().unwrap(), disk.store());
    append(&mut log, vec![entry(1, 0), entry(1, 1)]).await.unwrap();
    let key = content_key(7);
    store.put_contents(&[(key, Envelope { nonce: [0; 12], sealed: secret.to_vec() })]).unwrap();
    store.retain_contents(&|_| false).unwrap();
    store.save_checkpoint(&Checkpoint::default()).unwrap();
    store.content(key).unwrap();
    let written = written.lock();
    assert_eq!(written.len(), 4, "two entries, a content and a checkpoint");
    let contains = |bytes: &&Vec<u8>| bytes.windows(secret.len()).any(|window| window == secret);
    assert_eq!(written.iter().filter(contains).count(), 1, "it was reported although it was deleted later");
}

#[tokio::test(start_paused = true)]
async fn power_cut_loses_only_unsynced_writes() {
    let disk = ModelDisk::default();
    disk.set_sync_time(SYNC);
    let (mut log, store) = (disk.log().unwrap(), disk.store());
    let began = Instant::now();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    assert_eq!(began.elapsed(), SYNC);
    let first = append(&mut log, vec![entry(1, 0), entry(1, 1)]).await.unwrap();
    first.await.unwrap().unwrap();
    assert_eq!((began.elapsed(), disk.unsynced()), (SYNC * 2, 0));
    store.put_contents(&contents(1)).unwrap();
    store.sync().unwrap();
    store.put_contents(&contents(2)).unwrap();
    let mut second = append(&mut log, vec![entry(1, 2)]).await.unwrap();
    assert!((&mut second).now_or_never().is_none() && disk.unsynced() == 2);
    assert_eq!(indexes(&mut log).await, [0, 1, 2]);
    disk.cut_power();
    tokio::time::sleep(SYNC * 2).await;
    assert!(!matches!(second.await, Ok(Ok(()))), "lost data was never acknowledged");
    assert!(log.read_vote().await.is_err(), "the killed process can no longer read");

    let (mut log, store) = (disk.log().unwrap(), disk.store());
    assert_eq!(indexes(&mut log).await, [0, 1]);
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    assert!(
        store.content(content_key(1)).unwrap().is_some() && store.content(content_key(2)).unwrap().is_none()
    );
    // The first two of three writes reach the disk.
    for index in 2..5 {
        append(&mut log, vec![entry(2, index)]).await.unwrap();
    }
    disk.cut_power_keeping(2);
    assert_eq!(indexes(&mut disk.log().unwrap()).await, [0, 1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn kill_keeps_all_writes() {
    let disk = ModelDisk::default();
    disk.set_sync_time(SYNC);
    let mut log = disk.log().unwrap();
    append(&mut log, (0..4).map(|index| entry(1, index)).collect()).await.unwrap();
    disk.kill();
    assert!(append(&mut log, vec![entry(1, 4)]).await.is_err());
    let mut log = disk.log().unwrap();
    // Data that the next process has found is durable.
    disk.cut_power();
    assert!(log.truncate_after(None).await.is_err());
    let mut log = disk.log().unwrap();
    assert_eq!(indexes(&mut log).await, [0, 1, 2, 3]);
    log.truncate_after(Some(log_id(1, 2))).await.unwrap();
    log.purge(log_id(1, 0)).await.unwrap();
    let gap = append(&mut log, vec![entry(1, 4)]).await.unwrap_err().to_string();
    assert!(gap.contains("entry 4 was appended where 3 belongs"), "{gap}");
    disk.cut_power();
    assert_eq!(indexes(&mut disk.log().unwrap()).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn disk_refuses_writes_after_a_failed_sync_until_restart() {
    let disk = ModelDisk::default();
    let (mut log, store) = (disk.log().unwrap(), disk.store());
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    disk.set_fault(Some(DiskFault::Fails));
    let result = append(&mut log, vec![entry(1, 0)]).await.unwrap();
    assert!(result.await.unwrap().is_err());
    disk.set_fault(None);
    assert!(append(&mut log, vec![entry(1, 1)]).await.is_err());
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(store.sync().is_err() && store.save_checkpoint(&Checkpoint::default()).is_err());
    disk.kill();
    let mut log = disk.log().unwrap();
    assert_eq!((indexes(&mut log).await, log.read_vote().await.unwrap()), (vec![], Some(Vote::new(1, 1))));
}

#[tokio::test(start_paused = true)]
async fn full_disk_refuses_writes_and_hung_disk_does_not_answer() {
    let disk = ModelDisk::default();
    let (mut log, store) = (disk.log().unwrap(), disk.store());
    disk.set_fault(Some(DiskFault::Full));
    let kinds = [
        append(&mut log, vec![entry(1, 0)]).await.unwrap_err().kind(),
        log.save_vote(&Vote::new(1, 1)).await.unwrap_err().kind(),
        store.put_contents(&contents(1)).unwrap_err().kind(),
        store.save_checkpoint(&Checkpoint::default()).unwrap_err().kind(),
    ];
    assert_eq!(kinds, [io::ErrorKind::StorageFull; 4]);
    disk.set_fault(None);
    assert_eq!((indexes(&mut log).await, log.read_vote().await.unwrap()), (vec![], None));

    disk.set_hung(true);
    let mut result = append(&mut log, vec![entry(1, 0)]).await.unwrap();
    let vote = Vote::new(1, 1);
    let vote = tokio::time::timeout(limits::IMPORT, log.save_vote(&vote)).await;
    assert!(vote.is_err() && (&mut result).now_or_never().is_none() && disk.unsynced() == 2);
    disk.set_hung(false);
    result.await.unwrap().unwrap();
    assert_eq!(disk.unsynced(), 0);
}

async fn member(disk: &ModelDisk) -> Consensus {
    let link = Arc::new(Link { from: M1, network: Arc::<FakeNetwork>::default() });
    let log = disk.log().unwrap();
    Consensus::start(M1, log, disk.store(), link, SLOW_TIMINGS).await.expect("starts")
}

/// Acknowledged changes survive a power failure, and nothing is acknowledged while the disk hangs.
#[tokio::test(start_paused = true)]
async fn only_durable_changes_are_acknowledged() {
    let disk = ModelDisk::default();
    disk.set_sync_time(SYNC);
    let first = member(&disk).await;
    first.bootstrap(samples::bootstrap()).await.unwrap();
    let began = Instant::now();
    let (mut index, _) = first.propose(samples::reserve_one()).await.unwrap();
    assert!(began.elapsed() >= SYNC);
    for _ in 0..20 {
        (index, _) = first.propose(samples::reserve_one()).await.unwrap();
    }
    disk.set_hung(true);
    assert!(tokio::time::timeout(limits::IMPORT, first.propose(samples::reserve_one())).await.is_err());
    disk.cut_power();
    disk.set_hung(false);
    let second = member(&disk).await;
    second.bootstrap(samples::bootstrap()).await.unwrap();
    assert!(second.state().read(State::applied) >= index);
    disk.set_fault(Some(DiskFault::Fails));
    // A leader sends an entry to its followers while it writes it.
    let failed = second.propose(samples::reserve_one()).await.expect_err("the disk fails");
    assert!(matches!(failed, ConsensusError::StoppedMeanwhile(_)), "{failed:?}");
    assert!(!failed.is_certain());
}
