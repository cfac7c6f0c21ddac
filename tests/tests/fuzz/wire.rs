//! Data from members, applications and commands.

use crate::run::fuzz;
use crate::samples::{
    GENERATION, MEMBER, OBJECT, bytes, content, envelope, info, mechanisms, reads, request, secret,
    slot_info, status, template, ticket, topology,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AddressChange, AttributeType, AttributeValue, CloningKey, InviteId, LogIndex, LoginMethod, Resource,
    SessionObjectId, UseKind, Version, VirtualAddress, WithoutQuorum,
};
use keyraft_core::domain::{
    Fingerprint, GroupId, HostConfig, ManagementChange, Name, Options, Recipient, Server,
};
use keyraft_core::domain::{ForeignObject, PartitionId};
use keyraft_engine::fuzz_api;
use keyraft_protocol::{
    AddressLeaseRequest, AddressLeases, AddressOffer, AddressState, Answer, ApiError, Callers, Change,
    Channel, ClientProcesses, ClientRequest, CompareAndSet, CopyTarget, CreateMethod, CreatedObject,
    ElectionRank, FailureKind, Fitness, Hello, JoinAnswer, JoinRequest, KeyCopyRequest, KeyRef, LastLease,
    LeaseId, MemberAnswer, MemberHealth, MemberHealthReport, MemberRequest, ObjectReport, ObjectStatus,
    Operation, OperatorCall, Persistence, Principal, QuotaRow, RaftCall, Report, Request, Response, Sealed,
    SeenProcesses, ServiceState, SlotAnswer, SlotCall, SlotReply, SlotRequest, SourceEntry, TokenHealth,
};
use keyraft_protocol::{AuditHead, AuditHeadRequest, AuditHeadUpdate, HeldAuditHeads, JoinKind, ProvenJoin};
use keyraft_protocol::{
    BackupAnswer, BackupId, BackupPage, BackupRequest, ClientRow, GroupSettings, KeyAdoptionAnswer,
    KeyAdoptionRequest, ManagementRequest, NamedMember, RotationAnswer, RotationRequest,
};
use keyraft_protocol::{ClientActivity, CoverageGaps, EventLevel, LoggedEvent, MemberActivity, Percentiles};

fn sealed() -> Sealed {
    Sealed { generation: GENERATION, envelope: envelope() }
}

fn rotation_requests() -> Vec<Request> {
    let recipient = Recipient {
        transport_key: vec![1; 422],
        unlock_key: vec![2; 422],
        cloning_key: Some(CloningKey([[4; 32]; 2])),
        tag: [3; 32],
    };
    let key = content().wrapped.expect("is a key");
    let of_members = [
        RotationRequest::Confirm { generation: GENERATION, recipient },
        RotationRequest::Rewrap { from: GENERATION, to: GENERATION, record: content().record, key },
        RotationRequest::Reseal { name: SessionObjectId([6; 16]), sealed: sealed() },
    ];
    let of_members = of_members.map(|request| Request::Member(MemberRequest::Rotation(Box::new(request))));
    of_members.into_iter().chain([Request::Client(ClientRequest::RotateSmk { after: GENERATION })]).collect()
}

const FOREIGN: ForeignObject = ForeignObject { handle: 12, name: Fingerprint([4; 32]) };

fn session() -> KeyRef {
    KeyRef::Session { name: SessionObjectId([6; 16]), sealed: Some(Box::new(sealed())) }
}

fn create_methods() -> Vec<CreateMethod> {
    let mechanism = mechanisms().swap_remove(2);
    vec![
        CreateMethod::Generate { mechanism: mechanism.clone(), template: template() },
        CreateMethod::GeneratePair { mechanism: mechanism.clone(), public: template(), private: template() },
        CreateMethod::Create { template: template() },
        CreateMethod::Copy { of: session(), template: template() },
        CreateMethod::Unwrap {
            mechanism: mechanism.clone(),
            unwrapping: session(),
            wrapped: vec![1; 40],
            template: template(),
        },
        CreateMethod::Derive {
            mechanism: mechanism.clone(),
            base: KeyRef::Object(OBJECT),
            template: template(),
        },
        CreateMethod::Encapsulate { mechanism: mechanism.clone(), public: session(), template: template() },
        CreateMethod::Decapsulate {
            mechanism,
            private: session(),
            ciphertext: vec![1; 40],
            template: template(),
        },
    ]
}

