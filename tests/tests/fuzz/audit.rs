//! Samples of the messages that read audit logs, or add to their records.

use crate::samples::{GENERATION, MEMBER, OBJECT, envelope, request};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{GroupId, LogIndex, PartitionId};
use keyraft_protocol::{
    Answer, AuditAnswer, AuditFileName, AuditListing, AuditRequest, BackupSummary, Change, ClientRequest,
    KeyRestoreRequest, RecordedUses, RestoreSource,
};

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
    ];
    all.into_iter().map(Answer::Audit)
}
