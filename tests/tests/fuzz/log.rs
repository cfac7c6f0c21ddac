//! Replicated data: commands, log entries, the state, and Raft messages.

use crate::run::fuzz;
use crate::samples::{bytes, envelope, golden, reads};
use keyraft_core::codec;
use keyraft_core::domain::{ContentKey, Generation, LogIndex, ObjectId, Version};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_engine::fuzz_api;
use keyraft_state::raft::{Entry, LogId, Vote};
use keyraft_state::store::Checkpoint;
use keyraft_state::{Command, CommandResult, State};

/// An encoded entry: term 5, this index, and a command.
pub fn entry(index: u64, command: &[u8]) -> Vec<u8> {
    const NORMAL: u32 = 1;
    [bytes(&(5u64, index, NORMAL)), command[1..].to_vec()].concat()
}

fn entries() -> Vec<Vec<u8>> {
    (1..).zip(golden("commands.txt")).map(|(index, command)| entry(index, &command)).collect()
}

/// A state after some commands.
fn state() -> State {
    let mut state = State::default();
    for (index, command) in (1..).zip(golden("commands.txt")) {
        let command: Command = codec::decode(&command, FRAME_MAX_BYTES).expect("golden");
        // After a removal, the objects of the following commands would need a new generation.
        if !matches!(command, Command::RemoveMember { .. }) {
            state.apply(LogIndex(index), command);
        }
    }
    assert!(state.objects().count() > 0 && state.members().count() > 0, "nothing has happened");
    state
}

/// An encoded checkpoint.
pub fn checkpoint() -> Vec<u8> {
    bytes(&Checkpoint { state: state(), ..Checkpoint::default() })
}

#[test]
fn commands_and_their_effects() {
    let before = state();
    let commands = crate::partitions::commands().iter().map(bytes).collect();
    fuzz([golden("commands.txt"), commands].concat(), |bytes| {
        let Ok(command) = codec::decode::<Command>(bytes, FRAME_MAX_BYTES) else { return false };
        for mut state in [State::default(), before.clone()] {
            let next = LogIndex(state.applied().0 + 1);
            let effects = state.apply(next, command.clone());
            assert!(state.applied() == next && reads::<CommandResult>(&self::bytes(&effects.outcome)));
        }
        reads::<Command>(bytes)
    });
}

#[test]
fn command_outcomes() {
    let outcomes = crate::partitions::outcomes().iter().map(bytes).collect();
    fuzz([golden("outcomes.txt"), outcomes].concat(), reads::<CommandResult>);
}

#[test]
fn log_entries() {
    fuzz(entries(), reads::<Entry>);
}

#[test]
fn state_checkpoints() {
    fuzz(vec![bytes(&Checkpoint::default()), checkpoint()], reads::<Checkpoint>);
}

#[test]
fn raft_messages() {
    let vote: Vote = codec::decode(&[1, 5, 1, 2, 1], 5).expect("term 5 of member 2, committed");
    let last: LogId = codec::decode(&[1, 5, 9], 3).expect("entry 9");
    let content = ContentKey { object: ObjectId(7), version: Version(1), generation: Generation(1) };
    let following: Vec<_> = (10..).zip(golden("commands.txt")).map(|(i, c)| entry(i, &c)).collect();
    let seeds = vec![
        bytes(&(vote, Some(last), Some(last), following)),
        bytes(&(vote, Some(last), true)),
        bytes(&(vote, 3u64, Some(last))),
        bytes(&(9u64, vote, 0u32, 1000u64, 0u64, vec![1u8; 100])),
        bytes(&(9u64, vote, 1u32, 0u64, vec![(content, envelope()); 3])),
        bytes(&(9u64, vote, 2u32, 3u64)),
        bytes(&(1u32, Some(last))),
        bytes(&(2u32, "not now")),
    ];
    fuzz(seeds, fuzz_api::raft);
}