fn slot_calls() -> Vec<SlotCall> {
    let change = Change { request: request(), watermark: 3 };
    let key = KeyRef::Object(OBJECT);
    let mut requests = vec![
        SlotRequest::Info,
        SlotRequest::Login { role: keyraft_protocol::Role::User, pin: secret(b"1234"), attempt: request() },
        SlotRequest::SetPin { change, old: secret(b"1234"), new: secret(b"5678") },
        SlotRequest::InitToken { change, pin: secret(b"1234") },
        SlotRequest::Find { template: template(), after: Some(OBJECT) },
        SlotRequest::SetAttributes { change, key: key.clone(), attributes: template() },
        SlotRequest::Destroy { change, object: OBJECT },
        SlotRequest::Manage(keyraft_protocol::KeyManagement::Destroy(change, OBJECT)),
        SlotRequest::Wrap { mechanism: mechanisms().swap_remove(3), wrapping: session(), key: key.clone() },
        SlotRequest::Random { bytes: 70_000 },
        SlotRequest::Reseal { name: SessionObjectId([6; 16]), sealed: Box::new(sealed()) },
        SlotRequest::ReadAhead { object: OBJECT, next: vec![OBJECT; 3] },
    ];
    requests.extend(create_methods().into_iter().map(|by| SlotRequest::Create {
        change,
        keep: Persistence::Session,
        by: Box::new(by),
    }));
    requests.extend(mechanisms().into_iter().map(|mechanism| SlotRequest::Use {
        key: key.clone(),
        kind: UseKind::Verify(vec![1; 64]),
        mechanism,
        data: secret(b"data"),
    }));
    requests.extend(crate::samples::stream_steps());
    let call = |request| SlotCall {
        who: Principal("uid:5".into()),
        ticket: Some(ticket()),
        seen: LogIndex(1),
        tries: 1,
        request,
        slot: Default::default(),
        time_left_ms: 20_000,
        members_lost: 1,
        ranked: true,
        process: 7,
    };
    requests.into_iter().map(call).collect()
}

fn slot_replies() -> Vec<SlotReply> {
    let created =
        || CreatedObject { key: session(), record: Some(content().record), warnings: vec!["why".into()] };
    let answers = vec![
        SlotAnswer::Done,
        SlotAnswer::Info(Box::new(slot_info())),
        SlotAnswer::Ticket(ticket()),
        SlotAnswer::Found { objects: vec![OBJECT; 3], more: true },
        SlotAnswer::Record(Box::new(content().record)),
        SlotAnswer::Created(vec![created(), created()]),
        SlotAnswer::Output(secret(&[1; 64])),
        SlotAnswer::Resealed(sealed()),
        SlotAnswer::Stream(crate::samples::STREAM),
        SlotAnswer::SendSealed(SessionObjectId([6; 16])),
        SlotAnswer::Records(vec![(OBJECT, content().record), (OBJECT, content().record)]),
    ];
    answers.into_iter().map(|answer| SlotReply::new(LogIndex(70_000), answer)).collect()
}

/// Requests of clients without a relevant change.
pub fn client_requests() -> Vec<ClientRequest> {
    let mut requests = vec![
        ClientRequest::Status,
        ClientRequest::CompareAndSet(Box::new(CompareAndSet {
            request: request(),
            watermark: 1,
            object: OBJECT,
            attribute: AttributeType::ID,
            expected: Some(AttributeValue::Bytes(vec![1])),
            value: AttributeValue::Bytes(vec![2]),
            time_left_ms: 0,
        })),
        ClientRequest::Operator(Box::new(OperatorCall {
            at: Some(MEMBER).into(),
            seen: LogIndex(70_000),
            request: SlotRequest::Read(OBJECT),
            time_left_ms: 20_000,
        })),
        ClientRequest::Topology {
            application: "web".parse().ok(),
            host_config: "sites".parse().ok(),
            renew: Some(vec![1; 400]),
        },
        ClientRequest::Backup(BackupRequest::Open { prefer_quorum: true }),
        ClientRequest::Management(ManagementRequest::ReadOnlyOperators.into()),
        keyraft_protocol::typed::add_operator(host_config().0, vec![0x30; 300], true).request,
        ClientRequest::RecordBackup(
            keyraft_state::State::default().backup_point(keyraft_core::clock::UnixMillis(5)),
        ),
        ClientRequest::KeyRestore(keyraft_protocol::KeyRestoreRequest::Prepare(vec![OBJECT]).into()),
        ClientRequest::Backup(BackupRequest::Page { id: BackupId { member: MEMBER, nonce: 7 }, from: 300 }),
        ClientRequest::KeyAdoption(KeyAdoptionRequest::List { label: Some("web".into()) }),
        ClientRequest::KeyAdoption(KeyAdoptionRequest::Adopt(FOREIGN, PartitionId::DEFAULT)),
        key_export(),
        ClientRequest::Coverage { after: None },
        ClientRequest::SetPin {
            partition: "ca".parse().expect("is a name"),
            role: keyraft_protocol::Role::User,
            pin: secret(b"1234"),
            keep_old_seconds: 86_400,
        },
        ClientRequest::Callers,
        ClientRequest::FixedMember,
        ClientRequest::DependentApplications,
        ClientRequest::Activity,
        ClientRequest::CoverageGaps,
        ClientRequest::ChangeDomain(keyraft_protocol::DomainChange::Add {
            name: "east".into(),
            secret: keyraft_protocol::SecretBytes(vec![7; 16].into()),
        }),
        ClientRequest::SetWeight { member: MEMBER, weight: 40 },
        ClientRequest::HealthReports,
        ClientRequest::Explain { client: Some("web".into()), last: 20 },
    ];
    requests.extend(keys_into_a_partition());
    requests.extend(slot_calls().into_iter().map(|call| ClientRequest::Slot(Box::new(call))));
    requests.extend(certification_requests());
    requests
}

