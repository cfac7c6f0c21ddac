//! Puts, gets, transactions, locks and watches of values through the library compared with etcd's, in alternating rounds.
//! Ratios and goals count the better of two ways to connect to etcd.

mod store; // keyraft or etcd, and the check of its answers
mod watchers; // the delay from a put to its watchers

use crate::Options;
use crate::goals::Goal;
use crate::load::{Round, median};
use crate::members::{processor_time, used_since};
use crate::table::{self, print_progress};
use keyraft_node::exit::CommandError;
use std::time::Duration;
use store::{CALLERS_MAX, Connections, Operation, Store, VALUE_BYTES};
use watchers::WATCHERS;

/// The pause after a round. Both systems defer writes for up to 100 ms, and these must not fall into the next round.
const PAUSE: Duration = Duration::from_millis(200);
/// The threads of an application under load.
const CALLERS: usize = 8;

/// One table of the result.
struct Case {
    what: &'static str,
    operation: Operation,
    callers: usize,
    /// The calls of one round. A fixed time would give the faster store more names.
    calls: usize,
    /// The least ratio to etcd.
    goal: Option<f64>,
}

/// The gets follow the writes, whose contents they check.
fn cases() -> [Case; 14] {
    let case = |what, operation, callers, calls, goal| Case { what, operation, callers, calls, goal };
    [
        case("puts", Operation::Put, CALLERS_MAX, 8_000, Some(2.0)),
        case("puts", Operation::Put, CALLERS, 3_000, Some(2.0)),
        case("puts", Operation::Put, 1, 600, Some(1.2)),
        case("transactions of two puts", Operation::PutTwo, CALLERS, 2_000, Some(1.0)),
        case("transactions of two puts", Operation::PutTwo, 1, 600, Some(1.0)),
        case("linearizable gets", Operation::Get, CALLERS, 8_000, Some(1.0)),
        case("linearizable gets", Operation::Get, 1, 2_000, None),
        case("local gets", Operation::LocalGet, CALLERS, 8_000, None),
        case("local gets", Operation::LocalGet, 1, 2_000, None),
        case("lock hand-overs", Operation::Lock, CALLERS, 160, Some(1.0)),
        case("lock hand-overs", Operation::Lock, 2, 40, Some(1.0)),
        case("locks and releases without a wait", Operation::Lock, 1, 300, None),
        case("from a put to 100 watchers in one program", Operation::Watch(1), 1, 50, Some(1.0)),
        case("from a put to 100 watchers in 100 programs", Operation::Watch(WATCHERS), 1, 50, Some(1.0)),
    ]
}

/// Prints the tables.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let names = options.keys.unwrap_or(if options.quick { 1_000 } else { 10_000 }).max(1);
    print_progress(format!("values: starting three members and twice three of etcd's, with {names} values"));
    let stores = [
        Store::keyraft(options).await?,
        Store::etcd(options, Connections::OneEach).await?,
        Store::etcd(options, Connections::Shared).await?,
    ];
    for store in &stores {
        store.round(Operation::Create, CALLERS_MAX, names).await?;
    }
    for case in cases() {
        print_progress(format!("values: {}, callers: {}", case.what, case.callers));
        let (rounds, calls) = if options.quick { (3, case.calls / 2) } else { (9, case.calls) };
        for store in &stores {
            store.round(case.operation, case.callers, calls / 10).await?;
        }
        tokio::time::sleep(PAUSE).await;
        let mut series: [Series; 3] = Default::default();
        for round in 0..rounds {
            // Each store comes first equally often.
            for side in (0..stores.len()).map(|turn| (round + turn) % stores.len()) {
                series[side].measure(&stores[side], &case, calls).await?;
            }
        }
        report(&case, calls, &stores, &series);
    }
    Ok(())
}

/// The rounds of one store.
#[derive(Default)]
struct Series {
    rounds: Vec<Round>,
    /// The seconds of processor time in all rounds: of the leader, of both followers, and of the callers.
    used: [f64; 3],
}

impl Series {
    async fn measure(&mut self, store: &Store, case: &Case, calls: usize) -> Result<(), CommandError> {
        let own_time = || processor_time(std::process::id());
        let (members_before, own_before) = (store.processor_times()?, own_time()?);
        self.rounds.push(store.round(case.operation, case.callers, calls).await?);
        tokio::time::sleep(PAUSE).await;
        let mut members = used_since(&members_before, &store.processor_times()?);
        self.used[2] += own_time()?.saturating_sub(own_before).as_secs_f64();
        self.used[0] += members.remove(store.leader().await?);
        self.used[1] += members.iter().sum::<f64>();
        Ok(())
    }

    fn median(&self, figure: impl Fn(&Round) -> f64) -> f64 {
        median(self.rounds.iter().map(figure).collect())
    }

    /// The median of the ratios of the single rounds, which a slow phase of the machine changes least.
    fn ratio_to(&self, other: &Self) -> f64 {
        median(self.rounds.iter().zip(&other.rounds).map(|(own, other)| own.rate() / other.rate()).collect())
    }
}

fn report(case: &Case, calls: usize, stores: &[Store], series: &[Series; 3]) {
    let [keyraft, each, shared] = series;
    let better = if keyraft.ratio_to(each) <= keyraft.ratio_to(shared) { 1 } else { 2 };
    let (reference, rounds) = (&series[better], keyraft.rounds.len());
    // The rate of a round of watches is the inverse of its mean delay.
    let show = |rate: f64| match case.operation {
        Operation::Watch(_) => table::millis(Duration::from_secs_f64(rate.recip())),
        _ => format!("{}/s", table::rate(rate)),
    };
    let rate = |series: &Series| show(series.median(Round::rate));
    let row = |(store, series): (&Store, &Series)| {
        let [p50, p99] = [0.5, 0.99].map(|share| {
            table::millis(Duration::from_secs_f64(series.median(|round| round.quantile(share).as_secs_f64())))
        });
        let [leader, followers, callers] = series.used.map(|seconds| 1e6 * seconds / (rounds * calls) as f64);
        let total = leader + followers + callers;
        let used = format!("{total:.0} µs ({leader:.0} + {followers:.0} + {callers:.0})");
        let each: Vec<String> = series.rounds.iter().map(|round| show(round.rate())).collect();
        let ratio = format!("{:.2}", series.ratio_to(reference));
        vec![store.name.clone(), rate(series), p50, p99, used, each.join(", "), ratio]
    };
    let what = format!("{}, callers: {}", case.what, case.callers);
    let used = "processor time of one (leader + followers + caller)";
    table::print(
        &format!(
            "Values of {VALUE_BYTES} bytes: {what}, three members on loopback, {rounds} alternating rounds of {calls} calls"
        ),
        &["what", "median", "p50", "p99", used, "each round", "ratio"],
        &stores.iter().zip(series).map(row).collect::<Vec<_>>(),
    );
    if let Some(least) = case.goal {
        let other_side = format!("{}: {}", stores[better].name, rate(reference));
        Goal::of_ratio(what, &rate(keyraft), other_side, keyraft.ratio_to(reference), least).record();
    }
}
