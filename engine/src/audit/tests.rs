//! Chains on disk: what a crash leaves is accepted, and every change is found.

use super::chain::{heads, kept};
use super::recording::requests;
use super::*;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId, Revision};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, AuditHead, AuditHeadUpdate, ChangePage, ClientRequest, Consistency, SecretBytes, SlotAnswer,
    SlotCall, SlotReply, SlotRequest, Value, ValueAnswer, ValueCall, ValueChange,
};
use std::fs;
use std::path::Path;
use tempfile::{TempDir, tempdir};

const HOLDER: MemberId = MemberId(2);
/// With this limit, a batch of three records fills a file.
const SMALL: u64 = 3000;

fn append(writer: &mut Writer, action: &str, keep_bytes: u64) -> AuditHead {
    writer.append(&mut vec![Record::new(action); 3], keep_bytes).expect("writes")
}

/// A log with one file for each action.
fn log_with(actions: &[&str]) -> (TempDir, Vec<AuditFile>, AuditHead) {
    let dir = tempdir().expect("a directory");
    let mut writer = Writer::open(dir.path()).expect("opens");
    let heads: Vec<_> = actions.iter().map(|action| append(&mut writer, action, SMALL)).collect();
    let files = list_files(dir.path()).expect("lists");
    assert_eq!(files.len(), actions.len());
    (dir, files, heads[heads.len() - 1])
}

fn delete_before(dir: &Path, seq: u64, keep_bytes: u64) {
    while kept::delete_oldest(dir, seq, keep_bytes).expect("deletes") {}
}

fn in_share(share: &str) -> Record {
    Record { share: Some(share.into()), group: Some("g".into()), ..Record::new("sign") }
}

fn problems(dir: &Path, head: AuditHead) -> String {
    verify(dir, &[(HOLDER, head)]).expect("reads").problems.join("\n")
}

#[test]
fn every_edited_byte_every_cut_and_every_missing_file_is_found() {
    let (dir, files, head) = log_with(&["login", "sign", "destroy"]);
    for file in files {
        let original = fs::read(&file.path).expect("reads");
        for at in 0..original.len() {
            let with_byte = |byte| [&original[..at], &[byte], &original[at + 1..]].concat();
            for changed in
                [with_byte(original[at] ^ 1), with_byte(0), original[..at].into(), original[at + 1..].into()]
            {
                fs::write(&file.path, changed).expect("writes");
                assert_ne!(problems(dir.path(), head), "", "byte {at} of {file:?}");
                fs::remove_file(&file.path).expect("removes");
            }
        }
        assert_ne!(problems(dir.path(), head), "", "without {file:?}");
        fs::write(&file.path, original).expect("writes");
        assert_eq!(problems(dir.path(), head), "");
    }
}

#[test]
fn only_a_head_finds_hashes_that_were_computed_again() {
    let (_, _, held) = log_with(&["login", "destroy", "sign"]);
    let (forged, _, head) = log_with(&["login", "verify", "sign", "sign"]);
    assert_eq!(problems(forged.path(), head), "");
    assert!(problems(forged.path(), held).contains("m2 holds another hash of record 9"));
    assert!(!continues(forged.path(), HOLDER, held, head).expect("reads"));

    let (genuine, files, head) = log_with(&["login", "destroy", "sign", "sign"]);
    assert!(continues(genuine.path(), HOLDER, held, head).expect("reads"));
    fs::remove_file(&files[0].path).expect("removes");
    assert!(!continues(genuine.path(), HOLDER, held, head).expect("reads"));
}

#[test]
fn interrupted_write_is_no_problem_before_or_after_the_restart() {
    // The interrupted batch continues a file, or begins one.
    for keep_bytes in [u64::MAX, SMALL] {
        for (written, has_hole) in [0, 1, 200, 400].into_iter().flat_map(|at| [(at, false), (at, true)]) {
            let (dir, files, held) = log_with(&["login"]);
            let dir = dir.path();
            let synced = if keep_bytes == SMALL { 0 } else { fs::read(&files[0].path).expect("reads").len() };
            append(&mut Writer::open(dir).expect("opens"), "sign", keep_bytes);
            let newest = list_files(dir).expect("lists").pop().expect("a file").path;
            let mut bytes = fs::read(&newest).expect("reads");
            match has_hole {
                true => bytes[synced + written..][..20].fill(0),
                false => bytes.truncate(synced + written),
            }
            fs::write(&newest, bytes).expect("writes");
            assert_eq!(problems(dir, held), "");
            let head = append(&mut Writer::open(dir).expect("opens"), "member start", keep_bytes);
            assert_eq!(problems(dir, head), "");
            assert!(continues(dir, HOLDER, held, head).expect("reads"));
        }
    }
}

