//! Generates histories for measuring the linearizability checker. They have the size and the format of
//! Porcupine's largest test histories: 50 clients get, put and append texts of 10 keys.

use crate::edn::Value;
use crate::history::{Event, EventKind, Function, History, Process};
use crate::rng::Rng;

const CLIENTS: usize = 50;
const KEYS: usize = 10;
const OPERATIONS: usize = 2_000;
/// With stale reads, one read in this number misses the last change of its key.
const STALE_READ_INTERVAL: u64 = 20;

/// The next action of a client.
#[derive(Clone)]
enum Phase {
    Call,
    /// Executes this call on the key with this number.
    Execute(usize, Event),
    Return(Event),
}

/// The text of a key, and its text before the last change.
#[derive(Clone, Default)]
struct Texts {
    current: String,
    previous: String,
}

/// A history in which a random client takes the next action. Without stale reads it is linearizable, because
/// each operation is executed between its call and its end.
pub fn generate_history(seed: u64, stale_reads: bool) -> History {
    let mut rng = Rng::new(seed);
    let mut clients = vec![Phase::Call; CLIENTS];
    let mut store = vec![Texts::default(); KEYS];
    let mut events = Vec::new();
    let mut calls = 0;
    while events.len() < 2 * OPERATIONS {
        let client = rng.below(CLIENTS as u64) as usize;
        clients[client] = match std::mem::replace(&mut clients[client], Phase::Call) {
            Phase::Call if calls == OPERATIONS => Phase::Call,
            Phase::Call => {
                calls += 1;
                let key = rng.below(KEYS as u64) as usize;
                let call = random_call(&mut rng, client, key, calls);
                events.push(call.clone());
                Phase::Execute(key, call)
            }
            Phase::Execute(key, call) => {
                let is_stale = rng.below(STALE_READ_INTERVAL) == 0 && stale_reads;
                Phase::Return(execute(&mut store[key], call, is_stale))
            }
            Phase::Return(end) => {
                events.push(end);
                Phase::Call
            }
        };
    }
    History::new(events)
}

fn random_call(rng: &mut Rng, client: usize, key: usize, number: usize) -> Event {
    let text = Value::Text(format!("x {client} {number} y"));
    let (function, value) = match rng.below(20) {
        0 => (Function::Put, text),
        1..=10 => (Function::Append, text),
        _ => (Function::Get, Value::Nil),
    };
    Event {
        process: Process::Client(client as u64),
        kind: EventKind::Invoke,
        function,
        key: Some(key.to_string()),
        value,
        error: None,
        member: None,
        time: None,
    }
}

/// Applies a call, and returns its end.
fn execute(texts: &mut Texts, call: Event, is_stale: bool) -> Event {
    let mut end = Event { kind: EventKind::Ok, ..call };
    match end.value.text() {
        Some(text) => {
            let kept = if end.function == Function::Append { texts.current.as_str() } else { "" };
            let next = format!("{kept}{text}");
            texts.previous = std::mem::replace(&mut texts.current, next);
        }
        None => end.value = Value::Text(if is_stale { &texts.previous } else { &texts.current }.clone()),
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linearizability::check_linearizability;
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
            let has_stale_read = (0..=counterexample.to).any(|at| {
                history.events[at].key == counterexample.key && history.events[at] != correct.events[at]
            });
            assert!(has_stale_read, "seed {seed}: {counterexample:?}");
        }
    }
}
