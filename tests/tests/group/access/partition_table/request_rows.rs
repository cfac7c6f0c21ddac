//! The table of all requests. The calls to a slot have their own.

use super::rows::Expected::{self, Code, Forbidden, Invalid, Yes};
use super::rows::{rows, within};
use super::setup::{CA, Setup, UNUSED_HANDLE, name, secret};
use cryptoki_sys::*;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ManagementChange as C, PartitionChange as P, *};
use keyraft_protocol::{
    Adoption, BackupId, BackupRequest as B, CertificateSource, ClientRequest as R, CompareAndSet, CopyAnswer,
    CopyCeremony, CopyRecipient, CopySummary, CopyTarget, DomainChange, Enrollment, EnrollmentPurpose,
    JoinRequest, KeyAdoptionRequest, KeyCopyRequest, KeyRestoreRequest, KmipAuthorityRequest as K,
    LockRequest as L, ManagementRequest as M, MemberRequest, OperatorCall, ProcessRequest, Request, SlotCall,
    SlotRequest,
};

/// An application with any role or none, a user of the socket, a read-only operator, an operator, and root.
type Row = [Expected; 5];

const NOBODY: Row = [Forbidden; 5];
const CERTIFICATES: Row = [Yes, Forbidden, Yes, Yes, Yes];
const LISTS: Row = [Forbidden, Forbidden, Yes, Yes, Yes];
const MANAGES: Row = operators(Yes);
const TRIES: Row = operators(Invalid);
const ROOT_TRIES: Row = [Forbidden, Forbidden, Forbidden, Forbidden, Invalid];

const fn operators(result: Expected) -> Row {
    [Forbidden, Forbidden, Forbidden, result, result]
}

fn ceremony_answer() -> keyraft_protocol::CeremonyAnswer {
    let request = keyraft_protocol::CeremonyRequest {
        id: CeremonyId([0; 8]),
        group: GroupId([0; 8]),
        label: String::new(),
        purpose: CeremonyPurpose::Deliver,
        expires: UnixMillis(0),
        recovery: RecoveryCopy { recipient: vec![1], smk: vec![1], envelope_key: vec![1], tag: [0; 32] }
            .into(),
        smks: Vec::new(),
        receivers: Vec::new(),
        tag: [0; 32],
    };
    keyraft_protocol::CeremonyAnswer { request, new: None, wrapped: Vec::new(), tag: [0; 32] }
}

fn envelope() -> Envelope {
    Envelope { nonce: [0; 12], sealed: vec![0; 32] }
}

pub fn requests(setup: &Setup) -> Vec<(Request, Row)> {
    rows! { Request:
        Request::Client(_) => within(client_requests(setup), Request::Client);
        Request::Member(_) => [
            (Request::Member(MemberRequest::Forward(R::Status.into())), NOBODY),
            (Request::Member(MemberRequest::Relay(SlotCall::new(SlotRequest::Info).into())), NOBODY),
        ];
        Request::Process(_) => [(Request::Process(ProcessRequest::Identify), NOBODY)];
        Request::Join(_) => [(Request::Join(JoinRequest::Prove { proof: vec![0; 32], token: None }), NOBODY)];
    }
}

