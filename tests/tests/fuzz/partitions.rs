//! Samples of the messages and commands of feature level 4 and later: partitions, kept objects, backups, clients.

use crate::samples::{GENERATION, MEMBER, OBJECT, content, envelope, golden, request, slot_info, template};
use keyraft_core::clock::UnixMillis;
use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeType, BackupPoint, CertificateUse, Certification, ClientCertificate, ClientChange,
    ClientDetails, ClientRole, CloneRecipients, CloningKey, Fingerprint, GrantScope, GroupId, KeyAlgorithm,
    KeyDefaults, KeyFingerprint, KeyLock, LogIndex, LoginMethod, ManagementChange, Mechanism, Name,
    NewClient, NoFingerprint, ObjectClass, ObjectId, PartitionChange, PartitionId, PartitionSettings,
    Principal, QuotaUsage, RecordedScope, RecoveryCopy, Resource, Role, Unlocked,
};
use keyraft_protocol::{
    Answer, BackupAnswer, BackupId, BackupRequest, BackupStatus, BackupSummary, Batch, BatchPart, CallTarget,
    CertificateSource, Change, ClientRequest, Condition, CreateMethod, DeletedObject, Enrollment,
    EnrollmentPurpose, GrantedPartition, KeyLocks, KeyManagement, KeyRestoreRequest, LeftOutObject,
    ManagementRequest, OpenedBackup, OperatorCall, PartitionRow, Persistence, RestoreTarget, SlotAnswer,
    SlotCall, SlotName, SlotReply, SlotRequest,
};
use keyraft_state::{
    Author, Command, CommandResult, DeletionKind, ObjectChange, PartitionRejection, PinChange, PinHash,
};

const CA: PartitionId = PartitionId(2);
const TIME: UnixMillis = UnixMillis(5);
const TLS: Fingerprint = Fingerprint([1; 32]);

fn name() -> Name {
    "ca".parse().expect("is a name")
}

fn client() -> Principal {
    Principal::of_user(5)
}

fn backup_point() -> BackupPoint {
    BackupPoint { created: TIME, index: LogIndex(9), next_object: ObjectId(300), unused: [OBJECT].into() }
}

fn certificate() -> ClientCertificate {
    let (key_type, used_by) = (KeyAlgorithm::Ed25519, CertificateUse::Kmip);
    ClientCertificate { tls: TLS, key_type, subject: vec![0x30, 0], expires: TIME, used_by }
}

fn scope() -> Option<GrantScope> {
    GrantScope::parse(&["key:a=sign,verify", "ring:r=encrypt", "values:v/=read"]).expect("is valid")
}

pub fn new_client() -> NewClient {
    let (role, login, keys) = (ClientRole::Officer, LoginMethod::Certificate, KeyDefaults::Readable);
    NewClient { partition: Some(name()), role, host_config: None, login, keys, scope: None }
}

fn management_changes() -> impl Iterator<Item = ManagementChange> {
    let settings =
        PartitionSettings { keep_deleted_seconds: Some(60), quotas: [(Resource::Objects, 5)].into() };
    let changes = [
        PartitionChange::Create(settings.clone()),
        PartitionChange::Set(settings),
        PartitionChange::Delete,
        PartitionChange::Grant(client(), ClientRole::Officer),
        PartitionChange::Revoke(client()),
        PartitionChange::Move(vec![OBJECT], name()),
        PartitionChange::Protect(vec![OBJECT]),
        PartitionChange::Unprotect(vec![OBJECT]),
        PartitionChange::Purge(vec![OBJECT]),
        PartitionChange::RefuseUnlocked(true),
        PartitionChange::RecordUses(RecordedScope::Partition, true),
        PartitionChange::RecordUses(RecordedScope::Keys(vec![OBJECT]), false),
    ];
    let purposes = [
        Certification::AddClient { partition: name(), role: ClientRole::User, host_config: Some(name()) },
        Certification::ReplaceClient { keep_old: true },
        Certification::ReplaceOperator,
    ];
    let of_client = [
        ClientChange::Add(certificate(), new_client()),
        ClientChange::Renew(certificate(), Some(TIME)),
        ClientChange::SetKeys(KeyDefaults::Protected),
        ClientChange::Connected(certificate()),
    ];
    changes
        .into_iter()
        .map(|change| ManagementChange::Partition(name(), change))
        .chain(purposes.map(|purpose| ManagementChange::Certify(name(), TLS, purpose)))
        .chain([ManagementChange::RevokeOldKeys(name())])
        .chain(of_client.map(|change| ManagementChange::Client(name(), change)))
        .chain(crate::approvals::management_changes())
        .chain([None, Some(Principal::of_user(33))].map(ManagementChange::ResumeClients))
        .chain([ManagementChange::SuspendOperator(name()), ManagementChange::ResumeOperator(name())])
        .chain([ManagementChange::DeclareMachine(MEMBER, keyraft_core::domain::MachineState::Wiped)])
        .chain([ManagementChange::SetMachine(name(), Some(keyraft_core::domain::MemberId(2)))])
        .chain([
            ManagementChange::Partition(
                name(),
                PartitionChange::GrantScope(client(), ClientRole::User, scope()),
            ),
            ManagementChange::Client(
                name(),
                ClientChange::Add(certificate(), NewClient { scope: scope(), ..new_client() }),
            ),
        ])
}

