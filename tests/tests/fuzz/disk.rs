//! Data from the disk.

use crate::log::{checkpoint, entry};
use crate::run::fuzz;
use crate::samples::{bytes, envelope, golden};
use keyraft_core::domain::{
    ClientId, ContentKey, Generation, GroupId, LogIndex, MemberId, ObjectId, RequestId, Version,
};
use keyraft_custody::backup::{Header, Origin, check_signature};
use keyraft_engine::audit::Record;
use keyraft_engine::fuzz_api as engine;
use keyraft_engine::local_changes::{LocalChangeList, MemberObject};
use keyraft_storage::fuzz_entry_points;

const CONTENT: ContentKey =
    ContentKey { object: ObjectId(259), version: Version(2), generation: Generation(1) };

#[test]
fn log_records() {
    // Entry 8 of term 5 is committed.
    let record = |command: &Vec<u8>| [bytes(&Some((5u64, 8u64))), entry(9, command)[1..].to_vec()].concat();
    let seeds = golden("commands.txt").iter().map(record).collect();
    fuzz(seeds, |bytes| fuzz_entry_points::entry(9, bytes));
}

#[test]
fn content_records() {
    fuzz(vec![bytes(&envelope())], |bytes| fuzz_entry_points::content(CONTENT, bytes));
}

#[test]
fn vote_and_marks() {
    // Term 5 of member 2, committed. Purged up to entry 9 of that term, entries from 10 to 12.
    let (vote, log_id) = ((5u64, Some(2u64), true), Some((5u64, 9u64)));
    let seeds = vec![bytes(&vote), bytes(&(7u64, log_id, 10u64, 12u64, Some(vote), log_id, 99u64))];
    fuzz(seeds, |bytes| fuzz_entry_points::vote(bytes) | fuzz_entry_points::marks(bytes));
}

#[test]
fn audit_records() {
    let record = Record { objects: vec![CONTENT.object], ..Record::new("sign") }
        .with_detail("own slot")
        .with("own_slot", true);
    fuzz(vec![serde_json::to_vec(&record).expect("encodes")], |bytes| {
        let line =
            Record::parse(bytes).map(|record| keyraft_node::command::diagnose::audit::syslog_line(&record));
        line.inspect(|line| assert_eq!(line.lines().count(), 1)).is_some()
    });
}

#[test]
fn signed_documents() {
    let signature = keyraft_client::objects::ecdsa::to_der(&[7; 64]);
    let document = [&[0x30, 77, 0x30, 0, 0x30, 0, 3, 71, 0], &signature[..]].concat();
    let pem = keyraft_core::text::to_pem("X509 CRL", &document).into_bytes();
    fuzz(vec![signature, document, pem], |bytes| {
        let signed = keyraft_node::command::diagnose::audit::Signed::parse(bytes);
        signed.inspect(|signed| assert!(signed.signature_hashes().is_ok())).is_ok()
    });
}

/// The records after the header contain a checkpoint and envelopes, which have their own targets.
#[test]
fn backup_header() {
    let summary = keyraft_protocol::BackupSummary {
        group: keyraft_core::domain::GroupId([7; 8]),
        member: keyraft_core::domain::MemberId(1),
        created: keyraft_core::clock::UnixMillis(5),
        index: keyraft_core::domain::LogIndex(9),
        objects: 0,
    };
    let seeds = [None, Some(Origin { summary, records: 0, signer: vec![3; 91] })].map(|origin| {
        let mut seed = Vec::new();
        Header { file_keys: vec![(vec![1; 40], vec![2; 40])], origin, is_unconfirmed: false }
            .write(&mut seed)
            .expect("encodes");
        [&seed[..], &[0, 0, 0, 1, 4]].concat()
    });
    fuzz(seeds.into(), |mut bytes| check_signature(bytes).is_ok() || Header::read(&mut bytes).is_ok());
}

#[test]
fn checkpoint_file() {
    fuzz(vec![checkpoint()], fuzz_entry_points::checkpoint);
}

#[test]
fn direct_change_list() {
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 2 }, sequence: 3 };
    let mut list = LocalChangeList::new(GroupId([7; 8]), MemberId(2));
    let created = MemberObject { content: CONTENT, envelope: envelope(), request, adoption: Some(request) };
    list.put(vec![created]).expect("there is space");
    list.delete(ObjectId(9), request).expect("there is space");
    fuzz(vec![bytes(&list)], engine::direct_list);
}
