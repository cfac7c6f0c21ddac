//! Properties that hold for every sequence of commands.

use crate::tests::fixtures::{
    apply, change_pin, create_objects, group_of_three, info, object, pin_hash, remove_objects,
    request_context,
};
use crate::*;
use keyraft_core::codec;
use keyraft_core::domain::{GroupOption, InviteId, PartialKeys, Principal, Role, Version};
use proptest::collection::vec;
use proptest::prelude::*;

/// A random command. Small numbers cause conflicts, which reveal errors.
#[derive(Clone, Debug)]
enum Step {
    Invite(u8, u64),
    Admit(u8, u8, u64),
    Announce(u64, u8),
    RemoveMember(u64),
    Enter(u64),
    Reach(u64, u64),
    Leave(u64),
    Reserve(u64, u64),
    Put {
        client: u8,
        sequence: u64,
        watermark: u64,
        parameters: u8,
        ids: Vec<u8>,
        public: bool,
        excluded: u64,
    },
    Finalize {
        pending: u8,
        holders: u32,
        aborted: bool,
        excluded: u64,
    },
    Remove {
        client: u8,
        sequence: u64,
        watermark: u64,
        ids: Vec<u8>,
    },
    Partial(bool),
    SetPin(bool, bool, u32),
    CountPinAttempt(u8, bool, u64),
    ClearPin(u8, bool),
    Duty(u64, bool),
    CountRetry(u64),
    RequestReadmission(u64),
    Rotate,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let member = || 0..6u64;
    let ids = || prop_oneof![9 => vec(any::<u8>(), 1..3), 1 => vec(any::<u8>(), 0..4)];
    let put = (any::<u8>(), 0..12u64, 0..5u64, any::<u8>(), ids(), any::<u8>(), any::<u8>());
    let step = prop_oneof![
        2 => (any::<u8>(), 0..20u64).prop_map(|(id, expires)| Step::Invite(id % 4, expires * 10)),
        3 => (any::<u8>(), any::<u8>(), 0..20u64).prop_map(|(id, name, at)| Step::Admit(id % 4, name % 9, at)),
        1 => (member(), any::<u8>()).prop_map(|(m, name)| Step::Announce(m, name % 9)),
        1 => member().prop_map(Step::RemoveMember),
        4 => member().prop_map(Step::Enter),
        4 => (member(), 0..200u64).prop_map(|(m, reached)| Step::Reach(m, reached)),
        2 => member().prop_map(Step::Leave),
        2 => (member(), 0..20u64).prop_map(|(m, count)| Step::Reserve(m, count)),
        10 => put.prop_map(|(client, sequence, watermark, parameters, ids, class, excluded)| Step::Put {
            client: client % 3,
            sequence,
            watermark: watermark.saturating_sub(2),
            parameters: u8::from(parameters % 8 == 0),
            ids,
            public: class % 4 == 0,
            excluded: if excluded % 4 == 0 { u64::from(excluded / 4 % 6) } else { 0 },
        }),
        10 => (any::<u8>(), any::<u32>(), any::<u8>(), member()).prop_map(
            |(pending, holders, ending, excluded)| Step::Finalize {
                pending,
                holders: if ending % 2 == 0 { holders } else { u32::MAX },
                aborted: ending % 5 == 0,
                excluded: if ending % 3 == 0 { excluded } else { 0 },
            }
        ),
        5 => (any::<u8>(), 0..12u64, 0..5u64, ids()).prop_map(|(client, sequence, watermark, ids)| {
            Step::Remove { client: client % 3, sequence, watermark: watermark.saturating_sub(2), ids }
        }),
        1 => any::<bool>().prop_map(Step::Partial),
        1 => (any::<bool>(), any::<bool>(), 0..3u32).prop_map(|(so, set, follows)| {
            Step::SetPin(so, set, follows)
        }),
        3 => (0..3u8, any::<bool>(), 0..30u64).prop_map(|(who, so, n)| Step::CountPinAttempt(who, so, n)),
        1 => (0..3u8, any::<bool>()).prop_map(|(who, so)| Step::ClearPin(who, so)),
        4 => (1..4u64, any::<u8>()).prop_map(|(m, kind)| Step::Duty(m, kind % 4 != 0)),
        1 => member().prop_map(Step::CountRetry),
        1 => member().prop_map(Step::RequestReadmission),
        8 => Just(Step::Rotate),
    ];
    vec(step, 1..120)
}

