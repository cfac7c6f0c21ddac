//! Replicated data: commands, log entries, the state, and Raft messages.

use crate::run::fuzz;
use crate::samples::{bytes, envelope, golden, reads};
use keyraft_core::codec;
use keyraft_core::domain::{ContentKey, Generation, LogIndex, ObjectId, PartitionId, Role, Version};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_engine::fuzz_api;
use keyraft_state::raft::{Entry, LogId, Vote};
use keyraft_state::store::Checkpoint;
use keyraft_state::{Author, Command, CommandResult, ObjectChange, PinChange, State};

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

fn commands_of_kept_objects() -> Vec<Vec<u8>> {
    let restores = golden("commands.txt").into_iter().filter_map(|command| {
        let Ok(Command::CreateObjects { request, objects }) = codec::decode(&command, FRAME_MAX_BYTES) else {
            return None;
        };
        let change = ObjectChange::Restore { deleted: vec![ObjectId(1)], objects };
        Some(Command::ChangeObjects { request, author: Author::operator(Default::default()), change })
    });
    restores
        .chain([Command::RecordBackup(state().backup_point(keyraft_core::clock::UnixMillis(5)))])
        .chain([Command::RecordOrigins(vec![(ObjectId(2), ObjectId(1))])])
        .chain([Command::AgeKept { since: LogIndex(0), elapsed_ms: 9 }])
        .map(|command| bytes(&command))
        .collect()
}

/// An encoded checkpoint.
pub fn checkpoint() -> Vec<u8> {
    bytes(&Checkpoint { state: state(), ..Checkpoint::default() })
}

#[test]
fn commands_and_their_effects() {
    let before = state();
    let pin_changes = [
        PinChange::SetKeepingOld { hash: None, follows: 1, seconds: 60 },
        PinChange::CountDown(LogIndex(9), 60),
    ];
    let of_pins = pin_changes.map(|change| {
        bytes(&Command::ChangePin {
            author: Author::operator(PartitionId::DEFAULT),
            role: Role::User,
            change,
        })
    });
    fuzz([golden("commands.txt"), commands_of_kept_objects(), of_pins.into()].concat(), |bytes| {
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
    fuzz(golden("outcomes.txt"), reads::<CommandResult>);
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