fn copy_target() -> CopyTarget {
    let (change, token) = (Change { request: request(), watermark: 1 }, CloningKey([[4; 32]; 2]));
    CopyTarget { group: GroupId([1; 8]), change, token, proofs: vec![[5; 32]] }
}

fn certification_requests() -> impl Iterator<Item = ClientRequest> {
    use keyraft_core::domain::{Certification, ClientRole};
    let (id, name) = (Change { request: request(), watermark: 1 }, || host_config().0);
    let add =
        Certification::AddClient { partition: name(), role: ClientRole::User, host_config: Some(name()) };
    let requests = [add, Certification::ReplaceClient { keep_old: true }, Certification::ReplaceOperator]
        .map(|purpose| ManagementRequest::Certify {
            id,
            name: name(),
            signing_request: vec![0x30; 30],
            purpose,
        });
    let revoke = ManagementRequest::Change { id, change: ManagementChange::RevokeOldKeys(name()) };
    requests.into_iter().chain([revoke]).map(|request| ClientRequest::Management(request.into()))
}

fn key_export() -> ClientRequest {
    ClientRequest::KeyCopy(Box::new(KeyCopyRequest::Export { target: copy_target(), objects: vec![OBJECT] }))
}

fn keys_into_a_partition() -> [ClientRequest; 3] {
    let (target, partition) = (copy_target(), PartitionId(2));
    let import = KeyCopyRequest::Import { target, objects: envelope(), partition, protected: true };
    let content = keyraft_core::domain::ContentKey {
        object: OBJECT,
        version: keyraft_state::command::FIRST_VERSION,
        generation: GENERATION,
    };
    [
        ClientRequest::KeyCopy(Box::new(import)),
        ClientRequest::KeyAdoption(KeyAdoptionRequest::Adopt(FOREIGN, partition)),
        ClientRequest::Adopt(
            Box::new(keyraft_protocol::Adoption { request: request(), content, envelope: envelope() }),
            partition,
        ),
    ]
}

fn host_config() -> (Name, HostConfig) {
    let servers = vec![Server::Member(MEMBER), Server::parse_address("lb:1,2,3").expect("an address")];
    ("web".parse().expect("a name"), HostConfig { servers, ..HostConfig::default() })
}

fn management_requests() -> [ClientRequest; 7] {
    let (name, config) = host_config();
    let change = ManagementChange::PutHostConfig { name: name.clone(), config };
    let requests = [
        ManagementRequest::Change { id: Change { request: request(), watermark: 1 }, change },
        ManagementRequest::Settings,
        ManagementRequest::AddOperator { name, signing_request: vec![0x30; 300], is_read_only: false },
        ManagementRequest::Operators,
        ManagementRequest::Quotas,
        ManagementRequest::Change {
            id: Change { request: request(), watermark: 1 },
            change: ManagementChange::SetQuotas { client: None, quotas: [(Resource::Calls, 5)].into() },
        },
        ManagementRequest::Places,
    ];
    requests.map(|request| ClientRequest::Management(Box::new(request)))
}