pub fn issuer() -> keyraft_core::domain::KeyIssuer {
    keyraft_core::domain::KeyIssuer { who: Principal::of_operator(&name()), was_limited: true }
}

pub fn requests() -> Vec<ClientRequest> {
    let change = Change { request: request(), watermark: 3 };
    let restore = KeyRestoreRequest::Create {
        change,
        partition: CA,
        generation: GENERATION,
        objects: envelope(),
        source: None,
    };
    let mut requests = vec![
        ClientRequest::Backup(BackupRequest::LeftOut),
        ClientRequest::Backup(BackupRequest::Status),
        ClientRequest::KeyRestore(Box::new(restore)),
        ClientRequest::KeyRestore(Box::new(KeyRestoreRequest::Find {
            partition: Some(CA),
            generation: GENERATION,
            objects: envelope(),
        })),
        ClientRequest::Management(Box::new(ManagementRequest::Partitions)),
    ];
    for slot in [SlotName::Member, SlotName::Partition(CA)] {
        requests
            .push(ClientRequest::Slot(Box::new(SlotCall { slot, ..SlotCall::new(SlotRequest::Partitions) })));
    }
    let by = Box::new(CreateMethod::Create { template: template() });
    for (member, request) in [
        (None, SlotRequest::Create { change, keep: Persistence::Protected, by }),
        (Some(MEMBER), SlotRequest::Manage(KeyManagement::ListProtected(Some(OBJECT)))),
        (None, SlotRequest::Manage(KeyManagement::ForceDestroy(change, OBJECT))),
        (None, SlotRequest::Manage(KeyManagement::ListDeleted(Some(OBJECT)))),
        (None, SlotRequest::Manage(KeyManagement::Restore(change, vec![OBJECT]))),
        (None, SlotRequest::Manage(KeyManagement::ListLocks(vec![OBJECT]))),
        (None, SlotRequest::Manage(KeyManagement::ListFingerprints(vec![OBJECT]))),
    ] {
        let at = CallTarget { member, partition: CA };
        let call = OperatorCall { at, seen: LogIndex(9), request, time_left_ms: 20_000 };
        requests.push(ClientRequest::Operator(Box::new(call)));
    }
    let changes = management_changes().map(|what| ManagementRequest::Change { id: change, change: what });
    requests.extend(changes.map(|request| ClientRequest::Management(Box::new(request))));
    requests.push(ClientRequest::Slot(Box::new(SlotCall::new(batch(change)))));
    let issue = CertificateSource::Issue { public_key: vec![0x30; 9], subject: Some(vec![0x30, 0]), days: 9 };
    for (purpose, source) in [
        (EnrollmentPurpose::Add(new_client()), issue),
        (EnrollmentPurpose::Renew { overlap_seconds: 60 }, CertificateSource::Existing(vec![0x30; 9])),
    ] {
        let enrollment = Enrollment { name: name(), purpose, source, used_by: CertificateUse::Both };
        requests.push(ClientRequest::Management(ManagementRequest::Enroll(change, enrollment).into()));
    }
    requests.push(ClientRequest::Management(ManagementRequest::ClientDetails.into()));
    requests.push(ClientRequest::Management(ManagementRequest::Retired.into()));
    requests.push(ClientRequest::Management(
        ManagementRequest::ClientRecords {
            from: Some(name()),
            count: 9,
            consistency: keyraft_protocol::Consistency::Local,
        }
        .into(),
    ));
    let named = keyraft_protocol::ObjectQuery::Named { text: "db".into(), partition: Some(name()) };
    requests.extend([keyraft_protocol::ObjectQuery::Gaps, named].map(ClientRequest::FindObjects));
    let add = ClientRequest::AddClient { name: name(), signing_request: vec![0x30; 9], host_config: None };
    requests.push(ClientRequest::Issued(issuer(), Some(change), add.into()));
    requests
}

