//! Valid messages about scrubs.

use crate::samples::{GENERATION, MEMBER, OBJECT, envelope};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ContentKey, Version};
use keyraft_protocol::{
    Answer, ClientRequest, Damage, DamagedPart, MemberAnswer, MemberRequest, Request, Response, ScrubAnswer,
    ScrubProgress, ScrubReport, ScrubRequest, ScrubStatus,
};

pub fn requests() -> Vec<Request> {
    let name = ContentKey { object: OBJECT, version: Version(1), generation: GENERATION };
    let of_members = [MemberRequest::ScrubStatus, MemberRequest::Envelope(name)].map(Request::Member);
    let of_operators =
        [ScrubRequest::Status, ScrubRequest::Begin { is_background: true }, ScrubRequest::Wait(7)];
    of_operators
        .map(|request| Request::Client(ClientRequest::Scrub(request)))
        .into_iter()
        .chain(of_members)
        .collect()
}

pub fn responses() -> Vec<Response> {
    let damage =
        |part| Damage { part, label: Some("ca".into()), problem: "what".into(), outcome: "how".into() };
    let progress = ScrubProgress { done: 3, total: 9 };
    let status = ScrubStatus {
        finished: Some(UnixMillis(7)),
        running: Some(progress),
        interrupted: Some("why".into()),
        repaired: 2,
        unrepaired: 1,
        example: Some(damage(DamagedPart::File)),
    };
    let report = ScrubReport {
        envelopes: 9,
        repaired: vec![damage(DamagedPart::TokenCopy(OBJECT))],
        unrepaired: vec![damage(DamagedPart::Envelope(OBJECT))],
        ..ScrubReport::default()
    };
    let to_operators = [
        ScrubAnswer::Status(vec![(MEMBER, Some(status.clone())), (MEMBER, None)]),
        ScrubAnswer::Begun(7),
        ScrubAnswer::Running(progress),
        ScrubAnswer::Ended(report.into()),
    ];
    let to_members = [MemberAnswer::ScrubStatus(status.into()), MemberAnswer::Envelope(Some(envelope()))];
    let to_operators = to_operators.map(|answer| Response::Client(Answer::Scrub(answer)));
    to_operators.into_iter().chain(to_members.map(Response::Member)).collect()
}
