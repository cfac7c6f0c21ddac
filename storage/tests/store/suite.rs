//! openraft's test suite for log storage, and further properties of this store.

mod repair; // damage to the envelopes of an open store

use crate::support::{append, append_later, content, entry, envelope, id};
use futures::executor::block_on;
use futures::{Stream, StreamExt};
use keyraft_engine::raft::read_surviving_log;
use keyraft_state::raft::{LogId, Membership, TypeConfig, Vote};
use keyraft_state::store::{Checkpoint, Store};
use keyraft_storage::{FileStore, RaftLog, Storage, StorageError, limits};
use openraft::storage::{EntryResponder, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A minimal state machine for openraft's suite.
#[derive(Clone, Default)]
struct Machine {
    last: Option<LogId>,
    membership: Membership,
    snapshot: Option<SnapshotMetaOf<TypeConfig>>,
}

struct Builder(std::sync::Arc<parking_lot::Mutex<Machine>>);

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        let mut machine = self.0.lock();
        let meta = SnapshotMetaOf::<TypeConfig> {
            last_log_id: machine.last,
            last_membership: machine.membership.clone(),
        };
        machine.snapshot = Some(meta.clone());
        Ok(SnapshotOf::<TypeConfig, ()> { meta, snapshot: () })
    }
}

#[derive(Default)]
struct Shared(std::sync::Arc<parking_lot::Mutex<Machine>>);

impl RaftStateMachine<TypeConfig> for Shared {
    type SnapshotData = ();
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let machine = self.0.lock();
        Ok((machine.last, machine.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + openraft::OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, _) = item?;
            let mut machine = self.0.lock();
            machine.last = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                machine.membership = Membership::new(Some(entry.log_id), membership);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.0.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, (): ()) -> io::Result<()> {
        let mut machine = self.0.lock();
        machine.last = meta.last_log_id;
        machine.membership = meta.last_membership.clone();
        machine.snapshot = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        Ok(self.0.lock().snapshot.clone().map(|meta| SnapshotOf::<TypeConfig, ()> { meta, snapshot: () }))
    }
}

struct NewStores;

impl StoreBuilder<TypeConfig, RaftLog, Shared, tempfile::TempDir> for NewStores {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, RaftLog, Shared), openraft::StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a folder");
        let storage = open(dir.path());
        Ok((dir, storage.log, Shared::default()))
    }
}

fn open(dir: &Path) -> Storage {
    Storage::open(dir).expect("opens")
}

fn refusal(dir: &Path) -> StorageError {
    Storage::open(dir).err().expect("must be refused")
}

fn tags(log: &mut RaftLog) -> Vec<u64> {
    let entries = block_on(log.try_get_log_entries(..)).expect("reads");
    entries.iter().map(|e| e.log_id.index).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_openraft_storage_suite() {
    Suite::test_all(NewStores).await.expect("openraft's suite passes");
}

#[test]
fn all_data_is_present_after_reopening() {
    let dir = tempfile::tempdir().expect("a folder");
    let checkpoint = Checkpoint { last: Some(id(2, 3)), ..Checkpoint::default() };
    {
        let mut storage = open(dir.path());
        append(&mut storage.log, (0..10).map(|i| entry(2, i, i, 100)).collect()).expect("appends");
        block_on(storage.log.save_vote(&Vote::new_committed(2, 1))).expect("saves");
        block_on(storage.log.truncate_after(Some(id(2, 7)))).expect("truncates");
        block_on(storage.log.purge(id(2, 2))).expect("purges");
        block_on(storage.log.save_committed(Some(id(2, 6)))).expect("saves");
        storage
            .store
            .put_contents(&[(content(1), envelope(1, 9000)), (content(2), envelope(2, 10))])
            .expect("puts");
        assert_eq!(storage.store.retain_contents(&|key| key == content(1)).expect("retains"), 1);
        storage.store.save_checkpoint(&checkpoint).expect("saves");
    }
    let mut storage = open(dir.path());
    let state = block_on(storage.log.get_log_state()).expect("reads");
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(2, 2)), Some(id(2, 7))));
    assert_eq!(tags(&mut storage.log), [3, 4, 5, 6, 7]);
    assert_eq!(block_on(storage.log.read_vote()).expect("reads"), Some(Vote::new_committed(2, 1)));
    assert_eq!(block_on(storage.log.read_committed()).expect("reads"), Some(id(2, 6)));
    assert_eq!(storage.store.content(content(1)).expect("reads"), Some(envelope(1, 9000)));
    assert_eq!(storage.store.content(content(2)).expect("reads"), None);
    assert_eq!(storage.store.load_checkpoint().expect("loads"), Some(checkpoint));
    let error = append(&mut storage.log, vec![entry(3, 9, 9, 10)]).expect_err("a hole").to_string();
    assert!(error.contains("entry 9 was appended where 8 was expected"), "{error}");
}

