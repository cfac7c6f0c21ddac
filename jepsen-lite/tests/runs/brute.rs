//! Compares the search for a linearization with an exhaustive one.

use keyraft_jepsen_lite::model::{Fact, Keyraft, State};
use keyraft_jepsen_lite::op::Condition;
use keyraft_jepsen_lite::texts::{Kv, KvOp};
use keyraft_jepsen_lite::wgl::{Model, Step, Timed, Verdict, Violation, check};
use proptest::prelude::*;

/// More steps than any of these histories needs.
const BUDGET: u64 = 10_000_000;

/// Tries all orders of the operations. True if one of them explains every answer.
fn any_order<M: Model>(model: &M, ops: &[Timed<M::Op>], state: &M::State, taken: u32) -> bool {
    let is_remaining = |op: usize| taken >> op & 1 == 0;
    if (0..ops.len()).all(|op| !is_remaining(op) || ops[op].returned.is_none()) {
        return true;
    }
    (0..ops.len()).filter(|op| is_remaining(*op)).any(|op| {
        // An operation can only be next if no remaining one ended before it began.
        let next = (0..ops.len())
            .filter(|other| *other != op && is_remaining(*other))
            .all(|other| ops[other].returned.is_none_or(|end| end > ops[op].called));
        next && match model.step(state, &ops[op].op) {
            Step::Impossible => false,
            Step::Same => any_order(model, ops, state, taken | 1 << op),
            Step::To(after) => any_order(model, ops, &after, taken | 1 << op),
        }
    })
}

/// The first operation at whose end the history has no order. Operations that have not ended there are
/// optional.
fn first_violation<M: Model>(model: &M, ops: &[Timed<M::Op>]) -> Option<Violation> {
    let has_order_until = |to: usize| {
        let shorten =
            |timed: &Timed<M::Op>| Timed { returned: timed.returned.filter(|at| *at <= to), ..timed.clone() };
        let beginning: Vec<_> = ops.iter().filter(|timed| timed.called <= to).map(shorten).collect();
        any_order(model, &beginning, &model.initial_state(), 0)
    };
    let ends =
        ops.iter().filter_map(|timed| Some(Violation { returned: timed.returned?, called: timed.called }));
    ends.filter(|end| !has_order_until(end.returned)).min()
}

fn compare<M: Model>(model: &M, ops: &[Timed<M::Op>]) -> Result<Verdict, TestCaseError> {
    compare_with(model, model, ops)
}

/// Compares the search with `model` to the exhaustive one with `reference`.
fn compare_with<M: Model, R: Model<Op = M::Op>>(
    model: &M,
    reference: &R,
    ops: &[Timed<M::Op>],
) -> Result<Verdict, TestCaseError> {
    let found = check(model, ops, BUDGET);
    let is_linearizable = any_order(reference, ops, &reference.initial_state(), 0);
    let expected = if is_linearizable { Verdict::Linearizable } else { Verdict::NotLinearizable };
    prop_assert_eq!(found.verdict, expected, "{:?}", ops);
    prop_assert_eq!(found.violation, first_violation(reference, ops), "{:?}", ops);
    Ok(found.verdict)
}

/// The reference for [`Kv`]: its state is the text itself.
#[derive(Clone)]
struct PlainText;

impl Model for PlainText {
    type Op = KvOp;
    type State = String;

    fn initial_state(&self) -> String {
        String::new()
    }

    fn step(&self, state: &String, op: &KvOp) -> Step<String> {
        match op {
            KvOp::Get(text) if text == state => Step::Same,
            KvOp::Get(_) => Step::Impossible,
            KvOp::Put(text) => Step::To(text.clone()),
            KvOp::Append(text) => Step::To(format!("{state}{text}")),
        }
    }

    fn is_read_only(&self, op: &KvOp) -> bool {
        matches!(op, KvOp::Get(_))
    }

    fn state_bytes(&self, state: &String) -> usize {
        state.len()
    }
}

/// Up to seven operations of a few processes. Each starts some time after the previous one of its process has
/// ended. An operation without an end has an unknown result.
fn timed<O: Clone + std::fmt::Debug>(op: impl Strategy<Value = O>) -> impl Strategy<Value = Vec<Timed<O>>> {
    let one = (op, 0_usize..3, 1_usize..12, 1_usize..20, prop::bool::weighted(0.2));
    prop::collection::vec(one, 1..8).prop_map(|all| {
        let mut free = [0; 3];
        let mut ops: Vec<Timed<O>> = Vec::new();
        for (index, (op, process, pause, lasts, lost)) in all.into_iter().enumerate() {
            // The index makes the positions unique.
            let called = (free[process] + pause) * 32 + index;
            let end = free[process] + pause + lasts;
            // A process whose answer is lost continues immediately with another number.
            free[process] = if lost { free[process] + pause } else { end };
            ops.push(Timed { op, called, returned: (!lost).then_some(end * 32 + 16 + index) });
        }
        ops
    })
}