fn management_answers() -> [Answer; 5] {
    let (name, tls) = (|| host_config().0, Fingerprint([1; 32]));
    let settings = GroupSettings {
        group: GroupId([1; 8]),
        options: Options::default(),
        members: [(
            MEMBER,
            NamedMember { name: "a".into(), address: "a:1".into(), tls: Fingerprint([2; 32]) },
        )]
        .into(),
        host_configs: [host_config()].into(),
        bindings: [(name(), name())].into(),
    };
    [
        Answer::Settings(Box::new(settings)),
        Answer::Operators(vec![(name(), tls)]),
        Answer::Clients(vec![ClientRow {
            name: name(),
            tls,
            host_config: Some(name()),
            login: LoginMethod::Pin,
        }]),
        Answer::Quotas(vec![QuotaRow {
            client: Some(Default::default()),
            quotas: [(Resource::Bytes, 5)].into(),
        }]),
        Answer::Places(Box::new(keyraft_core::domain::Places {
            former: vec![(MEMBER, "a".into())],
            host_configs: [host_config()].into(),
            orders: [(address().ip, vec![MEMBER])].into(),
            weights: [(MEMBER, 40)].into(),
        })),
    ]
}

pub fn requests() -> Vec<Request> {
    let report = ObjectReport {
        object: OBJECT,
        version: Version(1),
        status: ObjectStatus::Refused("the token is full".into()),
    };
    let join = || JoinRequest::Open {
        invite: Some(InviteId([1; 8])),
        proof: vec![1; 64],
        info: Box::new(info()),
        signing_request: vec![0x30; 300],
        hello: vec![1; 500],
    };
    let members = [
        MemberRequest::Raft { call: RaftCall::Append, body: vec![1; 100] },
        MemberRequest::Report(Report {
            reached: LogIndex(9),
            objects: vec![report; 2],
            token: TokenHealth::Failed("removed".into()),
            fitness: Fitness {
                uptime_ms: 9,
                disk_healthy: true,
                ports: 2,
                stepped_down: Some(3),
                chosen: None,
            },
            stuck: true,
        }),
        MemberRequest::SelectedAsPrimary(4),
        MemberRequest::ServiceState,
        MemberRequest::Callers,
        MemberRequest::DependentApplications,
        MemberRequest::Certificates,
        MemberRequest::Activity,
        MemberRequest::CommitJoin(ProvenJoin { kind: JoinKind::NewToken(MEMBER), info: info().into() }, None),
        MemberRequest::AuditHead(AuditHeadRequest::Store(AuditHeadUpdate {
            previous: Some(AUDIT_HEAD),
            continues: true,
            head: AUDIT_HEAD,
        })),
        MemberRequest::Forward(Box::new(ClientRequest::AuditHeads(MEMBER))),
        MemberRequest::Relay(Box::new(slot_calls().swap_remove(0))),
        MemberRequest::Delegate(Box::new(slot_calls().swap_remove(0))),
        MemberRequest::Sources(vec![(
            [1; 4],
            vec![SourceEntry { process: [2; 4], member: MEMBER, age: 400, idle: 3 }; 2],
        )]),
        MemberRequest::AddressLeases(AddressLeaseRequest {
            term: 4,
            offers: vec![AddressOffer { ip: address().ip, is_ready: true, lease: LastLease::Valid(LEASE) }],
        }),
        MemberRequest::Forward(Box::new(ClientRequest::ChangeAddress(AddressChange::Add(address())))),
        MemberRequest::ReadIndex,
        MemberRequest::Forward(Box::new(ClientRequest::Clients)),
        MemberRequest::Announce(Box::new(info())),
        MemberRequest::RejoinWithNewToken(Box::new(join())),
        MemberRequest::HealthReport,
        MemberRequest::Operations { client: Some("web".into()), last: 20 },
        MemberRequest::Roster,
    ];
    let mut requests: Vec<Request> = client_requests().into_iter().map(Request::Client).collect();
    requests.extend(management_requests().map(Request::Client));
    requests.extend(members.map(Request::Member));
    requests.extend(rotation_requests());
    requests.extend(crate::processes::requests());
    requests.extend(crate::standing::requests());
    requests.extend(crate::joining::requests());
    requests.extend(crate::partitions::requests().into_iter().map(Request::Client));
    requests.extend(crate::access_tokens::requests().map(Request::Client));
    requests.extend(crate::audit::requests().map(Request::Client));
    requests.extend(crate::certificates::requests().map(Request::Client));
    requests.extend(crate::ceremonies::requests(info()));
    requests.extend(crate::scrubs::requests());
    requests.extend(crate::numbered::requests());
    requests.extend(crate::approvals::requests());
    requests.extend(crate::values::requests());
    requests.extend([join(), JoinRequest::Prove { proof: vec![1; 33], token: None }].map(Request::Join));
    requests
}