fn client_requests(setup: &Setup) -> Vec<(R, Row)> {
    let (member, object, role, none) = (MemberId(99), UNUSED_HANDLE, Role::User, || name("none"));
    let content = ContentKey { object, version: Version(1), generation: setup.status.smk.current };
    let adoption = || Box::new(Adoption { request: setup.change().request, content, envelope: envelope() });
    let compare = CompareAndSet {
        request: setup.change().request,
        watermark: 1,
        object,
        attribute: AttributeType::ID,
        expected: None,
        value: AttributeValue::Bytes(vec![1]),
        time_left_ms: 0,
    };
    let call =
        OperatorCall { at: None.into(), seen: LogIndex(0), request: SlotRequest::Info, time_left_ms: 0 };
    let point = keyraft_state::State::default().backup_point(UnixMillis(5));
    rows! { R:
        R::Slot(_) => [(R::Slot(SlotCall::new(SlotRequest::Partitions).into()), [Yes, Yes, Forbidden, Yes, Yes])];
        R::Operator(_) => [(R::Operator(call.into()), LISTS)];
        R::Status => [(R::Status, [Yes; 5])];
        R::Standing => [(R::Standing, [Yes; 5])];
        R::ConflictReport => [(R::ConflictReport, LISTS)];
        R::Topology { .. } => [(R::Topology { application: None, host_config: None, renew: None }, CERTIFICATES)];
        R::FixedMember => [(R::FixedMember, CERTIFICATES)];
        R::StatusAtReadIndex => [(R::StatusAtReadIndex, LISTS)];
        R::Coverage { .. } => [(R::Coverage { after: None }, LISTS)];
        R::CoverageGaps => [(R::CoverageGaps, LISTS)];
        R::FindObjects(_) => [
            (R::FindObjects(keyraft_protocol::ObjectQuery::Gaps), LISTS),
            (R::FindObjects(keyraft_protocol::ObjectQuery::Named { text: String::new(), partition: None }), LISTS),
        ];
        R::Check => [(R::Check, LISTS)];
        R::Scrub(_) => [
            (R::Scrub(keyraft_protocol::ScrubRequest::Status), LISTS),
            (R::Scrub(keyraft_protocol::ScrubRequest::Begin { is_background: true }), MANAGES),
            (R::Scrub(keyraft_protocol::ScrubRequest::Wait(0)), TRIES)
        ];
        R::Clients => [(R::Clients, LISTS)];
        R::HealthReports => [(R::HealthReports, LISTS)];
        R::Explain { .. } => [(R::Explain { client: None, last: 1 }, LISTS)];
        R::Dependencies => [(R::Dependencies, LISTS)];
        R::Callers => [(R::Callers, LISTS)];
        R::Addresses => [(R::Addresses, LISTS)];
        R::Audit(_) => [(R::Audit(keyraft_protocol::AuditRequest::Files(setup.status.answered_by)), LISTS)];
        R::AuditHeads(_) => [(R::AuditHeads(setup.status.answered_by), LISTS)];
        R::Activity => [(R::Activity, LISTS)];
        R::Copies => [(R::Copies, LISTS)];
        R::OwnList(_) => [(R::OwnList(keyraft_protocol::OwnListRequest::Clients), LISTS)];
        R::FailedLookups => [(R::FailedLookups, LISTS)];
        R::Certificates => [(R::Certificates, LISTS)];
        R::Lock(_) => [
            (R::Lock(L::Status), LISTS),
            (R::Lock(L::Begin(CeremonyPurpose::Rotate.into())), TRIES),
            (R::Lock(L::Apply(ceremony_answer().into())), TRIES),
            (set_recovery_keys(None), ROOT_TRIES),
            (set_recovery_keys(Some(CeremonyPurpose::Rotate.into())), TRIES),
            (R::Lock(L::Cancel), MANAGES),
            (R::Lock(L::AcceptToken("later".into())), MANAGES)
        ];
        R::KmipAuthority(_) => [
            (R::KmipAuthority(K::Show), LISTS),
            (R::KmipAuthority(K::Create), MANAGES),
            (R::KmipAuthority(K::Activate(Fingerprint([0; 32]))), TRIES)
        ];
        R::DependentApplications => [(R::DependentApplications, LISTS)];
        R::OpenItems => [(R::OpenItems, LISTS)];
        R::Synchronize => [(R::Synchronize, MANAGES)];
        R::Recover => [(R::Recover, MANAGES)];
        R::Invite { .. } =>
            [ServingRole::Active, ServingRole::Standby].map(|serving_role| (R::Invite { life_seconds: 60, serving_role }, MANAGES));
        R::SetOption(_) => [(R::SetOption(GroupOption::AuditUses(false)), MANAGES)];
        R::RotateSmk { .. } => [(R::RotateSmk { after: Generation(0) }, MANAGES)];
        R::Once(..) => [(R::RemoveMember(member).with_new_id(setup.status.applied, u64::MAX), TRIES)];
        R::Issued(..) =>
            [(R::Issued(KeyIssuer { who: Principal::of_user(0), was_limited: false }, None, R::Clients.into()), NOBODY)];
        R::AwaitFinality(_) => [(R::AwaitFinality(setup.status.applied), LISTS)];
        R::RemoveMember(_) => [(R::RemoveMember(member), TRIES)];
        R::RecoverMember(_) => [(R::RecoverMember(member), TRIES)];
        R::StepDown { .. } => [(R::StepDown { to: Some(member) }, TRIES)];
        R::SetServingRole { .. } => [(R::SetServingRole { member, serving_role: ServingRole::Active }, TRIES)];
        R::SetPriority { .. } => [(R::SetPriority { member, priority: 1 }, TRIES)];
        R::SetWeight { .. } => [(R::SetWeight { member, weight: 1 }, TRIES)];
        R::SetMemberAddress { .. } => [(R::SetMemberAddress { member, address: String::new() }, TRIES)];
        R::ChangeAddress(_) => [(R::ChangeAddress(AddressChange::Remove([127, 0, 0, 9].into())), TRIES)];
        R::SetPin { .. } => [
            (R::set_default_pin(role, secret(keyraft_tests::clients::PIN)), MANAGES),
            (R::SetPin { partition: none(), role, pin: secret("another-pin"), keep_old_seconds: 0 }, TRIES)
        ];
        R::AddClient { .. } => [(R::AddClient { name: none(), signing_request: vec![], host_config: None }, TRIES)];
        R::RemoveClient(_) => [(R::RemoveClient(none()), TRIES)];
        R::CompareAndSet(_) => [(R::CompareAndSet(compare.into()), operators(Code(CKR_OBJECT_HANDLE_INVALID)))];
        R::Adopt(..) => [PartitionId::DEFAULT, CA].map(|partition| (R::Adopt(adoption(), partition), NOBODY));
        R::RecordBackup(_) => [(R::RecordBackup(point), MANAGES)];
        R::ChangeDomain(DomainChange::Add { .. }) =>
            [(R::ChangeDomain(DomainChange::Add { name: String::new(), secret: secret("") }), ROOT_TRIES)];
        R::ChangeDomain(DomainChange::Remove(_)) =>
            [(R::ChangeDomain(DomainChange::Remove("none".into())), ROOT_TRIES)];
        R::Approval(_) => within(approvals(), |call| R::Approval(call.into()));
        R::Tokens(_) => within(tokens(), R::from);
        R::Management(_) => within(management(setup), |request| R::Management(request.into()));
        R::Backup(_) => within(backups(setup), R::Backup);
        R::KeyRestore(_) => within(key_restores(setup), |step| R::KeyRestore(step.into()));
        R::KeyCopy(_) => within(key_copies(setup), |step| R::KeyCopy(step.into()));
        R::KeyAdoption(_) => within(key_adoptions(), R::KeyAdoption);
    }
}

