//! Runs simulated seeds, and prints their results.

use crate::terminal::print_line;
use crate::{Run, handle_signals};
use indicatif::{ProgressBar, ProgressStyle};
use keyraft_core::clock::Clock;
use keyraft_jepsen_lite::checker::missing_in_all_seeds;
use keyraft_jepsen_lite::nemesis::parse_faults;
use keyraft_jepsen_lite::report;
use keyraft_jepsen_lite::sim::{
    FAULTS, Options, Plan, SeedResult, SeedTotals, simulate_and_check, simulate_seeds,
};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Default duration of a seed, seconds of simulated time.
const DEFAULT_SECONDS: u64 = 20;
/// The watchdog's timeout for a seed, in addition to a multiple of its simulated time, for every three members.
const TIMEOUT: Duration = Duration::from_secs(120);
const TIMEOUT_FACTOR: u32 = 10;
/// With at least this number of seeds, changes must have been executed under each fault.
const COVERAGE_SEEDS_MIN: u64 = 100;
/// At most one of this number of seeds may leave a checker without events.
const BLIND_ONE_OF: u64 = 20;
/// Without a terminal, the progress is printed after this number of seeds.
const PROGRESS_EVERY: u64 = 25;
/// The variable that enables a defect.
const MUTANT: &str = "KEYRAFT_MUTANT";

fn options(arguments: &Run) -> Result<Options, String> {
    Ok(Options {
        config: arguments.workload_config(),
        faults: parse_faults(&arguments.nemesis, "sim", FAULTS)?,
        time: Duration::from_secs(arguments.time.unwrap_or(DEFAULT_SECONDS)),
        is_fenced: arguments.mode == "fence",
        has_session_keys: arguments.residency == "session",
        service_mode: arguments.service.service_mode,
        access: arguments.service.access,
        command: rerun_command(arguments, arguments.seed.first),
    })
}

/// The arguments that are equal for all seeds.
fn shared_arguments(arguments: &Run) -> Vec<String> {
    let rows = [
        ("--rung", "sim".to_string()),
        ("--workload", arguments.workload.name().into()),
        ("--nemesis", arguments.nemesis.join(",")),
        ("--time", arguments.time.unwrap_or(DEFAULT_SECONDS).to_string()),
        ("--members", arguments.members.to_string()),
        ("--clients", arguments.clients.to_string()),
        ("--labels", arguments.labels.to_string()),
        ("--mode", arguments.mode.clone()),
        ("--residency", arguments.residency.clone()),
        ("--service-mode", arguments.service.service_mode.name().into()),
        ("--access", arguments.service.access.name().into()),
    ];
    let rows = rows.into_iter().filter(|(_, value)| !value.is_empty());
    let mutant = arguments.mutant.iter().map(|mutant| ("--mutant", mutant.clone()));
    rows.chain(mutant).flat_map(|(name, value)| [name.to_string(), value]).collect()
}

fn rerun_command(arguments: &Run, seed: u64) -> String {
    format!("jepsen-lite run {} --seed {seed}", shared_arguments(arguments).join(" "))
}

/// Simulates one seed in this process, and prints its result to standard output.
pub fn run_seed(arguments: &Run, keep: bool) -> Result<u8, String> {
    let result = simulate_and_check(&options(arguments)?, &arguments.out, keep)?;
    print_line(serde_json::to_string(&result).map_err(|error| error.to_string())?)?;
    Ok(u8::from(!result.passes))
}