/// Needs feature level 5.
fn batch(change: Change) -> SlotRequest {
    let parts = vec![
        BatchPart::Generate(Mechanism::plain(1), template()),
        BatchPart::GeneratePair { mechanism: Mechanism::plain(1), public: template(), private: template() },
        BatchPart::Create(template()),
        BatchPart::CreatePair { public: template(), private: template() },
    ];
    let condition =
        Condition { unused: [(AttributeType::LABEL, b"ca".into())].into(), except: [OBJECT].into() };
    SlotRequest::Create {
        change,
        keep: Persistence::Replicated,
        by: Box::new(CreateMethod::Batch(Batch { parts, condition })),
    }
}

pub fn answers() -> Vec<Answer> {
    let row = PartitionRow {
        id: CA,
        name: name(),
        label: "ca".into(),
        serial: "0123".into(),
        user_pin: true,
        so_pin: false,
        usage: QuotaUsage { objects: 2, bytes: 900 },
        quotas: [(Resource::Calls, 5)].into(),
        keep_deleted_seconds: 60,
        deleted: 1,
        grants: vec![(client(), ClientRole::User)],
        oldest_grant_of: vec![client()],
        scopes: [].into(),
    };
    let scoped =
        PartitionRow { scopes: scope().into_iter().map(|it| (client(), it)).collect(), ..row.clone() };
    let granted = GrantedPartition { id: CA, name: name(), role: ClientRole::User, token: Some(slot_info()) };
    let deleted = DeletedObject {
        object: OBJECT,
        record: content().record,
        by: client(),
        deleted: TIME,
        until: UnixMillis(9),
    };
    let locks =
        KeyLocks { refuses_unlocked: true, keys: [(OBJECT, KeyLock::Unlocked(Unlocked::Derives))].into() };
    let of_slot = [
        SlotAnswer::Partitions(vec![granted]),
        SlotAnswer::Deleted { objects: vec![deleted], more: true },
        SlotAnswer::Locks(Some(locks)),
        SlotAnswer::Fingerprints(vec![
            KeyFingerprint::Public(TLS),
            KeyFingerprint::ConfirmsGuess(TLS),
            KeyFingerprint::Absent(NoFingerprint::Token("failed".into())),
        ]),
    ];
    let details = ClientDetails {
        keys: Some(KeyDefaults::Readable),
        certificate: Some(certificate()),
        overlaps: [(TLS, TIME)].into(),
        connected_with: Some(TLS),
        key_changed: LogIndex(9),
    };
    let mut record = keyraft_core::domain::ClientRecord::from(details.clone());
    record.origin.issuers.insert(TLS, issuer());
    let mut answers = vec![
        Answer::Partitions(vec![row]),
        Answer::Partitions(vec![scoped]),
        Answer::ClientDetails([(name(), details)].into()),
    ];
    answers.push(Answer::ClientRecords([(name(), record)].into()));
    let class = keyraft_core::domain::ObjectClass::SecretKey;
    let key =
        keyraft_protocol::CoverageRow { object: OBJECT, class, label: "db".into(), members: Vec::new() };
    let found = keyraft_protocol::FoundObjects { rows: vec![key.into()], ..Default::default() };
    answers.push(Answer::FoundObjects(found.into()));
    answers.extend(of_slot.map(|answer| Answer::Slot(Box::new(SlotReply::new(LogIndex(9), answer)))));
    answers.extend(backup_answers().map(Answer::Backup));
    answers.push(Answer::Backup(BackupAnswer::Found(vec![Some((OBJECT, CA)), None])));
    answers
}

fn backup_answers() -> [BackupAnswer; 4] {
    let left_out = || LeftOutObject {
        object: OBJECT,
        class: ObjectClass::SecretKey,
        label: "web".into(),
        is_member_only: true,
    };
    let opened = OpenedBackup {
        id: BackupId { member: MEMBER, nonce: 7 },
        summary: BackupSummary {
            group: GroupId([1; 8]),
            member: MEMBER,
            created: TIME,
            index: LogIndex(9),
            objects: 3,
        },
        has_quorum: true,
        point: Some(backup_point()),
        left_out: vec![(MEMBER, Some(vec![left_out()])), (MEMBER, None)],
    };
    let target = RestoreTarget {
        generation: GENERATION,
        recovery: RecoveryCopy {
            recipient: vec![6; 2],
            smk: vec![7; 2],
            envelope_key: vec![8; 2],
            tag: [9; 32],
        }
        .into(),
        self_blob: vec![1; 40],
        cloning: Some(CloneRecipients { tokens: vec![CloningKey([[4; 32]; 2])], recovery: vec![vec![6; 2]] }),
        existing: vec![Some((OBJECT, CA)), None],
    };
    [
        BackupAnswer::Opened(Box::new(opened)),
        BackupAnswer::LeftOut(vec![left_out()]),
        BackupAnswer::Status(BackupStatus { has_recovery_key: true, last: Some(TIME), newer_keys: 2 }),
        BackupAnswer::Prepared(Box::new(target)),
    ]
}

