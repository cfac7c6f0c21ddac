//! Searches for a linearization: an order of the operations, each at one instant between its call and its
//! end, in which a sequential object gives the same answers. The algorithm is that of Wing and Gong with
//! Lowe's cache, on a doubly linked list of calls and ends.
//!
//! Three optimizations, which do not change the result:
//! - A read that matches the current state is taken immediately and never moved: no other position is better.
//!   This does not apply to a write of the current value, which may be needed later.
//! - An operation with an unknown result is optional, and is not taken if it would change nothing.
//! - Of equal operations with unknown results, the one that was called first is taken first.
//!
//! A search that fails has visited every order of every beginning of the history. So the latest end at which
//! it had to backtrack is the first event that no order explains, and finding it takes no further steps.
//!
//! The searches of several keys run round-robin on one thread. A time slice is a number of steps, so the
//! result depends only on the history. It is [`Verdict::Unknown`] when a limit is reached.

use crate::limits;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Debug;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash};

/// The effect of an operation on a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<S> {
    /// It is impossible in this state.
    Impossible,
    /// It does not change the state.
    Same,
    /// It leads to this state.
    To(S),
}

/// A sequential object.
pub trait Model: Clone {
    /// Its operations.
    type Op: Clone + Debug + PartialEq + Eq + Hash;
    /// Its state.
    type State: Clone + Debug + PartialEq + Eq + Hash;

    /// The initial state.
    fn initial_state(&self) -> Self::State;
    /// The effect of an operation.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Step<Self::State>;
    /// True if the operation never changes a state.
    fn is_read_only(&self, op: &Self::Op) -> bool;
    /// The approximate size of a state in memory, bytes.
    fn state_bytes(&self, state: &Self::State) -> usize;
}

/// The result for a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display(rename_all = "kebab-case")]
pub enum Verdict {
    /// There is a linearization.
    Linearizable,
    /// Unknown, because the limit was reached. This never passes.
    Unknown,
    /// There is no linearization.
    NotLinearizable,
}

/// An operation with the positions of its call and its end in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timed<O> {
    /// The operation.
    pub op: O,
    /// Its call.
    pub called: usize,
    /// Its end. None if its result is unknown: it may be executed at any time after its call, or never.
    pub returned: Option<usize>,
}

/// The first operation that ends without a valid position. The history before its end is linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// Its end.
    pub returned: usize,
    /// Its call.
    pub called: usize,
}

/// The result of one or more searches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchResult {
    /// The worst result.
    pub verdict: Verdict,
    /// The number of steps.
    pub steps: u64,
    /// Where the search failed, if there is no linearization.
    pub violation: Option<Violation>,
}

/// The state of a search at the end of a time slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It needs more steps.
    Paused,
    /// There is a linearization.
    Succeeded,
    /// There is no linearization.
    Failed(Violation),
}

/// A search that can be paused, whatever its model is.
pub trait Resumable {
    /// Continues for about this number of steps, and adds those that it took to `total_steps`.
    fn resume(&mut self, slice: u64, total_steps: &mut u64) -> Progress;
    /// The approximate size of its cache, bytes.
    fn cache_bytes(&self) -> usize;
}

type Hasher = BuildHasherDefault<DefaultHasher>;

/// A node of the list: the head, the call of an operation, or its end.
type Node = usize;
const HEAD: Node = 0;

fn call_of(op: usize) -> Node {
    2 * op + 1
}

fn end_of(op: usize) -> Node {
    2 * op + 2
}

/// The calls and ends of the remaining operations, in order.
struct List {
    next: Vec<Node>,
    before: Vec<Node>,
}

impl List {
    fn new<O>(ops: &[Timed<O>]) -> Self {
        let mut positions: Vec<(usize, Node)> = Vec::with_capacity(2 * ops.len());
        for (op, timed) in ops.iter().enumerate() {
            positions.push((timed.called, call_of(op)));
            positions.extend(timed.returned.map(|at| (at, end_of(op))));
        }
        positions.sort_unstable();
        let mut list = Self { next: vec![HEAD; 2 * ops.len() + 1], before: vec![HEAD; 2 * ops.len() + 1] };
        let mut last = HEAD;
        for (_, node) in positions {
            (list.next[last], list.before[node]) = (node, last);
            last = node;
        }
        (list.next[last], list.before[HEAD]) = (HEAD, last);
        list
    }

    fn take(&mut self, node: Node) {
        let (before, next) = (self.before[node], self.next[node]);
        (self.next[before], self.before[next]) = (next, before);
    }

    fn restore(&mut self, node: Node) {
        let (before, next) = (self.before[node], self.next[node]);
        (self.next[before], self.before[next]) = (node, node);
    }
}

/// A decision that can be undone.
struct Choice<S> {
    op: usize,
    state: S,
    /// The number of operations before it.
    taken: usize,
}

