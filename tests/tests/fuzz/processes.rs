//! Samples of the messages about the processes and addresses of members.

use crate::samples::MEMBER;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex, ObjectId, PartitionId, Version};
use keyraft_protocol::{
    Answer, ClientRequest, FailedLookup, MemberAnswer, MemberProcess, MemberRequest, OwnList, OwnListRequest,
    ProcessReport, ProcessRequest, ProcessVerdict, Request, Response,
};

fn process() -> MemberProcess {
    MemberProcess { id: 7, address: "a:1".into(), machine_address: Some("b:1".into()), is_copy: false }
}

pub fn requests() -> [Request; 16] {
    [
        Request::Process(ProcessRequest::Call(process(), MemberRequest::ReadIndex)),
        Request::Process(ProcessRequest::Identify),
        Request::Process(ProcessRequest::Introduce(process())),
        Request::Client(ClientRequest::SetMemberAddress { member: MEMBER, address: "a:1".into() }),
        Request::Client(ClientRequest::Copies),
        Request::Client(ClientRequest::RemoveMember(MEMBER).with_new_id(LogIndex(7), 7)),
        Request::Client(ClientRequest::AwaitFinality(LogIndex(7))),
        Request::Member(MemberRequest::StoreApplied(LogIndex(7))),
        Request::Member(MemberRequest::Prepare(vec![(
            ContentKey { object: ObjectId(7), version: Version(1), generation: crate::samples::GENERATION },
            Envelope { nonce: [1; 12], sealed: vec![2; 40] },
        )])),
        Request::Member(MemberRequest::ReleaseRecords(LogIndex(7))),
        Request::Member(MemberRequest::CountUses(keyraft_core::domain::UseCounts {
            generations: [(crate::samples::GENERATION, 7)].into(),
            versions: [(crate::samples::OBJECT, 7)].into(),
        })),
        Request::Client(ClientRequest::Slot(
            keyraft_protocol::SlotCall::new(keyraft_protocol::SlotRequest::AwaitMembers).into(),
        )),
        Request::Client(ClientRequest::FailedLookups),
        Request::Member(MemberRequest::FailedLookups),
        Request::Client(ClientRequest::OwnList(OwnListRequest::Clients)),
        Request::Client(ClientRequest::OwnList(OwnListRequest::Objects {
            partition: PartitionId::DEFAULT,
            label: Some("ca".into()),
            after: Some(ObjectId(7)),
        })),
    ]
}

pub fn responses() -> [Response; 8] {
    let report = |verdict| {
        let (addresses, copies) = (vec![(MEMBER, "a:1".into())], vec![(MEMBER, "b:1".into())]);
        let report = ProcessReport { process: process(), verdict: Some(verdict), addresses, copies };
        Response::Member(MemberAnswer::Process(Box::new(report)))
    };
    let lookups =
        || vec![FailedLookup { by: MEMBER, member: MEMBER, address: "a:1".into(), reason: "no".into() }];
    let own = |list| Response::Client(Answer::OwnList(Some((MEMBER, list))));
    [
        Response::Client(Answer::FailedLookups(lookups())),
        Response::Member(MemberAnswer::FailedLookups(lookups())),
        own(OwnList::Objects { objects: vec![ObjectId(7)], more: true }),
        own(OwnList::Clients(Vec::new(), [].into())),
        report(ProcessVerdict::Accepted { reached_at: Some("a:1".into()) }),
        report(ProcessVerdict::Pending),
        report(ProcessVerdict::Copy { original_at: "a:1".into() }),
        Response::Client(Answer::Copies { is_copy: true, findings: vec!["a copy".into()] }),
    ]
}
