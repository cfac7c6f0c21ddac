//! Damage to the envelopes of an open store is found and removed, so that the next start accepts it.

use super::{ENVELOPE_FILE, RECORD_BYTES, middle_of, open, write_records};
use crate::support::{content, envelope};
use keyraft_state::store::{Inspection, Store};
use keyraft_storage::FileStore;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

fn overwrite(file: &Path, at: usize, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(file).expect("opens");
    file.write_all_at(bytes, at as u64).expect("writes");
}

fn scan(store: &FileStore) {
    let mut next = Some(0);
    while let Some(from) = next {
        next = store.scan_file(from).expect("scans");
    }
}

fn assert_reopens_with(dir: &Path, tags: impl IntoIterator<Item = u64>) {
    let store = open(dir).store;
    scan(&store);
    assert_eq!(store.rewrite_damaged_files().expect("works"), Default::default());
    for tag in tags {
        assert!(store.content(content(tag)).expect("reads") == Some(envelope(tag, RECORD_BYTES)), "{tag}");
    }
}

#[test]
fn every_kind_of_damage_is_found_and_removed() {
    type Damage = fn(&Path);
    let cases: [(&[u64], Damage); 6] = [
        (&[4], |file| overwrite(file, middle_of(4), &[1, 1])),
        // Without the length of the first record, no later one can be found by reading the file.
        (&[0], |file| overwrite(file, 0, &[0xFF; 8])),
        (&[2, 3, 4], |file| overwrite(file, middle_of(2), &[0; 2 * RECORD_BYTES])),
        (&[8, 9], |file| {
            let file = fs::File::options().write(true).open(file).expect("opens");
            file.set_len(middle_of(8) as u64).expect("cuts");
        }),
        // The store still has these files open.
        (&[], |file| fs::remove_file(file).expect("removes")),
        (&[], |file| {
            fs::remove_file(file).and_then(|()| fs::write(file, "saved by an editor")).expect("replaces")
        }),
    ];
    for (damaged, damage) in cases {
        let dir = tempfile::tempdir().expect("a folder");
        write_records(dir.path(), 10);
        let storage = open(dir.path());
        let store = &storage.store;
        damage(&dir.path().join(ENVELOPE_FILE));
        scan(store);
        let repair = store.rewrite_damaged_files().expect("works");
        assert_eq!(repair.unreadable, Vec::from_iter(damaged.iter().copied().map(content)));
        assert_eq!(repair.removed_damage.len(), usize::from(damaged.is_empty()));
        for &tag in damaged {
            let (key, good) = (content(tag), envelope(tag, RECORD_BYTES));
            assert!(store.content(key).is_err());
            assert!(matches!(store.inspect_content(key).expect("has not stopped"), Inspection::Damaged(_)));
            assert_eq!(store.matches_checksum(key, &envelope(tag + 1, RECORD_BYTES)), Some(false));
            assert_eq!(store.matches_checksum(key, &good), Some(true));
            store.repair_content(key, &good).expect("repairs");
        }
        assert_eq!(store.rewrite_damaged_files().expect("works"), Default::default());
        drop(storage);
        assert_reopens_with(dir.path(), 0..10);
    }
}

#[test]
fn compaction_waits_for_a_damaged_envelope_and_drops_a_deleted_one() {
    let dir = tempfile::tempdir().expect("a folder");
    write_records(dir.path(), 10);
    let storage = open(dir.path());
    let store = &storage.store;
    overwrite(&dir.path().join(ENVELOPE_FILE), middle_of(4), &[1, 1]);
    assert_eq!(store.retain_contents(&|key| key != content(9)).expect("does not fail"), 1);
    assert!(store.erase_deleted().expect_err("has not erased it").to_string().contains("check --deep"));
    assert_eq!(store.rewrite_damaged_files().expect("works").unreadable, [content(4)]);
    assert_eq!(store.retain_contents(&|key| key != content(4)).expect("deletes"), 1);
    drop(storage);
    assert_reopens_with(dir.path(), (0..9).filter(|tag| *tag != 4));
}
