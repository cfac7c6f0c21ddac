//! `keyraft token check`: finds out what a token can be used for, without a group.

mod report; // text and JSON (pure)
pub mod section; // the token's configuration

use crate::cli::global::Global;
use crate::command::report::{print, with_problem, write_out};
use crate::config::{Config, LogSection};
use crate::exit::{CommandError, Exit, Result};
use crate::process::{passwd, signals};
use crate::{output, process, serve};
use keyraft_core::limits;
use keyraft_core::temporary::TemporaryPath;
use keyraft_engine::member::{DataDirError, PinAttempt, data_dir};
use keyraft_token::rehearsal::{self, Observer, Suitability};
use keyraft_token::{Finding, ModuleSource, Pin, SlotChoice, TokenConfig};
use section::TokenCheck;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use tokio::runtime::Runtime;
use tokio::signal::unix::SignalKind;

/// The most steps that are kept for JSON. Only a long `--watch` has more.
const STEPS_MAX: usize = 10_000;

/// Executes the command. `runtime` must not have started a thread.
pub fn run(global: &Global, options: &TokenCheck, runtime: Runtime) -> Result<output::CommandOutput> {
    let (config, section) = section::load(&global.config, options)?;
    process::apply_environment(&config)?;
    process::harden_process()?;
    process::check_data_owner(&config)?;
    serve::start_log(&LogSection { json: false, filter: "warn".into() })?;
    let progress = Progress { is_json: global.json, ..Progress::default() };
    let found = runtime.block_on(async {
        tokio::select! {
            // The signals are caught before the first object exists.
            biased;
            error = handle_signals(&progress) => Err(error),
            found = check(&config, options, &progress) => found,
        }
    });
    // A thread may hang in the token's library.
    runtime.shutdown_timeout(limits::CLOSE_GRACE);
    if found.is_err() && global.json {
        // The token's error matters more than one of the output.
        let _ = print(&report::unfinished(&progress.steps.take(), options.write), true);
    }
    let found = found?;
    let section = section::recommend(section, &config, &found);
    let view = report::result(&found, &progress.steps.take(), section, options.write);
    let unsuitable =
        CommandError::new(Exit::CheckFailed, "the token cannot be a member", "see the failed step");
    with_problem(view, (!found.role.is_member()).then_some(unsuitable), global.json)
}

async fn check(config: &Config, options: &TokenCheck, progress: &Progress) -> Result<Suitability> {
    let (token, temporary) = token_to_check(config, options.write)?;
    progress.report(describe_process(config));
    let attempt = if temporary.is_some() {
        progress.report(Finding::ok("embedded token", "a temporary one is checked, with a PIN of its own"));
        None
    } else {
        begin_pin_attempt(config, &token, progress).await?
    };
    let found = rehearsal::rehearse(&token, options.write, progress).await;
    if let Some(attempt) = attempt {
        attempt.record(&found);
    }
    if progress.is_stopped() {
        return Err(CommandError::new(Exit::Interrupted, "the check was interrupted", ""));
    }
    let found = found.map_err(token_error)?;
    if options.watch && found.role.is_member() {
        eprintln!("watching: restart the device, or leave it idle. Ctrl-C ends the check");
        progress.is_watching.set(true);
        rehearsal::watch(&token, progress).await.map_err(token_error)?;
    }
    Ok(found)
}

/// Consults the member's record of refused PINs, if there is a data directory.
async fn begin_pin_attempt(
    config: &Config,
    token: &TokenConfig,
    progress: &Progress,
) -> Result<Option<PinAttempt>> {
    let Some(pin) = token.pin.as_ref().filter(|_| config.member.dir.is_dir()) else { return Ok(None) };
    let Ok(domain) = config.read_cloning_domain() else {
        let detail = "their record is not used, because the domain's secret cannot be read";
        progress.report(Finding::ok("refused PINs", detail).limited());
        return Ok(None);
    };
    let identity = rehearsal::identify(token).await.map_err(token_error)?;
    PinAttempt::of_user(&config.member.dir, &domain, &identity, pin).map(Some).map_err(token_error)
}

/// The configured token. A temporary one replaces an embedded token that `init` or `join` has yet to create, or
/// that would be written to: a second writer makes the calls of a running member fail.
fn token_to_check(config: &Config, write: bool) -> Result<(TokenConfig, Option<TemporaryPath>)> {
    let mut token = config.token_config(None);
    let has_no_member = !config.member.dir.exists()
        || matches!(data_dir::load(&config.member.dir), Err(DataDirError::Empty(_)));
    let is_replaced = |dir: &Path| if dir.exists() { write } else { has_no_member };
    if !matches!(&token.source, ModuleSource::Embedded { dir } if is_replaced(dir)) {
        return Ok((TokenConfig { pin: config.read_token_pin()?, ..token }, None));
    }
    let dir = TemporaryPath::directory_in(&std::env::temp_dir())
        .map_err(|e| CommandError::io("creating a temporary directory", &e))?;
    let pin = Pin::new("protects only test keys".into());
    (token.source, token.slot) = (ModuleSource::Embedded { dir: dir.path().join("token") }, SlotChoice::Only);
    token.pin = Some(pin.clone());
    keyraft_token::initialize(&token.source, "check", &pin, &pin).map_err(token_error)?;
    Ok((token, Some(dir)))
}

fn token_error(error: impl std::fmt::Display) -> CommandError {
    CommandError::new(Exit::Token, output::printable(&error.to_string()), "")
}

/// The user, and the names of the variables that a library may read. Their values may be secret.
fn describe_process(config: &Config) -> Finding {
    let users = passwd::read(passwd::USERS).unwrap_or_default();
    let user = process::user_name(rustix::process::geteuid().as_raw(), &users);
    let mut names: BTreeSet<&str> = config.token_environment.keys().map(String::as_str).collect();
    names.extend(section::VENDOR_VARIABLES.iter().filter(|name| std::env::var_os(name).is_some()));
    let names = if names.is_empty() { "none".into() } else { Vec::from_iter(names).join(", ") };
    Finding::ok("environment", format!("user {user}, variables: {names}"))
}

/// Stops the check at the first signal, and returns at the second.
async fn handle_signals(progress: &Progress) -> CommandError {
    let mut hangup = match signals::receive(SignalKind::hangup()) {
        Ok(hangup) => hangup,
        Err(error) => return CommandError::io("receiving signals", &error),
    };
    tokio::select! {
        _ = process::stop_signal() => {}
        _ = hangup.recv() => {}
    }
    progress.is_stopped.set(true);
    process::stop_signal().await;
    let remedy = "after --write, delete the objects whose label begins with 'keyraft-check-'";
    CommandError::new(Exit::Interrupted, "the check was interrupted before it had removed its keys", remedy)
}

/// Prints and collects the steps.
#[derive(Default)]
struct Progress {
    is_json: bool,
    is_watching: Cell<bool>,
    is_stopped: Cell<bool>,
    steps: RefCell<Vec<Finding>>,
}

impl Observer for Progress {
    fn report(&self, finding: Finding) {
        if !self.is_json {
            // The keys have to be removed anyway. Printing the result fails in the same way.
            let _ =
                write_out(format!("{}\n", keyraft_core::escape::lines(&report::line(&finding))).as_bytes());
        } else if self.is_watching.get() {
            eprintln!("{}", report::line(&finding));
        }
        if self.steps.borrow().len() < STEPS_MAX {
            self.steps.borrow_mut().push(finding);
        }
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }
}