/// Two members in sync, one that is not, and some reserved ids.
fn initial_state() -> State {
    let mut state = group_of_three();
    let reserved = apply(&mut state, Command::ReserveIds { member: MemberId(1), count: 16 });
    assert_eq!(reserved, CommandResult::Reserved { first: ObjectId(1), count: 16 });
    state
}

fn role(so: bool) -> Role {
    if so { Role::SecurityOfficer } else { Role::User }
}

fn serving_role(standby: bool) -> ServingRole {
    if standby { ServingRole::Standby } else { ServingRole::Active }
}

fn client_name(who: u8) -> Principal {
    Principal(format!("uid:{who}"))
}

fn context(client: u8, sequence: u64, watermark: u64, parameters: u8) -> RequestContext {
    RequestContext { parameters: [parameters; 16], ..request_context(0, client.into(), sequence, watermark) }
}

fn members(bits: u32) -> BTreeSet<MemberId> {
    (0..8).filter(|bit| bits >> bit & 1 == 1).map(MemberId).collect()
}

fn refusals(member: u64) -> BTreeMap<MemberId, Refusal> {
    let member = MemberId(member);
    // There is no member 0. Here it means "none".
    let refusal = (member.0 != 0).then(|| (member, Refusal { member, reason: "full".into() }));
    refusal.into_iter().collect()
}

