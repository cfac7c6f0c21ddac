//! Texts that are read, replaced and appended to. keyraft has no such objects: they serve to test and to measure the search
//! for a linearization with the histories of Porcupine, and with generated ones of the same size.
//!
//! n concurrent appends can produce n! texts, but a read can confirm only the prefixes of what it returned. All other texts
//! are one state: no read matches them, or anything that is appended to them.

use crate::history::{Event, History, Process, Record};
use crate::op::{Call, Ending, Op};
use crate::rng::Rng;
use crate::wgl::{Model, Step};

const CLIENTS: usize = 50;
const KEYS: usize = 10;
const OPERATIONS: usize = 2_000;
/// With stale reads, one read in this number misses the last change of its key.
const STALE_READ_INTERVAL: u64 = 20;

/// The text of one key.
#[derive(Clone, Debug)]
pub struct Kv {
    /// The texts that reads returned, sorted and distinct.
    reads: Vec<String>,
}

/// A text, given as the first `len` bytes of `reads[first..end]`. No other read starts with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadPrefix {
    first: usize,
    end: usize,
    len: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KvOp {
    /// Returned this text.
    Get(String),
    Put(String),
    Append(String),
}

impl KvOp {
    /// None if the call provides no information.
    pub fn of(record: &Record) -> Result<Option<Self>, String> {
        let happens = record.ending.may_have_happened();
        Ok(match (record.op, &record.ending) {
            (Op::GetText, Ending::Text(text)) => Some(Self::Get(text.clone())),
            (Op::GetText, ending) if !ending.is_ok() => None,
            (Op::PutText, _) => happens.then(|| Self::Put(record.text.clone())),
            (Op::AppendText, _) => happens.then(|| Self::Append(record.text.clone())),
            _ => return Err(format!("the model of texts has no such call: {record}")),
        })
    }
}

impl Kv {
    /// The model for these operations. It is not valid for other reads.
    pub fn new<'a>(ops: impl IntoIterator<Item = &'a KvOp>) -> Self {
        let read = |op: &KvOp| if let KvOp::Get(text) = op { Some(text.clone()) } else { None };
        let mut reads: Vec<String> = ops.into_iter().filter_map(read).collect();
        reads.sort_unstable();
        reads.dedup();
        Self { reads }
    }

    fn append(&self, prefix: Option<ReadPrefix>, text: &str) -> Option<ReadPrefix> {
        let ReadPrefix { first, end, len } = prefix?;
        let first = first + self.reads[first..end].partition_point(|read| &read[len..] < text);
        let end = first + self.reads[first..end].partition_point(|read| read[len..].starts_with(text));
        (first < end).then_some(ReadPrefix { first, end, len: len + text.len() })
    }
}

impl Model for Kv {
    type Op = KvOp;
    /// None if no read starts with the text.
    type State = Option<ReadPrefix>;

    fn initial_state(&self) -> Self::State {
        (!self.reads.is_empty()).then_some(ReadPrefix { first: 0, end: self.reads.len(), len: 0 })
    }

    fn step(&self, state: &Self::State, op: &KvOp) -> Step<Self::State> {
        let next = match op {
            KvOp::Get(text) => {
                let matches = state.is_some_and(|at| at.len == text.len() && self.reads[at.first] == *text);
                return if matches { Step::Same } else { Step::Impossible };
            }
            KvOp::Put(text) => self.append(self.initial_state(), text),
            KvOp::Append(text) => self.append(*state, text),
        };
        if next == *state { Step::Same } else { Step::To(next) }
    }

    fn is_read_only(&self, op: &KvOp) -> bool {
        matches!(op, KvOp::Get(_))
    }

    fn state_bytes(&self, _: &Self::State) -> usize {
        size_of::<Self::State>()
    }
}

/// The next action of a generated client.
#[derive(Clone)]
enum Phase {
    Call,
    /// Executes this call on the key with this number.
    Execute(usize, Call),
    Return(Ending),
}

/// A history in which a random client takes the next action. Without stale reads it is linearizable, because each operation
/// is executed between its call and its end.
pub fn generate_history(seed: u64, stale_reads: bool) -> History {
    let (mut rng, mut clients) = (Rng::new(seed), vec![Phase::Call; CLIENTS]);
    let (mut store, mut events, mut calls) = (vec![<[String; 2]>::default(); KEYS], Vec::new(), 0);
    while events.len() < 2 * OPERATIONS {
        let client = rng.below(CLIENTS as u64) as usize;
        let process = Process::Client(client as u64);
        clients[client] = match std::mem::replace(&mut clients[client], Phase::Call) {
            Phase::Call if calls == OPERATIONS => Phase::Call,
            Phase::Call => {
                calls += 1;
                let (key, text) = (rng.below(KEYS as u64) as usize, format!("x {client} {calls} y"));
                let (op, text) = match rng.below(20) {
                    0 => (Op::PutText, text),
                    1..=10 => (Op::AppendText, text),
                    _ => (Op::GetText, String::new()),
                };
                let call = Call { text, ..Call::new(op, key.to_string(), None) };
                events.push(Event::Call(process, call.clone()));
                Phase::Execute(key, call)
            }
            Phase::Execute(key, call) => {
                let is_stale = rng.below(STALE_READ_INTERVAL) == 0 && stale_reads;
                let [current, previous] = &mut store[key];
                Phase::Return(if call.op == Op::GetText {
                    Ending::Text(if is_stale { previous } else { current }.clone())
                } else {
                    let kept = if call.op == Op::AppendText { current.as_str() } else { "" };
                    let next = format!("{kept}{}", call.text);
                    *previous = std::mem::replace(current, next);
                    Ending::Done
                })
            }
            Phase::Return(ending) => {
                events.push(Event::End(process, ending));
                Phase::Call
            }
        };
    }
    events.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::check_linearizability;
    use crate::wgl::Verdict;

    /// A search that distinguishes all orders of the appends needs more than this for each of these seeds.
    const BUDGET: u64 = 100_000;

    #[test]
    fn fifty_clients_are_checked_within_a_small_budget() {
        for seed in 1..=3 {
            let result = check_linearizability(&generate_history(seed, false), BUDGET).expect("is checked");
            assert_eq!(result.verdict, Verdict::Linearizable, "seed {seed}");
        }
    }

    #[test]
    fn stale_read_of_fifty_clients_is_found_within_a_small_budget() {
        for seed in 1..=3 {
            let (history, correct) = (generate_history(seed, true), generate_history(seed, false));
            let result = check_linearizability(&history, BUDGET).expect("is checked");
            assert_eq!(result.verdict, Verdict::NotLinearizable, "seed {seed}");
            let counterexample = result.counterexample.expect("is reported");
            let [records, correct] = [history, correct].map(|one| one.records().expect("are consistent"));
            let has_stale_read = records.iter().zip(correct).any(|(record, correct)| {
                record.name == counterexample.name
                    && record.answered <= counterexample.answered
                    && record.ending != correct.ending
            });
            assert!(has_stale_read, "seed {seed}: {counterexample:?}");
        }
    }
}