const AUDIT_HEAD: AuditHead = AuditHead { kept_from: 1, seq: 9, hash: [7; 32] };
const LEASE: LeaseId = LeaseId { term: 4, sequence: 9 };

fn address() -> VirtualAddress {
    VirtualAddress {
        ip: [192, 0, 2, 10].into(),
        prefix: 24,
        interface: "eth0".into(),
        order: vec![MEMBER],
        preempt: true,
        without_quorum: WithoutQuorum::Take,
    }
}

pub fn health_report() -> MemberHealthReport {
    MemberHealthReport {
        refuses: Some("not in sync".into()),
        serves: false,
        token: TokenHealth::Failed("removed".into()),
        reached: LogIndex(9),
        reconcile_failures: 1,
        rate: 12.5,
        pending: 3,
        audit_problem: Some("its disk is full".into()),
        addresses: vec![(address().ip, AddressState::Unable("eth0 is down".into()))],
        started: UnixMillis(5),
        last_contacts: vec![(MEMBER, 300)],
        clock: UnixMillis(6),
        cannot_hold_keys: true,
        full_disk: None,
        postponed_erasure: None,
        is_starting: false,
        is_refused: false,
        deployment: None,
        callers: None,
        join_secret: None,
    }
}

fn operation() -> Operation {
    Operation {
        at: UnixMillis(7),
        client: "client:web".into(),
        kind: "sign".into(),
        mechanism: Some(0x1041),
        object: Some(OBJECT),
        received_by: MEMBER,
        by: MEMBER,
        tries: 1,
        micros: 250,
        code: 0xA0,
        reason: "the PIN is wrong".into(),
    }
}

pub fn responses() -> Vec<Response> {
    let mut answers = vec![
        Answer::Status(Box::new(status())),
        Answer::Certified { certificate: vec![1; 20], topology: Box::new(topology()) },
        Answer::Addresses(vec![address()]),
        Answer::Backup(BackupAnswer::Restored(vec![OBJECT])),
        Answer::Backup(BackupAnswer::Page(BackupPage { bytes: vec![1; 20], next: Some(300) })),
        Answer::KeyAdoption(KeyAdoptionAnswer::Listed(vec![FOREIGN])),
        Answer::Invitation("kr1-abc".into()),
        Answer::Findings(vec!["one".into(), "two".into()]),
        Answer::Callers(Callers {
            clients: vec![ClientProcesses {
                client: Principal("client:web".into()),
                processes: vec![(MEMBER, 14)],
                host_config: "web".parse().ok(),
            }],
            host_configs: Vec::new(),
        }),
        Answer::ComparedAndSet(true),
        Answer::DependentApplications(vec![keyraft_protocol::DependentApplication {
            client: Principal("client:web".into()),
            member: MEMBER,
            why: keyraft_protocol::Dependence::FixedList,
        }]),
        Answer::Activity(vec![(MEMBER, Some(activity())), (MEMBER, None)]),
        Answer::CoverageGaps(CoverageGaps { rows: Vec::new(), total: 70, silent: vec![MEMBER] }),
        Answer::AuditHeads(vec![(
            MEMBER,
            Ok(HeldAuditHeads { latest: Some(AUDIT_HEAD), abandoned: vec![AUDIT_HEAD] }),
        )]),
        Answer::HealthReports(vec![MemberHealth {
            member: MEMBER,
            report: Some(health_report()),
            since: UnixMillis(7),
        }]),
        Answer::Operations { rows: vec![operation(); 2], silent: vec![MEMBER] },
    ];
    let reply = SlotReply::new(LogIndex(1), SlotAnswer::Output(secret(&[1; 64])));
    answers.push(Answer::Operator { by: MEMBER, reply: Box::new(reply) });
    answers.extend(management_answers());
    answers.extend(crate::partitions::answers());
    answers.extend(crate::access_tokens::answers());
    answers.extend(crate::audit::answers());
    answers.extend(crate::certificates::answers());
    answers.extend(slot_replies().into_iter().map(|reply| Answer::Slot(Box::new(reply))));
    let mut responses: Vec<Response> = answers.into_iter().map(Response::Client).collect();
    responses.extend([
        Response::Member(MemberAnswer::Raft(vec![1; 40])),
        Response::Member(MemberAnswer::Activity(Box::new(activity()))),
        Response::Member(MemberAnswer::ServiceState(ServiceState::Waiting(ElectionRank {
            standby: false,
            position: 1,
            priority: 128,
            member: MEMBER,
        }))),
        Response::Member(MemberAnswer::SourcesStored { started: UnixMillis(5) }),
        Response::Member(MemberAnswer::Callers(vec![SeenProcesses {
            client: Principal("uid:0".into()),
            processes: vec![(7, 300)],
        }])),
        Response::Member(MemberAnswer::AddressLeases(AddressLeases {
            id: LEASE,
            granted: vec![address().ip],
            is_successor: true,
        })),
        Response::Member(MemberAnswer::Rotation(RotationAnswer::Resealed(sealed()))),
        Response::Member(MemberAnswer::Prepared(vec![OBJECT])),
        Response::Member(MemberAnswer::Failures(vec![(OBJECT, "full".into(), 3)])),
        Response::Member(MemberAnswer::HealthReport(Box::new(health_report()))),
        Response::Member(MemberAnswer::HealthReport(Box::new(crate::standing::health_report_with_callers()))),
        Response::Member(MemberAnswer::Operations(vec![operation(); 2])),
        Response::Join(JoinAnswer::Challenge { challenge: vec![1; 500], is_locked: false }),
        Response::Failed(ApiError::new(FailureKind::Refused, "a reason")),
    ]);
    responses.extend(crate::processes::responses());
    responses.extend(crate::standing::responses());
    responses.extend(crate::joining::responses());
    responses.extend(crate::ceremonies::responses());
    responses.extend(crate::scrubs::responses());
    responses.extend(crate::numbered::responses());
    responses.extend(crate::approvals::responses());
    responses.extend(crate::values::responses());
    responses
}

