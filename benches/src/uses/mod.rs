//! Uses of keys through the module and three embedded members, compared with SoftHSM in the application's process, the
//! embedded token alone, and a bare TLS round trip. Each side is a process. Short rounds alternate, and ratios are taken
//! within a round, so that a busy machine slows all sides alike.

mod bare_tls; // round trips without keyraft
mod caller; // the process of one side

pub use caller::measure;

use crate::goals::{Goal, Limit};
use crate::members::{Group, memory};
use crate::table::{self, print_progress};
use crate::{Options, load, slot};
use keyraft_node::demo::softhsm_conf;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

/// The environment variable of a measuring process. It names the side.
pub const SIDE: &str = "KEYRAFT_BENCH_SIDE";
const MIB: usize = 1 << 20;
const ROUND_LENGTH: Duration = Duration::from_millis(100);

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Serialize, Deserialize)]
enum Side {
    /// With its library.
    SoftHsm(PathBuf),
    /// The embedded token, with its directory.
    Token(PathBuf),
    BareTls(SocketAddr),
    /// With its configuration.
    Module(PathBuf),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Algorithm {
    Ecdsa,
    Hmac,
    Gcm,
    Cbc,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Operation {
    algorithm: Algorithm,
    decrypts: bool,
    bytes: usize,
}

impl Operation {
    fn output_bytes(self) -> usize {
        match self.algorithm {
            Algorithm::Ecdsa => 64,
            Algorithm::Hmac => 32,
            Algorithm::Gcm => self.bytes + 16,
            Algorithm::Cbc => self.bytes,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Round {
    operation: Operation,
    threads: usize,
    length: Duration,
}

/// The seconds per call of each side in one round. With several threads, this is the inverse of their total rate.
struct Times {
    softhsm: f64,
    token: f64,
    round_trip: f64,
    unix: f64,
    tls: f64,
}

/// Prints the table of short operations.
pub async fn run_tls(options: &Options) -> Fallible<()> {
    let (_group, mut callers) = start(options).await?;
    let mut rows = Vec::new();
    for (name, algorithm, bytes) in [
        ("HMAC-SHA256", Algorithm::Hmac, 32),
        ("AES-GCM of 1 KiB", Algorithm::Gcm, 1024),
        ("ECDSA P-256", Algorithm::Ecdsa, 32),
    ] {
        for (threads, name) in [(1, format!("{name}, 1 thread")), (8, format!("{name}, 8 threads"))] {
            print_progress(&name);
            let operation = Operation { algorithm, decrypts: false, bytes };
            let rounds =
                compare(&mut callers, operation, threads, if options.quick { 3 } else { 21 }).await?;
            let [softhsm, token, round_trip, unix, tls] =
                medians(&rounds).map(|time| format!("{:.1}", time * 1e6));
            let of_sum = median(&rounds, |t| t.tls / (t.token + t.round_trip));
            let stricter = median(&rounds, |t| t.tls / (1.2 * t.token + t.round_trip));
            Goal {
                what: format!("{name}, over TLS"),
                measured: format!("{tls} us: {of_sum:.2}"),
                other_side: format!("the token: {token} us, a bare round trip: {round_trip} us"),
                goal: "at most 1.2 times their sum",
                checks: vec![(of_sum, Limit::AtMost(1.2))],
            }
            .record();
            let ratios =
                [median(&rounds, |t| t.softhsm / t.tls), of_sum, stricter].map(|r| format!("{r:.2}"));
            rows.push([&[name, softhsm, token, round_trip, unix, tls][..], &ratios].concat());
        }
    }
    let ratios = ["TLS, of SoftHSM's rate", "TLS / (token + bare)", "TLS / (1.2 x token + bare)"];
    table::print("Uses over TLS: microseconds per call (1 / rate)", &[&COLUMNS[..], &ratios].concat(), &rows);
    Ok(())
}

const COLUMNS: [&str; 6] = [
    "operation",
    "SoftHSM in process",
    "the token alone",
    "bare TLS",
    "keyraft, Unix socket",
    "keyraft, TLS",
];

/// Prints the table of long operations.
pub async fn run_large_data(options: &Options) -> Fallible<()> {
    let (group, mut callers) = start(options).await?;
    let applications = callers[3..].iter().filter_map(Child::id);
    let processes: Vec<_> = applications.chain(group.process_ids()).collect();
    // This resets the peak, which a login has raised (proc_pid_clear_refs(5)).
    processes.iter().try_for_each(|id| std::fs::write(format!("/proc/{id}/clear_refs"), "5"))?;
    let peaks = || processes.iter().map(|id| memory(*id, "VmHWM:")).collect::<Result<Vec<_>, _>>();
    let (before, mut rows) = (peaks()?, Vec::new());
    for (name, algorithm, decrypts, mib, rounds) in [
        ("AES-GCM encrypt", Algorithm::Gcm, false, 1, 15),
        ("AES-GCM decrypt", Algorithm::Gcm, true, 1, 15),
        ("AES-CBC encrypt", Algorithm::Cbc, false, 1, 15),
        ("AES-CBC decrypt", Algorithm::Cbc, true, 1, 15),
        ("HMAC-SHA256 in parts", Algorithm::Hmac, false, if options.quick { 128 } else { 1024 }, 5),
    ] {
        let name = format!("{name}, {mib} MiB");
        print_progress(&name);
        let operation = Operation { algorithm, decrypts, bytes: mib * MIB };
        let rounds = compare(&mut callers, operation, 1, if options.quick { 3 } else { rounds }).await?;
        let rates = medians(&rounds).map(|time| table::rate(mib as f64 / time));
        let ratios = [median(&rounds, |t| t.softhsm / t.unix), median(&rounds, |t| t.softhsm / t.tls)];
        for ((way, rate), ratio) in ["the Unix socket", "TLS"].iter().zip(&rates[3..]).zip(ratios) {
            Goal {
                what: format!("{name}, over {way}"),
                measured: format!("{rate} MiB/s: {ratio:.2}"),
                other_side: format!("SoftHSM in process: {} MiB/s", rates[0]),
                goal: "at least 0.5 of SoftHSM",
                checks: vec![(ratio, Limit::AtLeast(0.5))],
            }
            .record();
        }
        rows.push([&[name][..], &rates, &ratios.map(|ratio| format!("{ratio:.2}"))].concat());
    }
    let columns = [&COLUMNS[..], &["Unix socket / SoftHSM", "TLS / SoftHSM"]].concat();
    table::print("Large data, one thread: MiB per second", &columns, &rows);
    let growth: Vec<_> = peaks()?.iter().zip(before).map(|(peak, old)| peak.saturating_sub(old)).collect();
    let [application, member] =
        [&growth[..2], &growth[2..]].map(|kib| kib.iter().max().map_or(f64::NAN, |kib| *kib as f64 / 1024.0));
    Goal {
        what: "Growth of the peak memory with large data".into(),
        measured: format!("an application: {application:.1} MiB, a member: {member:.1} MiB"),
        other_side: String::new(),
        goal: "at most 32 MiB each",
        checks: vec![(application, Limit::AtMost(32.0)), (member, Limit::AtMost(32.0))],
    }
    .record();
    Ok(())
}

/// Starts the group, and the sides in the order of [`Times`].
async fn start(options: &Options) -> Fallible<(Group, Vec<Child>)> {
    let group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, slot::PIN).await?;
    let dir = group.home(0).join("application");
    group.run(0, &["client", "add", "application", "--out", &dir.display().to_string()]).await?;
    let (conf, mut callers) = (softhsm_conf(&dir)?, Vec::new());
    for side in [
        Side::SoftHsm(options.softhsm.clone()),
        Side::Token(dir.join("embedded")),
        Side::BareTls(bare_tls::serve()?),
        Side::Module(group.client_config()?),
        Side::Module(dir.join("client.toml")),
    ] {
        let mut command = Command::new(keyraft_node::process::own_path()?);
        command.env(SIDE, serde_json::to_string(&side)?).env("SOFTHSM2_CONF", &conf);
        if let Side::Module(config) = side {
            command.env("KEYRAFT_CONFIG", config).env("XDG_CACHE_HOME", &dir);
        }
        callers.push(command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?);
    }
    // Waits until all have their keys and connections.
    compare(&mut callers, Operation { algorithm: Algorithm::Hmac, decrypts: false, bytes: 32 }, 8, 1).await?;
    Ok((group, callers))
}

async fn compare(
    callers: &mut [Child],
    operation: Operation,
    threads: usize,
    rounds: usize,
) -> Fallible<Vec<Times>> {
    let request = serde_json::to_string(&Round { operation, threads, length: ROUND_LENGTH })? + "\n";
    let mut results = Vec::new();
    for _ in 0..rounds {
        let mut times = [0.0; 5];
        for (caller, time) in callers.iter_mut().zip(&mut times) {
            caller.stdin.as_mut().expect("is piped").write_all(request.as_bytes()).await?;
            let rate = BufReader::new(caller.stdout.as_mut().expect("is piped")).lines().next_line().await?;
            *time = 1.0 / rate.ok_or("a measuring process has failed")?.parse::<f64>()?;
        }
        let [softhsm, token, round_trip, unix, tls] = times;
        results.push(Times { softhsm, token, round_trip, unix, tls });
    }
    Ok(results)
}

fn median(rounds: &[Times], figure: impl Fn(&Times) -> f64) -> f64 {
    load::median(rounds.iter().map(figure).collect())
}

fn medians(rounds: &[Times]) -> [f64; 5] {
    std::array::from_fn(|side| median(rounds, |t| [t.softhsm, t.token, t.round_trip, t.unix, t.tls][side]))
}