/// `force-quorum`, `force-restore` and `check` read the store with this function.
#[tokio::test]
async fn a_log_whose_checkpoint_is_missing_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let save = |storage: &Storage, index| {
        let checkpoint = Checkpoint { last: Some(id(2, index)), ..Checkpoint::default() };
        storage.store.save_checkpoint(&checkpoint).expect("saves");
    };
    let read = async || {
        let Storage { mut log, store, .. } = open(dir.path());
        let store: Arc<dyn Store> = store;
        read_surviving_log(&mut log, &store).await.map(|remains| remains.uncertain)
    };
    {
        let mut storage = open(dir.path());
        append(&mut storage.log, (0..10).map(|i| entry(2, i, i, 100)).collect()).expect("appends");
        save(&storage, 3);
        block_on(storage.log.purge(id(2, 3))).expect("purges");
    }
    assert_eq!(read().await.expect("is complete"), 6);
    std::fs::remove_dir_all(dir.path().join("snapshots")).expect("is removed");
    let error = read().await.expect_err("the checkpoint is missing").to_string();
    assert!(error.contains("the log begins at entry 4") && error.contains("no checkpoint"), "{error}");
    save(&open(dir.path()), 1);
    let error = read().await.expect_err("entries 2 and 3 are missing").to_string();
    assert!(error.contains("a checkpoint that ends at entry 1"), "{error}");
}

#[test]
fn second_process_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let _first = open(dir.path());
    assert!(matches!(refusal(dir.path()), StorageError::InUse { .. }));
    assert!(refusal(dir.path()).to_string().contains("in use by another process"));
}

#[test]
fn records_of_all_sizes_are_stored() {
    let dir = tempfile::tempdir().expect("a folder");
    let sizes: Vec<usize> = (3900..4200).step_by(7).chain([0, 1, 40_000, 200_000, 600_000]).collect();
    {
        let mut storage = open(dir.path());
        for (index, size) in sizes.iter().enumerate() {
            append(&mut storage.log, vec![entry(1, index as u64, index as u64, *size)]).expect("appends");
            let contents = [(content(index as u64), envelope(index as u64, *size))];
            storage.store.put_contents(&contents).expect("puts");
        }
        storage.store.sync().expect("syncs");
    }
    let mut storage = open(dir.path());
    let entries = block_on(storage.log.try_get_log_entries(..)).expect("reads");
    for (index, size) in sizes.iter().enumerate() {
        assert_eq!(entries[index], entry(1, index as u64, index as u64, *size));
        let stored = storage.store.content(content(index as u64)).expect("reads");
        assert_eq!(stored, Some(envelope(index as u64, *size)));
    }
    let long = entry(1, sizes.len() as u64, 0, limits::RECORD_MAX_BYTES + 1);
    assert!(
        append(&mut storage.log, vec![long]).expect_err("too long").to_string().contains("cannot be stored")
    );
}

