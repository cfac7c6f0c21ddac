//! `jepsen-lite life`: simulates lives, each in a process of its own, and shrinks those that fail.

use crate::parse_mutant;
use crate::terminal::print_line;
use keyraft_core::clock::Clock;
use keyraft_jepsen_lite::life::{Check, Counts, Progress, Script, Steps, Violation, live, shrink};
use keyraft_jepsen_lite::sim::parts::{in_simulation, start_logging};
use keyraft_jepsen_lite::sim::{SeedRange, SimulatedSite, Watchdog};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// The time after which the watchdog takes a life to hang.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The progress is printed after this number of lives.
const PROGRESS_EVERY: u64 = 100;
/// The beginnings of the lines in which the process of a life reports.
const STEP: &str = "> ";
const RESULT: &str = "result ";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Seed that determines the steps and their timing, or a range such as 1..5000
    #[arg(long, default_value = "1")]
    seed: SeedRange,
    /// Number of steps of a life
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u16).range(1..=1000))]
    steps: u16,
    /// Repeat the life in this file, and print each command with its result
    #[arg(long, conflicts_with_all = ["seed", "steps"])]
    script: Option<PathBuf>,
    /// Directory for the scripts of failures. With --script, for the members' log
    #[arg(long, default_value = "jepsen-lite-run")]
    out: PathBuf,
    /// Number of parallel simulations. By default the number of processors
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: Option<u8>,
    /// Stop after the first seed that fails
    #[arg(long)]
    first_failure: bool,
    /// Write the scripts of failures as they were drawn
    #[arg(long)]
    no_shrink: bool,
    /// Enable a deliberate defect in all members, which a life should detect
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<String>,
    /// Internal: simulate one life in this process
    #[arg(long, hide = true)]
    worker: bool,
}

/// The result of one life.
struct Life {
    script: Script,
    violation: Option<Violation>,
    counts: Counts,
    output: String,
}

fn read_script(path: &Path) -> Result<Script, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    text.and_then(|text| text.parse()).map_err(|why| format!("{}: {why}", path.display()))
}

fn write_script(path: &Path, text: &str) -> Result<(), String> {
    let written =
        path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, text));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

fn print_counts(counts: &Counts) -> Result<(), String> {
    counts.iter().try_for_each(|(name, count)| print_line(format_args!("{count:>8} {name}")))
}

pub fn run(options: &Options) -> Result<u8, String> {
    let script = options.script.as_deref().map(read_script).transpose()?;
    match script {
        _ if options.worker => work(options, script.as_ref()).map(|()| 0),
        Some(script) => {
            let life = simulate(options, script.seed, Some(&script), Some(&options.out))?;
            life.output.lines().filter(|line| !line.starts_with(RESULT)).try_for_each(print_line)?;
            print_counts(&life.counts)?;
            print_line(
                life.violation.as_ref().map_or("the life passes".into(), |found| format!("FAIL {found}")),
            )?;
            Ok(life.violation.is_some().into())
        }
        None => run_seeds(options),
    }
}

/// The process of one life. It prints each step first, so that a panic leaves its script.
fn work(options: &Options, script: Option<&Script>) -> Result<(), String> {
    let seed = script.map_or(options.seed.first, |script| script.seed);
    let steps = match script {
        Some(script) => {
            start_logging(&options.out)?;
            Steps::Given(&script.steps)
        }
        None => Steps::Drawn { seed, count: options.steps.into() },
    };
    let mut counts = Counts::new();
    let result = in_simulation(seed, |dir| {
        Ok(live(&mut SimulatedSite::new(seed, dir)?, &steps, &mut counts, &mut |progress| match progress {
            Progress::Step(step) => println!("{STEP}{step}"),
            Progress::Detail(text) if script.is_some() => println!("    {text}"),
            Progress::Detail(_) => {}
        }))
    })?;
    print_line(format_args!("{RESULT}{}", serde_json::json!([result.err(), counts])))
}

