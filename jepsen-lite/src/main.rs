//! The program `jepsen-lite`, which causes faults in a group of keyraft members, and checks the results of
//! its clients.

mod lives; // whole lives of simulated groups
mod simulated; // simulated runs
mod terminal; // standard output
mod year; // a simulated year

use clap::{Args, Parser, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use keyraft_core::domain::ServiceMode;
use keyraft_core::mutant::Mutant;
use keyraft_jepsen_lite::checker::{Findings, LinearizabilityResult, check_linearizability};
use keyraft_jepsen_lite::history::History;
use keyraft_jepsen_lite::nemesis::{Fault, parse_faults};
use keyraft_jepsen_lite::netns::{
    FAULTS, Job, OUTSIDE_FAULTS, Options, check_release_build, run, run_clients,
};
use keyraft_jepsen_lite::op::{Workload, WorkloadConfig};
use keyraft_jepsen_lite::sim::{Access, SeedRange, YearOptions};
use keyraft_jepsen_lite::texts::generate_history;
use keyraft_jepsen_lite::wgl::Verdict;
use keyraft_jepsen_lite::{limits, report};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use terminal::print_line;

/// As in the program `keyraft`. A simulation allocates for each message and each entry.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Causes faults in a group of keyraft members, and checks the results of its clients. Exit code 3 means that
/// the run or the check was not possible.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check a history for linearizability. The last line is linearizable, not-linearizable or unknown (exit
    /// code 0, 1, 2).
    Check {
        /// A history.jsonl
        file: PathBuf,
        /// Maximum number of steps
        #[arg(long, default_value_t = limits::STEPS_MAX)]
        steps: u64,
    },
    /// Run clients and faults on a new group, and check the results (exit code 0 if all checks pass,
    /// otherwise 1).
    Run(Box<Run>),
    /// Simulate the incidents of a year (exit code 0 if no use of a key fails, and uses are answered within a second
    /// for 99.999 % of the time, otherwise 1).
    Year {
        #[command(flatten)]
        service: Service,
        /// Length of the period
        #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=120))]
        months: u32,
        /// Seed that determines the order of the incidents and their members
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Simulate whole lives of groups, and compare them with a model after every step (exit code 0 if all pass,
    /// otherwise 1). A failure is shrunk to a short script.
    Life(lives::Options),
    /// Internal: simulate one seed, and print its result as JSON.
    #[command(hide = true)]
    SimOne {
        #[command(flatten)]
        run: Box<Run>,
        /// Write reports even if the seed passes
        #[arg(long)]
        keep: bool,
    },
    /// Create the reports of a run again from its history.jsonl.
    Report {
        /// Directory of the run
        dir: PathBuf,
    },
    /// Internal: print the history that the benchmark of the checker uses.
    #[command(hide = true)]
    Generate {
        #[arg(long)]
        seed: u64,
        /// Let some reads return an old value
        #[arg(long)]
        stale_reads: bool,
    },
    /// Internal: the clients of a run.
    #[command(hide = true)]
    Clients {
        /// As JSON
        job: String,
    },
}

/// How the members are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Level {
    /// Simulated members in simulated time. A seed always gives exactly the same run.
    Sim,
    /// Real processes in network namespaces. Requires root.
    Netns,
    /// The released program and module as normal local processes. Only the faults kill and pause.
    Outside,
}

#[derive(Debug, Args)]
struct Service {
    /// Option service_mode of a simulated group: balanced, active-passive or distributed
    #[arg(long, value_parser = service_mode, default_value = "balanced")]
    service_mode: ServiceMode,
    /// What simulated applications know: list (all members), host-config, address (one virtual address) or addresses
    #[arg(long, value_parser = access, default_value = "list")]
    access: Access,
}

#[derive(Debug, Args)]
struct Run {
    #[arg(long = "rung", value_enum)]
    level: Level,
    /// Operations of the clients: lives, register, set, sessions, tenants (keyraft's partitions), values, or mix for all of them
    #[arg(long, value_parser = workload, default_value = "mix")]
    workload: Workload,
    /// Faults, separated by commas, or 'all'. See jepsen-lite/README.md for a list. By default none. A
    /// simulated seed selects some of them
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<String>,
    /// Duration in seconds. By default 60, or 20 of simulated time
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    time: Option<u64>,
    /// Seed that determines faults and operations. A range such as 1..1000 for simulations
    #[arg(long, default_value = "1")]
    seed: SeedRange,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=limits::MEMBERS_MAX as i64))]
    members: u8,
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=limits::CLIENTS_MAX as i64))]
    clients: u8,
    /// Number of labels. With fewer labels, clients conflict more often
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    labels: u8,
    /// Option isolated_service of the group: behaviour of members without a quorum
    #[arg(long, value_parser = ["serve", "fence"], default_value = "serve")]
    mode: String,
    /// The objects as which simulated members keep their keys
    #[arg(long, value_parser = ["token", "session"], default_value = "token")]
    residency: String,
    #[command(flatten)]
    service: Service,
    /// Directory for the history and the reports
    #[arg(long, default_value = "jepsen-lite-run")]
    out: PathBuf,
    /// Number of parallel simulations. By default the number of processors
    #[arg(long)]
    jobs: Option<u8>,
    /// Stop after the first simulated seed that fails
    #[arg(long)]
    first_failure: bool,
    /// Enable a deliberate defect in all simulated members, which the run should detect
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<String>,
    /// The tested program. By default the one in the same directory
    #[arg(long)]
    keyraft: Option<PathBuf>,
    /// The tested module. By default the one in the same directory
    #[arg(long)]
    module: Option<PathBuf>,
}

