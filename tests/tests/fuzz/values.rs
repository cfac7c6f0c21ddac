//! Samples of messages and log entries about values.

use crate::samples::{GENERATION, OBJECT};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClientId, LogIndex, RequestId, Revision, ValueOutcome};
use keyraft_protocol::{
    Answer, Change, ChangePage, ClientRequest, Consistency, ListedValue, Position, Request, Response,
    SecretBytes, SlotAnswer, SlotCall, SlotReply, SlotRequest, Value, ValueAnswer, ValueCall, ValueChange,
    ValueCondition, ValuePage,
};
use keyraft_state::{
    CommandResult, NewObject, ObjectChange, Rejection, RequestState, ValueAction, ValueWrite,
};

const REVISION: Revision = Revision(9);
const CHANGED: ValueOutcome = ValueOutcome::Changed { revision: REVISION, object: OBJECT };

fn name() -> String {
    "db/password".into()
}

fn data() -> SecretBytes {
    SecretBytes(vec![7; 8].into())
}

fn position() -> Position {
    Position { revision: REVISION, name: Some(name()) }
}

pub fn requests() -> [Request; 4] {
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence: 1 };
    let (change, condition) = (Change { request, watermark: 1 }, ValueCondition::IfRevision(REVISION));
    let (prefix, after) = (String::from("db/"), Some(position()));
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
    ]
    .map(|call| Request::Client(ClientRequest::Slot(SlotCall::new(SlotRequest::Values(call.into())).into())))
}

pub fn responses() -> [Response; 6] {
    let value = Some(Value { revision: REVISION, object: OBJECT, data: data() });
    let listed =
        ListedValue { name: name(), revision: REVISION, object: OBJECT, bytes: 8, data: Some(data()) };
    let change = ValueChange { name: name(), revision: REVISION, value: value.clone(), ends_revision: false };
    [
        ValueAnswer::Written(CHANGED),
        ValueAnswer::Value(value),
        ValueAnswer::Page(ValuePage { values: vec![listed], revision: REVISION, next: Some(position()) }),
        ValueAnswer::Changes(ChangePage { changes: vec![change], next: position() }),
        ValueAnswer::TooOld(REVISION),
        ValueAnswer::Foreign(REVISION),
    ]
    .map(|answer| {
        Response::Client(Answer::Slot(SlotReply::new(LogIndex(9), SlotAnswer::Values(answer)).into()))
    })
}

pub fn object_changes(object: NewObject) -> [ObjectChange; 3] {
    [
        ValueAction::Put(object),
        ValueAction::Delete(vec![OBJECT], UnixMillis(9)),
        ValueAction::Nothing(ValueOutcome::ConditionFailed(Some(REVISION))),
    ]
    .map(|action| {
        let (basis, generation) = (LogIndex(9), GENERATION);
        ObjectChange::Value(ValueWrite { basis, generation, bucket: 7, is_unconditional_put: false, action })
    })
}

pub fn outcomes() -> [CommandResult; 2] {
    [CommandResult::Request(RequestState::Value(CHANGED)), CommandResult::Rejected(Rejection::NameChanged)]
}