#[test]
fn old_files_are_deleted_only_as_far_as_heads_allow() {
    let (dir, _, old) = log_with(&["login"]);
    let mut writer = Writer::open(dir.path()).expect("opens");
    let head = (0..12).fold(old, |_, _| append(&mut writer, "sign", SMALL));
    delete_before(dir.path(), old.kept_from, SMALL);
    assert_eq!(problems(dir.path(), old), "");
    delete_before(dir.path(), head.kept_from, SMALL);
    assert_eq!(problems(dir.path(), head), "");
    assert!(problems(dir.path(), old).contains("the beginning was cut"));
    let files = list_files(dir.path()).expect("lists");
    let kept: u64 = files.iter().map(|file| fs::metadata(&file.path).expect("exists").len()).sum();
    assert!((SMALL..SMALL * 3 / 2).contains(&kept), "{kept}");
}

#[test]
fn holder_ignores_late_updates_and_keeps_abandoned_heads() {
    let dir = tempdir().expect("a directory");
    let head = |seq| AuditHead { kept_from: 1, seq, hash: [7; 32] };
    let update = |previous: Option<u64>, continues, seq| {
        let update = AuditHeadUpdate { previous: previous.map(head), continues, head: head(seq) };
        let held = HeadFile::new(dir.path()).update(HOLDER, update).expect("writes");
        (held.latest.map(|head| head.seq), held.abandoned.iter().map(|head| head.seq).collect::<Vec<_>>())
    };
    assert_eq!(update(None, true, 5), (Some(5), vec![]));
    assert_eq!(update(Some(5), true, 9), (Some(9), vec![]));
    assert_eq!(update(Some(5), true, 7), (Some(9), vec![]));
    assert_eq!(update(Some(9), true, 8), (Some(8), vec![9]));
    assert_eq!(update(Some(8), false, 20), (Some(20), vec![9, 8]));
    assert_eq!(update(Some(20), true, 21), (Some(21), vec![9, 8]));
}

#[test]
fn full_queue_prefers_changes_and_counts_lost_records() {
    let mut queue = Queue::default();
    let lost =
        (0..limits::AUDIT_QUEUE_MAX).filter(|_| queue.push(Class::Use, Record::default()).is_none()).count();
    assert!(lost > 0 && queue.is_congested());
    assert!(queue.push(Class::Change, Record::default()).is_some());
    assert!(queue.push(Class::Use, in_share("ca")).is_some() && queue.end().is_none());
    assert_eq!([(); 2].map(|()| queue.push_losses(|record| record)), [lost as u64, 0]);
    let last = std::iter::from_fn(|| queue.take_batch().pop()).last();
    assert_eq!(last.and_then(|record| record.detail), Some(lost.to_string()));
}

#[test]
fn quiet_share_outlasts_a_busy_one_and_every_change_of_its_records_is_found() {
    const KEEP: u64 = 20_000;
    let dir = tempdir().expect("a directory");
    let (dir, mut head) = (dir.path(), None);
    for round in 0..40 {
        let mut batch = vec![in_share("web"); 5];
        batch.splice(..0, [0, 3].contains(&round).then(|| in_share("ca")));
        let written =
            *head.insert(Writer::open(dir).expect("opens").append(&mut batch, KEEP).expect("writes"));
        // A crash before the deletion makes the member keep the same lines again.
        let oldest = list_files(dir).expect("lists").remove(0).path;
        let bytes = fs::read(&oldest).expect("reads");
        kept::delete_oldest(dir, written.kept_from, KEEP).expect("deletes");
        fs::write(oldest, bytes).expect("writes");
        assert_eq!(problems(dir, written), "");
        delete_before(dir, written.kept_from, KEEP);
        assert_eq!(problems(dir, written), "");
    }
    let read =
        || Vec::from_iter(read_log(dir, 0).expect("lists").filter_map(|line| line.expect("reads").record));
    let gaps = || {
        let mut search = GapSearch::default();
        read().iter().for_each(|record| search.add(HOLDER, record));
        Vec::from_iter(
            search
                .finish(keyraft_core::domain::ClusterEpoch(1), &[HOLDER])
                .into_iter()
                .filter_map(|gap| gap.share),
        )
    };
    let numbers = Vec::from_iter(read().iter().map(|record| record.seq));
    assert!(
        numbers.starts_with(&[1, 17]) && numbers.is_sorted_by(|a, b| a < b) && numbers.len() < 150,
        "{numbers:?}"
    );
    assert_eq!(gaps(), ["web"]);
    let bytes: usize = read_log(dir, 0).expect("lists").map(|line| line.expect("reads").bytes.len()).sum();
    assert!(bytes as u64 <= KEEP + 3 * KEEP / limits::AUDIT_FILES_MIN, "{bytes}");
    let path = AuditFile::new(&dir.join("kept/ca"), 1).path;
    let original = fs::read(&path).expect("reads");
    for at in 0..original.len() {
        fs::write(&path, [&original[..at], &[original[at] ^ 1], &original[at + 1..]].concat())
            .expect("writes");
        assert_ne!(problems(dir, head.expect("was written")), "", "byte {at}");
    }
    fs::remove_file(path).expect("removes");
    assert_eq!(gaps(), ["ca", "web"]);
}