/// The command of a step. Object ids are chosen from the reserved or existing ones, so that most commands
/// have an effect.
fn command(state: &State, step: &Step) -> Command {
    match step.clone() {
        Step::Invite(id, expires) => Command::Invite {
            id: InviteId([id; 8]),
            secret_hash: [id; 32],
            expires: UnixMillis(expires),
            at: UnixMillis(0),
            serving_role: serving_role(expires % 20 == 0),
        },
        Step::Admit(id, name, at) => Command::Admit {
            invite: InviteId([id; 8]),
            at: UnixMillis(at),
            info: Box::new(info(&format!("n{name}"))),
        },
        Step::Announce(m, name) => {
            Command::Announce { member: MemberId(m), info: Box::new(info(&format!("n{name}"))) }
        }
        Step::RemoveMember(m) => Command::RemoveMember { member: MemberId(m) },
        Step::Enter(m) => Command::EnterInSync { member: MemberId(m) },
        Step::Reach(m, reached) => Command::ReachInSync { member: MemberId(m), reached: LogIndex(reached) },
        Step::Leave(m) => Command::LeaveInSync { member: MemberId(m), reason: LeaveReason::Unreachable },
        Step::Reserve(m, count) => Command::ReserveIds { member: MemberId(m), count },
        Step::Put { client, sequence, watermark, parameters, ids, public, excluded } => {
            let free_ids: Vec<ObjectId> = state.object_ids.reserved.values().flatten().copied().collect();
            let object = |pick: u8| {
                let id = free_ids.get(usize::from(pick) % 8).copied().unwrap_or(ObjectId(pick.into()));
                let generation = state.generation().unwrap_or_default();
                let content = ContentKey { object: id, version: Version(1), generation };
                let class = if public { ObjectClass::PublicKey } else { ObjectClass::SecretKey };
                NewObject {
                    excluded: refusals(excluded),
                    owner: Some(client_name(1)),
                    ..object(content, class)
                }
            };
            create_objects(
                context(client, sequence, watermark, parameters),
                ids.into_iter().map(object).collect(),
            )
        }
        Step::Finalize { pending, holders, aborted, excluded } => {
            let pending_requests: Vec<RequestId> = state.pending().collect();
            let selected =
                pending_requests.get(usize::from(pending) % pending_requests.len().max(1)).copied();
            let request = selected.unwrap_or(context(pending % 3, 1, 0, 0).id);
            let refusal = Refusal { member: MemberId(1), reason: "no".into() };
            let done = FinalizationResult::Done { holders: members(holders), excluded: refusals(excluded) };
            let result = if aborted { FinalizationResult::Aborted(refusal) } else { done };
            Command::Finalize { finalizations: vec![Finalization { request, result }] }
        }
        Step::Remove { client, sequence, watermark, ids } => {
            let existing_ids: Vec<ObjectId> = state.objects().map(|(id, _)| id).collect();
            let pick = |n: u8| existing_ids.get(usize::from(n) % 8).copied().unwrap_or(ObjectId(n.into()));
            remove_objects(context(client, sequence, watermark, 9), ids.into_iter().map(pick).collect())
        }
        Step::SetPin(so, set, follows) => change_pin(
            None,
            role(so),
            PinChange::Set {
                hash: set.then(|| PinHash {
                    generation: state.generation().unwrap_or_default(),
                    ..pin_hash("hash")
                }),
                follows: follows.max(state.pins().pin(role(so)).version.saturating_sub(1)),
                by: None,
            },
        ),
        Step::CountPinAttempt(who, so, n) => change_pin(
            Some(client_name(who)),
            role(so),
            PinChange::CountAttempt(context(who, n, 0, 0).id, [u8::from(n % 7 == 0); 16]),
        ),
        Step::ClearPin(who, so) => change_pin(Some(client_name(who)), role(so), PinChange::ClearAttempts),
        Step::Duty(m, standby) => {
            Command::SetServingRole { member: MemberId(m), serving_role: serving_role(standby) }
        }
        Step::CountRetry(m) => Command::CountRetry { member: MemberId(m) },
        Step::RequestReadmission(m) => Command::RequestReadmission { member: MemberId(m) },
        Step::Rotate => Command::Rotation(crate::smk::rotation::tests::next_step(state)),
        Step::Partial(true) => Command::SetOption(GroupOption::PartialKeys(PartialKeys::Allow)),
        Step::Partial(false) => Command::SetOption(GroupOption::PartialKeys(PartialKeys::Refuse)),
    }
}

/// The results so far.
#[derive(Default)]
struct History {
    contents: BTreeSet<ContentKey>,
    latest_member: u64,
    finished: BTreeMap<RequestId, RequestState>,
}

fn is_open(state: &RequestState) -> bool {
    matches!(state, RequestState::Creating(_) | RequestState::Removing(_))
}

fn check_step(before: &State, after: &State, command: &Command, effects: &Effects, history: &mut History) {
    assert!(!after.in_sync().is_empty(), "no member is in sync");
    for (key, _) in &effects.contents {
        assert!(history.contents.insert(*key), "content {key} was stored twice");
        assert!(after.contents().any(|named| named == *key));
    }
    if let CommandResult::Admitted(member) = effects.outcome {
        assert!(member.0 > history.latest_member, "member id reused");
        history.latest_member = member.0;
    }
    check_rows(before, after, command, effects);
    check_serving_roles(before, after, command);
    check_pins(before, after, command, effects);
    check_requests(before, after, command, effects, history);
}

