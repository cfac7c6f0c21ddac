//! Tests that the deliberate defects of this module are detected.

use crate::tests::fixtures::{apply, bootstrap, create_objects, object, request_context};
use crate::*;
use keyraft_core::domain::Version;
use keyraft_core::mutant::{Mutant, MutantGuard};

fn initial_state() -> State {
    let mut state = State::default();
    state.apply(LogIndex(1), bootstrap());
    reserve(&mut state);
    state
}

fn reserve(state: &mut State) -> CommandResult {
    apply(state, Command::ReserveIds { member: MemberId(1), count: 8 })
}

fn create_object(state: &mut State, sequence: u64, id: u64) -> CommandResult {
    let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
    let objects = vec![object(content, ObjectClass::SecretKey)];
    apply(state, create_objects(request_context(0, 7, sequence, 0), objects))
}

#[test]
fn defect_creates_a_second_key_for_a_repeated_request() {
    let create_twice = |state: &mut State| [create_object(state, 1, 1), create_object(state, 1, 2)].map(drop);
    let mut state = initial_state();
    create_twice(&mut state);
    assert_eq!(state.objects().count(), 1);
    let _defect = MutantGuard::begin(Mutant::ApplyTwice);
    let mut state = initial_state();
    create_twice(&mut state);
    assert_eq!(state.objects().count(), 2);
}

#[test]
fn defect_reserves_the_same_ids_twice() {
    let mut state = initial_state();
    assert_eq!(reserve(&mut state), CommandResult::Reserved { first: ObjectId(9), count: 8 });
    let _defect = MutantGuard::begin(Mutant::ReuseAnId);
    let mut state = initial_state();
    create_object(&mut state, 1, 1);
    assert_eq!(reserve(&mut state), CommandResult::Reserved { first: ObjectId(1), count: 8 });
    create_object(&mut state, 2, 1);
    assert_eq!(state.objects().map(|(_, object)| object.phase.clone()).collect::<Vec<_>>().len(), 1);
}

#[test]
fn defect_accepts_a_used_id_of_a_reserved_block() {
    let mut state = initial_state();
    create_object(&mut state, 1, 1);
    assert_eq!(create_object(&mut state, 2, 1), CommandResult::Rejected(Rejection::IdNotFree(ObjectId(1))));
    let _defect = MutantGuard::begin(Mutant::ReuseAReservedBlock);
    let result = create_object(&mut state, 2, 1);
    assert_eq!(result, CommandResult::Request(RequestState::Creating(vec![ObjectId(1)])));
}
