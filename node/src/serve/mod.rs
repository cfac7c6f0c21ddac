//! Runs a member: checks it, starts it, notifies systemd, and stops it after a signal or an error.

pub(crate) mod client_folder; // keeps the list of members of this machine's applications up to date
pub(crate) mod deployment; // finds out how a member is run
pub mod event_recorder; // keeps log events for the dashboard
pub mod http; // the port for monitoring
mod http_port; // the port for clients of OpenBao's API
pub(crate) mod key_fetcher; // fetches the keys of the issuers of JWTs
pub mod supervisor; // restarts a crashed member

use self::http::MonitoringPort;
use crate::command::report::problem_count;
use crate::config::{Config, LogSection, secrets};
use crate::engine::errors::{wait_for_address, wait_for_token};
use crate::engine::open_storage_to_serve;
use crate::exit::{CommandError, Exit, Result};
use crate::process;
use keyraft_core::events::Event;
use keyraft_core::group_size;
use keyraft_engine::member::{
    self, Engine, Examination, FatalError, HttpServer, StartError, StoredCertificates, TokenProbe,
};
use keyraft_engine::raft::ConsensusError;
use keyraft_token::{Token, TokenError};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

/// Logs to standard error, and remembers the events for the dashboard.
pub fn start_log(log: &LogSection) -> Result<()> {
    let filter = EnvFilter::try_new(&log.filter).map_err(|e| {
        CommandError::new(Exit::Config, format!("log.filter: {e}"), "use a level, such as info")
    })?;
    let lines = tracing_subscriber::fmt::layer().with_writer(|| LogWriter);
    let lines = if log.json { lines.json().boxed() } else { lines.with_ansi(false).boxed() };
    let started = tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(event_recorder::layer())
        .try_init();
    started.map_err(|e| CommandError::unexpected(format!("the log cannot start: {e}")))
}

/// Receives one event at a time, and keeps it on one line, so that a label cannot forge another event.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = keyraft_core::escape::line(String::from_utf8_lossy(event).trim_end_matches('\n')) + "\n";
        io::stderr().write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Locks the member's memory before any secret is read, or logs why it cannot.
pub fn lock_memory() {
    if let Err(error) = process::lock_memory() {
        tracing::warn!(
            code = Event::MemoryNotLocked.code(), %error,
            "the member's memory is not locked, so secrets may be written to swap, if this machine has any: \
             turn swap off, or lift the limit of locked memory with LimitMEMLOCK=infinity in a systemd unit or \
             --ulimit memlock=-1 for a container. Kubernetes has no such setting, but by default gives pods no swap"
        );
    }
}

/// Serves until SIGTERM or SIGINT (then the result is Ok), or until the member cannot continue. `again` is
/// true if the member's process ended unexpectedly before: it skips the checks.
pub async fn serve(config: &Config, again: bool, raft_runtime: tokio::runtime::Handle) -> Result<()> {
    // The lock of the store prevents two processes from using the same token, so it comes first.
    let storage = open_storage_to_serve(config, again).await?;
    unseal_to_serve(config)?;
    let formation = config.read_formation()?;
    let disk_full = storage.disk_full.clone();
    let token = if again { None } else { with_open_timeout(config, check_before_start(config)).await? };
    let port = match config.metrics {
        Some(address) => Some(MonitoringPort::bind(address).await?),
        None => None,
    };
    let http = Arc::new(http_port::HttpPort::default());
    let start = async {
        let deployment = Some(deployment::of_this_process(config));
        let http_server: Option<Arc<dyn HttpServer>> = Some(http.clone());
        let raft_runtime = Some(raft_runtime);
        let member =
            member::MemberConfig { deployment, http_server, raft_runtime, ..config.member_config()? };
        let files = Some(secrets::files_beside(&config.path));
        let started =
            Engine::start_after_check(member, formation.clone(), token, files, storage.log, storage.store);
        started.await.map_err(|error| explain_start(config, error, again))
    };
    let result = with_open_timeout(config, start).await;
    let running = result.map_err(|problem| retry_if_full(problem, &disk_full))?;
    // Ends with this function, before the member stops.
    let mut monitors = tokio::task::JoinSet::new();
    if let Some(port) = port {
        monitors.spawn(port.serve(running.monitor()));
    }
    process::notify_systemd("READY=1\nSTATUS=serving");
    tracing::info!(code = Event::MemberReady.code(), member = %running.member(), socket = %config.member.socket.display(), "ready");
    let open_timeout = config.member.token.settings.timeouts.open;
    let probe: &TokenProbe = &move || Box::pin(supervisor::try_token_in_new_process(open_timeout));
    let error = tokio::select! {
        signal = process::stop_signal() => {
            tracing::info!(code = Event::MemberStopping.code(), signal, "stopping");
            None
        }
        error = running.failed_with_probe(probe) => Some(error),
        () = keyraft::operations::ensure::removed_before_start(&config.member.dir, formation.as_ref()) => {
            let what = format!("{} was removed from its group", running.member());
            return Err(CommandError::refused(what, "run 'keyraft setup', which lets it join again"));
        }
        never = client_folder::keep_updated(config) => match never {},
    };
    // Only the supervisor knows whether the service stops. It starts this process again after a signal that only this
    // process got.
    if error.as_ref().is_some_and(|error| error.restart_helps || disk_full.load(Ordering::Relaxed)) {
        process::notify_systemd("STATUS=the member's process is restarting");
    }
    drop(monitors);
    match error {
        None => {
            let _drained = http.drain().await;
            running.stop().await;
            Ok(())
        }
        // The state in memory cannot be trusted any more, so the member stops immediately and continues from
        // its disk.
        Some(FatalError { reason, restart_helps: false }) => {
            let what = format!("the member cannot continue: {reason}");
            let remedy = "restart it. If it fails again, run 'keyraft check'";
            Err(retry_if_full(CommandError::new(Exit::Unexpected, what, remedy), &disk_full))
        }
        Some(FatalError { reason, restart_helps: true }) => Err(CommandError::new(
            Exit::Again,
            format!("the member's process must restart before it can use the token again: {reason}"),
            "",
        )),
    }
}

