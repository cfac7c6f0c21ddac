//! Creating EC P-256 keys through the module compared with puts in etcd, in alternating rounds, and what both use while
//! they are idle.

use crate::Options;
use crate::application::Application;
use crate::etcd::{Client, Etcd};
use crate::goals::{Goal, Limit};
use crate::load::{self, Round, median};
use crate::members::{Group, used_since};
use crate::slot::PIN;
use crate::table::{self, print_progress};
use keyraft_node::exit::CommandError;
use std::time::Duration;

/// Concurrent callers on each side, each with its own connection.
const CALLERS: usize = 8;
/// Length of a value in etcd.
const VALUE_BYTES: usize = 1024;

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (rounds, time) = if options.quick { (3, 1) } else { (9, 3) };
    let time = Duration::from_secs(time);
    print_progress("creates: starting three members and three of etcd's");
    let group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, PIN).await?;
    let folder = group.home(0).join("application");
    group.run(0, &["client", "add", "application", "--out", &folder.display().to_string()]).await?;
    let mut application = Application::start(&folder.join("client.toml"))?;
    let etcd = Etcd::form(&options.etcd, &options.dir, "etcd", &[]).await?;
    let mut putters = Vec::new();
    for index in 0..CALLERS {
        putters.push(Putter { client: etcd.client().await?, index, count: 0 });
    }
    let warm_up = Duration::from_secs(1);
    application.create(CALLERS, warm_up)?;
    puts(warm_up, &mut putters).await?;
    let times = || Ok::<_, CommandError>([group.processor_times()?, etcd.processor_times()?]);
    for (callers, goal, limit) in [(CALLERS, "1.0; at least 0.7", 0.7), (1, "at least 0.6", 0.6)] {
        print_progress(format!("creates: {callers} callers"));
        let mut results = Rounds::default();
        for _ in 0..rounds {
            let before = times()?;
            let created = application.create(callers, time)?;
            let between = times()?;
            let put = puts(time, &mut putters[..callers]).await?;
            let used = [used_since(&before[0], &between[0]), used_since(&between[1], &times()?[1])];
            results.add([created, put], used.map(|each| each.iter().sum()));
        }
        results.print(&etcd.version, callers, time);
        let [creates, puts] = results.rates();
        Goal {
            what: format!("EC P-256 creates, callers: {callers}"),
            measured: format!("{}/s: {:.2}", table::rate(creates), creates / puts),
            other_side: format!("etcd's puts: {}/s", table::rate(puts)),
            goal,
            checks: vec![(creates / puts, Limit::AtLeast(limit))],
        }
        .record();
    }
    print_progress("both groups are idle");
    tokio::time::sleep(time).await;
    let (before, idle) = (times()?, if options.quick { 5 * time } else { 10 * time });
    tokio::time::sleep(idle).await;
    let after = times()?;
    record_idle_goal([0, 1].map(|side| used_since(&before[side], &after[side])), idle);
    Ok(())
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

    fn print(&self, etcd_version: &str, callers: usize, time: Duration) {
        let (rates, p50, p99) = (self.rates(), self.millis(0.5), self.millis(0.99));
        let used = self.medians(|round, used| 1000.0 * used / (round.rate() * round.took().as_secs_f64()));
        let row = |side: usize, what: String| {
            let each: Vec<String> = self.0[side].iter().map(|(round, _)| table::rate(round.rate())).collect();
            let [p50, p99, used] = [p50[side], p99[side], used[side]].map(|millis| format!("{millis:.2} ms"));
            vec![
                what,
                table::rate(rates[side]),
                p50,
                p99,
                used,
                each.join(", "),
                format!("{:.2}", rates[side] / rates[1]),
            ]
        };
        let heading = format!(
            "Creates through the module over TLS: {callers} callers, three members on loopback, {} alternating rounds of {} s",
            self.0[0].len(),
            time.as_secs()
        );
        let rows = [
            row(0, "keyraft: EC P-256 creates".into()),
            row(1, format!("etcd {etcd_version}: puts of {VALUE_BYTES} bytes (gRPC)")),
        ];
        table::print(
            &heading,
            &["what", "median /s", "p50", "p99", "processor time", "each round /s", "ratio"],
            &rows,
        );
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
        self.client.put(key, vec![0x5A; VALUE_BYTES]).await.map(drop)
    }
}