#[test]
fn name_of_a_file_stays_in_the_directory() {
    let path = |share: &str| {
        super::chain::kept::path_of(
            "audit".as_ref(),
            &keyraft_protocol::AuditFileName { share: Some(share.into()), first: 1 },
        )
    };
    assert_eq!(
        ["ca", share::GROUP, "", "..", "/ca", "a/b"].map(|share| path(share).is_ok()),
        [true, true, false, false, false, false]
    );
}

#[test]
fn read_of_values_is_labelled_without_the_index_of_objects() {
    let get = ValueCall::Get { name: "db/password".into(), consistency: Consistency::Linearizable };
    let request = ClientRequest::Slot(Box::new(SlotCall::new(SlotRequest::Values(Box::new(get)))));
    assert_eq!(requests::requested_value(&request), Some(("db/password".into(), None)));

    let revision = Revision(1);
    let change = |name: &str, value| ValueChange { name: name.into(), revision, value, ends_revision: true };
    let value = Value { revision, object: ObjectId(7), data: SecretBytes(vec![1].into()), details: None };
    let changes = vec![change("deleted", None), change("stored", Some(value))];
    let page = SlotAnswer::Values(ValueAnswer::Changes(ChangePage { changes, next: revision.into() }));
    let answer = Answer::Slot(Box::new(SlotReply::new(LogIndex(1), page)));
    let contents = requests::value_answer(&answer).expect("is about values").contents("");
    assert_eq!(Vec::from_iter(contents.iter().map(|content| content.name)), ["stored"]);
}

#[test]
fn records_never_go_to_a_file_that_was_moved_or_replaced() {
    for is_replaced in [false, true] {
        let dir = tempdir().expect("a directory");
        let mut writer = Writer::open(dir.path()).expect("opens");
        append(&mut writer, "login", u64::MAX);
        let (path, moved) = (AuditFile::new(dir.path(), 1).path, dir.path().join("moved"));
        fs::rename(&path, &moved).expect("moves");
        if is_replaced {
            fs::copy(&moved, &path).expect("copies");
        }
        append(&mut writer, "destroy", u64::MAX);
        let has_record = |path: &Path| fs::read_to_string(path).expect("reads").contains("destroy");
        let newest = AuditFile::new(dir.path(), if is_replaced { 1 } else { 4 });
        assert!(has_record(&newest.path) && !has_record(&moved));
    }
}

#[test]
fn files_of_a_downgrade_raise_no_alarm_when_they_are_deleted() {
    let dir = tempdir().expect("a directory");
    let dir = dir.path();
    let write =
        || Writer::open(dir).expect("opens").append(&mut vec![in_share("ca"); 3], SMALL).expect("writes");
    let older =
        Record { seq: 4, prev: data_encoding::HEXLOWER.encode(&write().hash), ..Record::new("member start") };
    fs::write(AuditFile::new(dir, 4).path, serde_json::to_string(&older).expect("encodes") + "\n")
        .expect("writes");
    let [.., head] = [(); 3].map(|()| write());
    while kept::delete_oldest(dir, u64::MAX, u64::MAX).expect("deletes") {
        assert_eq!(problems(dir, AuditHead { kept_from: head.seq, ..head }), "");
    }
    assert_eq!(read_log(dir, 0).expect("lists").count(), 9);
}

#[test]
fn only_another_member_that_has_seen_no_change_witnesses_a_deletion() {
    let head = |kept_from, seq| AuditHead { kept_from, seq, hash: [7; 32] };
    let rest = |seq, holder, abandoned| {
        let held = keyraft_protocol::HeldAuditHeads { latest: Some(head(50, 90)), abandoned };
        heads::without_deleted(head(1, seq), MemberId(1), &[(MemberId(holder), Ok(held))])
    };
    assert_eq!([rest(50, 2, vec![]), rest(49, 2, vec![])], [Some(head(50, 50)), None]);
    assert_eq!([rest(49, 1, vec![]), rest(49, 2, vec![head(1, 80)])], [Some(head(1, 49)); 2]);
}
