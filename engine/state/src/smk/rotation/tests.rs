use super::*;
use crate::tests::fixtures::{
    apply, change_objects, create_objects, envelope, group_of_three, info, object, request_context,
};
use crate::{Command, CommandResult, Finalization, FinalizationResult, RequestContext, RequestState, Smk};
use keyraft_core::domain::{
    GroupOption, LogIndex, MemberInfo, ObjectClass, ObjectId, RotationInterval, Version,
};

const M3: MemberId = MemberId(3);

fn change(state: &mut State, change: RotationChange) -> CommandResult {
    apply(state, Command::Rotation(change))
}

fn copy() -> MemberCopy {
    MemberCopy { recipient_tag: [1; 32], smk: vec![2], envelope_key: vec![3], tag: [4; 32] }
}

fn confirmation(member: u64, generation: u32) -> RotationChange {
    let recipient = Recipient {
        transport_key: info("any").transport_key,
        unlock_key: vec![5],
        cloning_key: None,
        tag: [1; 32],
    };
    RotationChange::Confirm { member: MemberId(member), generation: Generation(generation), recipient }
}

fn installation(generation: u32, members: &[u64]) -> RotationChange {
    RotationChange::Install(Box::new(Installation {
        smk: Smk {
            generation: Generation(generation),
            self_blob: vec![6],
            recovery: Vec::new(),
            cloning: None,
        },
        copies: members.iter().map(|member| (MemberId(*member), copy())).collect(),
        at: UnixMillis(50_000),
        reason: RotationReason::Requested,
    }))
}

/// One change of each kind, for the test of the format.
pub(crate) fn samples() -> [RotationChange; 6] {
    [
        installation(2, &[1]),
        RotationChange::Deliver { member: M3, generation: Generation(2), copy: Box::new(copy()) },
        confirmation(1, 2),
        rewrap(1, 2),
        RotationChange::Retire(Generation(1)),
        RotationChange::StartSchedule(UnixMillis(7)),
    ]
}

/// A change that brings a state closer to its next generation, for the property tests.
pub(crate) fn next_step(state: &State) -> RotationChange {
    let current = state.generation().expect("has one").0;
    let members: Vec<u64> = state.required().iter().map(|member| member.0).collect();
    match members.iter().find(|member| !state.rotation.recipients.contains_key(&MemberId(**member))) {
        Some(member) => confirmation(*member, current),
        None => installation(current + 1, &members),
    }
}

fn confirm(state: &mut State, members: &[u64], generation: u32) {
    for member in members {
        assert_eq!(change(state, confirmation(*member, generation)), CommandResult::Applied);
    }
}

fn install(state: &mut State, generation: u32) {
    let members: Vec<u64> = state.rotation.recipients.keys().map(|member| member.0).collect();
    assert_eq!(change(state, installation(generation, &members)), CommandResult::Applied);
}

fn name(version: u32, generation: u32) -> ContentKey {
    ContentKey { object: ObjectId(1), version: Version(version), generation: Generation(generation) }
}

fn rewrap(version: u32, generation: u32) -> RotationChange {
    RotationChange::Rewrap(vec![(name(version, generation), envelope())])
}

fn request(sequence: u32, generation: u32) -> RequestContext {
    let context = request_context(1, 1, sequence.into(), 0);
    RequestContext { parameters: [generation as u8; 16], generation: Generation(generation), ..context }
}

/// Creates or changes object 1.
fn write(state: &mut State, version: u32, generation: u32) -> CommandResult {
    let (request, content) = (request(version, generation), name(version, generation));
    let object = object(content, ObjectClass::Data);
    if version > 1 {
        return apply(state, change_objects(request, crate::ObjectChange::Replace(object)));
    }
    let outcome = apply(state, create_objects(request, vec![object]));
    let result = FinalizationResult::Done { holders: state.required(), excluded: BTreeMap::new() };
    apply(state, Command::Finalize { finalizations: vec![Finalization { request: request.id, result }] });
    outcome
}

/// Three members that have confirmed generation 2.
fn group() -> State {
    let mut state = group_of_three();
    apply(&mut state, Command::ReserveIds { member: MemberId(1), count: 1 });
    confirm(&mut state, &[1, 2, 3], 1);
    install(&mut state, 2);
    confirm(&mut state, &[1, 2, 3], 2);
    state
}

fn stale(generation: u32) -> CommandResult {
    CommandResult::Rejected(Rejection::StaleGeneration(Generation(generation)))
}