/// Reads return the same entries from memory, from disk, and from both, in one or several steps.
#[test]
fn reads_combine_entries_from_disk_and_memory() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut storage = open(dir.path());
    // The entries fill more than one file.
    let size = limits::LOG_SEGMENT_BYTES as usize / 16;
    for index in 0..40 {
        append(&mut storage.log, vec![entry(1, index, index, size)]).expect("appends");
    }
    for (start, end) in [(0, 40), (3, 5), (20, 30), (39, 40), (10, 39)] {
        let entries = block_on(storage.log.try_get_log_entries(start..end)).expect("reads");
        let expected: Vec<_> = (start..end).map(|i| entry(1, i, i, size)).collect();
        assert!(entries == expected, "{start}..{end}");
        let limited = block_on(storage.log.limited_get_log_entries(start, end)).expect("reads");
        assert!(!limited.is_empty() && limited[..] == expected[..limited.len()]);
        assert!(limited.len() * size <= limits::READ_MAX_BYTES);
        let streamed: Vec<_> =
            block_on(async { storage.log.entries_stream(start..end).await.collect().await });
        let streamed: Vec<_> = streamed.into_iter().map(|e| e.expect("reads")).collect();
        assert!(streamed == expected, "{start}..{end}");
    }
}

#[expect(clippy::disallowed_methods, reason = "measures; nothing is decided by it")]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// A log that is written and purged for a long time stays small, opens fast, and keeps its latest entries.
#[test]
fn purged_log_stays_small() {
    let rounds: u64 = std::env::var("KEYRAFT_SOAK_ROUNDS").ok().and_then(|v| v.parse().ok()).unwrap_or(60);
    let dir = tempfile::tempdir().expect("a folder");
    let start = now();
    {
        let mut storage = open(dir.path());
        for round in 0..rounds {
            let mut receivers = Vec::new();
            for batch in 0..16 {
                let from = round * 512 + batch * 32;
                let entries = (from..from + 32).map(|i| entry(1, i, i, 900)).collect();
                receivers.push(append_later(&mut storage.log, entries).expect("appends"));
            }
            for receiver in receivers {
                block_on(receiver).expect("answers").expect("durable");
            }
            if round > 1 {
                block_on(storage.log.purge(id(1, round * 512 - 512))).expect("purges");
            }
        }
    }
    let size = size_of_files(&dir.path().join("log"));
    assert!(size < 2 * limits::LOG_SEGMENT_BYTES, "{size} bytes for a log of 1,024 entries");
    let (written, reopen_start) = (start.elapsed(), now());
    let mut storage = open(dir.path());
    let reopened = reopen_start.elapsed();
    println!("{} entries in {written:?}, reopened in {reopened:?}, {size} bytes", rounds * 512);
    // The limit is generous for a busy machine. Replaying all purged entries would take much longer.
    assert!(reopened.as_secs() < 5, "reopening took {reopened:?}");
    let indexes = tags(&mut storage.log);
    assert_eq!((indexes.first(), indexes.last()), (Some(&(rounds * 512 - 1023)), Some(&(rounds * 512 - 1))));
}

/// Truncations and purges at, before and after the beginning of a file.
#[test]
fn log_is_truncated_and_purged_across_files() {
    let size = limits::LOG_SEGMENT_BYTES as usize / 4;
    for (purged, kept) in [(0, 3), (2, 4), (3, 7), (4, 8), (7, 7), (3, 3)] {
        let dir = tempfile::tempdir().expect("a folder");
        let mut storage = open(dir.path());
        (0..10).for_each(|i| append(&mut storage.log, vec![entry(1, i, i, size)]).expect("appends"));
        assert_eq!(files(&dir.path().join("log")).len(), 3);
        block_on(storage.log.purge(id(1, purged))).expect("purges");
        block_on(storage.log.truncate_after(Some(id(1, kept)))).expect("truncates");
        append(&mut storage.log, vec![entry(2, kept + 1, 99, 10)]).expect("appends");
        drop(storage);
        let mut expected: Vec<_> = (purged + 1..=kept).map(|i| entry(1, i, i, size)).collect();
        expected.push(entry(2, kept + 1, 99, 10));
        let found = block_on(open(dir.path()).log.try_get_log_entries(..)).expect("reads");
        assert!(found == expected, "purged {purged}, kept {kept}");
    }
}

