//! A group whose tokens take 5 ms for every call, like HSMs behind a network, compared with such a token alone.

use crate::application::{Application, Call, Length, Side};
use crate::embedded_token::{GENERATION, key_name, open_with_key};
use crate::goals::{Goal, Limit};
use crate::members::{Group, P256, PIN, STEP_LIMIT, TempDirectory, count_keys, write_private};
use crate::table::{self, print_progress};
use crate::{Options, bulk, load, programs};
use cryptoki::mechanism::MechanismType;
use futures::future::try_join_all;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{EnvelopeContent, Mechanism, UseKind};
use keyraft_node::demo::softhsm_conf;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::objects;
use keyraft_token::{ModuleSource, Token, TokenSettings};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable with the [`Task`] of a measuring process, as JSON.
pub const TASK: &str = "KEYRAFT_BENCH_SLOW_TOKENS";
const CALL_MS: u32 = 5;
const CALLERS: usize = 8;
const COUNTED_ROUNDS: usize = 100;
/// Without any check: C_GenerateKeyPair, reading the point, C_WrapKey, and destroying both halves.
const UNCHECKED_CREATE_CALLS: f64 = 5.0;
/// C_UnwrapKey, and reading the key's protection back.
const IMPORT_CALLS: f64 = 2.0;
const OPERATIONS: [&str; 4] = ["sign", "generate, wrap and test", "import", "health check"];

/// A library reads its configuration from the environment, so the token alone runs in a process of its own.
#[derive(Serialize, Deserialize)]
struct Task {
    time: Duration,
    shim: PathBuf,
    rules: PathBuf,
    is_concurrent: bool,
    imported_keys: usize,
}

/// What the token achieves without a group.
#[derive(Serialize, Deserialize)]
struct Alone {
    creates_per_second: f64,
    imports_per_second: f64,
    /// The calls of the [`OPERATIONS`].
    calls: Vec<f64>,
}

/// Prints the tables.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let dir = TempDirectory::new(&options.dir, "token", false)?;
    let source = ModuleSource::Embedded { dir: dir.path().join("token") };
    let start = Clock.now();
    let micros = || (Clock.now() - start).as_secs_f64() * 1e6;
    let (token, key) =
        open_with_key(source, TokenSettings::default()).await.map_err(CommandError::unexpected)?;
    let times = measure_operations(&token, &key, 2000, micros).await?;
    drop(token);
    let calls = measure_group(options, false).await?;
    measure_group(options, true).await?;
    let row =
        |at: usize| vec![OPERATIONS[at].into(), format!("{:.0}", calls[at]), format!("{:.0}", times[at])];
    let columns = ["EC P-256", "calls to a library", "µs with the embedded token"];
    table::print("The work of a token", &columns, &[0, 1, 2, 3].map(row));
    Ok(())
}

fn slow_rule(is_concurrent: bool) -> String {
    format!("* {} {CALL_MS}\n", if is_concurrent { "overlap" } else { "serve" })
}

/// Records the goals for one kind of device, and returns the calls of the [`OPERATIONS`].
async fn measure_group(options: &Options, is_concurrent: bool) -> Result<Vec<f64>, CommandError> {
    let sessions = if is_concurrent { TokenSettings::default().sessions } else { 1 };
    let device = format!("tokens with {CALL_MS} ms a call, {sessions} at a time");
    print_progress(&device);
    let time = Duration::from_secs(if options.quick { 2 } else { 8 });
    let keys = if is_concurrent { 4000 } else { 1000 } / if options.quick { 10 } else { 1 };
    let tokens = TempDirectory::new(&options.dir, "tokens", false)?;
    let (rules, profile) = (tokens.path().join("rules"), tokens.path().join("profile"));
    // SoftHSM keeps the keys in memory. Its files would take longer than the emulated device, and one at a time.
    write_private(&profile, "manufacturer Emulated\nC_UnwrapKey CKO_PRIVATE_KEY set CKA_TOKEN=false\n")?;
    let shim = programs::built_file("libkeyraft_shim.so", "keyraft-shim")?;
    let environment = |name: &str| -> Result<_, CommandError> {
        let home = tokens.path().join(name);
        std::fs::create_dir(&home).map_err(|e| CommandError::io("creating a token's directory", &e))?;
        Ok([
            ("SOFTHSM2_CONF", softhsm_conf(&home)?),
            ("KEYRAFT_SHIM_MODULE", options.softhsm.clone()),
            ("KEYRAFT_SHIM_PROFILE", profile.clone()),
            ("KEYRAFT_SHIM_RULES", rules.clone()),
        ])
    };
    let task = Task { time, shim: shim.clone(), rules: rules.clone(), is_concurrent, imported_keys: keys };
    let alone = run_task(&task, &environment("alone")?).await?;

    let mut group = Group::empty(options, &shim.display().to_string())?;
    for name in ["a", "b", "c", "d"] {
        let variables =
            environment(name)?.map(|(name, path)| (name.into(), path.display().to_string().into()));
        group.token_keys.push(toml::Table::from_iter([
            ("environment".into(), toml::Table::from_iter(variables).into()),
            ("concurrent_writes".into(), is_concurrent.into()),
        ]));
    }
    set_rules(&rules, "* serve 0")?;
    group.start_members(3, &[]).await?;
    try_join_all((0..3).map(|index| group.wait_in_sync(index))).await?;
    group.set_pin(0, PIN).await?;
    set_rules(&rules, &slow_rule(is_concurrent))?;
    let side = Side::Module(group.client_config()?);
    let round = async { Application::start(side)?.run(Call::Create, CALLERS, Length::Time(time)).await };
    let creates = round.await.map_err(CommandError::unexpected)?.rate;

    set_rules(&rules, "* serve 0")?;
    bulk::create_keys(&group, keys).await?;
    let socket = group.connect(0);
    let keys = count_keys(&objects(&socket, STEP_LIMIT)?.list(&[].into(), usize::MAX).await?.0);
    let new = group.add().await?;
    set_rules(&rules, &slow_rule(is_concurrent))?;
    let opened = group.start(new).await?;
    let start = Clock.now();
    group.wait_in_sync(new).await?;
    let imports = keys as f64 / (Clock.now() - start).as_secs_f64();

    let limit = |sessions: usize, calls: f64| sessions as f64 * 1000.0 / f64::from(CALL_MS) / calls;
    let what = format!("creates, {CALLERS} callers, {device}");
    record(&what, creates, "the token alone generates, wraps and tests", alone.creates_per_second);
    let unchecked = limit(sessions.min(CALLERS), UNCHECKED_CREATE_CALLS);
    record(&what, creates, "computed, without tests and imports", unchecked);
    let what = format!("catching up on {keys} keys after a start of {}, {device}", table::seconds(opened));
    record(&what, imports, "the token alone imports", alone.imports_per_second);
    record(&what, imports, "computed, unwrapping and reading back", limit(sessions, IMPORT_CALLS));
    Ok(alone.calls)
}