/// Decrypts the secrets of a member with `token.pin_key`. A device that is away is waited for like a token.
fn unseal_to_serve(config: &Config) -> Result<()> {
    if !config.domain_secret.is_sealed() {
        return Ok(());
    }
    config.read_token_pin().map(drop).map_err(|error| match error.exit {
        Exit::TryAgain => CommandError { help: error.help, ..wait_for_token(&error.message) },
        _ => error,
    })
}

/// If the token or the address is only missing, the exit code asks for another start.
fn explain_start(config: &Config, error: StartError, again: bool) -> CommandError {
    match error {
        // The library has worked before.
        StartError::Token(TokenError::Module { .. }) if again => wait_for_token(&error.to_string()),
        _ if error.is_token_unavailable() => wait_for_token(&error.to_string()),
        _ if error.is_address_missing() => wait_for_address(&error.to_string()),
        StartError::Consensus(ConsensusError::Gap { .. }) => {
            CommandError { help: group_size::damage_advice(&config.member.dir), ..error.into() }
        }
        _ => error.into(),
    }
}

/// If the member stopped because of a full disk, its supervisor restarts it. The new process waits for free
/// space.
fn retry_if_full(problem: CommandError, disk_full: &AtomicBool) -> CommandError {
    if disk_full.load(Ordering::Relaxed) {
        return CommandError::new(
            Exit::Again,
            problem.message,
            "free some space on the disk: the member then continues automatically",
        );
    }
    problem
}

/// Opens the token with a timeout, because its library may hang in C_Initialize.
async fn with_open_timeout<T>(config: &Config, work: impl Future<Output = Result<T>>) -> Result<T> {
    let limit = config.member.token.settings.timeouts.open;
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        let what = format!("its library did not open it within {} s", limit.as_secs());
        Err(wait_for_token(&what))
    })
}

/// The open token, or an error if `check` finds a problem.
async fn check_before_start(config: &Config) -> Result<Option<Token>> {
    let Examination { findings, token, is_token_unavailable } =
        member::examine(&config.member_config()?, &StoredCertificates::default()).await;
    if let Some(reason) = findings.errors.last().filter(|_| is_token_unavailable) {
        return Err(wait_for_token(reason));
    }
    for note in &findings.notes {
        tracing::info!(code = Event::CheckWarning.code(), "{note}");
    }
    let Some(first) = findings.errors.first() else { return Ok(token) };
    for error in &findings.errors {
        tracing::error!(code = Event::CheckFailed.code(), "{error}");
    }
    let count = problem_count(&findings.errors);
    let what = format!("the member did not start, because its check found {count}; the first is: {first}");
    Err(CommandError::new(Exit::CheckFailed, what, "correct this, then run 'keyraft check'"))
}