impl Run {
    fn workload_config(&self) -> WorkloadConfig {
        let [clients, labels, members] = [self.clients, self.labels, self.members].map(usize::from);
        WorkloadConfig { workload: self.workload, clients, labels, members, seed: self.seed.first }
    }
}

fn named<T: Copy>(name: &str, all: &[T], name_of: fn(T) -> &'static str) -> Result<T, String> {
    let known: Vec<&str> = all.iter().copied().map(name_of).collect();
    let found = all.iter().copied().find(|one| name_of(*one) == name);
    found.ok_or_else(|| format!("unknown name: use one of {}", known.join(", ")))
}

fn workload(name: &str) -> Result<Workload, String> {
    named(name, &Workload::ALL, Workload::name)
}

fn service_mode(name: &str) -> Result<ServiceMode, String> {
    named(
        name,
        &[ServiceMode::Balanced, ServiceMode::ActivePassive, ServiceMode::Distributed],
        ServiceMode::name,
    )
}

fn access(name: &str) -> Result<Access, String> {
    named(name, &Access::ALL, Access::name)
}

fn parse_mutant(name: &str) -> Result<String, String> {
    named(name, Mutant::ALL, Mutant::name).map(|mutant| mutant.name().into())
}

/// Default duration of a run with real members, seconds.
const DEFAULT_SECONDS: u64 = 60;
/// The exit code if a run or check was not possible.
const EXIT_ERROR: u8 = 3;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Exit code 2 means that the result is unknown.
            let code = if error.use_stderr() { EXIT_ERROR } else { 0 };
            // If the reader has closed its end, there is nothing to do.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let outcome = match arguments.command {
        Command::Check { file, steps } => check(&file, steps),
        Command::Run(options) if options.level == Level::Sim => simulated::run(&options),
        Command::Run(options) => run_real_members(&options),
        Command::Year { service: Service { service_mode, access }, months, seed } => {
            year::run(YearOptions { seed, months, service_mode, access })
        }
        Command::Life(options) => lives::run(&options),
        Command::SimOne { run, keep } => simulated::run_seed(&run, keep),
        Command::Generate { seed, stale_reads } => {
            let stdout = std::io::BufWriter::new(std::io::stdout());
            let written = generate_history(seed, stale_reads).write(stdout);
            written.map(|()| 0).map_err(|error| format!("writing the history: {error}"))
        }
        Command::Report { dir } => recreate_report(&dir),
        Command::Clients { job } => serde_json::from_str::<Job>(&job)
            .map_err(|error| error.to_string())
            .and_then(|job| run_clients(&job))
            .map(|()| 0),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(why) => {
            eprintln!("jepsen-lite: {why}");
            ExitCode::from(EXIT_ERROR)
        }
    }
}