fn approvals() -> Vec<(keyraft_protocol::ApprovalCall, Row)> {
    use keyraft_protocol::ApprovalCall as A;
    let (id, who, tries) =
        (ApprovalId(9), Principal::operator, [Forbidden, Forbidden, Invalid, Invalid, Invalid]);
    rows! { A:
        A::Rules => [(A::Rules, LISTS)];
        A::After(_) => [(A::After(id), LISTS)];
        A::Approve(..) => [(A::Approve(id, Approval { public_key: vec![1], signature: vec![1] }), tries)];
        A::Cancel(..) => [(A::Cancel(id, who()), tries)];
        A::CheckRemoval(_) => [(A::CheckRemoval(MemberId(99)), MANAGES)];
        A::Propose(_) => [(A::Propose(ApprovalChange::Cancel(id, who())), NOBODY)];
    }
}

fn tokens() -> Vec<(keyraft_protocol::TokenRequest, Row)> {
    use keyraft_protocol::TokenRequest as T;
    rows! { T:
        T::Issue { .. } => [(T::Issue { client: name("none"), hash: Fingerprint([1; 32]), life: TokenLife::default() }, TRIES)];
        T::List { .. } => [(T::List { client: None, after: None }, LISTS)];
        T::Bindings { .. } => [(T::Bindings { after: None }, LISTS)];
        T::Commit(_) => [(T::Commit(TokenChange::Drop(Vec::new())), NOBODY)];
    }
}