pub fn commands() -> Vec<Command> {
    let creation = golden("commands.txt").into_iter().find_map(|bytes| {
        match codec::decode::<Command>(&bytes, bytes.len()) {
            Ok(Command::ChangeObjects { request, change: ObjectChange::Create { objects, .. }, .. }) => {
                Some((request, objects))
            }
            _ => None,
        }
    });
    let (request, objects) = creation.expect("one command creates objects");
    let of_values = crate::values::object_changes(objects[0].clone());
    let of_objects = [
        ObjectChange::Create { objects: objects.clone(), protected: true },
        ObjectChange::CreateRecorded { objects: objects.clone(), protected: true },
        ObjectChange::CreatePrepared {
            objects: objects.clone(),
            protected: true,
            is_recorded: true,
            holders: keyraft_state::Holders { members: [crate::samples::MEMBER].into(), since: LogIndex(9) },
        },
        ObjectChange::Replace(objects[0].clone()),
        ObjectChange::Restrict { object: objects[0].clone(), locks: true },
        ObjectChange::RestrictProtected { object: objects[0].clone(), locks: true },
        ObjectChange::Remove { objects: vec![OBJECT], at: TIME, kind: DeletionKind::Ordinary },
        ObjectChange::Remove { objects: vec![OBJECT], at: TIME, kind: DeletionKind::Forced },
        ObjectChange::Remove { objects: vec![OBJECT], at: TIME, kind: DeletionKind::Manual },
        ObjectChange::Restore { deleted: vec![ObjectId(1)], objects },
    ];
    let hash = || PinHash { generation: GENERATION, envelope: envelope() };
    let of_pins = [
        PinChange::Set { hash: Some(hash()), follows: 1, by: Some(request.id) },
        PinChange::SetKeepingOld { hash: Some(hash()), follows: 1, seconds: 60 },
        PinChange::CountDown(LogIndex(9), 60),
        PinChange::Reencrypt(1, hash()),
        PinChange::CountAttempt(request.id, [9; 16]),
        PinChange::ClearAttempts,
        PinChange::ForgetAttempt(request.id),
    ];
    let author = || Author::operator(PartitionId::DEFAULT);
    let mut commands = vec![
        Command::RecordBackup(backup_point()),
        Command::RecordOrigins(vec![(ObjectId(2), ObjectId(1))]),
        Command::ChangeKmipAuthority(keyraft_state::KmipAuthorityChange::Activate(vec![7; 40])),
        Command::AddOperator { name: name(), tls: TLS, is_read_only: true },
        Command::AgeKept { since: LogIndex(0), elapsed_ms: 9 },
    ];
    commands.extend(crate::ceremonies::commands());
    commands.extend(crate::standing::commands());
    commands.extend(crate::values::commands());
    commands.extend(crate::access_tokens::commands());
    commands.extend(crate::approvals::commands());
    commands.extend(of_objects.map(|change| Command::of_objects(request, author(), change)));
    commands.extend(of_values.into_iter().map(|change| Command::of_objects(request, author(), change)));
    commands.extend(of_pins.map(|change| Command::of_pin(author(), Role::User, change)));
    commands.extend(management_changes().map(|change| Command::Manage { request, change: Box::new(change) }));
    commands
}

pub fn outcomes() -> Vec<CommandResult> {
    let rejections = [
        PartitionRejection::NoSuchPartition(name()),
        PartitionRejection::Exists(name()),
        PartitionRejection::TooMany,
        PartitionRejection::NotEmpty(name(), 2),
        PartitionRejection::NotGranted(client()),
        PartitionRejection::NotAnOfficer(client(), name()),
        PartitionRejection::Protected(OBJECT),
        PartitionRejection::Quota(name(), Resource::Bytes, 5),
        PartitionRejection::NoSuchGrant(client(), name()),
        PartitionRejection::NotKept(OBJECT),
        PartitionRejection::KeptBusy(OBJECT),
        PartitionRejection::KeptFull(OBJECT, name(), "uid:5".into()),
        PartitionRejection::KeepsDeleted(name(), 2),
        PartitionRejection::ScopeNarrowed(client()),
    ];
    rejections
        .map(|why| CommandResult::Rejected(why.into()))
        .into_iter()
        .chain(crate::values::outcomes())
        .chain(crate::approvals::outcomes())
        .chain(crate::access_tokens::outcomes())
        .collect()
}
