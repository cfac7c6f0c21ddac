use crate::tests::fixtures::*;
use crate::*;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::*;

const M1: MemberId = MemberId(1);
const M2: MemberId = MemberId(2);
const M3: MemberId = MemberId(3);

fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn run(state: &mut State, command: Command) {
    let (text, result) = (command.to_string(), apply(state, command));
    assert!(
        matches!(result, CommandResult::Applied | CommandResult::Request(RequestState::Applied)),
        "{text}: {result:?}"
    );
    assert_eq!(decode(&encode(&*state).expect("encodes"), 1 << 20).as_ref(), Ok(&*state), "after {text}");
}

fn manage(state: &mut State, change: ManagementChange) {
    let request = request_context(1, state.applied().0, 1, 0);
    run(state, Command::Manage { request, change: change.into() });
}

fn add_client(state: &mut State, text: &str) {
    run(
        state,
        Command::AddClient { name: name(text), tls: Fingerprint::of(text.as_bytes()), host_config: None },
    );
}

/// Between a removal and the next SMK, a PIN can only be cleared.
fn set_pin(state: &State, text: &str) -> Command {
    let change = PinChange::Set {
        hash: state.writable_generation().map(|_| pin_hash(text)),
        follows: state.pins().pin(Role::User).version,
        by: None,
    };
    Command::of_pin(Author::operator(PartitionId::DEFAULT), Role::User, change)
}

fn confirm(state: &mut State, members: &[MemberId]) {
    run(
        state,
        Command::ConfirmRevocations { members: members.iter().copied().collect(), up_to: state.applied() },
    );
}

fn lacking(state: &State) -> Vec<MemberId> {
    state.members_lacking(state.last_revocation()).collect()
}

fn clients(state: &State) -> Vec<String> {
    state.applications().all().map(|(name, _)| name.to_string()).collect()
}

/// The members `one`, `n0` and `n1`, of which the last has been in sync and is away.
fn group() -> State {
    let mut state = group_of_three();
    run(&mut state, Command::EnterInSync { member: M3 });
    run(&mut state, Command::LeaveInSync { member: M3, reason: LeaveReason::Unreachable });
    ["one-m1", "n1-m3", "web"].into_iter().for_each(|client| add_client(&mut state, client));
    for (client, member) in [("one-m1", M1), ("n1-m3", M3)] {
        manage(&mut state, ManagementChange::SetMachine(name(client), Some(member)));
    }
    let pin = set_pin(&state, "first");
    run(&mut state, pin);
    confirm(&mut state, &[M1, M2, M3]);
    state
}

#[test]
fn revocation_is_listed_until_every_member_has_confirmed_it() {
    let state = &mut group();
    run(state, Command::RemoveClient { name: name("web") });
    let (removal, pin) = (state.applied(), set_pin(state, "second"));
    run(state, pin);
    confirm(state, &[M1, M2]);
    let new_pin = Revocation::Pin(name("default"), Role::User);
    assert_eq!(state.absent_machines()[0].lacks, [Revocation::Client(name("web")), new_pin.clone()]);
    run(state, Command::ConfirmRevocations { members: [M3].into(), up_to: removal });
    assert_eq!((state.members_lacking(removal).count(), lacking(state)), (0, vec![M3]));
    assert_eq!(state.absent_machines()[0].lacks, [new_pin]);
    confirm(state, &[M3]);
    assert_eq!((lacking(state), state.absent_machines()), (vec![], vec![]));
}

#[test]
fn list_of_revocations_is_bounded_and_says_so() {
    let state = &mut group();
    for number in 0..2 * limits::REVOCATIONS_LISTED_MAX {
        add_client(state, &format!("c{number}"));
        run(state, Command::RemoveClient { name: name(&format!("c{number}")) });
    }
    let lacks = state.absent_machines().remove(0).lacks;
    assert_eq!((lacks.len(), &lacks[0]), (limits::REVOCATIONS_LISTED_MAX, &Revocation::Earlier));
}

