//! How long operations with keys pause: eight threads sign through the module while a member is killed, or
//! stopped with open connections, which looks like an interrupted network. Then they sign without a fault on an
//! overloaded machine, where no member may be taken for lost.

use crate::Options;
use crate::goals::{Goal, Limit};
use crate::load::median;
use crate::members::{Group, PIN};
use crate::shares::{Measurement, Task, run_measurement};
use crate::table::{self, print_progress};
use keyraft_node::exit::CommandError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Threads that sign.
const CALLERS: usize = 8;
/// The duration, seconds. The fault starts after the first second and remains.
const SECONDS: u64 = 4;
/// Threads that keep the processors busy while false alarms are counted.
const BUSY_THREADS: usize = 30;

/// Prints the tables.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let rounds = if options.quick { 3 } else { 10 };
    print_progress("pauses: starting three members");
    let mut group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, PIN).await?;
    let task = Task { callers: CALLERS, seconds: SECONDS };
    let without_fault = run_measurement(&group, &task, async || Ok(())).await?.pause_ms;
    let mut rows = vec![row("no fault", &[without_fault])];
    let (mut killed_ms, mut stopped_ms) = (0.0f64, 0.0f64);
    for (name, is_killed, is_primary) in [
        ("kill -9 of a member", true, false),
        ("kill -9 of the primary", true, true),
        ("a member is stopped", false, false),
        ("the primary is stopped", false, true),
    ] {
        let mut pauses = Vec::new();
        for round in 1..=rounds {
            let primary_index = group.primary().await?;
            let index = if is_primary { primary_index } else { (primary_index + 1) % group.len() };
            let measurement = run_measurement(&group, &task, async || {
                tokio::time::sleep(Duration::from_secs(1)).await;
                if is_killed { group.kill_now(index) } else { group.set_paused(index, true) }
            })
            .await?;
            print_progress(format!("{name}, round {round} of {rounds}: {:.0} ms", measurement.pause_ms));
            pauses.push(measurement.pause_ms);
            if is_killed {
                group.kill_process(index);
                group.start(index).await?;
            } else {
                group.set_paused(index, false)?;
            }
            group.wait_in_sync(index).await?;
        }
        rows.push(row(name, &pauses));
        let longest_median = if is_killed { &mut killed_ms } else { &mut stopped_ms };
        *longest_median = longest_median.max(median(pauses));
    }
    let heading = format!(
        "Longest pause of key operations: {CALLERS} threads sign; the longest time of any between two \
         successes"
    );
    table::print(&heading, &["fault", "median", "worst"], &rows);
    let false_alarms = count_false_alarms(options, &group).await?;
    Goal {
        what: "pause of use when a member falls silent".into(),
        measured: format!("{stopped_ms:.0} ms; {false_alarms} false alarms"),
        other_side: format!("after kill -9: {killed_ms:.0} ms"),
        goal: "at most 300 ms, and no false alarm with 30 busy threads",
        checks: vec![(stopped_ms, Limit::AtMost(300.0)), (false_alarms as f64, Limit::AtMost(0.0))],
    }
    .record();
    Ok(())
}

/// Signs on an overloaded machine. Every problem that the module reports is a false alarm, except a hedged request.
/// A failed call ends the benchmark.
async fn count_false_alarms(options: &Options, group: &Group) -> Result<usize, CommandError> {
    let task = Task { callers: CALLERS, seconds: if options.quick { 10 } else { 60 } };
    print_progress(format!("pauses: {} s with {BUSY_THREADS} busy threads", task.seconds));
    let busy_threads = BusyThreads::start();
    let measurement = run_measurement(group, &task, async || Ok(())).await?;
    drop(busy_threads);
    let rate = measurement.mean_rate();
    let Measurement { pause_ms, messages, .. } = measurement;
    let (hedges, alarms): (Vec<_>, Vec<_>) = messages.iter().partition(|message| message.contains("hedged"));
    alarms.iter().for_each(|alarm| print_progress(format!("false alarm: {alarm}")));
    table::print(
        &format!("No fault, but {BUSY_THREADS} busy threads: {CALLERS} threads sign for {} s", task.seconds),
        &["signatures /s", "longest pause", "silences with hedged requests", "false alarms"],
        &[vec![
            table::rate(rate),
            format!("{pause_ms:.0} ms"),
            hedges.len().to_string(),
            alarms.len().to_string(),
        ]],
    );
    Ok(alarms.len())
}

/// Threads that use the processors until this is dropped.
struct BusyThreads(Arc<AtomicBool>);

impl BusyThreads {
    fn start() -> Self {
        let is_running = Arc::new(AtomicBool::new(true));
        for _ in 0..BUSY_THREADS {
            let is_running = is_running.clone();
            std::thread::spawn(move || {
                while is_running.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Self(is_running)
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// The name, the median and the worst of pauses in milliseconds.
pub fn row(name: &str, pauses: &[f64]) -> Vec<String> {
    let worst = pauses.iter().copied().fold(0.0, f64::max);
    vec![name.into(), format!("{:.0} ms", median(pauses.to_vec())), format!("{worst:.0} ms")]
}
