//! Disks without free space: writes are refused, and repeated starts do not damage the store.

use super::{Random, Worker, one};
use crate::power::Drive;
use crate::support::{append, content, entry, envelope, id};
use crate::{disk, root};
use futures::executor::block_on;
use keyraft_state::domain::Envelope;
use keyraft_state::raft::{Entry, Vote};
use keyraft_state::store::{Checkpoint, Store};
use keyraft_storage::Storage;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use rustix::process::{Signal, kill_process};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[test]
fn full_disk_refuses_writes_and_keeps_data() {
    let Some(drive) = Drive::new(64) else { return };
    let dir = drive.path().join("data");
    let filler = drive.path().join("filler");
    let entry_count = 100;
    {
        let mut storage = Storage::open(&dir).expect("opens");
        disk::fill(&filler);
        // These fit into the reserve.
        for index in 0..entry_count {
            append(&mut storage.log, vec![entry(1, index, index, 60_000)]).expect("appends");
        }
        // Votes take the rest of the reserve.
        let has_ended = (2..100).any(|term| {
            disk::fill(&filler);
            block_on(storage.log.save_vote(&Vote::new(term, 1))).is_err()
        });
        assert!(has_ended && storage.store.waits_for_space());
        let large = Envelope { sealed: vec![7; 600_000], ..envelope(1, 1) };
        for refused in [
            append(&mut storage.log, vec![entry(1, entry_count, entry_count, 600_000)]).err(),
            block_on(storage.log.save_vote(&Vote::new(100, 1))).err(),
            storage.store.put_contents(&[(content(1), large)]).err(),
            storage.store.save_checkpoint(&Checkpoint::default()).err(),
        ] {
            let error = refused.expect("must be refused").to_string();
            assert!(error.contains("free some space"), "{error}");
        }
        assert_eq!(block_on(storage.log.try_get_log_entries(..)).expect("reads").len() as u64, entry_count);
    }
    let refused = Storage::open(&dir).err().expect("must be refused");
    assert!(refused.is_full() && refused.to_string().contains("free some space"), "{refused}");
    std::fs::remove_file(&filler).expect("frees space");
    let mut storage = Storage::open(&dir).expect("opens");
    let found = block_on(storage.log.try_get_log_entries(..)).expect("reads");
    assert!(found == (0..entry_count).map(|i| entry(1, i, i, 60_000)).collect::<Vec<_>>());
    block_on(storage.log.purge(id(1, entry_count - 2))).expect("purges");
    append(&mut storage.log, vec![entry(1, entry_count, entry_count, 10)]).expect("appends again");
}

#[test]
fn disk_without_free_inodes_counts_as_full() {
    if !root::root("mounting a small file system") {
        return;
    }
    let mounted = tempfile::tempdir().expect("a folder");
    let small = disk::TestDisk::mount(mounted.path(), 64);
    let dir = mounted.path().join("data");
    append(&mut Storage::open(&dir).expect("opens").log, vec![one(1, 0, 0)]).expect("appends");
    let files = small.fill_with_files();
    let refused = Storage::open(&dir).err().expect("must be refused");
    assert!(refused.is_full() && refused.to_string().contains("remove files"), "{refused}");
    std::fs::remove_dir_all(files).expect("frees space");
    let mut storage = Storage::open(&dir).expect("opens again");
    assert_eq!(block_on(storage.log.try_get_log_entries(..)).expect("reads"), [one(1, 0, 0)]);
}

#[test]
fn restarts_on_a_full_ext4_lose_nothing() {
    let Some(drive) = Drive::new(64) else { return };
    let filler = drive.path().join("filler");
    restart_on_a_full_disk(&drive.path(), &|| {
        disk::fill(&filler);
        filler.clone()
    });
}

#[test]
fn restarts_on_a_full_tmpfs_lose_nothing() {
    if !root::root("mounting a small file system") {
        return;
    }
    let mounted = tempfile::tempdir().expect("a folder");
    let small = disk::TestDisk::mount(mounted.path(), 64);
    restart_on_a_full_disk(mounted.path(), &|| {
        let filler = small.fill();
        assert_eq!(small.free(), 0);
        filler
    });
}

/// Twenty starts without free space, which take theirs from the reserve. Some are killed, and sometimes the disk becomes full during the start.
fn restart_on_a_full_disk(disk: &Path, fill: &dyn Fn() -> PathBuf) {
    let dir = disk.join("data");
    let entries: Vec<Entry> = (0..200).map(|i| one(1, i, i)).collect();
    {
        let mut storage = Storage::open(&dir).expect("opens");
        append(&mut storage.log, entries.clone()).expect("appends");
        block_on(storage.log.save_vote(&Vote::new(3, 1))).expect("votes");
    }
    let mut filler = fill();
    let mut random = Random(7);
    for round in 0..20 {
        let kill = |pid| kill_process(pid, Signal::KILL).expect("kills");
        let time = Duration::from_millis(random.below(30));
        match round % 4 {
            0 | 2 => {
                let mut storage = Storage::open(&dir).unwrap_or_else(|e| panic!("round {round}: {e}"));
                assert!(
                    block_on(storage.log.try_get_log_entries(..)).expect("reads") == entries,
                    "round {round}"
                );
                drop(storage);
                fill();
            }
            1 => drop(Worker::start("opener", round, &dir).work(time, kill)),
            _ => {
                std::fs::remove_file(&filler).expect("frees space");
                let opener = Worker::start("opener", round, &dir);
                std::thread::sleep(time);
                // Only what is free now. Writing until an error could take the whole reserve, as each start gives more of it.
                let written = std::fs::write(&filler, vec![0; disk::free(disk) as usize]);
                assert!(written.err().is_none_or(|error| error.kind() == std::io::ErrorKind::StorageFull));
                drop(opener.work(time, kill));
                // The space that the killed process used is free again.
                filler = fill();
            }
        }
    }
    std::fs::remove_file(&filler).expect("frees space");
    let mut storage = Storage::open(&dir).unwrap_or_else(|e| panic!("there is space again: {e}"));
    assert!(block_on(storage.log.try_get_log_entries(..)).expect("reads") == entries, "entries are missing");
    assert_eq!(block_on(storage.log.read_vote()).expect("reads"), Some(Vote::new(3, 1)));
    append(&mut storage.log, vec![one(4, 200, 200)]).expect("appends again");
}