/// Simulates many seeds, each in a separate process.
pub fn run(arguments: &Run) -> Result<u8, String> {
    static STOP: AtomicBool = AtomicBool::new(false);
    if arguments.keyraft.is_some() || arguments.module.is_some() {
        return Err("--keyraft and --module require real members: --rung sim simulates them".into());
    }
    let options = options(arguments)?;
    report::prepare_folder(&arguments.out)?;
    let faults = options.faults;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let plan = Plan {
        seeds: arguments.seed,
        jobs: arguments.jobs.map_or(processors, usize::from),
        program: std::env::current_exe().map_err(|error| format!("this program's path: {error}"))?,
        arguments: shared_arguments(arguments),
        environment: arguments.mutant.iter().map(|mutant| (MUTANT.to_string(), mutant.clone())).collect(),
        out: arguments.out.clone(),
        first_failure: arguments.first_failure || arguments.mutant.is_some(),
        timeout: (TIMEOUT + options.time * TIMEOUT_FACTOR) * u32::from(arguments.members).div_ceil(3),
    };
    handle_signals(&STOP)?;
    let bar = ProgressBar::new(arguments.seed.last - arguments.seed.first + 1);
    let style = ProgressStyle::default_bar().template("{elapsed} {wide_bar} {pos}/{len} seeds, {msg}");
    bar.set_style(style.map_err(|error| error.to_string())?);
    bar.enable_steady_tick(Duration::from_millis(200));
    let (began, mut print_error) = (Clock.now(), None);
    let totals = simulate_seeds(&plan, &STOP, &mut |totals, result| {
        bar.set_position(totals.seeds);
        let so_far = format!("{} failed, {} operations", totals.failed.len(), totals.counts.operations);
        // Without a terminal, prints a line now and then.
        if bar.is_hidden() && totals.seeds % PROGRESS_EVERY == 0 {
            eprintln!("{} seeds, {so_far}", totals.seeds);
        }
        bar.set_message(so_far);
        if !result.passes
            && let Err(why) = bar.suspend(|| print_failure(arguments, &plan, result))
        {
            print_error.get_or_insert(why);
            STOP.store(true, Ordering::Relaxed);
        }
    })?;
    bar.finish_and_clear();
    if let Some(why) = print_error {
        return Err(why);
    }
    print_summary(&totals, Clock.now().saturating_duration_since(began))?;
    if arguments.seed.is_one() && totals.seeds == 1 {
        print_line(format_args!("report: {}", arguments.out.display()))?;
        print_line(format_args!("again: {}", rerun_command(arguments, arguments.seed.first)))?;
    }
    if STOP.load(Ordering::Relaxed) {
        return Err("stopped".into());
    }
    if arguments.mutant.is_some() {
        return check_mutant_detected(&totals);
    }
    if totals.seeds < COVERAGE_SEEDS_MIN {
        print_line(format_args!("coverage of all seeds is checked from {COVERAGE_SEEDS_MIN} seeds on"))?;
        return Ok(u8::from(!totals.failed.is_empty()));
    }
    let mut missing =
        missing_in_all_seeds(&totals.counts, totals.seeds as usize, arguments.workload, &faults);
    let blind = totals.blind.iter().filter(|(_, seeds)| **seeds * BLIND_ONE_OF > totals.seeds);
    missing
        .extend(blind.map(|(checker, seeds)| format!("'{checker}' had nothing to check in {seeds} seeds")));
    if missing.is_empty() {
        print_line("ok   coverage of all seeds")?;
    }
    for missing in &missing {
        print_line(format_args!("FAIL coverage of all seeds: {missing}"))?;
    }
    Ok(u8::from(!totals.failed.is_empty() || !missing.is_empty()))
}

/// An error if no seed has detected the defect.
fn check_mutant_detected(totals: &SeedTotals) -> Result<u8, String> {
    match totals.failed.iter().find_map(|result| Some((result, result.first_violation()?))) {
        Some((result, violation)) => {
            print_line(format_args!(
                "detected by seed {} after {} seeds: {violation}",
                result.seed, totals.seeds
            ))?;
            Ok(0)
        }
        None => {
            print_line(format_args!("not detected by {} seeds", totals.seeds))?;
            Ok(1)
        }
    }
}

fn print_failure(arguments: &Run, plan: &Plan, result: &SeedResult) -> Result<(), String> {
    print_line(format_args!("FAIL seed {}", result.seed))?;
    for complaint in &result.complaints {
        print_line(format_args!("       {complaint}"))?;
    }
    let report_dir = plan.dir(result.seed);
    if report_dir.join(report::HISTORY).exists() {
        print_line(format_args!("       report: {}", report_dir.display()))?;
    }
    print_line(format_args!("       again: {}", rerun_command(arguments, result.seed)))
}

fn print_summary(totals: &SeedTotals, took: Duration) -> Result<(), String> {
    let seconds = took.as_secs_f64().max(0.001);
    let simulated = totals.counts.lived_ms as f64 / 1000.0;
    print_line(format_args!(
        "{} seeds, {} failed; {:.2} simulated hours in {seconds:.0} s ({:.0} seeds an hour, {:.0} simulated seconds a second)",
        totals.seeds,
        totals.failed.len(),
        simulated / 3600.0,
        totals.seeds as f64 * 3600.0 / seconds,
        simulated / seconds
    ))?;
    print_line(format_args!(
        "{} operations, {} answered; {} primaries, {} snapshots, {} processes that exited by themselves",
        totals.counts.operations,
        totals.counts.answered,
        totals.counts.primaries,
        totals.counts.snapshots,
        totals.counts.ended
    ))?;
    for (checker, seeds) in &totals.blind {
        print_line(format_args!("'{checker}' had nothing to check in {seeds} seeds"))?;
    }
    let steps = totals.counts.calls.iter();
    let steps: Vec<String> = steps
        .filter_map(|(name, count)| Some(format!("{} {count}", name.strip_prefix("ceremony ")?)))
        .collect();
    if !steps.is_empty() {
        print_line(format_args!("ceremonies: {}", steps.join(", ")))?;
    }
    let commits: Vec<String> =
        totals.counts.commits.iter().map(|(fault, count)| format!("{fault} {count}")).collect();
    if !commits.is_empty() {
        print_line(format_args!("changes answered under faults: {}", commits.join(", ")))?;
    }
    Ok(())
}
