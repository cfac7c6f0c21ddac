//! Samples of the messages that read audit logs, or add to their records.

use crate::samples::{GENERATION, MEMBER, OBJECT, envelope, request};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{GroupId, LogIndex, MemberId, PartitionId};
use keyraft_protocol::{
    Answer, AuditAnswer, AuditFileName, AuditListing, AuditRequest, AuditSearch, BackupSummary, Change,
    ClientRequest, FormerAuditLogs, HeldAuditHeads, KeyRestoreRequest, RecordedUses, RestoreSource,
};

const FORMER: MemberId = MemberId(9);

fn file() -> AuditFileName {
    AuditFileName { share: Some("ca".into()), first: 9 }
}

pub fn requests() -> impl Iterator<Item = ClientRequest> {
    let backup = BackupSummary {
        group: GroupId([1; 8]),
        member: MEMBER,
        created: UnixMillis(5),
        index: LogIndex(7),
        objects: 1,
    };
    let restore = KeyRestoreRequest::Create {
        change: Change { request: request(), watermark: 3 },
        partition: PartitionId(2),
        generation: GENERATION,
        objects: envelope(),
        source: Some(RestoreSource { backup, objects: vec![OBJECT], is_recorded: true }),
    };
    let all = [
        AuditRequest::SudoUser("ann".into()),
        AuditRequest::RecordedUses(PartitionId(2), OBJECT),
        AuditRequest::Files(MEMBER),
        AuditRequest::Read(MEMBER, file(), 300),
        AuditRequest::Former(MEMBER),
        AuditRequest::FormerFiles(MEMBER, FORMER),
        AuditRequest::FormerRead(MEMBER, FORMER, file(), 300),
        AuditRequest::HandOver(MEMBER),
        AuditRequest::Close,
        AuditRequest::Search(Box::new(AuditSearch {
            nonce: 7,
            holder: MEMBER,
            of: FORMER,
            partition: PartitionId(2),
            key: OBJECT,
            signatures: ["5be1".into()].into(),
            data: Some(["4bb0".into()].into()),
        })),
        AuditRequest::Taken,
    ];
    all.into_iter().map(ClientRequest::Audit).chain([ClientRequest::KeyRestore(restore.into())])
}

pub fn answers() -> impl Iterator<Item = Answer> {
    let all = [
        AuditAnswer::RecordedUses(RecordedUses { partition: true, keys: vec![OBJECT], next: Some(OBJECT) }),
        AuditAnswer::Files(AuditListing { files: vec![(file(), 300)], is_written: true }),
        AuditAnswer::Page(b"{}\n".into()),
        AuditAnswer::Deleted,
        AuditAnswer::Unavailable("no answer".into()),
        AuditAnswer::Former(FormerAuditLogs {
            logs: vec![FORMER],
            heads: vec![(FORMER, HeldAuditHeads::default())],
            is_settled: true,
            is_taken: false,
        }),
        AuditAnswer::Unfinished,
        AuditAnswer::HandedOver,
        AuditAnswer::Excerpt("{}".into()),
    ];
    all.into_iter().map(Answer::Audit)
}