/// The search for a linearization of the operations on one object.
pub struct Search<M: Model> {
    model: M,
    ops: Vec<Timed<M::Op>>,
    list: List,
    /// The equal operation with an unknown result that was called before.
    earlier_equal: Vec<Option<usize>>,
    bits: Vec<u64>,
    /// In the order in which they were taken.
    taken: Vec<usize>,
    /// The number of required operations that are not taken yet.
    remaining: usize,
    /// The state after the operations that are taken.
    state: M::State,
    /// The node to try next.
    at: Node,
    choices: Vec<Choice<M::State>>,
    cache: HashSet<(Box<[u64]>, M::State), Hasher>,
    cache_bytes: usize,
    /// The latest end at which the search had to backtrack.
    latest_end: Violation,
    /// The steps that are not added to the total yet.
    steps: u64,
}

impl<M: Model> Search<M> {
    /// Prepares a search.
    pub fn new(model: M, ops: Vec<Timed<M::Op>>) -> Self {
        let mut search = Self {
            list: List::new(&ops),
            earlier_equal: earlier_equal_operations(&ops),
            bits: vec![0; ops.len().div_ceil(64)],
            taken: Vec::with_capacity(ops.len()),
            remaining: ops.iter().filter(|timed| timed.returned.is_some()).count(),
            state: model.initial_state(),
            at: HEAD,
            choices: Vec::new(),
            cache: HashSet::default(),
            cache_bytes: 0,
            latest_end: Violation { returned: 0, called: 0 },
            steps: 0,
            model,
            ops,
        };
        search.take_reads(&search.model.initial_state());
        search.at = search.list.next[HEAD];
        search
    }

    fn is_taken(&self, op: usize) -> bool {
        self.bits[op / 64] >> (op % 64) & 1 == 1
    }

    fn take(&mut self, op: usize) {
        self.list.take(call_of(op));
        if self.ops[op].returned.is_some() {
            self.list.take(end_of(op));
            self.remaining -= 1;
        }
        self.bits[op / 64] |= 1 << (op % 64);
        self.taken.push(op);
    }

    fn undo_to(&mut self, down_to: usize) {
        while self.taken.len() > down_to {
            let Some(op) = self.taken.pop() else { return };
            if self.ops[op].returned.is_some() {
                self.list.restore(end_of(op));
                self.remaining += 1;
            }
            self.list.restore(call_of(op));
            self.bits[op / 64] &= !(1 << (op % 64));
        }
    }

    /// Takes all reads that match this state.
    fn take_reads(&mut self, state: &M::State) {
        let mut at = self.list.next[HEAD];
        while at % 2 == 1 {
            let op = at / 2;
            // A removed node keeps its links, so the iteration can continue from it.
            let next = self.list.next[at];
            if self.ops[op].returned.is_some() && self.model.is_read_only(&self.ops[op].op) {
                self.steps += 1;
                if self.model.step(state, &self.ops[op].op) == Step::Same {
                    self.take(op);
                    // The iteration may have been about to stop at the end of this operation.
                    at = if next == end_of(op) { self.list.next[next] } else { next };
                    continue;
                }
            }
            at = next;
        }
    }

    /// Takes this operation if it is possible and leads to something new. Returns the node to try next.
    fn try_operation(&mut self, op: usize) -> Node {
        let wait_for_equal = self.earlier_equal[op].is_some_and(|earlier| !self.is_taken(earlier));
        self.steps += 1;
        let next = match self.model.step(&self.state, &self.ops[op].op) {
            Step::To(next) if !wait_for_equal => next,
            Step::Same if self.ops[op].returned.is_some() => self.state.clone(),
            _ => return self.list.next[call_of(op)],
        };
        let taken = self.taken.len();
        self.take(op);
        self.take_reads(&next);
        if !self.cache.insert((self.bits.as_slice().into(), next.clone())) {
            self.undo_to(taken);
            return self.list.next[call_of(op)];
        }
        self.cache_bytes += self.bits.len() * 8 + self.model.state_bytes(&next) + 48;
        self.choices.push(Choice { op, state: std::mem::replace(&mut self.state, next), taken });
        self.list.next[HEAD]
    }

    /// Undoes the last decision, because this operation ends without being taken. Returns the node to try
    /// next, or None if no decision is left.
    fn backtrack(&mut self, op: usize) -> Option<Node> {
        let Timed { called, returned, .. } = self.ops[op];
        let returned = returned.expect("the list has ends only of operations that returned");
        self.latest_end = self.latest_end.max(Violation { returned, called });
        let choice = self.choices.pop()?;
        self.undo_to(choice.taken);
        self.state = choice.state;
        Some(self.list.next[call_of(choice.op)])
    }
}

impl<M: Model> Resumable for Search<M> {
    fn resume(&mut self, slice: u64, total_steps: &mut u64) -> Progress {
        let progress = loop {
            if self.remaining == 0 {
                break Progress::Succeeded;
            }
            if self.steps >= slice {
                break Progress::Paused;
            }
            // A required operation remains, so its end comes before the end of the list.
            let op = (self.at - 1) / 2;
            let next = if self.at == call_of(op) { Some(self.try_operation(op)) } else { self.backtrack(op) };
            let Some(next) = next else { break Progress::Failed(self.latest_end) };
            self.at = next;
        };
        *total_steps += std::mem::take(&mut self.steps);
        progress
    }

