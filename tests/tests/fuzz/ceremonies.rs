//! Samples of the messages and commands of locked groups.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::*;
use keyraft_protocol::*;
use keyraft_state::{
    AnswerId, Ceremony, Command, Installation, LockChange, RecoveryChange, RecoveryInstallation,
    RotationChange, Smk, TaggedSmk,
};

const ID: CeremonyId = CeremonyId([3; 8]);
const MEMBER: MemberId = MemberId(1);
const KEY: Fingerprint = Fingerprint([7; 32]);
const PURPOSE: CeremonyPurpose = CeremonyPurpose::Rotate;
const AT: UnixMillis = UnixMillis(9);

fn smk() -> LockedSmk {
    LockedSmk::new(vec![1; 40], vec![2; 32])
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
        recovery: RecoveryCopy { recipient: vec![1], smk: vec![2], envelope_key: vec![3], tag: [4; 32] }
            .into(),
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

fn copy() -> (Box<CopyRecipient>, Box<CopyRequest>) {
    let CeremonyRequest { group, recovery, mut receivers, .. } = answer().request;
    let (target, receiver) =
        (CopyCeremony { group, is_locked: true, id: ID, expires: AT }, receivers.remove(0));
    let recipient = CopyRecipient { target, receiver: receiver.clone(), proofs: vec![[5; 32]] };
    let objects = vec![CopiedObject { class: ObjectClass::Certificate, algorithm: None, label: vec![b'x'] }];
    let partition = "ca".parse().expect("is a name");
    let summary = CopySummary { source: group, target, receiver, objects, partition, protected: true };
    let objects = Envelope { nonce: [7; 12], sealed: vec![3; 32] };
    (recipient.into(), CopyRequest { summary, recovery: recovery.copies, objects }.into())
}

fn copy_steps() -> [KeyCopyRequest; 4] {
    let (recipient, request) = copy();
    let partition = request.summary.partition.clone();
    let answer = Box::new(CopyAnswer { summary: request.summary, objects: request.objects });
    let client = ClientId { born: LogIndex(1), nonce: 2 };
    let change = Change { request: RequestId { client, sequence: 3 }, watermark: 1 };
    [
        KeyCopyRequest::PrepareLocked,
        KeyCopyRequest::ExportLocked {
            change,
            recipient,
            objects: vec![ObjectId(4)],
            partition,
            protected: true,
        },
        KeyCopyRequest::ReceiveLocked(answer.clone(), Generation(2)),
        KeyCopyRequest::ImportLocked { change, answer, part: 1, partition: PartitionId(2) },
    ]
}

pub fn requests(info: MemberInfo) -> Vec<Request> {
    let begin = BeginCeremony { without: [MEMBER].into(), accept: ["a".into()].into(), ..PURPOSE.into() };
    let of_operators = [
        LockRequest::Status,
        LockRequest::Begin(begin.clone()),
        LockRequest::Apply(answer()),
        LockRequest::Cancel,
        LockRequest::AcceptToken("a".into()),
        LockRequest::SetRecoveryKeys(Box::new(keyraft_protocol::SetRecoveryKeys {
            before: vec![vec![1]],
            after: vec![vec![2]],
            ceremony: Some(begin),
        })),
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
        CeremonyStep::Erased(keyraft_core::domain::LogIndex(9)),
    ];
    let join = ProvenJoin { kind: JoinKind::NewToken(MEMBER), info: Box::new(info) };
    let mut requests = vec![
        Request::Join(JoinRequest::Prove { proof: vec![1; 33], token: Some(report().into()) }),
        Request::Member(MemberRequest::CommitJoin(join, Some(report().into()))),
    ];
    requests.extend(of_operators.map(|request| Request::Client(ClientRequest::Lock(request))));
    requests.extend(steps.map(|step| Request::Member(MemberRequest::Ceremony(step.into()))));
    requests.extend(copy_steps().map(|step| Request::Client(ClientRequest::KeyCopy(step.into()))));
    requests.push(Request::Client(typed::locked_smk(Generation(2)).request));
    requests
}

pub fn responses() -> Vec<Response> {
    let reply = CeremonyReply {
        ceremony: Some(ID),
        transport_key: Some(vec![5; 32]),
        oaep_sha256: true,
        opened: vec![smk().id()],
        rotation_failure: Some("the token fails".into()),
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
    responses.push(Response::Join(JoinAnswer::Challenge { challenge: vec![1; 50], is_locked: true }));
    let copies = [
        KeyCopyAnswer::PreparedLocked(copy().0),
        KeyCopyAnswer::ExportedLocked(copy().1),
        KeyCopyAnswer::Received(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: vec![1; 40] }),
    ];
    responses.extend(copies.map(|answer| Response::Client(Answer::KeyCopy(answer.into()))));
    responses.push(Response::Client(Answer::Backup(BackupAnswer::LockedSmk(Some(smk())))));
    responses
}

pub fn commands() -> Vec<Command> {
    let (locked, answer) = (TaggedSmk { smk: smk(), tag: [1; 32] }, AnswerId { ceremony: ID, hash: KEY });
    let (generation, receivers, without) = (Generation(2), [MEMBER].into(), [MemberId(2)].into());
    let ceremony =
        Ceremony { id: ID, purpose: PURPOSE, generation, receivers, without, life_seconds: 9, expires: AT };
    let smk = Smk { generation, self_blob: vec![1; 40], recovery: Vec::new(), cloning: None };
    let installation = Installation { smk, copies: [].into(), at: AT, reason: RotationReason::Requested };
    let new =
        RecoveryInstallation { earlier: vec![installation.smk.clone()], installation: installation.clone() };
    let earlier = vec![LockedSmk {
        second: Some((KEY, vec![3])),
        later: [(KEY, vec![4])].into(),
        ..locked.smk.clone()
    }];
    let for_new_keys =
        LockChange::InstallForNewKeys { new: new.clone().into(), locked: locked.clone(), answer, earlier };
    let changes = [RecoveryChange::Install(new), RecoveryChange::Begin(ceremony.clone(), vec![vec![2]])];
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
        LockChange::Erased(MEMBER, keyraft_core::domain::LogIndex(9)),
        LockChange::Closed([(MEMBER, ID)].into()),
        for_new_keys,
    ]
    .into_iter()
    .map(|change| Command::Lock(change.into()))
    .chain(changes.map(|change| Command::Rotation(RotationChange::SetRecoveryKeys(change.into()))))
    .collect()
}
