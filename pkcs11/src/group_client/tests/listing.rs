//! Programs list objects and read their attributes one by one. The module needs far fewer calls to a member.

use super::*;
use crate::config::Config;
use crate::module::search::{find, find_final, find_init};
use crate::module::{Module, read_attributes};
use cryptoki_sys::CKF_SERIAL_SESSION;
use keyraft_client::domain::{AttributeRecord, AttributeType, Attributes, ObjectClass};

const OBJECTS: u64 = 30;

/// The answer of a member with this number of objects.
fn answer(request: SlotRequest) -> SlotAnswer {
    let record =
        || AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes: Attributes::new() };
    match request {
        SlotRequest::Find { .. } => {
            SlotAnswer::Found { objects: (1..=OBJECTS).map(ObjectId).collect(), more: false }
        }
        SlotRequest::Read(_) => SlotAnswer::Record(Box::new(record())),
        SlotRequest::ReadAhead { object, next } => {
            SlotAnswer::Records(std::iter::once(object).chain(next).map(|id| (id, record())).collect())
        }
        request => panic!("{request:?}"),
    }
}

#[test]
fn thirty_objects_are_listed_with_few_calls() {
    let members = [SimulatedMember::new(Behaviour::Answers(answer))];
    let module = Module::new(&Config { groups: vec![group(&members)], ..Config::default() });
    let session =
        module.open_session(0, CKF_SERIAL_SESSION).and_then(|handle| module.session(handle)).expect("opens");
    find_init(&session, Attributes::new()).expect("begins");
    let mut listed = 0;
    // Like pkcs11-tool: for each handle, about ten attributes, each with a separate call.
    while let Some(handle) = find(&session, 1).expect("finds").first() {
        for _ in 0..10 {
            read_attributes(&session, *handle, &[AttributeType::LABEL]).expect("reads");
        }
        listed += 1;
    }
    find_final(&session).expect("ends");
    assert_eq!((listed, members[0].calls()), (OBJECTS, 2), "a search, and one call that returns all records");
}
