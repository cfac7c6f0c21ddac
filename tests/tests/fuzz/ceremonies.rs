//! Samples of the messages and commands of locked groups.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::*;
use keyraft_protocol::*;
use keyraft_state::{AnswerId, Ceremony, Command, Installation, LockChange, Smk, TaggedSmk};

const ID: CeremonyId = CeremonyId([3; 8]);
const MEMBER: MemberId = MemberId(1);
const KEY: Fingerprint = Fingerprint([7; 32]);
const PURPOSE: CeremonyPurpose = CeremonyPurpose::Rotate;
const AT: UnixMillis = UnixMillis(9);

fn smk() -> LockedSmk {
    LockedSmk { check: vec![1; 40], recovery: vec![2; 32] }
}

fn report() -> TokenReport {
    TokenReport {
        token: KEY,
        ways_out: [WayOut::Copy].into(),
        held: [smk().id()].into(),
        own_slot: [].into(),
    }
}

fn answer() -> Box<CeremonyAnswer> {
    let request = CeremonyRequest {
        id: ID,
        group: GroupId([1; 8]),
        label: "keys".into(),
        purpose: PURPOSE,
        expires: AT,
        recovery: RecoveryCopy { recipient: vec![1], smk: vec![2], envelope_key: vec![3], tag: [4; 32] },
        smks: vec![smk()],
        receivers: vec![Receiver {
            member: MEMBER,
            name: "a".into(),
            transport_key: vec![5; 32],
            oaep_sha256: false,
        }],
        tag: [6; 32],
    };
    Box::new(CeremonyAnswer { request, new: Some(smk()), wrapped: vec![vec![vec![7; 32]; 2]], tag: [8; 32] })
}

pub fn requests(info: MemberInfo) -> Vec<Request> {
    let begin = BeginCeremony { without: [MEMBER].into(), accept: ["a".into()].into(), ..PURPOSE.into() };
    let of_operators = [
        LockRequest::Status,
        LockRequest::Begin(begin),
        LockRequest::Apply(answer()),
        LockRequest::Cancel,
        LockRequest::AcceptToken("a".into()),
    ];
    let steps = [
        CeremonyStep::Show,
        CeremonyStep::Examine,
        CeremonyStep::Prepare(ID),
        CeremonyStep::Check(answer()),
        CeremonyStep::Receive(answer()),
        CeremonyStep::CleanUp,
        CeremonyStep::Report(report()),
        CeremonyStep::RetireTransportKey,
        CeremonyStep::SetTransportKey(vec![5; 32]),
    ];
    let join = ProvenJoin { kind: JoinKind::NewToken(MEMBER), info: Box::new(info) };
    let mut requests = vec![
        Request::Join(JoinRequest::ProveLocked { proof: vec![1; 33], token: report().into() }),
        Request::Member(MemberRequest::CommitLockedJoin(join, report().into())),
    ];
    requests.extend(of_operators.map(|request| Request::Client(ClientRequest::Lock(request))));
    requests.extend(steps.map(|step| Request::Member(MemberRequest::Ceremony(step.into()))));
    requests
}

pub fn responses() -> Vec<Response> {
    let reply = CeremonyReply {
        ceremony: Some(ID),
        transport_key: Some(vec![5; 32]),
        oaep_sha256: true,
        opened: vec![smk().id()],
    };
    let (TokenReport { held, ways_out, .. }, live) = (report(), Some(reply.clone().into()));
    let status = LockStatus {
        smk: Some(smk().id()),
        reasons: vec!["a ceremony runs".into()],
        ceremony: Some(CeremonyStatus {
            id: ID,
            purpose: PURPOSE,
            expires: AT,
            receivers: vec![MEMBER],
            is_applied: true,
        }),
        members: vec![MemberLock {
            member: MEMBER,
            name: "a".into(),
            held,
            ways_out,
            is_accepted: true,
            live,
        }],
        ..LockStatus::default()
    };
    let answers = [
        LockAnswer::Status(Some(status.into())),
        LockAnswer::Begun(answer().request.into()),
        LockAnswer::Applied { repeated: true },
        LockAnswer::Cancelled(Some(ID)),
    ];
    let mut responses = Vec::from(answers.map(|answer| Response::Client(Answer::Lock(answer))));
    responses.push(Response::Member(MemberAnswer::Ceremony(reply)));
    responses.push(Response::Join(JoinAnswer::LockedChallenge { challenge: vec![1; 50] }));
    responses
}

pub fn commands() -> [Command; 9] {
    let (locked, answer) = (TaggedSmk { smk: smk(), tag: [1; 32] }, AnswerId { ceremony: ID, hash: KEY });
    let (generation, receivers, without) = (Generation(2), [MEMBER].into(), [MemberId(2)].into());
    let ceremony =
        Ceremony { id: ID, purpose: PURPOSE, generation, receivers, without, life_seconds: 9, expires: AT };
    let smk = Smk { generation, self_blob: vec![1; 40], recovery: None, cloning: None };
    let installation = Installation { smk, copies: [].into(), at: AT, reason: RotationReason::Requested };
    [
        LockChange::Init(locked.clone(), AT),
        LockChange::Report(MEMBER, report()),
        LockChange::Accept("a".into()),
        LockChange::Begin(ceremony, ["a".into()].into()),
        LockChange::Install { installation: installation.into(), locked, answer: Some(answer) },
        LockChange::Received(answer),
        LockChange::End(ID),
        LockChange::RetireTransportKey(MEMBER),
        LockChange::SetTransportKey(MEMBER, vec![5; 32]),
    ]
    .map(|change| Command::Lock(change.into()))
}