#[test]
fn erased_log_begins_with_its_first_entry_also_if_a_crash_has_left_the_old_file() {
    let size = limits::LOG_SEGMENT_BYTES as usize / 4;
    for (purged, has_crashed) in [(1, false), (1, true), (3, false), (4, false), (4, true), (5, false)] {
        let dir = tempfile::tempdir().expect("a folder");
        let file = |number: u64| dir.path().join(format!("log/{number:020}"));
        let mut storage = open(dir.path());
        let mut entries: Vec<_> = (0..6).map(|i| entry(1, i, i, size)).collect();
        entries.iter().for_each(|entry| append(&mut storage.log, vec![entry.clone()]).expect("appends"));
        let old_file = file(purged / 4 * 4);
        let old = std::fs::read(&old_file).expect("reads");
        block_on(storage.log.purge(id(1, purged))).expect("purges");
        storage.store.erase_deleted().expect("erases");
        entries.push(entry(1, 6, 6, 10));
        append(&mut storage.log, entries[6..].to_vec()).expect("appends");
        assert!(file(purged + 1).exists() && !old_file.exists(), "purged {purged}");
        let expected = &entries[purged as usize + 1..];
        assert!(block_on(storage.log.try_get_log_entries(..)).expect("reads") == expected, "purged {purged}");
        drop(storage);
        if has_crashed {
            std::fs::write(&old_file, old).expect("writes");
        }
        let found = block_on(open(dir.path()).log.try_get_log_entries(..)).expect("reads");
        assert!(found == expected && !old_file.exists(), "purged {purged}");
    }
}

#[test]
fn deleted_envelopes_leave_the_disk_and_the_others_stay() {
    let dir = tempfile::tempdir().expect("a folder");
    let (size, count) = (limits::ENVELOPE_SEGMENT_BYTES as usize / 64, 160);
    let stored = |tag| (content(tag), envelope(tag, size));
    let used = || size_of_files(&dir.path().join("envelopes")) / size as u64;
    let check = |store: &FileStore| {
        for tag in 0..count {
            let expected = (tag % 4 == 0).then(|| envelope(tag, size));
            assert!(store.content(content(tag)).expect("reads") == expected, "envelope {tag}");
        }
    };
    let storage = open(dir.path());
    for _replay in 0..2 {
        (0..count).for_each(|tag| storage.store.put_contents(&[stored(tag)]).expect("puts"));
        assert_eq!(used(), count, "an envelope is stored once");
    }
    assert_eq!(storage.store.retain_contents(&|key| key.object.0 % 4 == 0).expect("retains"), count / 4 * 3);
    assert_eq!(used(), count / 4);
    check(&storage.store);
    drop(storage);
    check(&open(dir.path()).store);
}

#[test]
fn envelopes_are_buffered_up_to_a_limit_and_written_by_a_sync() {
    let dir = tempfile::tempdir().expect("a folder");
    let stored = |tag| (content(tag), envelope(tag, limits::ENVELOPE_BUFFER_BYTES * 2 / 5));
    let storage = open(dir.path());
    let accepted = [1, 2, 3].map(|tag| storage.store.try_put_contents(&[stored(tag)]).expect("works"));
    assert_eq!((accepted, size_of_files(&dir.path().join("envelopes"))), ([true, true, false], 0));
    let check = |store: &FileStore| {
        let found = [1, 2, 3].map(|tag| store.content(content(tag)).expect("reads"));
        assert!(found == [Some(stored(1).1), Some(stored(2).1), None]);
    };
    check(&storage.store);
    storage.store.sync().expect("syncs");
    drop(storage);
    check(&open(dir.path()).store);
}

fn size_of_files(dir: &Path) -> u64 {
    files(dir).iter().map(|(_, bytes)| bytes.len() as u64).sum()
}