fn check(file: &Path, steps: u64) -> Result<u8, String> {
    let found = check_linearizability(&History::read(file)?, steps)
        .map_err(|why| format!("{}: {why}", file.display()))?;
    let LinearizabilityResult { operations, checked, names, steps, .. } = &found;
    print_line(format_args!("{operations} operations, {checked} checked, {names} keys, {steps} steps"))?;
    if let Some(record) = &found.counterexample {
        print_line(format_args!(
            "no order explains lines {} and {}: {record}",
            record.called + 1,
            record.answered + 1
        ))?;
    }
    print_line(found.verdict)?;
    Ok(match found.verdict {
        Verdict::Linearizable => 0,
        Verdict::NotLinearizable => 1,
        Verdict::Unknown => 2,
    })
}

/// A file that was built together with this program.
fn sibling_file(path: Option<&PathBuf>, name: &str, build: &str) -> Result<PathBuf, String> {
    let path = match path {
        Some(path) => path.clone(),
        None => std::env::current_exe().map_err(|error| error.to_string())?.with_file_name(name),
    };
    path.canonicalize().map_err(|error| format!("{}: {error}; build it by '{build}'", path.display()))
}

/// Ctrl-C and SIGTERM end the run properly, which is signalled by `stop`.
fn handle_signals(stop: &'static AtomicBool) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("signals: {error}"))?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            let terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate());
            let Ok(mut terminate) = terminate else { return };
            loop {
                tokio::select! {
                    _ = tokio::signal::ctrl_c() => {}
                    _ = terminate.recv() => {}
                }
                stop.store(true, Ordering::Relaxed);
            }
        });
    });
    Ok(())
}

/// The options for a run with real members.
fn options(arguments: &Run) -> Result<Options, String> {
    let networks = arguments.level == Level::Netns;
    let (level, supported) = if networks { ("netns", FAULTS) } else { ("outside", OUTSIDE_FAULTS) };
    if !arguments.seed.is_one() {
        return Err(format!("--rung {level} runs one seed at a time: give one number"));
    }
    let simulated = [
        ("--mutant", arguments.mutant.is_some()),
        ("--first-failure", arguments.first_failure),
        ("--jobs", arguments.jobs.is_some()),
        ("--service-mode", arguments.service.service_mode != ServiceMode::default()),
        ("--residency", arguments.residency != "token"),
        ("--access", arguments.service.access != Access::default()),
        ("this number of members", usize::from(arguments.members) > limits::REAL_MEMBERS_MAX),
    ];
    if let Some((option, _)) = simulated.into_iter().find(|(_, is_set)| *is_set) {
        return Err(format!("{option} requires --rung sim"));
    }
    if networks && !rustix::process::geteuid().is_root() {
        return Err("network namespaces need root: run as root".into());
    }
    let faults = parse_faults(&arguments.nemesis, level, supported)?;
    if faults.contains(&Fault::Snapshot) && arguments.mode == "fence" {
        return Err("'snapshot' switches the group between serve and fence: give --mode serve".into());
    }
    let program = "cargo build --package keyraft-node --bin keyraft";
    let keyraft = sibling_file(arguments.keyraft.as_ref(), "keyraft", program)?;
    let module =
        sibling_file(arguments.module.as_ref(), "libkeyraft_pkcs11.so", "cargo build -p keyraft-pkcs11")?;
    if !networks {
        check_release_build(&keyraft)?;
        check_release_build(&module)?;
    }
    let (time, mode) = (arguments.time.unwrap_or(DEFAULT_SECONDS), &arguments.mode);
    let mut command = format!(
        "jepsen-lite run --rung {level} --workload {} --nemesis '{}' --time {time} --seed {} --members {} \
         --clients {} --labels {} --mode {mode}",
        arguments.workload.name(),
        arguments.nemesis.join(","),
        arguments.seed.first,
        arguments.members,
        arguments.clients,
        arguments.labels,
    );
    for (name, path) in [("keyraft", &arguments.keyraft), ("module", &arguments.module)] {
        command.extend(path.iter().map(|path| format!(" --{name} {}", path.display())));
    }
    Ok(Options {
        keyraft,
        module,
        networks,
        shim: match faults.iter().any(|fault| fault.needs_shim()) {
            true => Some(sibling_file(None, "libkeyraft_shim.so", "cargo build -p keyraft-shim")?),
            false => None,
        },
        config: arguments.workload_config(),
        faults,
        time: Duration::from_secs(time),
        is_fenced: mode == "fence",
        out: arguments.out.clone(),
        command,
    })
}