#[test]
fn removed_member_counts_until_it_is_known_to_be_off() {
    let remove = |has_stopped| {
        let mut state = group();
        run(&mut state, Command::EndMembership { member: M3, has_stopped, join_secret: None });
        confirm(&mut state, &[M1, M2]);
        state
    };
    assert_eq!((lacking(&remove(true)), lacking(&remove(false))), (vec![], vec![M3]));

    let state = &mut remove(false);
    manage(state, ManagementChange::DeclareMachine(M3, MachineState::Off));
    assert_eq!(lacking(state), []);

    let state = &mut remove(false);
    for (joiner, left) in [("other", vec![M3]), ("n1", vec![])] {
        admit(state, info(joiner));
        assert_eq!(lacking(state), left, "after {joiner} has joined");
    }
}

fn next_epoch(before: &State, is_from_backup: bool) -> State {
    let mut state = before.survived_by(M1, info("one"), LogIndex(1000)).expect("is a member");
    state.retire_lost_machines(before, is_from_backup);
    state
}

#[test]
fn writer_of_a_backup_loses_its_client_although_the_restored_member_has_its_name() {
    let state = next_epoch(&group(), true);
    assert_eq!(clients(&state), ["web"]);
    assert_eq!(Vec::from_iter(state.absent_machines().into_iter().map(|it| it.name)), ["n1", "one"]);
}

#[test]
fn machine_without_a_client_is_named_for_what_its_member_has_reported() {
    let mut state = group();
    let mut info = state.member(M3).expect("is a member").info.clone();
    info.profile.machine_secrets =
        MachineSecrets { pins: [Role::User].into(), join_secret: Some([8; 4]), ..Default::default() };
    run(&mut state, Command::Announce { member: M3, info: info.into() });
    run(&mut state, Command::RemoveClient { name: name("n1-m3") });
    let forced = next_epoch(&state, false);
    run(&mut state, Command::EndMembership { member: M3, has_stopped: true, join_secret: Some([9; 4]) });
    for state in [state, forced] {
        let known = state.absent_machines().into_iter().map(|it| (it.member, it.pins, it.join_secret));
        assert_eq!(Vec::from_iter(known), [(M3, vec![Role::User], Some([8; 4]))]);
    }
}

#[test]
fn machine_loses_its_client_and_is_named_until_its_pin_is_replaced_or_it_is_wiped() {
    let mut removed = group();
    run(&mut removed, Command::EndMembership { member: M3, has_stopped: true, join_secret: None });
    for state in [removed, next_epoch(&group(), false)] {
        assert_eq!(clients(&state), ["one-m1", "web"]);
        let known = Vec::from_iter(state.absent_machines().into_iter().map(|it| (it.member, it.pins)));
        assert_eq!(known, [(M3, vec![Role::User])]);
        let (mut replaced, mut wiped) = (state.clone(), state.clone());
        run(&mut replaced, set_pin(&state, "second"));
        manage(&mut wiped, ManagementChange::DeclareMachine(M3, MachineState::Wiped));
        assert_eq!((replaced.absent_machines(), wiped.absent_machines()), (vec![], vec![]));
    }
}

#[test]
fn repeated_request_has_its_first_result_and_no_further_effect() {
    let state = &mut group();
    let id = |nonce| Some(request_context(1, nonce, 1, 0));
    for (text, nonce) in [("second", 1), ("third", 2), ("second", 1)] {
        let pin = set_pin(state, text).once(id(nonce));
        run(state, pin);
    }
    assert_eq!(state.pins().pin(Role::User).hash, Some(pin_hash("third")));

    let removal = Command::RemoveClient { name: name("shop") }.once(id(3));
    let not_found = CommandResult::Request(RequestState::Rejected(Rejection::NoSuchClient(name("shop"))));
    assert_eq!(apply(state, removal.clone()), not_found);
    add_client(state, "shop");
    assert_eq!(apply(state, removal.clone()), not_found);
    assert!(clients(state).contains(&"shop".to_string()));
    assert!(decode::<Command>(&encode(&removal.once(id(4))).expect("encodes"), 999).is_err());
}
