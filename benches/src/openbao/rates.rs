//! Calls per second, in alternating rounds. Ratios are taken within a round, so that a busy machine slows all sides
//! alike. The goals count OpenBao's better routing.

use super::target::Routing;
use super::{CALLERS, Systems};
use crate::application::{Application, Call, Length, Side, Summary};
use crate::goals::Goal;
use crate::load::median;
use crate::members::processor_time;
use crate::table::{self, print_progress};
use crate::{Fallible, Options};
use std::time::Duration;

/// What is compared.
pub struct Comparison {
    title: &'static str,
    rounds: usize,
    /// Each with its least ratios, for one caller and for [`CALLERS`].
    goals: [(Call, [f64; 2]); 4],
}

/// keyraft through its module.
pub const MODULE: Comparison = Comparison {
    title: "Beside OpenBao",
    rounds: 9,
    goals: [
        (Call::ECDSA, [6.0, 3.5]),
        (Call::HMAC, [10.0, 7.0]),
        (Call::GCM, [10.0, 7.0]),
        (Call::Create, [3.5, 3.5]),
    ],
};
/// The same requests to both.
pub const HTTP: Comparison = Comparison {
    title: "Over HTTP, beside OpenBao",
    rounds: 5,
    goals: [(Call::ECDSA, [3.0; 2]), (Call::GCM, [3.0; 2]), (Call::Read, [3.0; 2]), (Call::Write, [3.0; 2])],
};
/// After a round, followers and garbage collectors finish their work before the other system is measured.
const SETTLING_TIME: Duration = Duration::from_millis(100);

/// Prints the table.
pub async fn run(options: &Options, systems: &Systems, comparison: &Comparison) -> Fallible<()> {
    let (rounds, millis) = if options.quick { (3, 300) } else { (comparison.rounds, 1_000) };
    let length = Length::Time(Duration::from_millis(millis));
    let mut rows = Vec::new();
    for (call, ratios) in comparison.goals {
        for (callers, least) in [1, CALLERS].into_iter().zip(ratios) {
            let what = format!("{}, callers: {callers}", call.name());
            print_progress(&what);
            let all = compare(systems, call, callers, length, rounds).await?;
            let [keyraft, active, spread] = &all;
            let better = if keyraft.ratio_to(active) <= keyraft.ratio_to(spread) { active } else { spread };
            let (what, rate) = (format!("{}: {what}", comparison.title), format!("{}/s", keyraft.rate()));
            let other_side = format!("{}: {}/s", better.name, better.rate());
            Goal::of_ratio(what, &rate, other_side, keyraft.ratio_to(better), least).record();
            rows.extend(
                all.iter()
                    .map(|series| [vec![call.name(), callers.to_string()], series.cells(keyraft)].concat()),
            );
        }
    }
    let (title, version) = (comparison.title, systems.cluster.version()?);
    table::print(
        &format!("{title} {version}: medians of {rounds} alternating rounds of {millis} ms"),
        &[
            "operation",
            "callers",
            "system",
            "calls/s",
            "p50",
            "p99",
            "processor time of a call: servers, caller",
            "keyraft's ratio",
        ],
        &rows,
    );
    Ok(())
}

async fn compare(
    systems: &Systems,
    call: Call,
    callers: usize,
    length: Length,
    rounds: usize,
) -> Fallible<[Series; 3]> {
    let Systems { group, side, cluster } = systems;
    let mut all = [
        Series::start("keyraft", side.clone(), &group.processes())?,
        Series::start("OpenBao, active server", cluster.side(Routing::Active)?, &cluster.processes())?,
        Series::start("OpenBao, spread", cluster.side(Routing::Spread)?, &cluster.processes())?,
    ];
    for series in &mut all {
        // Warms up the caches and the connections.
        series.application.run(call, callers, length).await?;
    }
    tokio::time::sleep(SETTLING_TIME).await;
    for _ in 0..rounds {
        for series in &mut all {
            series.add_round(call, callers, length).await?;
        }
    }
    Ok(all)
}

/// The rounds of one application.
struct Series {
    name: &'static str,
    application: Application,
    servers: Vec<u32>,
    rounds: Vec<Summary>,
    /// The processor time of all rounds: in the servers, and in the application.
    used: [Duration; 2],
}

impl Series {
    fn start(name: &'static str, side: Side, servers: &[Vec<u32>]) -> Fallible<Self> {
        let application = Application::start(side)?;
        Ok(Self {
            name,
            application,
            servers: servers.concat(),
            rounds: Vec::new(),
            used: Default::default(),
        })
    }

    async fn add_round(&mut self, call: Call, callers: usize, length: Length) -> Fallible<()> {
        let before = self.processor_times()?;
        self.rounds.push(self.application.run(call, callers, length).await?);
        tokio::time::sleep(SETTLING_TIME).await;
        let after = self.processor_times()?;
        self.used = [0, 1].map(|part| self.used[part] + after[part] - before[part]);
        Ok(())
    }

    fn processor_times(&self) -> Fallible<[Duration; 2]> {
        let servers: Result<Duration, _> = self.servers.iter().copied().map(processor_time).sum();
        Ok([servers?, processor_time(self.application.id())?])
    }

    fn ratio_to(&self, other: &Self) -> f64 {
        median(self.rounds.iter().zip(&other.rounds).map(|(own, other)| own.rate / other.rate).collect())
    }

    fn rate(&self) -> String {
        table::rate(median(self.rounds.iter().map(|round| round.rate).collect()))
    }

    fn cells(&self, keyraft: &Self) -> Vec<String> {
        let latency = |of: fn(&Summary) -> Duration| {
            format!(
                "{:.2} ms",
                median(self.rounds.iter().map(|round| of(round).as_secs_f64() * 1e3).collect())
            )
        };
        let calls: usize = self.rounds.iter().map(|round| round.calls).sum();
        let used = self.used.map(|time| format!("{:.0} us", time.as_secs_f64() * 1e6 / calls as f64));
        let ratio = format!("{:.2}", keyraft.ratio_to(self));
        vec![self.name.into(), self.rate(), latency(|r| r.p50), latency(|r| r.p99), used.join(", "), ratio]
    }
}