/// Appends and stores records of about this length.
const RECORD_BYTES: usize = 9000;

fn write_records(dir: &Path, count: u64) {
    let mut storage = open(dir);
    append(&mut storage.log, (0..count).map(|i| entry(1, i, i, RECORD_BYTES)).collect()).expect("appends");
    let contents: Vec<_> = (0..count).map(|i| (content(i), envelope(i, RECORD_BYTES))).collect();
    storage.store.put_contents(&contents).and_then(|()| storage.store.sync()).expect("stores");
}

const LOG_FILE: &str = "log/00000000000000000000";
const ENVELOPE_FILE: &str = "envelopes/00000000000000000000";

/// An offset within the record with this number.
fn middle_of(record: usize) -> usize {
    record * RECORD_BYTES + RECORD_BYTES / 2
}

/// A partly written batch: record 10 is valid, 11 lacks a sector, 12 and 13 are valid again. None was acknowledged.
#[test]
fn partly_written_tail_is_truncated() {
    let (dir, other) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    write_records(dir.path(), 10);
    write_records(other.path(), 14);
    for file in [LOG_FILE, ENVELOPE_FILE] {
        let mut bytes = std::fs::read(other.path().join(file)).expect("reads");
        bytes[middle_of(11)..][..512].fill(0);
        std::fs::write(dir.path().join(file), bytes).expect("writes");
    }
    for _ in 0..2 {
        assert_eq!(tags(&mut open(dir.path()).log), (0..=10).collect::<Vec<_>>());
    }
    // The new records end where 12 began, which must not come back.
    write_one_more(dir.path(), 11);
    let mut storage = open(dir.path());
    assert_eq!(tags(&mut storage.log), (0..=11).collect::<Vec<_>>());
    let is_stored = [10, 11, 12].map(|tag| storage.store.content(content(tag)).expect("reads").is_some());
    assert_eq!(is_stored, [true, true, false]);
}

fn write_one_more(dir: &Path, tag: u64) {
    let mut storage = open(dir);
    append(&mut storage.log, vec![entry(2, tag, tag, RECORD_BYTES)]).expect("appends");
    storage.store.put_contents(&[(content(tag), envelope(tag, RECORD_BYTES))]).expect("puts");
}

#[test]
fn damage_to_acknowledged_data_is_refused() {
    type Damage = fn(&mut Vec<u8>);
    let damage: [(&str, &str, Damage); 7] = [
        (LOG_FILE, "entry 4", |bytes| bytes[middle_of(4)..][..512].fill(0)),
        (LOG_FILE, "entry 9", |bytes| bytes.truncate(middle_of(9))),
        (LOG_FILE, "entry 0: it is missing", Vec::clear),
        (LOG_FILE, "entry 5: its checksum differs", |bytes| bytes[middle_of(5)] ^= 4),
        (ENVELOPE_FILE, "its checksum differs", |bytes| bytes[middle_of(9)] ^= 4),
        (ENVELOPE_FILE, "it has", |bytes| bytes.truncate(middle_of(9))),
        (ENVELOPE_FILE, "ends at byte 0", Vec::clear),
    ];
    for (file, expected, damage) in damage {
        let dir = tempfile::tempdir().expect("a folder");
        write_records(dir.path(), 10);
        let mut bytes = std::fs::read(dir.path().join(file)).expect("reads");
        damage(&mut bytes);
        std::fs::write(dir.path().join(file), &bytes).expect("writes");
        let error = refusal(dir.path());
        let text = error.to_string();
        assert!(matches!(error, StorageError::Damaged { .. }), "{text}");
        let path = dir.path().display().to_string();
        assert!(text.contains(expected) && text.contains(&path) && text.contains("keyraft join"), "{text}");
        assert!(
            std::fs::read(dir.path().join(file)).expect("reads") == bytes,
            "{text}: the file was changed"
        );
    }
}

