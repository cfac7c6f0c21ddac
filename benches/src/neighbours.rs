//! Signatures of one partition while a client of another keeps the member's token as busy as it can.

use crate::goals::{Goal, Limit};
use crate::load::Round;
use crate::members::{Group, PIN, Process, write_private};
use crate::slot::log_in;
use crate::table::{self, print_progress};
use crate::{Options, programs};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::dsa::{HedgeType, SignAdditionalContext};
use cryptoki::object::{Attribute, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;
use keyraft_core::clock::Clock;
use keyraft_node::exit::CommandError;
use std::error::Error;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The environment variable of the processes that call the module. It names their work.
pub const WORK: &str = "KEYRAFT_BENCH_NEIGHBOUR";
/// The work of the measured client, which its seconds follow.
const QUIET: &str = "quiet";
/// Each of its threads signs at these intervals, in turn. A signature that begins late counts from when it was due.
const INTERVAL: Duration = Duration::from_millis(50);
const QUIET_THREADS: u32 = 10;
/// The threads of the busy client, for each kind of work.
const THREADS: usize = 32;

/// Each kind of work, with the key that it needs.
const KINDS: [(&str, Option<&str>); 7] = [
    ("generates RSA-8192", None),
    ("signs with RSA-8192", Some("rsa:8192")),
    ("signs with RSA-4096", Some("rsa:4096")),
    ("unwraps with RSA-8192", Some("rsa:8192")),
    ("signs with SLH-DSA", Some("slh-dsa:sha2-256s")),
    ("decrypts 128 MiB", Some("aes:256")),
    ("sends wrong ciphertexts", Some("aes:256")),
];

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let seconds = if options.quick { 1 } else { 10 };
    let (mut rows, mut failed, mut worst) = (Vec::new(), 0, Duration::ZERO);
    for (token, module) in
        [("embedded", "embedded".into()), ("SoftHSM", options.softhsm.display().to_string())]
    {
        let kinds = Vec::from_iter(
            KINDS.into_iter().filter(|(kind, _)| token == "embedded" || !kind.contains("SLH")),
        );
        print_progress(format!("neighbours: creating keys on {token}"));
        let mut group = prepare(options, &module, &kinds).await?;
        let all = Vec::from_iter(kinds.iter().map(|(kind, _)| *kind)).join(",");
        let single = kinds.iter().map(|(kind, _)| (*kind, *kind));
        for (name, work) in
            [("does nothing", "")].into_iter().chain(single).chain([("does all of these", &*all)])
        {
            print_progress(format!("neighbours: the other client {name}"));
            let (round, failures) = measure(&group, work, seconds)?;
            (failed, worst) = (failed + failures, worst.max(round.quantile(0.99)));
            let times = [0.5, 0.99, 1.0].map(|share| table::millis(round.quantile(share)));
            rows.push([token.into(), name.into(), failures.to_string()].into_iter().chain(times).collect());
            // A generation outlasts its caller.
            group.kill_process(0);
            group.start(0).await?;
        }
    }
    table::print(
        &format!(
            "Neighbours: one member, a P-256 signature every {:?} for {seconds} s, over TLS",
            INTERVAL / QUIET_THREADS
        ),
        &["token", "a client of another partition", "failed", "median", "p99", "slowest"],
        &rows,
    );
    Goal {
        what: "Signatures beside the busiest client of another partition".into(),
        measured: format!("{failed} failed, p99 {}", table::millis(worst)),
        other_side: String::new(),
        goal: "none fails, p99 under 50 ms",
        checks: vec![(f64::from(failed), Limit::AtMost(0.0)), (worst.as_secs_f64(), Limit::AtMost(0.05))],
    }
    .record();
    Ok(())
}

/// Two partitions, each with a user of its name. Each key has the label of its work.
async fn prepare(
    options: &Options,
    module: &str,
    kinds: &[(&str, Option<&str>)],
) -> Result<Group, CommandError> {
    let group = Group::form(options, module, 1).await?;
    let path = |name: &str| group.home(0).join(name).display().to_string();
    write_private(path("partition-pin").as_ref(), PIN)?;
    for name in [QUIET, "busy"] {
        group.run(0, &["partition", "create", name, "--pin-file", &path("partition-pin")]).await?;
        group
            .run(0, &["client", "add", name, "--out", &path(name), "--partition", name, "--role", "user"])
            .await?;
    }
    group.run(0, &["key", "create", "ec:p256", "--label", QUIET, "--partition", QUIET]).await?;
    for (label, kind) in kinds.iter().filter_map(|(label, kind)| Some((label, (*kind)?))) {
        group.run(0, &["key", "create", kind, "--label", label, "--partition", "busy"]).await?;
    }
    Ok(group)
}

