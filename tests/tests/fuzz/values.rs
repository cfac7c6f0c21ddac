//! Samples of messages and log entries about values.

use crate::samples::{GENERATION, OBJECT};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClientId, Expiry, LogIndex, PartitionId, RequestId, Revision, ValueLeaseId, ValueMetadata, ValueOutcome,
    VersionMetadata, VersionState,
};
use keyraft_protocol::{
    Answer, Change, ChangePage, ClientRequest, Consistency, ListedValue, LockTurn, MetadataChange, NamePage,
    NameRange, Position, Request, Response, SecretBytes, SlotAnswer, SlotCall, SlotReply, SlotRequest,
    Transaction, Value, ValueAnswer, ValueCall, ValueChange, ValueCondition, ValueDetails, ValueEdit,
    ValueHistory, ValuePage, ValuePut, ValueVersion,
};
use keyraft_state::{
    Author, Command, CommandResult, EditedValue, Hiding, LeaseChange, NewObject, ObjectChange, Rejection,
    RequestState, Retention, ValueAction, ValueStep, ValueTransaction, ValueWrite,
};

const REVISION: Revision = Revision(9);
const LEASE: ValueLeaseId = ValueLeaseId(5);
const CHANGED: ValueOutcome = ValueOutcome::Changed { revision: REVISION, object: OBJECT };

const METADATA: VersionMetadata = VersionMetadata {
    created: Some(UnixMillis(9)),
    deletion: Some(UnixMillis(10)),
    state: VersionState::Deleted,
};

fn name() -> String {
    "db/password".into()
}

fn data() -> SecretBytes {
    SecretBytes(vec![7; 8].into())
}

fn position() -> Position {
    Position { revision: REVISION, name: Some(name()) }
}

pub fn requests() -> [Request; 13] {
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence: 1 };
    let (change, condition) = (Change { request, watermark: 1 }, ValueCondition::IfRevision(REVISION));
    let (prefix, after) = (String::from("db/"), Some(position()));
    let put = ValuePut { data: data(), expiry: Expiry::With(LEASE) };
    let transaction = Transaction {
        conditions: vec![(name(), ValueCondition::IfVersion(2))],
        writes: vec![(name(), Some(put)), (prefix.clone(), None)],
    };
    let (names, consistency) = (NameRange::Between(prefix.clone(), Some(name())), Consistency::Local);
    [
        ValueCall::Write { change, name: name(), data: Some(data()), condition },
        ValueCall::Get { name: name(), consistency: Consistency::Linearizable },
        ValueCall::List {
            prefix: prefix.clone(),
            after: after.clone(),
            with_data: true,
            consistency: Consistency::Local,
        },
        ValueCall::Changes { prefix, after, wait_ms: 1, is_second_opinion: false },
        ValueCall::Transact(change, transaction),
        ValueCall::Range { names, after: Some(position()), limit: 2, with_data: true, consistency },
        ValueCall::Versions { name: name(), version: Some(2), consistency },
        ValueCall::GrantLease(change, 1000),
        ValueCall::RenewLease(LEASE),
        ValueCall::EndLease(change, LEASE),
        ValueCall::AwaitLock { name: name(), token: REVISION, wait_ms: 1 },
        ValueCall::Edit(
            change,
            name(),
            ValueEdit::Configure(MetadataChange {
                custom: [(name(), Some(name()))].into(),
                ..MetadataChange::default()
            }),
        ),
        ValueCall::Names {
            prefix: "db/".into(),
            after: Some(name()),
            is_recursive: false,
            consistency: Consistency::Available,
        },
    ]
    .map(|call| Request::Client(ClientRequest::Slot(SlotCall::new(SlotRequest::Values(call.into())).into())))
}