/// Runs the process of one life. `log` is a directory for the members' log.
fn simulate(
    options: &Options,
    seed: u64,
    script: Option<&Script>,
    log: Option<&Path>,
) -> Result<Life, String> {
    let failed = |error: std::io::Error| format!("the process of seed {seed}: {error}");
    let scratch = tempfile::tempdir().map_err(failed)?;
    let [script_file, output_file] = ["script", "output"].map(|name| scratch.path().join(name));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args(["life", "--worker", "--out"]).arg(log.unwrap_or(scratch.path()));
    if let Some(script) = script {
        write_script(&script_file, &script.to_string())?;
        command.arg("--script").arg(&script_file).envs(log.is_none().then_some(("KEYRAFT_LOG", "off")));
    } else {
        command.args(["--seed", &seed.to_string(), "--steps", &options.steps.to_string()]);
    }
    command
        .envs(options.mutant.iter().map(|mutant| ("KEYRAFT_MUTANT", mutant)))
        .env("TMPDIR", scratch.path());
    // In any other environment, `backup restore --key` would execute this program again.
    command.env("OPENSSL_CONF", "/dev/null").env_remove("KRYOPTIC_EC_POINT_ENCODING");
    let output = File::create(&output_file).map_err(failed)?;
    command.stdin(Stdio::null()).stderr(output.try_clone().map_err(failed)?).stdout(output);
    let mut child = command.spawn().map_err(failed)?;
    let mut watchdog = Watchdog::start(&child, TIMEOUT);
    while child.try_wait().map_err(failed)?.is_none() {
        if watchdog.has_expired(Clock.now()) {
            child.kill().map_err(failed)?;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = std::fs::read_to_string(&output_file).map_err(failed)?;
    let steps = output
        .lines()
        .filter_map(|line| line.strip_prefix(STEP))
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    let result = output.lines().find_map(|line| serde_json::from_str(line.strip_prefix(RESULT)?).ok());
    let (mut violation, counts): (Option<Violation>, Counts) = result.clone().unwrap_or_default();
    // A task of a member can panic without ending it.
    let panic = output.find("panicked at").map(|at| Vec::from_iter(output[at..].lines().take(2)).join(" "));
    if let Some(text) =
        panic.or_else(|| result.is_none().then(|| "the simulation hangs, or has ended".into()))
    {
        violation = Some(Violation { check: Check::Processes, text });
    }
    Ok(Life { script: Script { seed, steps }, violation, counts, output })
}

/// Writes the script of a failure, after leaving out the steps without which the same check still fails.
fn report(options: &Options, mut script: Script, mut violation: Violation) -> Result<(), String> {
    if !options.no_shrink {
        script = shrink(script, |shorter| {
            let found =
                simulate(options, shorter.seed, Some(shorter), None).ok().and_then(|life| life.violation);
            found.filter(|found| found.check == violation.check).map(|found| violation = found).is_some()
        });
    }
    let path = options.out.join(format!("seed-{}.life", script.seed));
    let text = format!("# {}\n{script}", violation.to_string().replace('\n', " "));
    write_script(&path, &text)?;
    let mutant = options.mutant.as_ref().map(|mutant| format!(" --mutant {mutant}")).unwrap_or_default();
    let shown = if options.no_shrink { "" } else { &text };
    print_line(format_args!("{shown}again: jepsen-lite life --script {}{mutant}", path.display()))
}

fn run_seeds(options: &Options) -> Result<u8, String> {
    let SeedRange { first, last } = options.seed;
    let jobs =
        options.jobs.map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    let (taken, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let (mut totals, mut lives, mut failures) = (Counts::new(), 0, Vec::new());
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::sync_channel(0);
        for sender in std::iter::repeat_n(sender, jobs) {
            scope.spawn(move || {
                let seeds = std::iter::from_fn(|| first.checked_add(taken.fetch_add(1, Ordering::Relaxed)));
                let mut seeds = seeds.take_while(|seed| *seed <= last && !is_over.load(Ordering::Relaxed));
                // The receiver is gone after an error.
                let _ = seeds.try_for_each(|seed| sender.send(simulate(options, seed, None, None)).ok());
            });
        }
        for life in results {
            let Life { script, violation, counts, .. } = life?;
            counts.into_iter().for_each(|(name, count)| *totals.entry(name).or_default() += count);
            lives += 1;
            if let Some(violation) = violation {
                print_line(format_args!("FAIL seed {}: {violation}", script.seed))?;
                failures.push((script, violation));
                is_over.store(options.first_failure, Ordering::Relaxed);
            }
            if lives % PROGRESS_EVERY == 0 {
                eprintln!("{lives} lives, {} failed", failures.len());
            }
        }
        Ok::<(), String>(())
    })?;
    let failed = failures.len();
    failures.sort_by_key(|(script, _)| script.seed);
    failures.truncate(if options.first_failure { 1 } else { failed });
    failures.into_iter().try_for_each(|(script, violation)| report(options, script, violation))?;
    print_counts(&totals)?;
    print_line(format_args!("{lives} lives, {failed} failed"))?;
    Ok((failed > 0).into())
}
