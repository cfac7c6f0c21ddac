//! Decodes and applies the log entries that the tests of b75852a have recorded.

use super::apply::Envelopes;
use super::types::{Command, State};
use data_encoding::HEXLOWER;
use keyraft_core::codec;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use keyraft_state::Phase;

/// The description and the command of each recorded entry.
fn recorded() -> Vec<(&'static str, Command)> {
    let text = include_str!("../../../../tests/releases/b75852a/log-entries.txt");
    let lines: Vec<&str> = text.lines().skip(1).collect();
    let decode = |pair: &[&'static str]| {
        let bytes = HEXLOWER.decode(pair[1].trim().as_bytes()).expect("is hexadecimal");
        (pair[0], codec::decode::<Command>(&bytes, bytes.len()).expect(pair[0]))
    };
    lines.chunks(2).map(decode).collect()
}

/// Applies the first entry with this description. False if it is rejected.
fn apply(state: &mut State, description: &str) -> bool {
    let (_, command) = recorded().into_iter().find(|(name, _)| *name == description).expect(description);
    state.apply(LogIndex(state.applied.0 + 1), command, &mut Envelopes::new()).is_some()
}

fn objects(state: &State) -> Vec<(u64, u32)> {
    state.kept_objects().map(|object| (object.content.object.0, object.content.version.0)).collect()
}

fn group() -> State {
    let mut state = State::default();
    assert!(apply(&mut state, "Bootstrap 0101010101010101"));
    assert!(apply(&mut state, "ReserveIds 256 for m1"));
    state
}

#[test]
fn every_kind_of_command_is_decoded() {
    let mut kinds: Vec<_> = recorded().iter().map(|(_, command)| std::mem::discriminant(command)).collect();
    kinds.sort_by_key(|kind| format!("{kind:?}"));
    kinds.dedup();
    assert_eq!(kinds.len(), 25);
}

#[test]
fn repeated_request_has_no_effect_and_unfinished_deletion_counts() {
    let mut state = group();
    assert!(apply(&mut state, "Put 0000000000000061.1 8 9"));
    assert!(!apply(&mut state, "Put 0000000000000061.1 10"));
    assert_eq!(objects(&state), [(8, 1), (9, 1)]);
    assert!(apply(&mut state, "Settle 1"));
    assert!(apply(&mut state, "Remove 0000000000000061.2 8 9"));
    assert!(objects(&state).is_empty());
}

#[test]
fn objects_change_after_the_removal_of_a_member() {
    let mut state = group();
    for entry in ["Invite 6161616161616161", "Admit two", "SetDuty m2 standby", "SetPriority m2 1"] {
        assert!(apply(&mut state, entry), "{entry}");
    }
    assert_eq!(state.members[&MemberId(2)].priority, 1);
    assert!(apply(&mut state, "RemoveMember m2"));
    assert_eq!((state.members.len(), state.next_member), (1, 3));

    // It excludes a member.
    assert!(!apply(&mut state, "Put 0000000000000061.1 7"));
    assert!(apply(&mut state, "SetOption PartialKeys(Allow)"));
    assert!(apply(&mut state, "Put 0000000000000061.1 7"));
    assert!(apply(&mut state, "Settle 1"));
    assert_eq!(state.objects[&ObjectId(7)].phase, Phase::Active);
    assert!(apply(&mut state, "Replace 0000000000000061.3 7 v2 g1"));
    assert_eq!(objects(&state), [(7, 2)]);
}