pub fn responses() -> Vec<Response> {
    let with_values = |details| {
        let value = Some(Value { revision: REVISION, object: OBJECT, data: data(), details });
        let listed = ListedValue {
            name: name(),
            revision: REVISION,
            object: OBJECT,
            bytes: 8,
            data: Some(data()),
            details,
        };
        let change =
            ValueChange { name: name(), revision: REVISION, value: value.clone(), ends_revision: false };
        [
            ValueAnswer::Value(value),
            ValueAnswer::Page(ValuePage { values: vec![listed], revision: REVISION, next: Some(position()) }),
            ValueAnswer::Changes(ChangePage { changes: vec![change], next: position() }),
        ]
    };
    let details = ValueDetails { version: 2, expiry: Expiry::After(1000), left_ms: Some(7) };
    let replaced = Some(LogIndex(9));
    let earlier = ValueVersion {
        details,
        revision: REVISION,
        object: OBJECT,
        replaced,
        bytes: 8,
        metadata: METADATA,
        data: Some(data()),
    };
    let history = ValueHistory {
        metadata: Some(ValueMetadata::default()),
        versions: vec![earlier],
        ..ValueHistory::default()
    };
    let added = ValueOutcome::Added { revision: REVISION, object: OBJECT, version: 2, metadata: METADATA };
    let others = [
        ValueAnswer::TooOld(REVISION),
        ValueAnswer::Foreign(REVISION),
        ValueAnswer::Versions(history.into()),
        ValueAnswer::Edited(added, [(name(), name())].into()),
        ValueAnswer::Names(NamePage { names: vec![name()], has_more: true, is_confirmed: true }),
        ValueAnswer::Turn(LockTurn::Held),
        ValueAnswer::Written(ValueOutcome::Committed {
            revision: REVISION,
            objects: vec![Some(OBJECT), None],
        }),
        ValueAnswer::Written(ValueOutcome::Unmet { condition: 1, current: Some(REVISION) }),
    ];
    let answers =
        [&[ValueAnswer::Written(CHANGED)][..], &with_values(None), &others, &with_values(Some(details))]
            .concat();
    let response = |answer| {
        Response::Client(Answer::Slot(SlotReply::new(LogIndex(9), SlotAnswer::Values(answer)).into()))
    };
    answers.into_iter().map(response).collect()
}

pub fn object_changes(object: NewObject) -> Vec<ObjectChange> {
    let (basis, generation, at) = (LogIndex(9), GENERATION, UnixMillis(9));
    let edited = EditedValue {
        object: object.clone(),
        expiry: Expiry::Never,
        version: 2,
        hiding: Hiding::At(at),
        kept: vec![(1, Retention::Pinned)],
        withdrawn: vec![1],
        destroys: true,
        reported: Some(METADATA),
    };
    let steps = vec![
        (7, ValueStep::Put(object.clone(), Expiry::After(1000))),
        (8, ValueStep::Delete(OBJECT)),
        (9, ValueStep::Edit(edited.into())),
        (10, ValueStep::Absent),
    ];
    let (checked, expiring) = (vec![7], vec![OBJECT]);
    let transaction = ValueTransaction {
        basis,
        generation,
        checked,
        expiring,
        is_unconditional: false,
        at,
        steps: Ok(steps),
    };
    let actions = [
        ValueAction::Put(object),
        ValueAction::Delete(vec![OBJECT], at),
        ValueAction::Nothing(ValueOutcome::ConditionFailed(Some(REVISION))),
    ];
    let write = |action| ValueWrite { basis, generation, bucket: 7, is_unconditional_put: false, action };
    let leases = [LeaseChange::Grant(LEASE, 1000), LeaseChange::End(LEASE, at)].map(ObjectChange::Lease);
    [&actions.map(write).map(ObjectChange::Value)[..], &[ObjectChange::Transact(transaction)], &leases]
        .concat()
}

pub fn commands() -> [Command; 4] {
    [
        Command::RenewLease(Author::operator(PartitionId::DEFAULT), LEASE),
        Command::ExpireLeases(UnixMillis(9), vec![(LEASE, LogIndex(9))]),
        Command::DropEarlierContents(PartitionId::DEFAULT),
        Command::ReleaseIds(vec![crate::samples::OBJECT]),
    ]
}

pub fn outcomes() -> impl Iterator<Item = CommandResult> {
    let outcomes = [
        CHANGED,
        ValueOutcome::Committed { revision: REVISION, objects: vec![Some(OBJECT), None] },
        ValueOutcome::Unmet { condition: 1, current: Some(REVISION) },
        ValueOutcome::Leased(LEASE),
        ValueOutcome::NoLease(LEASE),
        ValueOutcome::Added { revision: REVISION, object: OBJECT, version: 2, metadata: METADATA },
    ];
    let results = outcomes.map(|outcome| CommandResult::Request(RequestState::Value(outcome)));
    results.into_iter().chain([CommandResult::Rejected(Rejection::NameChanged)])
}