fn management(setup: &Setup) -> Vec<(M, Row)> {
    let purpose = Certification::ReplaceOperator;
    let renewal = Enrollment {
        name: name("none"),
        purpose: EnrollmentPurpose::Renew { overlap_seconds: 0 },
        source: CertificateSource::Existing(vec![]),
        used_by: CertificateUse::Kmip,
    };
    rows! { M:
        M::Enroll(..) => [(M::Enroll(setup.change(), renewal), TRIES)];
        M::ClientDetails => [(M::ClientDetails, LISTS)];
        M::Certify { .. } =>
            [(M::Certify { id: setup.change(), name: name("none"), signing_request: vec![], purpose }, TRIES)];
        M::Settings => [(M::Settings, LISTS)];
        M::Operators => [(M::Operators, LISTS)];
        M::ReadOnlyOperators => [(M::ReadOnlyOperators, LISTS)];
        M::ClientRecords { .. } =>
            [(M::ClientRecords { from: None, count: 9, consistency: keyraft_protocol::Consistency::Local }, LISTS)];
        M::Retired => [(M::Retired, LISTS)];
        M::OperatorRoles => [(M::OperatorRoles, LISTS)];
        M::Quotas => [(M::Quotas, LISTS)];
        M::Places => [(M::Places, LISTS)];
        M::Partitions => [(M::Partitions, LISTS)];
        M::AddOperator { .. } =>
            [false, true].map(|is_read_only| (M::AddOperator { name: name("none"), signing_request: vec![], is_read_only }, TRIES));
        M::Change { .. } => within(changes(), |change| M::Change { id: setup.change(), change });
    }
}

fn changes() -> Vec<(C, Row)> {
    let (new, none, config) = (|| name("new"), || name("none"), HostConfig::default);
    let (client, objects) = (|| Principal::of_application(&name("web")), || vec![UNUSED_HANDLE]);
    let of_partition = rows! { P:
        P::Create(_) => [(P::Create(PartitionSettings::default()), MANAGES)];
        P::Set(_) => [(P::Set(PartitionSettings::default()), MANAGES)];
        P::Grant(..) => [(P::Grant(client(), ClientRole::Officer), MANAGES)];
        P::GrantScope(..) => [(P::GrantScope(client(), ClientRole::Officer, None), MANAGES)];
        P::Revoke(_) => [(P::Revoke(client()), MANAGES)];
        P::Move(..) => [(P::Move(objects(), name("web")), TRIES)];
        P::Protect(_) => [(P::Protect(objects()), TRIES)];
        P::Unprotect(_) => [(P::Unprotect(objects()), TRIES)];
        P::Purge(_) => [(P::Purge(objects()), TRIES)];
        P::RecordUses(..) => [(P::RecordUses(keyraft_core::domain::RecordedScope::Partition, false), MANAGES)];
        P::RefuseUnlocked(_) => [(P::RefuseUnlocked(false), MANAGES)];
        P::Delete => [(P::Delete, MANAGES)];
    };
    rows! { C:
        C::CreateHostConfig { .. } => [(C::CreateHostConfig { name: new(), config: config() }, MANAGES)];
        C::PutHostConfig { .. } => [(C::PutHostConfig { name: new(), config: config() }, MANAGES)];
        C::EditHostConfig { .. } => [(C::EditHostConfig { name: new(), edit: HostConfigEdit::RemoveServers }, MANAGES)];
        C::DeleteHostConfig(_) => [(C::DeleteHostConfig(new()), MANAGES)];
        C::BindClient { .. } => [(C::BindClient { client: none(), host_config: None }, TRIES)];
        C::RemoveOperator(_) => [(C::RemoveOperator(none()), TRIES)];
        C::SuspendOperator(_) => [(C::SuspendOperator(none()), TRIES)];
        C::ResumeOperator(_) => [(C::ResumeOperator(none()), TRIES)];
        C::SetOperatorScope(..) => [(C::SetOperatorScope(none(), OperatorScope::Group), TRIES)];
        C::SetApprovalRule(..) => [(C::SetApprovalRule(RuleScope::Group, None), MANAGES)];
        C::SetLogin { .. } => [(C::SetLogin { client: none(), method: LoginMethod::Certificate }, TRIES)];
        C::SetQuotas { .. } =>
            [(C::SetQuotas { client: Some(client()), quotas: [(Resource::Objects, 99)].into() }, MANAGES)];
        C::ResetQuotas(_) => [(C::ResetQuotas(Some(client())), MANAGES)];
        C::Certify(..) => [(C::Certify(none(), Fingerprint([0; 32]), Certification::ReplaceOperator), TRIES)];
        C::Client(..) => [(C::Client(none(), ClientChange::SetKeys(KeyDefaults::Readable)), TRIES)];
        C::HttpLogin(..) => [HttpLoginChange::RevokeTokens(None), HttpLoginChange::Unbind(none())]
            .map(|change| (C::HttpLogin(none(), change), TRIES));
        C::RevokeOldKeys(_) => [(C::RevokeOldKeys(none()), TRIES)];
        C::SetMachine(..) => [(C::SetMachine(none(), None), TRIES)];
        C::ResumeClients(_) => [(C::ResumeClients(None), MANAGES)];
        C::ForgetMember(_) => [(C::ForgetMember(MemberId(99)), TRIES)];
        C::DeclareMachine(..) => [(C::DeclareMachine(MemberId(99), MachineState::Off), TRIES)];
        C::Partition(..) => within(of_partition, |change| C::Partition(new(), change));
    }
}

