//! The throughput of a group compared with that of a single member, with tokens that take a fixed time per
//! operation and execute one at a time. Also the cost of one slow member in a group of three.

use crate::members::{Group, PIN};
use crate::slot::log_in;
use crate::table::{self, print_progress};
use crate::{Options, load, programs};
use cryptoki::error::Error;
use cryptoki::mechanism::Mechanism;
use cryptoki::object::Attribute;
use keyraft_core::clock::Clock;
use keyraft_node::exit::{CommandError, Exit};
use serde::{Deserialize, Serialize};
use std::process::Stdio;
use std::time::Duration;

/// Duration of an operation in a token.
const SERVICE_MS: u64 = 5;
/// Duration of an operation in a slow token.
const SLOW_MS: u64 = 50;
/// Concurrent callers per member.
const CALLERS: usize = 16;

/// The environment variable with the [`Task`] of the measuring process, as JSON.
pub const TASK: &str = "KEYRAFT_BENCH_SHARES";

/// The task of the measuring process: threads that sign, and a report for each second.
#[derive(Debug, Serialize, Deserialize)]
pub struct Task {
    /// The number of threads.
    pub callers: usize,
    /// The duration.
    pub seconds: u64,
}

/// The result of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measurement {
    seconds: Vec<Second>,
    /// The longest time between two successful operations of a thread, milliseconds.
    pub pause_ms: f64,
    /// The module's debug messages: one whenever a member has a new problem.
    #[serde(skip)]
    pub messages: Vec<String>,
}

impl Measurement {
    /// Signatures per second.
    pub fn mean_rate(&self) -> f64 {
        self.seconds.iter().map(|second| second.rate).sum::<f64>() / self.seconds.len() as f64
    }
}

/// One second.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Second {
    rate: f64,
    p99_ms: f64,
}

/// Prints both tables.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    measure_scaling(options).await?;
    measure_slow_member(options).await
}

async fn measure_scaling(options: &Options) -> Result<(), CommandError> {
    let seconds = if options.quick { 3 } else { 8 };
    let counts: &[usize] = if options.quick { &[1, 2] } else { &[1, 2, 4, 8] };
    let (mut rows, mut single_rate) = (Vec::new(), f64::NAN);
    for count in counts.iter().copied() {
        print_progress(format!("throughput: {count} members"));
        let group = group_with_slow_tokens(options, count).await?;
        let task = Task { callers: CALLERS * count, seconds };
        let measured = run_measurement(&group, &task, async || Ok(())).await?.seconds;
        // In the first second, the module finds out which members are running.
        let rates: Vec<f64> = measured.iter().skip(1).map(|second| second.rate).collect();
        let rate = load::median(rates);
        if count == 1 {
            single_rate = rate;
        }
        let share = rate / (single_rate * count as f64);
        rows.push(vec![
            count.to_string(),
            task.callers.to_string(),
            table::rate(rate),
            format!("{share:.3}"),
        ]);
    }
    let heading = format!("Members and rate: tokens that take {SERVICE_MS} ms per operation, one at a time");
    table::print(
        &heading,
        &["members", "callers", "signatures /s", "share of N times the rate of one member"],
        &rows,
    );
    Ok(())
}

async fn measure_slow_member(options: &Options) -> Result<(), CommandError> {
    let seconds = if options.quick { 12 } else { 40 };
    let (slow_from, slow_until) = (seconds / 4, seconds * 5 / 8);
    print_progress("one slow member of three");
    let group_of_three = group_with_slow_tokens(options, 3).await?;
    let task = Task { callers: 6, seconds };
    let measured = run_measurement(&group_of_three, &task, async || {
        tokio::time::sleep(Duration::from_secs(slow_from)).await;
        group_of_three.set_token_faults(2, &format!("C_Sign serve {SLOW_MS}\n"))?;
        tokio::time::sleep(Duration::from_secs(slow_until - slow_from)).await;
        group_of_three.set_token_faults(2, &format!("C_Sign serve {SERVICE_MS}\n"))
    })
    .await?
    .seconds;
    drop(group_of_three);
    let group_of_two = group_with_slow_tokens(options, 2).await?;
    let two_members =
        run_measurement(&group_of_two, &Task { callers: 6, seconds: seconds / 4 }, async || Ok(())).await?;
    let two_members = two_members.seconds;
    let row = |name: &str, seconds: &[Second]| {
        let rate = load::median(seconds.iter().map(|second| second.rate).collect());
        let p99 = load::median(seconds.iter().map(|second| second.p99_ms).collect());
        vec![name.to_string(), table::rate(rate), format!("{p99:.1} ms")]
    };
    let index = |second: u64| usize::try_from(second).unwrap_or(usize::MAX).min(measured.len());
    let settling_seconds = if options.quick { 1 } else { 5 };
    let rows = [
        row("three members, all healthy", &measured[index(1)..index(slow_from)]),
        row(
            &format!("one of them {} times slower", SLOW_MS / SERVICE_MS),
            &measured[index(slow_from + settling_seconds)..index(slow_until)],
        ),
        row("two members, both healthy", two_members.get(1..).unwrap_or_default()),
        row("the slow one recovered", &measured[index(seconds - settling_seconds)..]),
    ];
    let heading = format!(
        "One slow member of three: 6 callers, medians of whole seconds from {settling_seconds} s after each change"
    );
    table::print(&heading, &["what", "signatures /s", "p99 of a second"], &rows);
    Ok(())
}