fn run_real_members(arguments: &Run) -> Result<u8, String> {
    static STOP: AtomicBool = AtomicBool::new(false);
    let options = options(arguments)?;
    report::prepare_folder(&arguments.out)?;
    handle_signals(&STOP)?;
    let bar = ProgressBar::new_spinner();
    bar.set_style(
        ProgressStyle::default_spinner().template("{spinner} {elapsed} {msg}").map_err(|e| e.to_string())?,
    );
    bar.enable_steady_tick(Duration::from_millis(200));
    let no_terminal = bar.is_hidden();
    let history = run(&options, &STOP, &mut |what| {
        bar.set_message(what.to_string());
        if no_terminal {
            eprintln!("{what}");
        }
    });
    bar.finish_and_clear();
    let history = history?;
    report::save_history(&arguments.out, &history)?;
    let findings = report::create_reports(&arguments.out, &history)?;
    let code = print_findings(&findings)?;
    print_line(format_args!("report: {}", arguments.out.display()))?;
    print_line(format_args!("again: {}", options.command))?;
    Ok(code)
}

fn recreate_report(dir: &Path) -> Result<u8, String> {
    let history = History::read(&dir.join(report::HISTORY))?;
    print_findings(&report::create_reports(dir, &history)?)
}

fn print_findings(findings: &Findings) -> Result<u8, String> {
    for finding in &findings.all {
        let mark = if finding.passes() { "ok  " } else { "FAIL" };
        let numbers: Vec<String> =
            finding.numbers.iter().map(|(name, number)| format!("{name} {number}")).collect();
        let numbers = if numbers.is_empty() { String::new() } else { format!("; {}", numbers.join(", ")) };
        print_line(format_args!("{mark} {}: {}{numbers}", finding.name, finding.checked))?;
        for complaint in &finding.complaints {
            print_line(format_args!("       {complaint}"))?;
        }
        if finding.violations > finding.complaints.len() {
            print_line(format_args!("       and {} more", finding.violations - finding.complaints.len()))?;
        }
    }
    print_line(findings.linearizability.verdict)?;
    Ok(u8::from(!findings.pass()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_commands_are_valid() {
        let pages = [include_str!("../README.md"), include_str!("../../benches/README.md")];
        let lines = pages.iter().flat_map(|page| page.split(['`', '\n']));
        let commands: Vec<&str> = lines.filter(|line| line.starts_with("jepsen-lite ")).collect();
        assert!(commands.len() > 5, "{commands:?}");
        for command in commands {
            if let Err(error) = Arguments::try_parse_from(command.split(' ')) {
                let is_only_named = command.split(' ').count() == 2;
                let lacks_argument = error.kind() == clap::error::ErrorKind::MissingRequiredArgument;
                assert!(is_only_named && lacks_argument, "{command}: {error}");
            }
        }
    }
}