fn set_recovery_keys(ceremony: Option<keyraft_protocol::BeginCeremony>) -> R {
    let change = keyraft_protocol::SetRecoveryKeys { before: Vec::new(), after: vec![vec![1]], ceremony };
    R::Lock(keyraft_protocol::LockRequest::SetRecoveryKeys(change.into()))
}

fn backups(setup: &Setup) -> Vec<(B, Row)> {
    let id = BackupId { member: setup.status.answered_by, nonce: 1 };
    rows! { B:
        B::Status => [(B::Status, LISTS)];
        B::Keys => [(B::Keys, LISTS)];
        B::Begin => [(B::Begin, MANAGES)];
        B::Open { .. } => [(B::Open { prefer_quorum: false }, MANAGES)];
        B::Page { .. } => [(B::Page { id, from: 0 }, TRIES)];
        B::End(_) => [(B::End(id), MANAGES)];
        B::LeftOut => [(B::LeftOut, MANAGES)];
    }
}

fn key_restores(setup: &Setup) -> Vec<(KeyRestoreRequest, Row)> {
    use KeyRestoreRequest as K;
    let (change, generation) = (setup.change(), setup.status.smk.current);
    rows! { K:
        K::Prepare(_) => [(K::Prepare(vec![UNUSED_HANDLE]), MANAGES)];
        K::LockedSmk(_) => [(K::LockedSmk(generation), MANAGES)];
        K::Find { .. } => [(K::Find { partition: Some(CA), generation, objects: envelope() }, TRIES)];
        K::Create { .. } => [(K::Create { change, partition: CA, generation, objects: envelope(), source: None }, TRIES)];
    }
}

fn key_copies(setup: &Setup) -> Vec<(KeyCopyRequest, Row)> {
    use KeyCopyRequest as K;
    let target = || CopyTarget {
        group: GroupId([1; 8]),
        change: setup.change(),
        token: CloningKey([[4; 32]; 2]),
        proofs: Vec::new(),
    };
    let (group, partition) = (GroupId([1; 8]), "ca".parse::<Name>().expect("is a name"));
    let ceremony = CopyCeremony { group, is_locked: false, id: CeremonyId([0; 8]), expires: UnixMillis(0) };
    let receiver =
        Receiver { member: MemberId(1), name: "a".into(), transport_key: vec![1], oaep_sha256: false };
    let recipient = CopyRecipient { target: ceremony, receiver: receiver.clone(), proofs: Vec::new() }.into();
    let summary = CopySummary {
        source: group,
        target: ceremony,
        receiver,
        objects: Vec::new(),
        partition: partition.clone(),
        protected: false,
    };
    let answer = Box::new(CopyAnswer { summary, objects: envelope() });
    rows! { K:
        K::PrepareLocked => [(K::PrepareLocked, MANAGES)];
        K::ExportLocked { .. } =>
            [(K::ExportLocked { change: setup.change(), recipient, objects: vec![UNUSED_HANDLE], partition, protected: false }, TRIES)];
        K::ReceiveLocked(..) => [(K::ReceiveLocked(answer.clone(), setup.status.smk.current), TRIES)];
        K::ImportLocked { .. } => [(K::ImportLocked { change: setup.change(), answer, part: 0, partition: CA }, TRIES)];
        K::Prepare(_) => [(K::Prepare(setup.change()), MANAGES)];
        K::Export { .. } => [(K::Export { target: target(), objects: vec![UNUSED_HANDLE] }, TRIES)];
        K::Import { .. } => [PartitionId::DEFAULT, CA]
            .map(|partition| (K::Import { target: target(), objects: envelope(), partition, protected: false }, TRIES));
    }
}

fn key_adoptions() -> Vec<(KeyAdoptionRequest, Row)> {
    use KeyAdoptionRequest as K;
    let object = || ForeignObject { handle: UNUSED_HANDLE.0, name: Fingerprint([0; 32]) };
    rows! { K:
        K::List { .. } => [(K::List { label: None }, MANAGES)];
        K::Adopt(..) => [PartitionId::DEFAULT, CA].map(|partition| (K::Adopt(object(), partition), TRIES));
    }
}
