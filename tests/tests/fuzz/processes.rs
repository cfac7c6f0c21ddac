//! Samples of the messages about the processes and addresses of members.

use crate::samples::MEMBER;
use keyraft_protocol::{
    Answer, ClientRequest, MemberAnswer, MemberProcess, MemberRequest, ProcessReport, ProcessRequest,
    ProcessVerdict, Request, Response,
};

fn process() -> MemberProcess {
    MemberProcess { id: 7, address: "a:1".into(), machine_address: Some("b:1".into()), is_copy: false }
}

pub fn requests() -> [Request; 5] {
    [
        Request::Process(ProcessRequest::Call(process(), MemberRequest::ReadIndex)),
        Request::Process(ProcessRequest::Identify),
        Request::Process(ProcessRequest::Introduce(process())),
        Request::Client(ClientRequest::SetMemberAddress { member: MEMBER, address: "a:1".into() }),
        Request::Client(ClientRequest::Copies),
    ]
}

pub fn responses() -> [Response; 4] {
    let report = |verdict| {
        let (addresses, copies) = (vec![(MEMBER, "a:1".into())], vec![(MEMBER, "b:1".into())]);
        let report = ProcessReport { process: process(), verdict: Some(verdict), addresses, copies };
        Response::Member(MemberAnswer::Process(Box::new(report)))
    };
    [
        report(ProcessVerdict::Accepted { reached_at: Some("a:1".into()) }),
        report(ProcessVerdict::Pending),
        report(ProcessVerdict::Copy { original_at: "a:1".into() }),
        Response::Client(Answer::Copies { is_copy: true, findings: vec!["a copy".into()] }),
    ]
}