pub fn activity() -> MemberActivity {
    let (at, last_errors) = (UnixMillis(7), vec![operation()]);
    let (code, message, fields) = ("KR1003".into(), "no primary".into(), "term=4".into());
    MemberActivity {
        uses: Some(Percentiles { median_micros: 300, p99_micros: 9_000 }),
        changes: None,
        executed_by: vec![(MEMBER, 12)],
        clients: vec![ClientActivity {
            client: "uid:0".into(),
            operations: 9,
            errors: 1,
            last_seen: at,
            last_errors,
        }],
        events: vec![LoggedEvent { at, code, level: EventLevel::Warning, message, fields }],
    }
}

pub fn hellos() -> Vec<Hello> {
    let member = Hello { member: Some(MEMBER), channel: Channel::Bulk, ..Hello::anonymous() };
    vec![Hello::anonymous(), Hello::application(), member]
}

/// The variants of `RequestFrame` and `ResponseFrame` that are tested. The tests of the frames check these bytes.
const HELLO: u32 = 0;
const PING: u32 = 1;
const REQUEST: u32 = 2;
const RESPONSE: u32 = 3;

/// The body of a frame with a hello.
pub fn hello_body(hello: &Hello) -> Vec<u8> {
    bytes(&(0u64, HELLO, hello))
}

/// The body of a frame with a request.
pub fn request_body(request: &ClientRequest) -> Vec<u8> {
    const CLIENT: u32 = 1;
    bytes(&(300u64, REQUEST, CLIENT, request))
}

#[test]
fn request_frames() {
    let mut seeds: Vec<_> = requests().iter().map(|request| bytes(&(7u64, REQUEST, request))).collect();
    seeds.extend(hellos().iter().map(hello_body));
    seeds.push(bytes(&(0u64, PING)));
    fuzz(seeds, fuzz_api::request_frame);
}

#[test]
fn response_frames() {
    let seeds = responses().iter().map(|response| bytes(&(7u64, RESPONSE, response))).collect();
    fuzz(seeds, fuzz_api::response_frame);
}

#[test]
fn requests_and_responses() {
    let mut seeds: Vec<_> = requests().iter().map(bytes).collect();
    seeds.extend(responses().iter().map(bytes));
    fuzz(seeds, |bytes| reads::<Request>(bytes) | reads::<Response>(bytes));
}

#[test]
fn application_calls() {
    let mut seeds: Vec<_> = slot_calls().iter().map(bytes).collect();
    seeds.extend(slot_replies().iter().map(bytes));
    seeds.extend(hellos().iter().map(bytes));
    fuzz(seeds, |bytes| reads::<SlotCall>(bytes) | reads::<SlotReply>(bytes) | reads::<Hello>(bytes));
}
