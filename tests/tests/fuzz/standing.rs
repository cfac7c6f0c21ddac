//! Samples of the messages about the histories of members.

use crate::samples::{MEMBER, OBJECT};
use keyraft_core::domain::{
    ClientId, ClientRole, ConflictReport, ConflictingObject, Generation, HistoryDigest, LeaveReason,
    LogIndex, Name, ObjectClass, ObjectDifference, Permission, Position, Principal, RequestId, Role,
};
use keyraft_protocol::{
    Answer, ClientRequest, ConflictAnswer, ConflictRequest, MemberAnswer, MemberRequest, RaftCall, Request,
    Response, Standing,
};
use keyraft_state::Command;

const POSITION: Position =
    Position { index: LogIndex(9), digests: Some((HistoryDigest([1; 16]), HistoryDigest([2; 16]))) };

pub fn requests() -> [Request; 6] {
    [
        Request::Client(ClientRequest::Standing),
        Request::Client(ClientRequest::ConflictReport),
        Request::Member(MemberRequest::Raft { call: RaftCall::Compared, body: vec![1; 20] }),
        Request::Member(MemberRequest::Conflict(ConflictRequest::State { next: Some((LogIndex(9), 7)) })),
        Request::Member(MemberRequest::Conflict(ConflictRequest::Labels(vec![OBJECT]))),
        Request::Member(MemberRequest::Conflict(ConflictRequest::Compare {
            position: POSITION,
            origin: HistoryDigest([3; 16]),
        })),
    ]
}

pub fn responses() -> [Response; 5] {
    let name = || "web".parse::<Name>().expect("a name");
    let object = |difference| ConflictingObject {
        difference,
        object: OBJECT,
        class: ObjectClass::SecretKey,
        partition: name(),
        label: Some("ca".into()),
    };
    let report = ConflictReport {
        objects: [ObjectDifference::Created, ObjectDifference::Deleted, ObjectDifference::Changed]
            .map(object)
            .into(),
        permissions: vec![
            Permission::Member(MEMBER),
            Permission::Client(name()),
            Permission::Operator(name()),
            Permission::Grant(Principal::of_application(&name()), name(), ClientRole::User),
            Permission::Pin(name(), Role::User),
        ],
        left_out: 1,
        is_exact: true,
    };
    let members = || vec![MEMBER];
    let standing = Standing {
        unconfirmed: Some("no quorum".into()),
        in_sync: members(),
        conflicts: members(),
        diverged: members(),
    };
    [
        Response::Client(Answer::Standing(standing)),
        Response::Client(Answer::ConflictReport(Some(Box::new(report)))),
        Response::Member(MemberAnswer::Conflict(ConflictAnswer::State { bytes: vec![1; 9], next: None })),
        Response::Member(MemberAnswer::Conflict(ConflictAnswer::Labels(vec![Some("ca".into()), None]))),
        Response::Member(MemberAnswer::Conflict(ConflictAnswer::Compared {
            is_in_conflict: true,
            position: POSITION,
        })),
    ]
}

pub fn commands() -> [Command; 8] {
    use keyraft_core::domain::{Fingerprint, LabelDigest, ObjectId, PartitionId};
    let labels = vec![(LabelDigest(Fingerprint([6; 32])), ObjectId(7))];
    [
        Command::RetireLabels(keyraft_state::Author::operator(PartitionId::DEFAULT), labels),
        Command::EndMembership { member: MEMBER, has_stopped: true, join_secret: Some([7; 4]) },
        Command::ConfirmRevocations { members: [MEMBER].into(), up_to: LogIndex(7) },
        Command::SetWeight { member: MEMBER, weight: 7 }.once(Some(keyraft_state::RequestContext {
            id: RequestId { client: ClientId { born: LogIndex(1), nonce: 2 }, sequence: 1 },
            watermark: 0,
            parameters: [7; 16],
            generation: Generation(0),
        })),
        Command::AddClient {
            name: "web".parse().expect("is a name"),
            tls: Fingerprint([5; 32]),
            host_config: None,
        }
        .issued_by(Some(crate::partitions::issuer()), None),
        Command::MarkFormed,
        Command::MarkTerm([7; 16]),
        Command::LeaveInSync { member: MEMBER, reason: LeaveReason::HistoryDiffers },
    ]
}

pub fn health_report_with_callers() -> keyraft_protocol::MemberHealthReport {
    use crate::wire::{activity, health_report};
    use keyraft_protocol::{CallerKind, CallerReport, Deployment, Launcher, MemberHealthReport, Principal};
    let launcher = Launcher::Kubernetes { pod: "keyraft-0".into(), namespace: Some("keys".into()) };
    let deployment =
        Deployment { launcher, config: "/c".into(), socket: "/s".into(), has_backup_timer: true };
    let (client, kind, activity) = (Principal::of_user(33), CallerKind::SocketUser, activity().clients.pop());
    let callers = Some(vec![CallerReport { client, kind, is_removed: false, connections: 2, activity }]);
    MemberHealthReport {
        is_starting: true,
        is_refused: true,
        deployment: Some(deployment),
        callers,
        ..health_report()
    }
}