fn check_rows(before: &State, after: &State, command: &Command, effects: &Effects) {
    for (id, object) in before.objects() {
        let current = after.object(id);
        let removed = matches!(command, Command::ChangeObjects { change: ObjectChange::Remove { objects, .. }, .. } if objects.contains(&id));
        match object.phase {
            Phase::Active if removed => assert!(current.is_some()),
            Phase::Active => assert_eq!(current, Some(object), "a finished object changed"),
            Phase::Creating(_) | Phase::Deleting(_) => {
                assert!(current == Some(object) || matches!(command, Command::Finalize { .. }));
            }
        }
    }
    let ids: BTreeSet<ObjectId> = before.objects().chain(after.objects()).map(|(id, _)| id).collect();
    let changed: BTreeSet<ObjectId> =
        ids.into_iter().filter(|id| before.object(*id) != after.object(*id)).collect();
    assert_eq!(changed, effects.objects.iter().copied().collect(), "the effects contain all changed objects");
    let is_unchanged =
        before.members == after.members && before.options == after.options && before.smks == after.smks;
    assert!(is_unchanged || effects.group_data_changed);
}

/// SetServingRole never removes the last active member. The number of attempts increases by one, and is reset when
/// the member is in sync.
fn check_serving_roles(before: &State, after: &State, command: &Command) {
    let active =
        |state: &State| state.members().filter(|(_, m)| m.serving_role == ServingRole::Active).count();
    if matches!(command, Command::SetServingRole { .. }) && active(before) > 0 {
        assert!(active(after) > 0, "{command} left no active member");
    }
    for (id, member) in after.members() {
        let old = before.member(id).map_or(RejoinAttempts::default(), |old| old.rejoin_attempts);
        let new = member.rejoin_attempts;
        assert!(member.sync_state != SyncState::InSync || new == RejoinAttempts::default());
        assert!(new == RejoinAttempts::default() || new.tries == old.tries || new.tries == old.tries + 1);
        assert!(!new.requested || old.requested || matches!(command, Command::RequestReadmission { .. }));
    }
}

/// Only an attempt increases a counter. Only a correct or new PIN resets it. Other clients' counters do not
/// change.
fn check_pins(before: &State, after: &State, command: &Command, effects: &Effects) {
    for (who, so) in (0..3).flat_map(|who| [(who, false), (who, true)]) {
        let (who, role) = (client_name(who), role(so));
        let (old, new) = (before.pins().tries(&who, role), after.pins().tries(&who, role));
        assert!(new <= keyraft_core::limits::PIN_TRIES_MAX);
        match command {
            Command::ChangePin {
                author: Authorship::Unchecked(Some(tried)),
                role: of,
                change: PinChange::CountAttempt(..),
            } if (tried, *of) == (&who, role) => {
                assert!(new == old || new == old + 1);
                let outcome = matches!(effects.outcome, CommandResult::PinAttempts(count) if count == new);
                assert!(outcome || new == old);
            }
            Command::ChangePin {
                author: Authorship::Unchecked(Some(tried)),
                role: of,
                change: PinChange::ClearAttempts,
            } if (tried, *of) == (&who, role) => assert_eq!(new, 0),
            Command::ChangePin { role: of, change: PinChange::Set { .. }, .. } if *of == role => {
                assert!(new == old || new == 0)
            }
            _ => assert_eq!(new, old, "{command} changed the counter of {who}"),
        }
    }
}