/// The latencies of the quiet client, and the number of its failures.
fn measure(group: &Group, work: &str, seconds: u64) -> Result<(Round, u32), CommandError> {
    let command = |client: &str, work: &str| -> Result<Command, CommandError> {
        let (mut command, folder) =
            (Command::new(keyraft_node::process::own_path()?), group.home(0).join(client));
        command
            .env(WORK, work)
            .env("KEYRAFT_CONFIG", folder.join("client.toml"))
            .env("XDG_CACHE_HOME", folder);
        Ok(command)
    };
    let not_started = |error| CommandError::io("starting a client", &error);
    let mut busy = Process(command("busy", work)?.stdin(Stdio::piped()).spawn().map_err(not_started)?);
    std::thread::sleep(Duration::from_secs(seconds.min(3)));
    let output = command(QUIET, &format!("{QUIET} {seconds}"))?.output().map_err(not_started)?;
    let result =
        serde_json::from_slice(&output.stdout).ok().filter(|_| matches!(busy.0.try_wait(), Ok(None)));
    let (latencies, failures) = result.ok_or_else(|| {
        CommandError::unexpected(format!("a client has ended: {}", String::from_utf8_lossy(&output.stderr)))
    })?;
    Ok((Round::new(vec![latencies], Duration::from_secs(seconds)), failures))
}

/// A process that calls the module.
pub fn work(kinds: &str) -> Result<(), Box<dyn Error>> {
    let (module, slot, session) = log_in(&programs::module())?;
    if let Some(seconds) = kinds.strip_prefix(QUIET) {
        let (key, seconds) =
            (find(&session, QUIET)?.ok_or("the partition has no key")?, seconds.trim().parse()?);
        let (start, mut threads) = (Clock.now(), Vec::new());
        for turn in 0..QUIET_THREADS {
            let (own, first) = (module.open_ro_session(slot)?, start + INTERVAL * turn / QUIET_THREADS);
            threads.push(std::thread::spawn(move || {
                sign_quietly(&own, key, first, Duration::from_secs(seconds))
            }));
        }
        let results = threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread has failed"));
        let (latencies, failures): (Vec<_>, Vec<_>) = results.collect::<Result<_, _>>()?;
        println!("{}", serde_json::to_string(&(latencies.concat(), failures.iter().sum::<u32>()))?);
        return Ok(());
    }
    for kind in kinds.split_terminator(',') {
        let key = find(&session, kind)?;
        // One client has room for a single such ciphertext.
        for _ in 0..if kind.contains("128 MiB") { 2 } else { THREADS } {
            let (own, kind) = (module.open_rw_session(slot)?, kind.to_string());
            std::thread::spawn(move || repeat(&own, &kind, key));
        }
    }
    // Until it is killed, or its parent ends.
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}

fn find(session: &Session, label: &str) -> Result<Option<ObjectHandle>, cryptoki::error::Error> {
    let of_class = |class| session.find_objects(&[Attribute::Class(class), Attribute::Label(label.into())]);
    Ok(of_class(ObjectClass::PRIVATE_KEY)?.pop().or(of_class(ObjectClass::SECRET_KEY)?.pop()))
}

/// Errors are ignored: a client that asks for too much gets some.
fn repeat(session: &Session, kind: &str, key: Option<ObjectHandle>) {
    let ciphertext = vec![7; if kind.contains("128 MiB") { 128 << 20 } else { 32 }];
    loop {
        let _ = match key {
            None => {
                let public = [Attribute::ModulusBits(8192.into()), Attribute::KeyType(KeyType::RSA)];
                session.generate_key_pair(&Mechanism::RsaPkcsKeyPairGen, &public, &[]).map(drop)
            }
            Some(key) if kind.contains("unwraps") => {
                let aes = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];
                session.unwrap_key(&Mechanism::RsaPkcs, key, &[7; 1024], &aes).map(drop)
            }
            Some(key) if kind.contains("RSA") => session.sign(&Mechanism::RsaPkcs, key, &[7; 32]).map(drop),
            Some(key) if kind.contains("SLH") => {
                let context = SignAdditionalContext::new(HedgeType::Preferred, None);
                session.sign(&Mechanism::SlhDsa(context), key, &[7; 32]).map(drop)
            }
            Some(key) => GcmParams::new(&mut [1; 12], &[], 128.into())
                .and_then(|parameters| session.decrypt(&Mechanism::AesGcm(parameters), key, &ciphertext))
                .map(drop),
        };
    }
}

fn sign_quietly(
    session: &Session,
    key: ObjectHandle,
    mut due: Instant,
    time: Duration,
) -> (Vec<Duration>, u32) {
    let (end, mut latencies, mut failures) = (due + time, Vec::new(), 0);
    while due < end && Clock.now() < end + time {
        std::thread::sleep(due.saturating_duration_since(Clock.now()));
        failures += u32::from(session.sign(&Mechanism::Ecdsa, key, &[7; 32]).is_err());
        latencies.push(Clock.now() - due);
        due += INTERVAL;
    }
    (latencies, failures)
}
