//! Uses of keys through the module and three embedded members, compared with SoftHSM in the application's process, the
//! embedded token alone, and a bare TLS round trip. Each side is a process. Short rounds alternate, and ratios are taken
//! within a round, so that a busy machine slows all sides alike.

use crate::application::{Algorithm, Application, Call, Length, Operation, Side, bare_tls};
use crate::goals::{Goal, Limit};
use crate::members::{Group, memory};
use crate::table::{self, print_progress};
use crate::{Fallible, Options, load};
use keyraft_node::demo::softhsm_conf;
use std::time::Duration;

const MIB: usize = 1 << 20;
const ROUND_LENGTH: Duration = Duration::from_millis(100);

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
    for call in [Call::HMAC, Call::GCM, Call::ECDSA] {
        let name = call.name();
        for (threads, name) in [(1, format!("{name}, 1 thread")), (8, format!("{name}, 8 threads"))] {
            print_progress(&name);
            let rounds = compare(&mut callers, call, threads, if options.quick { 3 } else { 21 }).await?;
            let [softhsm, token, round_trip, unix, tls] =
                medians(&rounds).map(|time| format!("{:.1}", time * 1e6));
            let of_sum = median(&rounds, |t| t.tls / (t.token + t.round_trip));
            Goal {
                what: format!("{name}, over TLS"),
                measured: format!("{tls} us: {of_sum:.2}"),
                other_side: format!("the token: {token} us, a bare round trip: {round_trip} us"),
                goal: "at most 1.5 times their sum",
                checks: vec![(of_sum, Limit::AtMost(1.5))],
            }
            .record();
            let ratios = [median(&rounds, |t| t.softhsm / t.tls), of_sum].map(|r| format!("{r:.2}"));
            rows.push([&[name, softhsm, token, round_trip, unix, tls][..], &ratios].concat());
        }
    }
    let ratios = ["TLS, of SoftHSM's rate", "TLS / (token + bare)"];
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
    let applications = callers[3..].iter().map(Application::id);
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
        let rounds =
            compare(&mut callers, Call::Use(operation), 1, if options.quick { 3 } else { rounds }).await?;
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
async fn start(options: &Options) -> Fallible<(Group, Vec<Application>)> {
    let group = Group::form(options, "embedded", 3).await?;
    let config = group.add_application().await?;
    let dir = config.parent().expect("is in the client's folder");
    let sides = [
        Side::SoftHsm { library: options.softhsm.clone(), conf: softhsm_conf(dir)? },
        Side::Token(dir.join("embedded")),
        Side::BareTls(bare_tls::serve()?),
        Side::Module(group.client_config()?),
        Side::Module(config),
    ];
    let mut callers = sides.into_iter().map(Application::start).collect::<Fallible<Vec<_>>>()?;
    // Waits until all have their keys and connections.
    compare(&mut callers, Call::HMAC, 8, 1).await?;
    Ok((group, callers))
}

async fn compare(
    callers: &mut [Application],
    call: Call,
    threads: usize,
    rounds: usize,
) -> Fallible<Vec<Times>> {
    let mut results = Vec::new();
    for _ in 0..rounds {
        let mut times = [0.0; 5];
        for (caller, time) in callers.iter_mut().zip(&mut times) {
            *time = 1.0 / caller.run(call, threads, Length::Time(ROUND_LENGTH)).await?.rate;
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
