//! Runs a target with valid data that is changed at a few positions.

use crate::meter::measure_peak_memory;
use data_encoding::HEXLOWER;
use keyraft_core::clock::Clock;
use keyraft_core::limits::FRAME_UNPROVEN_MAX_BYTES;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::fmt;
use std::time::Duration;

/// The maximum processor time for one input, without optimisation.
pub const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Inputs have the maximum length of an unauthenticated frame. With this length, the codec allows a value to
/// claim 1 MiB at most.
const INPUT_MAX_BYTES: usize = FRAME_UNPROVEN_MAX_BYTES;
/// Inputs of a target.
const INPUTS: u32 = 2048;
/// Changes in an input.
const EDITS_MAX: usize = 6;

/// Executes a target, and returns its cost: the processor time of all threads, to which a busy machine adds nothing,
/// or the real time if that is less, because other tests may run in this process.
pub fn measure_time<T>(target: impl FnOnce() -> T) -> (T, Duration) {
    let used = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("is positive");
    let (start, before) = (Clock.now(), used());
    (target(), (used() - before).min(Clock.now() - start))
}

/// The maximum memory for decoding this number of bytes. Relative to its length, a map with one entry needs
/// most memory: 6 bytes become a node with space for 11 entries.
pub fn memory_max_bytes(input: usize) -> usize {
    4 * 1024 * 1024 + 128 * input
}

/// One runner of this many inputs, with a fixed seed. With $KEYRAFT_FUZZ_SECONDS, runners with random seeds follow
/// until that time is over.
pub fn runners(cases: u32) -> impl Iterator<Item = TestRunner> {
    let seconds = keyraft_tests::number_from_env("KEYRAFT_FUZZ_SECONDS", 0);
    let end = Clock.now() + Duration::from_secs(seconds);
    let random = std::iter::from_fn(move || (Clock.now() < end).then_some(RngSeed::Random));
    std::iter::once(RngSeed::Fixed(1)).chain(random).map(move |rng_seed| {
        TestRunner::new(Config {
            cases,
            rng_seed,
            failure_persistence: None,
            max_shrink_iters: 2_000,
            max_shrink_time: 10_000,
            ..Config::default()
        })
    })
}

#[derive(Clone, Debug)]
enum Edit {
    Set(Index, u8),
    Flip(Index, u8),
    Insert(Index, Vec<u8>),
    /// A length or a number in the encoding of the codec: a marker for its width, then its bytes.
    Number(Index, u8, u64),
    Remove(Index, usize),
    Cut(Index),
    Repeat(Index, usize, usize),
    /// A part of another valid input.
    Graft(Index, Index, Index, usize),
}

fn edit() -> impl Strategy<Value = Edit> {
    let at = any::<Index>;
    let byte = any::<u8>;
    let small = prop_oneof![0u64..300, any::<u64>(), any::<u32>().prop_map(u64::from), Just(u64::MAX)];
    prop_oneof![
        (at(), byte()).prop_map(|(at, byte)| Edit::Set(at, byte)),
        (at(), 0u8..8).prop_map(|(at, bit)| Edit::Flip(at, 1 << bit)),
        (at(), proptest::collection::vec(byte(), 1..16)).prop_map(|(at, bytes)| Edit::Insert(at, bytes)),
        (at(), 251u8..=254, small).prop_map(|(at, width, number)| Edit::Number(at, width, number)),
        (at(), 1usize..32).prop_map(|(at, length)| Edit::Remove(at, length)),
        at().prop_map(Edit::Cut),
        (at(), 1usize..64, 1usize..1000).prop_map(|(at, length, times)| Edit::Repeat(at, length, times)),
        (at(), at(), at(), 1usize..256)
            .prop_map(|(at, seed, from, length)| Edit::Graft(at, seed, from, length)),
    ]
}