    fn cache_bytes(&self) -> usize {
        self.cache_bytes
    }
}

fn earlier_equal_operations<O: Eq + Hash>(ops: &[Timed<O>]) -> Vec<Option<usize>> {
    let mut order: Vec<usize> = (0..ops.len()).filter(|op| ops[*op].returned.is_none()).collect();
    order.sort_by_key(|op| ops[*op].called);
    let mut last: HashMap<&O, usize, Hasher> = HashMap::default();
    let mut earlier = vec![None; ops.len()];
    for op in order {
        earlier[op] = last.insert(&ops[op].op, op);
    }
    earlier
}

/// Searches for a linearization with a limited number of steps.
pub fn check<M: Model>(model: &M, ops: &[Timed<M::Op>], budget: u64) -> SearchResult {
    let search = Search::new(model.clone(), ops.to_vec());
    run_round_robin(vec![Box::new(search)], budget, limits::CACHE_MAX_BYTES)
}

/// Runs the searches until one fails or all have ended, so that a long search does not delay the failure of
/// another one. The limits apply to all searches together. A search that exceeds the limit for the caches is
/// given up, and the others continue.
pub fn run_round_robin(
    searches: Vec<Box<dyn Resumable + '_>>,
    budget: u64,
    cache_max_bytes: usize,
) -> SearchResult {
    let mut queue = VecDeque::from(searches);
    let (mut verdict, mut steps, mut cache_bytes) = (Verdict::Linearizable, 0, 0);
    while let Some(mut search) = queue.pop_front() {
        cache_bytes -= search.cache_bytes();
        match search.resume(limits::SLICE_STEPS.min(budget.saturating_sub(steps)), &mut steps) {
            Progress::Succeeded => {}
            Progress::Failed(violation) => {
                return SearchResult { verdict: Verdict::NotLinearizable, steps, violation: Some(violation) };
            }
            Progress::Paused if steps >= budget || cache_bytes + search.cache_bytes() > cache_max_bytes => {
                verdict = Verdict::Unknown;
            }
            Progress::Paused => {
                cache_bytes += search.cache_bytes();
                queue.push_back(search);
            }
        }
    }
    SearchResult { verdict, steps, violation: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Fact, Keyraft};
    use crate::op::Condition;

    /// Concurrent writes of 0, 1, ..., and then a read. If the value was not written, the search has to try
    /// every subset of the writes.
    fn writes_and_read(writes: usize, read: u64) -> Box<dyn Resumable> {
        let write = |at: usize| Timed {
            op: Fact::Write { content: Some(at as u64), revision: None, condition: Condition::Always },
            called: at,
            returned: Some(writes + at),
        };
        let mut ops: Vec<_> = (0..writes).map(write).collect();
        ops.push(Timed { op: Fact::Content(Some(read)), called: 100, returned: Some(101) });
        Box::new(Search::new(Keyraft, ops))
    }

    #[test]
    fn long_searches_do_not_delay_a_failure() {
        for position in 0..3 {
            let mut searches = vec![writes_and_read(30, 99), writes_and_read(30, 99)];
            searches.insert(position, writes_and_read(2, 99));
            let result = run_round_robin(searches, 1_000_000, usize::MAX);
            assert_eq!(result.violation, Some(Violation { called: 100, returned: 101 }));
            assert!(result.steps < 3 * limits::SLICE_STEPS, "{result:?}");
        }
    }

    #[test]
    fn pauses_change_neither_the_result_nor_the_steps() {
        for read in [0, 99] {
            let run = |slice: u64| {
                let (mut search, mut steps) = (writes_and_read(6, read), 0);
                let progress = std::iter::repeat_with(|| search.resume(slice, &mut steps))
                    .find(|progress| *progress != Progress::Paused);
                (progress, steps)
            };
            assert_eq!(run(1), run(u64::MAX));
        }
    }

    #[test]
    fn budget_applies_to_all_searches_together() {
        let searches = vec![writes_and_read(30, 99), writes_and_read(30, 99), writes_and_read(2, 0)];
        let result = run_round_robin(searches, 10_000, usize::MAX);
        assert_eq!(result.verdict, Verdict::Unknown);
        assert!((10_000..10_010).contains(&result.steps), "{result:?}");
    }

    #[test]
    fn cache_limit_applies_to_all_searches_together() {
        let mut alone = writes_and_read(11, 0);
        assert_eq!(alone.resume(u64::MAX, &mut 0), Progress::Succeeded);
        let run = |searches| run_round_robin(searches, u64::MAX, alone.cache_bytes()).verdict;
        assert_eq!(run(vec![writes_and_read(11, 0)]), Verdict::Linearizable);
        assert_eq!(run(vec![writes_and_read(11, 0), writes_and_read(11, 0)]), Verdict::Unknown);
        assert_eq!(run(vec![writes_and_read(30, 99), writes_and_read(30, 99)]), Verdict::Unknown);
    }
}