#[test]
fn damage_to_copied_envelopes_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    write_records(dir.path(), 10);
    assert_eq!(open(dir.path()).store.retain_contents(&|key| key != content(3)).expect("retains"), 1);
    let [(path, mut bytes)] = files(&dir.path().join("envelopes")).try_into().expect("one file");
    bytes[middle_of(1)] ^= 4;
    std::fs::write(path, bytes).expect("writes");
    assert!(matches!(refusal(dir.path()), StorageError::Damaged { .. }));
}

fn with_sled(dir: &Path, operation: impl FnOnce(&sled::Db)) {
    let db = sled::Config::new().path(dir.join("store")).flush_every_ms(None).open().expect("opens");
    operation(&db);
    db.flush().expect("flushes");
}

#[test]
fn lost_vote_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    block_on(open(dir.path()).log.save_vote(&Vote::new(3, 1))).expect("votes");
    std::fs::remove_dir_all(dir.path().join("store")).expect("removes");
    assert!(refusal(dir.path()).to_string().contains("was acknowledged"));
}

#[test]
fn data_of_another_version_is_refused_and_unchanged() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut storage = open(dir.path());
    block_on(storage.log.save_vote(&Vote::new(3, 1))).expect("votes");
    drop(storage);
    with_sled(dir.path(), |db| {
        let key = [2, 0, 0];
        let mut record = db.get(key).expect("reads").expect("there is a vote").to_vec();
        record[0] = 1;
        drop(db.insert(key, record));
    });
    let error = refusal(dir.path());
    assert!(matches!(error, StorageError::Version { found: 1, .. }), "{error}");
    assert!(error.to_string().contains("start the keyraft that wrote it"), "{error}");
}

/// A flipped bit in any file is either reported with advice, or has no effect. It never causes a panic or a loss.
#[test]
fn flipped_bit_never_causes_silent_data_loss() {
    let dir = tempfile::tempdir().expect("a folder");
    write_records(dir.path(), 3);
    block_on(open(dir.path()).log.save_vote(&Vote::new(3, 1))).expect("votes");
    let saved = ["store", "log", "envelopes"].map(|part| files(&dir.path().join(part))).concat();
    let marks = (dir.path().join("marks"), std::fs::read(dir.path().join("marks")).expect("reads"));
    for (name, used, step) in [(LOG_FILE, 30_000, 1499), (ENVELOPE_FILE, 27_000, 1499), ("store/db", 300, 7)]
    {
        let mut refusals = 0;
        for at in (0..used).step_by(step) {
            for (path, _) in files(&dir.path().join("store")) {
                std::fs::remove_file(path).expect("removes");
            }
            for (path, bytes) in saved.iter().chain([&marks]) {
                std::fs::write(path, bytes).expect("restores");
            }
            let mut bytes = std::fs::read(dir.path().join(name)).expect("reads");
            bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 0x20);
            std::fs::write(dir.path().join(name), bytes).expect("writes");
            match Storage::open(dir.path()) {
                Ok(mut storage) => {
                    let entries = block_on(storage.log.try_get_log_entries(..)).expect("reads");
                    for i in 0..3 {
                        let stored = storage.store.content(content(i)).expect("reads");
                        assert!(entries[i as usize] == entry(1, i, i, RECORD_BYTES), "{name}, byte {at}");
                        assert!(stored == Some(envelope(i, RECORD_BYTES)), "{name}, byte {at}");
                    }
                    assert_eq!(block_on(storage.log.read_vote()).expect("reads"), Some(Vote::new(3, 1)));
                }
                Err(StorageError::Damaged { .. }) => refusals += 1,
                Err(other) => panic!("{name}, byte {at}: {other}"),
            }
        }
        assert!(refusals > 0, "no flipped bit was detected in {name}");
    }
}

fn files(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    std::fs::read_dir(dir)
        .expect("lists")
        .map(|entry| entry.expect("lists").path())
        .filter(|path| path.is_file())
        .map(|path| (path.clone(), std::fs::read(path).expect("reads")))
        .collect()
}
