//! Creating EC P-256 keys compared with puts in etcd, in alternating rounds, and what both use while they are idle.

use crate::Options;
use crate::etcd::{Client, Etcd};
use crate::goals::{Goal, Limit};
use crate::load::{self, Round, median};
use crate::members::{Group, KeyCreator};
use crate::table::{self, print_progress};
use keyraft_node::exit::CommandError;
use std::time::Duration;

/// Concurrent callers on each side, each with its own connection.
const CALLERS: usize = 8;
/// Length of a value in etcd.
const VALUE_BYTES: usize = 1024;

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (rounds, time) = if options.quick { (3, 1) } else { (5, 6) };
    let time = Duration::from_secs(time);
    print_progress("creates: starting three members and three of etcd's");
    let group = Group::form(options, "embedded", 3).await?;
    let primary = group.primary().await?;
    let sockets: Vec<_> = (0..CALLERS).map(|_| group.connect(primary)).collect();
    let mut creators = KeyCreator::for_each(&sockets, "c")?;
    let etcd = Etcd::form(&options.etcd, &options.dir, "etcd", &[]).await?;
    let mut putters = Vec::new();
    for index in 0..CALLERS {
        putters.push(Putter { client: etcd.client().await?, index, count: 0 });
    }
    let warm_up = Duration::from_secs(1);
    creates(warm_up, &mut creators).await?;
    puts(warm_up, &mut putters).await?;
    let times = || Ok::<_, CommandError>([group.processor_times()?, etcd.processor_times()?]);
    let (mut many, mut one) = (Rounds::default(), Rounds::default());
    for round in 1..=rounds {
        let before = times()?;
        let created = creates(time, &mut creators).await?;
        let between = times()?;
        let put = puts(time, &mut putters).await?;
        let used = [used_since(&before[0], &between[0]), used_since(&between[1], &times()?[1])];
        print_progress(format!(
            "round {round} of {rounds}: {:.0} creates/s, {:.0} puts/s",
            created.rate(),
            put.rate()
        ));
        many.add([created, put], used.map(|each| each.iter().sum()));
    }
    for _ in 0..rounds {
        let both = [creates(time / 3, &mut creators[..1]).await?, puts(time / 3, &mut putters[..1]).await?];
        one.add(both, [0.0; 2]);
    }
    many.print(&etcd.version, time);
    record_goals(&many, &one);
    print_progress("both groups are idle");
    tokio::time::sleep(time).await;
    let (before, idle) = (times()?, 5 * time);
    tokio::time::sleep(idle).await;
    let after = times()?;
    record_idle_goal([0, 1].map(|side| used_since(&before[side], &after[side])), idle);
    Ok(())
}

/// The seconds of processor time that each member has used.
fn used_since(before: &[Duration], after: &[Duration]) -> Vec<f64> {
    before.iter().zip(after).map(|(before, after)| after.saturating_sub(*before).as_secs_f64()).collect()
}

/// The rounds of keyraft and of etcd, each with the seconds of processor time that all members have used.
#[derive(Default)]
struct Rounds([Vec<(Round, f64)>; 2]);

impl Rounds {
    fn add(&mut self, rounds: [Round; 2], used: [f64; 2]) {
        self.0.iter_mut().zip(rounds.into_iter().zip(used)).for_each(|(side, round)| side.push(round));
    }

    /// The median of a figure, for keyraft and for etcd.
    fn medians(&self, figure: impl Fn(&Round, f64) -> f64) -> [f64; 2] {
        self.0.each_ref().map(|side| median(side.iter().map(|(round, used)| figure(round, *used)).collect()))
    }

    fn rates(&self) -> [f64; 2] {
        self.medians(|round, _| round.rate())
    }

    fn millis(&self, share: f64) -> [f64; 2] {
        self.medians(|round, _| round.quantile(share).as_secs_f64() * 1000.0)
    }

    fn print(&self, etcd_version: &str, time: Duration) {
        let (rates, p50, p99) = (self.rates(), self.millis(0.5), self.millis(0.99));
        let row = |side: usize, what: String| {
            let each: Vec<String> = self.0[side].iter().map(|(round, _)| table::rate(round.rate())).collect();
            let [p50, p99] = [p50[side], p99[side]].map(|millis| format!("{millis:.2} ms"));
            vec![
                what,
                table::rate(rates[side]),
                p50,
                p99,
                each.join(", "),
                format!("{:.2}", rates[side] / rates[1]),
            ]
        };
        let heading = format!(
            "Creates: {CALLERS} callers at the primary, three members on loopback, {} alternating rounds of {} s",
            self.0[0].len(),
            time.as_secs()
        );
        let rows = [
            row(0, "keyraft: EC P-256 creates".into()),
            row(1, format!("etcd {etcd_version}: puts of {VALUE_BYTES} bytes (gRPC)")),
        ];
        table::print(&heading, &["what", "median /s", "p50", "p99", "each round /s", "ratio"], &rows);
    }
}

fn record_goals(many: &Rounds, one: &Rounds) {
    let [creates, puts] = many.rates();
    Goal {
        what: format!("EC P-256 creates, {CALLERS} callers"),
        measured: format!("{}/s: {:.2}", table::rate(creates), creates / puts),
        other_side: format!("etcd's puts: {}/s", table::rate(puts)),
        goal: "1.0 times etcd; at least 0.7",
        checks: vec![(creates / puts, Limit::AtLeast(0.7))],
    }
    .record();
    let used = many.medians(|round, used| 1000.0 * used / (round.rate() * round.took().as_secs_f64()));
    for (what, [create, put], goal, limit) in [
        ("processor time of one create, all members", used, "at most 1.5 ms", 1.5),
        ("one caller's create", one.millis(0.5), "at most 2 ms", 2.0),
    ] {
        Goal {
            what: what.into(),
            measured: format!("{create:.2} ms"),
            other_side: format!("etcd's put: {put:.2} ms"),
            goal,
            checks: vec![(create, Limit::AtMost(limit))],
        }
        .record();
    }
}

fn record_idle_goal(used: [Vec<f64>; 2], time: Duration) {
    let [keyraft, etcd] = used.map(|members| {
        let percent = || members.iter().map(|seconds| 100.0 * seconds / time.as_secs_f64());
        (percent().sum::<f64>() / members.len() as f64, percent().fold(0.0, f64::max))
    });
    let text = |(mean, busiest): (f64, f64)| format!("{mean:.2} % of a core, the busiest {busiest:.2} %");
    Goal {
        what: "an idle member".into(),
        measured: text(keyraft),
        other_side: format!("etcd: {}", text(etcd)),
        goal: "no more than etcd, at most 0.5 %",
        checks: vec![(keyraft.0, Limit::AtMost(etcd.0)), (keyraft.0, Limit::AtMost(0.5))],
    }
    .record();
}

async fn creates(time: Duration, creators: &mut [KeyCreator<'_>]) -> Result<Round, CommandError> {
    load::for_time(time, creators.iter_mut().map(|c| async || c.create().await.map(drop)).collect()).await
}

async fn puts(time: Duration, putters: &mut [Putter]) -> Result<Round, CommandError> {
    load::for_time(time, putters.iter_mut().map(|p| async || p.put().await).collect()).await
}

struct Putter {
    client: Client,
    index: usize,
    count: usize,
}

impl Putter {
    async fn put(&mut self) -> Result<(), CommandError> {
        self.count += 1;
        let key = format!("bench/{}/{}", self.index, self.count).into_bytes();
        self.client.put(key, vec![0x5A; VALUE_BYTES]).await
    }
}