fn record(what: &str, rate: f64, other: &str, other_rate: f64) {
    Goal {
        what: what.into(),
        measured: format!("{} keys/s: {:.2}", table::rate(rate), rate / other_rate),
        other_side: format!("{other}: {} keys/s", table::rate(other_rate)),
        goal: "at least 0.8",
        checks: vec![(rate / other_rate, Limit::AtLeast(0.8))],
    }
    .record();
}

fn set_rules(path: &Path, rules: &str) -> Result<(), CommandError> {
    let new = path.with_extension("new");
    write_private(&new, rules)?;
    std::fs::rename(new, path).map_err(|e| CommandError::io("writing the shim's rules", &e))
}

async fn run_task(task: &Task, environment: &[(&str, PathBuf)]) -> Result<Alone, CommandError> {
    let mut command = tokio::process::Command::new(keyraft_node::process::own_path()?);
    command.env(TASK, serde_json::to_string(task).map_err(CommandError::unexpected)?);
    let output = command.envs(environment.iter().cloned()).kill_on_drop(true).output().await;
    let output = output.map_err(|e| CommandError::io("measuring slow tokens", &e))?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| CommandError::unexpected(String::from_utf8_lossy(&output.stderr)))
}

/// The measuring process.
pub async fn measure(task: &str) -> Result<(), CommandError> {
    let Task { time, shim, rules, is_concurrent, imported_keys } =
        serde_json::from_str(task).map_err(CommandError::unexpected)?;
    let mut settings = TokenSettings::default();
    settings.concurrent_writes = is_concurrent;
    set_rules(&rules, "* record")?;
    let record = || std::fs::read_to_string(rules.with_extension("calls")).unwrap_or_default();
    let (source, count) = (ModuleSource::Library { path: shim }, || record().lines().count() as f64);
    let (token, key) = open_with_key(source, settings).await.map_err(CommandError::unexpected)?;
    let calls = measure_operations(&token, &key, COUNTED_ROUNDS, count).await?;
    set_rules(&rules, &slow_rule(is_concurrent))?;
    let create = async || {
        let key = token.generate_and_wrap(GENERATION, P256, &[].into()).await;
        key.map(drop).map_err(CommandError::unexpected)
    };
    let creates_per_second = load::for_time(time, vec![create; CALLERS]).await?.rate();
    let keys = (1..=imported_keys).map(|id| (key_name(COUNTED_ROUNDS + id), key.clone())).collect();
    let start = Clock.now();
    token
        .import_many(keys)
        .await
        .into_iter()
        .try_for_each(|result| result.map_err(CommandError::unexpected))?;
    let imports_per_second = imported_keys as f64 / (Clock.now() - start).as_secs_f64();
    println!("{}", serde_json::json!(Alone { creates_per_second, imports_per_second, calls }));
    Ok(())
}

/// Returns by how much each of the [`OPERATIONS`] increases a counter on average.
async fn measure_operations(
    token: &Token,
    key: &EnvelopeContent,
    rounds: usize,
    counter: impl Fn() -> f64,
) -> Result<Vec<f64>, CommandError> {
    let import = async |id| token.import(key_name(id), &key.record, key.wrapped.as_ref()).await;
    import(0).await.map_err(CommandError::unexpected)?;
    let (ecdsa, mut costs) = (Mechanism::plain(*MechanismType::ECDSA), Vec::new());
    for operation in 0..OPERATIONS.len() {
        let before = counter();
        for round in 1..=rounds {
            let result = match operation {
                0 => token.use_key(key_name(0).object, &UseKind::Sign, &ecdsa, &[7; 32]).await.map(drop),
                1 => token.generate_and_wrap(GENERATION, P256, &key.record.attributes).await.map(drop),
                2 => import(round).await,
                _ => token.check_health().await,
            };
            result.map_err(CommandError::unexpected)?;
        }
        costs.push((counter() - before) / rounds as f64);
    }
    Ok(costs)
}