fn write(content: Option<u64>, condition: Condition) -> Fact {
    Fact::Write { content, revision: None, condition }
}

/// A register, or a value without revisions.
fn register() -> impl Strategy<Value = Fact> {
    let content = || prop_oneof![Just(None), (0_u64..3).prop_map(Some)];
    let condition = || content().prop_map(|content| content.map_or(Condition::Absent, Condition::Content));
    prop_oneof![
        3 => content().prop_map(Fact::Content),
        2 => content().prop_map(|content| write(content, Condition::Always)),
        2 => (content(), condition()).prop_map(|(content, condition)| write(content, condition)),
        1 => condition().prop_map(Fact::Differs),
    ]
}

/// One of the letters has two bytes.
fn texts() -> impl Strategy<Value = KvOp> {
    let text = |most: usize| {
        prop::collection::vec(prop::sample::select(&['a', 'é'][..]), 0..=most).prop_map(String::from_iter)
    };
    prop_oneof![
        2 => text(3).prop_map(KvOp::Get),
        1 => text(2).prop_map(KvOp::Put),
        3 => text(2).prop_map(KvOp::Append),
    ]
}

fn lives() -> impl Strategy<Value = Fact> {
    let id = || 1_u64..4;
    let text = || "[xy]";
    prop_oneof![
        3 => id().prop_map(Fact::Create),
        3 => prop::collection::btree_set(1_u64..4, 0..3).prop_map(|ids| Fact::Keys(ids.into_iter().collect())),
        1 => id().prop_map(Fact::Present),
        1 => id().prop_map(Fact::Absent),
        2 => (id(), text()).prop_map(|(id, text)| Fact::Set(id, text)),
        1 => (id(), text()).prop_map(|(id, text)| Fact::Attribute(id, text)),
        2 => id().prop_map(Fact::Delete),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn register_check_matches_brute_force(ops in timed(register())) {
        compare(&Keyraft, &ops)?;
    }

    #[test]
    fn text_check_matches_brute_force(ops in timed(texts())) {
        compare_with(&Kv::new(ops.iter().map(|timed| &timed.op)), &PlainText, &ops)?;
    }

    #[test]
    fn key_lifetime_check_matches_brute_force(ops in timed(lives())) {
        compare(&Keyraft, &ops)?;
    }
}

/// A history with the answers of a real register, which is linearizable, so that both results occur:
/// operations take effect in the order of their instants.
fn register_history() -> impl Strategy<Value = Vec<Timed<Fact>>> {
    let one = (0_u8..3, 0_u64..3, 0_u64..3, 0_usize..12, 0_usize..12, prop::bool::weighted(0.2));
    prop::collection::vec(one, 1..8).prop_map(|all| {
        let (mut state, mut content) = (State::default(), None);
        let mut ops = Vec::new();
        for (index, (kind, from, to, before, after, lost)) in all.into_iter().enumerate() {
            let instant = (index + 13) * 64;
            let op = match kind {
                0 => Fact::Content(content),
                1 => write(Some(to), Condition::Always),
                _ if content == Some(from) => write(Some(to), Condition::Content(from)),
                _ => Fact::Differs(Condition::Content(from)),
            };
            if let Step::To(next) = Keyraft.step(&state, &op) {
                (state, content) = (next, Some(to));
            }
            let called = instant - before * 64 - 20 + index;
            let returned = (!lost).then_some(instant + after * 64 + 20 + index);
            ops.push(Timed { op, called, returned });
        }
        ops
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn history_of_a_real_register_is_linearizable(ops in register_history()) {
        prop_assert_eq!(compare(&Keyraft, &ops)?, Verdict::Linearizable);
    }
}

/// Both results occur often in the generated histories. Otherwise a search that always returns the same one
/// would pass.
#[test]
fn generated_histories_produce_both_results() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let strategy = timed(register());
    let mut linearizable = 0;
    for _ in 0..2_000 {
        let ops = strategy.new_tree(&mut runner).expect("generates").current();
        linearizable += usize::from(check(&Keyraft, &ops, BUDGET).verdict == Verdict::Linearizable);
    }
    assert!((200..1_800).contains(&linearizable), "{linearizable} of 2000 are linearizable");
}