fn check_requests(
    before: &State,
    after: &State,
    command: &Command,
    effects: &Effects,
    history: &mut History,
) {
    let pending: BTreeSet<RequestId> = after.pending().collect();
    assert_eq!(pending, after.requests.pending().collect());
    let phases = after.objects().filter_map(|(_, object)| match object.phase {
        Phase::Creating(request) | Phase::Deleting(request) => Some(request),
        Phase::Active => None,
    });
    assert_eq!(pending, phases.collect());
    for request in before.pending().filter(|request| !pending.contains(request)) {
        let Some(state) = after.request(request) else { panic!("a pending result was dropped") };
        if let (RequestState::Created(_), Command::Finalize { finalizations }) = (&state, command) {
            let FinalizationResult::Done { holders, excluded } = &finalizations[0].result else {
                panic!("not done")
            };
            let required = before.waits_for(request);
            assert!(required.iter().all(|m| holders.contains(m) || excluded.contains_key(m)));
        }
        history.finished.insert(request, state);
    }
    for (request, state) in &history.finished {
        assert!(after.request(*request).is_none_or(|current| current == *state), "a result changed");
    }
    let Command::ChangeObjects { request, .. } = command else { return };
    let CommandResult::Request(result) = &effects.outcome else { return };
    // Repeating the request returns the same result and changes nothing.
    let mut repeated = after.clone();
    let effects = repeated.apply(LogIndex(after.applied().0 + 1), command.clone());
    assert_eq!(effects, Effects { outcome: CommandResult::Request(result.clone()), ..Effects::default() });
    assert_eq!(after.request(request.id), Some(result.clone()));
    if !is_open(result) {
        history.finished.insert(request.id, result.clone());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_for_any_log(steps in steps()) {
        let mut state = initial_state();
        let mut copy = state.clone();
        let mut history = History { latest_member: 3, ..History::default() };
        let middle = steps.len() / 2;
        for (at, step) in steps.iter().enumerate() {
            let index = LogIndex(at as u64 + 100);
            let command = command(&state, step);
            let before = state.clone();
            let effects = state.apply(index, command.clone());
            check_step(&before, &state, &command, &effects, &mut history);
            // Another member that was restarted from a checkpoint in between reaches the same state.
            if at == middle {
                let bytes = codec::encode(&copy).expect("encodes");
                copy = codec::decode(&bytes, bytes.len()).expect("decodes");
            }
            prop_assert_eq!(&copy.apply(index, command.clone()), &effects);
            prop_assert_eq!(&copy, &state);
            // Replaying an entry changes nothing.
            prop_assert_eq!(copy.apply(index, command), Effects::default());
            prop_assert_eq!(&copy, &state);
        }
    }
}

/// The properties only mean something if all results are reached.
#[test]
fn generated_steps_reach_every_result() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut reached: BTreeMap<String, u32> = BTreeMap::new();
    for _ in 0..500 {
        let steps = steps().new_tree(&mut runner).expect("steps").current();
        let mut state = initial_state();
        for (at, step) in steps.iter().enumerate() {
            let command = command(&state, step);
            let before: Vec<RequestId> = state.pending().collect();
            let outcome = format!("{:?}", state.apply(LogIndex(at as u64 + 100), command).outcome);
            let finished = before.into_iter().filter_map(|id| state.request(id)).filter(|end| !is_open(end));
            for text in finished.map(|end| format!("{end:?}")).chain([outcome]) {
                let kind: String = text.chars().take_while(|letter| !"[{ ".contains(*letter)).collect();
                let kind = kind.replace(|letter: char| letter.is_ascii_digit(), "");
                *reached.entry(kind).or_default() += 1;
            }
        }
    }
    for kind in [
        "Admitted(m)",
        "Created(",
        "Removed(",
        "Aborted(Refusal",
        "Request(Creating(",
        "Request(Removing(",
        "Request(Created(",
        "Request(Rejected(NoSuchObject()))",
        "Rejected(IdNotFree())",
        "Rejected(Expired)",
        "Rejected(ParametersDiffer)",
        "Rejected(LastInSync(m))",
        "Rejected(WrongSyncState(m))",
        "Rejected(InviteInvalid)",
        "PinAttempts()",
        "Rejected(LastActive(m))",
        "Rejected(PinChanged(User))",
        "Rejected(PinNotSet(User))",
    ] {
        assert!(
            reached.get(kind).is_some_and(|times| *times >= 50),
            "{kind} is reached too rarely: {reached:?}"
        );
    }
}

#[test]
fn checkpoint_keeps_that_the_group_has_formed() {
    let mut state = group_of_three();
    apply(&mut state, Command::MarkFormed);
    let stored = codec::encode(&state).expect("encodes");
    assert!(codec::decode::<State>(&stored, 999).expect("decodes").is_marked_formed());
}