#[test]
fn nothing_is_written_under_a_generation_that_a_former_member_knows() {
    let mut state = group();
    let mut forced = state.survived_by(MemberId(1), info("one"), LogIndex(99)).expect("is a member");
    forced.object_ids.reserved = state.object_ids.reserved.clone();
    let for_its_earlier_token = change(&mut forced, installation(3, &[1]));
    assert_eq!(for_its_earlier_token, CommandResult::Rejected(Rejection::RecipientChanged(MemberId(1))));
    confirm(&mut forced, &[1], 2);
    apply(&mut state, Command::RemoveMember { member: M3 });
    for mut state in [state, forced] {
        assert_eq!(state.rotation_due(UnixMillis(0)), Some(RotationReason::MemberRemoved));
        assert_eq!((write(&mut state, 1, 2), write(&mut state, 2, 2)), (stale(2), stale(2)));
        assert_eq!(change(&mut state, rewrap(1, 2)), stale(2));
        let prepared_before = change(&mut state, installation(3, &[1, 3]));
        assert_eq!(prepared_before, CommandResult::Rejected(Rejection::RecipientChanged(M3)));
        install(&mut state, 3);
        assert_eq!(state.rotation_due(UnixMillis(0)), None);
        write(&mut state, 1, 3);
        assert!(state.has_content(name(1, 3)));
    }
}

#[test]
fn rewrap_and_change_of_attributes_commute() {
    for rewrap_first in [true, false] {
        let mut state = group();
        write(&mut state, 1, 2);
        install(&mut state, 3);
        if rewrap_first {
            change(&mut state, rewrap(1, 3));
            assert!(state.has_content(name(1, 3)));
        }
        assert_eq!(write(&mut state, 2, 3), CommandResult::Request(RequestState::Replaced(ObjectId(1))));
        change(&mut state, rewrap(1, 3));
        assert!(state.has_content(name(2, 3)));
    }
}

#[test]
fn request_repeated_across_a_rotation_gets_its_result() {
    let mut state = group();
    write(&mut state, 1, 2);
    install(&mut state, 3);
    assert_eq!(write(&mut state, 1, 3), CommandResult::Request(RequestState::Created(vec![ObjectId(1)])));
}

#[test]
fn absent_member_keeps_one_generation_live_and_objects_keep_theirs() {
    let mut state = group();
    let retire =
        |state: &mut State, generation| change(state, RotationChange::Retire(Generation(generation)));
    install(&mut state, 3);
    write(&mut state, 1, 3);
    install(&mut state, 4);
    confirm(&mut state, &[1, 2], 4);
    assert_eq!([2, 3, 4].map(|generation| retire(&mut state, generation)), [2, 3, 4].map(stale));
    change(&mut state, rewrap(1, 4));
    assert_eq!((retire(&mut state, 2), retire(&mut state, 3)), (stale(2), CommandResult::Applied));
    assert_eq!(change(&mut state, confirmation(3, 3)), stale(3));
    assert_eq!(change(&mut state, confirmation(1, 2)), stale(2));
    confirm(&mut state, &[3], 4);
    assert_eq!(retire(&mut state, 2), CommandResult::Applied);
    assert!(state.rotation.copies.is_empty());
}

#[test]
fn only_members_that_are_not_in_sync_get_their_copy_later() {
    let mut state = group_of_three();
    confirm(&mut state, &[1, 2], 1);
    let incomplete = change(&mut state, installation(2, &[1]));
    assert_eq!(incomplete, CommandResult::Rejected(Rejection::RecipientChanged(MemberId(2))));
    install(&mut state, 2);
    confirm(&mut state, &[3], 1);
    assert_eq!(state.undelivered_generations().collect::<Vec<_>>(), [(M3, Generation(2))]);
    let delivery = RotationChange::Deliver { member: M3, generation: Generation(2), copy: Box::new(copy()) };
    change(&mut state, delivery.clone());
    assert_eq!(state.undelivered_generations().count(), 0);

    let info = Box::new(MemberInfo { transport_key: vec![9], ..info("n1") });
    apply(&mut state, Command::Announce { member: M3, info });
    for of_old_token in [delivery, confirmation(3, 2)] {
        assert_eq!(
            change(&mut state, of_old_token),
            CommandResult::Rejected(Rejection::RecipientChanged(M3))
        );
    }
}

#[test]
fn generations_are_reserved_for_removals() {
    let mut state = group();
    let limit = GENERATIONS_UNFORCED_MAX as u32;
    (3..=limit).for_each(|generation| install(&mut state, generation));
    assert_eq!(state.next_generation(), Err(Rejection::TooManyGenerations));
    apply(&mut state, Command::RemoveMember { member: M3 });
    install(&mut state, limit + 1);
}

#[test]
fn schedule_counts_from_the_last_rotation_and_survives_a_wrong_clock() {
    let mut state = group();
    assert_eq!(state.rotation_due(UnixMillis(u64::MAX)), None);
    apply(&mut state, Command::SetOption(GroupOption::SmkRotation(RotationInterval(10))));
    assert_eq!(state.next_rotation(), Some(UnixMillis(60_000)));
    let is_due = [0, 49_000, 59_999, 60_000].map(|now| state.rotation_due(UnixMillis(now)).is_some());
    assert_eq!(is_due, [true, false, false, true]);
}