fn apply(bytes: &mut Vec<u8>, edit: &Edit, seeds: &[Vec<u8>]) {
    let position = |at: &Index| at.index(bytes.len() + 1);
    let part = |from: &[u8], at: usize, length: usize| from[at..from.len().min(at + length)].to_vec();
    match edit {
        Edit::Set(at, byte) => {
            let at = position(at);
            bytes.get_mut(at).into_iter().for_each(|target| *target = *byte);
        }
        Edit::Flip(at, mask) => {
            let at = position(at);
            bytes.get_mut(at).into_iter().for_each(|target| *target ^= mask);
        }
        Edit::Insert(at, inserted) => {
            drop(bytes.splice(position(at)..position(at), inserted.iter().copied()))
        }
        Edit::Number(at, width, number) => {
            let width_bytes = 2usize << (width - 251);
            let number = u128::from(*number).to_le_bytes();
            let written = std::iter::once(*width).chain(number.into_iter().take(width_bytes));
            let at = position(at);
            let end = bytes.len().min(at + 1);
            drop(bytes.splice(at..end, written));
        }
        Edit::Remove(at, length) => {
            let at = position(at);
            let end = bytes.len().min(at + length);
            bytes.drain(at..end);
        }
        Edit::Cut(at) => bytes.truncate(position(at)),
        Edit::Repeat(at, length, times) => {
            let at = position(at);
            let repeated = part(bytes, at, *length).repeat(*times);
            bytes.splice(at..at, repeated);
        }
        Edit::Graft(at, seed, from, length) => {
            let seed = seed.get(seeds);
            let part = part(seed, from.index(seed.len() + 1), *length);
            bytes.splice(position(at)..position(at), part);
        }
    }
    bytes.truncate(INPUT_MAX_BYTES);
}

/// The input of a target, printed in hexadecimal.
struct Input(Vec<u8>);

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes {}", self.0.len(), HEXLOWER.encode(&self.0))
    }
}

/// Runs a target, which returns whether it accepted the input. It must accept all `seeds`, because a target
/// that refuses everything tests nothing.
pub fn fuzz(seeds: Vec<Vec<u8>>, target: impl Fn(&[u8]) -> bool) {
    fuzz_inputs(INPUTS, seeds, target);
}

/// The same with another number of inputs.
pub fn fuzz_inputs(count: u32, seeds: Vec<Vec<u8>>, target: impl Fn(&[u8]) -> bool) {
    assert!(!seeds.is_empty(), "there are valid inputs");
    for seed in &seeds {
        assert!(target(seed), "a valid input is refused: {}", HEXLOWER.encode(seed));
    }
    let edits = proptest::collection::vec(edit(), 0..=EDITS_MAX);
    let inputs = (any::<Index>(), edits).prop_map(|(seed, edits)| {
        let mut bytes = seed.get(&seeds).clone();
        edits.iter().for_each(|edit| apply(&mut bytes, edit, &seeds));
        Input(bytes)
    });
    let (mut input_count, accepted) = (0u64, Cell::new(0u64));
    for mut runner in runners(count) {
        let result = runner.run(&inputs, |Input(bytes)| {
            let ((is_accepted, allocated), elapsed) = measure_time(|| measure_peak_memory(|| target(&bytes)));
            accepted.set(accepted.get() + u64::from(is_accepted));
            let limit = memory_max_bytes(bytes.len());
            prop_assert!(
                allocated <= limit,
                "{allocated} bytes of memory were allocated; {limit} are allowed"
            );
            prop_assert!(elapsed <= ANSWER_MAX, "the input took {elapsed:?}");
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
        input_count += u64::from(count);
    }
    println!("{input_count} inputs, {} of them accepted", accepted.get());
}

#[test]
fn fuzzer_detects_faults() {
    let failure_of = |target: fn(&[u8]) -> bool| {
        let result = std::panic::catch_unwind(|| fuzz(vec![b"a valid input...".to_vec()], target));
        *result.expect_err("a fault is found").downcast::<String>().expect("a text")
    };
    let fault = failure_of(|bytes| {
        if bytes.len() > 16 {
            // A panic without a message, because reducing the input repeats it many times.
            std::panic::resume_unwind(Box::new("too long"));
        }
        true
    });
    assert!(fault.contains("too long"), "{fault}");
    let allocation = failure_of(|bytes| {
        let claimed = if bytes.len() > 16 { memory_max_bytes(bytes.len()) + 1 } else { 0 };
        Vec::<u8>::with_capacity(claimed).is_empty()
    });
    assert!(allocation.contains("bytes of memory were allocated"), "{allocation}");
}