/// A group with slow tokens.
async fn group_with_slow_tokens(options: &Options, count: usize) -> Result<Group, CommandError> {
    let library = options.softhsm.display().to_string();
    let shim = programs::built_file("libkeyraft_shim.so", "keyraft-shim")?;
    let group = Group::form_with(options, &library, count, Some(shim), None).await?;
    group.set_pin(0, PIN).await?;
    for index in 0..count {
        group.set_token_faults(index, &format!("C_Sign serve {SERVICE_MS}\n"))?;
    }
    Ok(group)
}

/// Executes a task in a separate process, and a future at the same time.
pub async fn run_measurement(
    group: &Group,
    task: &Task,
    concurrent: impl AsyncFnOnce() -> Result<(), CommandError>,
) -> Result<Measurement, CommandError> {
    let config = group.client_config()?;
    let program = keyraft_node::process::own_path()?;
    let text = serde_json::to_string(task).map_err(CommandError::unexpected)?;
    let mut command = tokio::process::Command::new(program);
    command.env(TASK, text).env("KEYRAFT_CONFIG", &config).kill_on_drop(true).stdin(Stdio::null());
    command.env("KEYRAFT_DEBUG", "1").env("XDG_CACHE_HOME", config.with_extension("cache"));
    let running = async { command.output().await.map_err(|e| CommandError::io("measuring shares", &e)) };
    let (output, ()) = futures::future::try_join(running, concurrent()).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(CommandError::unexpected(format!("measuring shares failed: {}", stderr.trim_end())));
    }
    let measurement = serde_json::from_slice(&output.stdout).map_err(CommandError::unexpected)?;
    Ok(Measurement { messages: stderr.lines().map(String::from).collect(), ..measurement })
}

/// The measuring process.
pub fn measure(task: &str) -> Result<(), CommandError> {
    let task: Task = serde_json::from_str(task).map_err(|e| CommandError::new(Exit::Usage, e, ""))?;
    let measurement = sign(&task).map_err(|e| CommandError::new(Exit::Token, e, ""))?;
    let text = serde_json::to_string(&measurement).map_err(CommandError::unexpected)?;
    println!("{text}");
    Ok(())
}

fn sign(task: &Task) -> Result<Measurement, Error> {
    let (module, slot, session) = log_in(&programs::module())?;
    let curve = Attribute::EcParams(vec![0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07]);
    let public = [Attribute::Token(true), curve];
    let private = [Attribute::Token(true), Attribute::Private(true), Attribute::Sign(true)];
    let (_, key) = session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private)?;
    let test_start = Clock.now();
    let seconds = usize::try_from(task.seconds).unwrap_or(usize::MAX);
    let worker = || -> Result<Signatures, Error> {
        let session = module.open_ro_session(slot)?;
        let mut signatures = Vec::new();
        loop {
            let start = Clock.now();
            if (start - test_start).as_secs() >= task.seconds {
                return Ok(signatures);
            }
            session.sign(&Mechanism::Ecdsa, key, &[7; 32])?;
            let end = Clock.now();
            signatures.push(((end - test_start).as_secs() as usize, end - start));
        }
    };
    let results = std::thread::scope(|scope| {
        let running: Vec<_> = (0..task.callers).map(|_| scope.spawn(worker)).collect();
        let joined = running.into_iter().map(|t| t.join().expect("a measuring thread does not panic"));
        joined.collect::<Result<Vec<_>, _>>()
    })?;
    let mut latencies = vec![Vec::new(); seconds];
    let pause = results.iter().flatten().map(|(_, latency)| *latency).max().unwrap_or_default();
    for (second, latency) in results.into_iter().flatten() {
        if let Some(times) = latencies.get_mut(second) {
            times.push(latency);
        }
    }
    let second = |times: Vec<Duration>| {
        let round = load::Round::new(vec![times], Duration::from_secs(1));
        Second { rate: round.rate(), p99_ms: round.quantile(0.99).as_secs_f64() * 1000.0 }
    };
    let seconds = latencies.into_iter().map(second).collect();
    Ok(Measurement { seconds, pause_ms: pause.as_secs_f64() * 1000.0, messages: Vec::new() })
}

/// For each signature, the second in which it was created, and its duration.
type Signatures = Vec<(usize, Duration)>;
