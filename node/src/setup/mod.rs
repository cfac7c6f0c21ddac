//! `keyraft setup`: from an installed package to a running member that the applications of its machine can use.
//!
//! A member needs a Unix user, a unit, four secrets and a configuration, and its applications need a certificate and the
//! addresses of all members. Setup adds these around the one way to
//! [bring up a member](keyraft::operations::ensure), in this order:
//!
//! 1. It reads and checks all inputs, and then writes the configuration and the secrets.
//! 2. With systemd, it tries the token in a copy of the unit, and permits what the token needs beyond the sandbox.
//! 3. It creates the member, in a process of the member's user.
//! 4. It starts the member, waits until that is in sync, and adds a client for the applications of the machine.
//!
//! A directory next to the configuration marks a setup as unfinished. While it exists, the command continues with the
//! missing steps. Without it, the command only applies the options that have changed, so a container runs the same
//! command at every start.
//!
//! The applications connect with a certificate, and not through the member's Unix socket, so that they keep working when
//! the member on their machine fails. A new process without a cache knows only their `client.toml`, which on the first
//! machine would name a single member for good. So the member keeps the list in that file up to date, and may write to one
//! directory below `/etc` for that. A compromised member could redirect the machine's applications, which adds little
//! risk, because it holds all keys anyway.
//!
//! The secrets of a group are normally kept apart from an invitation. `invite --with-secrets` joins them only so that a
//! single pipe can set up a machine.

pub(crate) mod arguments; // the command line
mod files; // the files of an installation, with their owners and modes
mod group; // the steps that need a running member
mod invitation; // an invitation with the secrets that a new machine needs
mod member; // creates the member as its own user
mod options; // makes the plan from the options and from questions
mod plan; // what will be set up
mod processes; // starts the member, and passes signals on
mod recovery_key; // reads or generates the recovery key of a new group
mod repetition; // compares and updates an existing member
mod restore; // verifies a backup, and writes new folders for its clients and operators
mod sandbox; // tries the token in the unit, and writes its drop-in
mod settings; // the keys of the configuration and the secrets that options set
mod summary; // what was set up, and the next steps

pub use arguments::Setup;
pub use invitation::SetupInvitation;
pub(crate) use invitation::invite;
pub use member::{SetupMember, SetupToken};

use crate::command::prelude::*;
use crate::process;
use crate::recovery_key::PrivateKeySource;
use files::{Installation, Progress};
use keyraft::operations::ensure;
use keyraft_core::events::Event;
use plan::{Group, Mode};
use processes::StartedMember;
use summary::summary;
use tokio::runtime::Runtime;

impl Action for Setup {
    const TASK: Task = Task::SetUp(1);
    const EXAMPLES: &[&str] = &[
        "setup --new-group --label production --recovery-key recovery.pem",
        "setup --new-group --recovery-key-out /media/usb/recovery.key",
        "setup --join invitation",
        "setup --peers a.internal,b.internal,c.internal --join-secret-file join-secret --recovery-key recovery.pem",
    ];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if self.create_now {
            return member::request_creation(global);
        }
        std::process::exit(run(global, self, runtime(false)?)?.into())
    }
}

/// Executes `setup`, and returns the exit code.
fn run(global: &Global, options: &Setup, runtime: Runtime) -> Result<u8> {
    if global.socket.is_some() {
        let what = "setup creates a member on this machine, and uses no other";
        return Err(CommandError::usage(what, "run it without --socket and KEYRAFT_SOCKET"));
    }
    if global.json && options.recovery_key_out.as_deref() == Some(Path::new(recovery_key::STANDARD_OUTPUT)) {
        let what = "--json and '--recovery-key-out -' would both write to standard output";
        return Err(CommandError::usage(what, "name a file or a pipe for the key"));
    }
    process::harden_process()?;
    let installation = Installation::open(&global.config, options)?;
    let progress = installation.progress(options)?;
    // Only a process without the handler's thread can be replaced by the member's.
    let only_serves = options.serve
        && matches!(progress, Progress::Finished)
        && !options.rejoin
        && !Config::load(&installation.config)?.rejoins();
    if !only_serves {
        processes::handle_signals(global.json)?;
    }
    let mut recovery_key = None;
    let (mut mode, has_changed) = prepare(&installation, options, &progress, &runtime, &mut recovery_key)?;
    let config = Config::load(&installation.config)?;
    let must_rejoin = match progress {
        Progress::Created(_) | Progress::Finished if config.rejoins() => match config.read_formation()? {
            Some(peers) => runtime.block_on(ensure::must_rejoin(&config.member.dir, &peers))?,
            None => false,
        },
        _ => matches!(progress, Progress::Lost),
    };
    if must_rejoin {
        member::rejoin(&installation, &config)?;
        mode = Some(Mode::Rejoin);
    }
    match mode {
        None if only_serves => Err(processes::serve(&installation)),
        None if options.serve => processes::serve_as_child(installation),
        _ => complete(global, options, installation, (mode, has_changed), recovery_key, &runtime),
    }
}

/// Creates the member, or updates its files. Returns the mode of an unfinished setup, and whether anything has changed.
/// A restore leaves its `recovery_key`, which may have to approve the remaining steps.
fn prepare(
    installation: &Installation,
    options: &Setup,
    progress: &Progress,
    runtime: &Runtime,
    recovery_key: &mut Option<PrivateKeySource>,
) -> Result<(Option<Mode>, bool)> {
    match *progress {
        Progress::Vacant => {
            let plan = options::read_plan(options, installation)?;
            installation.write(&plan)?;
            if let Group::New { recovery_key: Some(key), .. } = &plan.group {
                key.hand_over()?;
            }
            if installation.uses_systemd {
                sandbox::prepare(installation, &plan, options.module.is_some())?;
            }
            let request = member::prepare_creation_request(installation, options)?;
            member::create(installation, &plan, request)?;
            let mode = plan.mode();
            if let plan::Group::Restored { recovery_key: key, .. } = plan.group {
                *recovery_key = Some(key);
            }
            Ok((Some(mode), true))
        }
        Progress::Lost => Ok((None, repetition::update_files(installation, options, options.serve)?)),
        Progress::Created(earlier) => {
            if earlier != Mode::Rejoin && Mode::requested(options)?.is_some_and(|mode| mode != earlier) {
                let what = format!("an unfinished 'keyraft setup {}' has created a member", earlier.flag());
                return Err(CommandError::refused(what, "run 'keyraft setup' to finish it"));
            }
            if earlier != Mode::Rejoin {
                repetition::check_files(
                    installation,
                    &options.without_private_keys(earlier == Mode::Restore),
                )?;
            }
            // Without the key, a step that needs approval says so.
            if earlier == Mode::Restore && !options.recovery_key.is_empty() {
                *recovery_key = PrivateKeySource::read(&options.recovery_key).ok();
            }
            eprintln!("continuing with the member in {}", installation.config.display());
            repetition::update_files(installation, options, true).map(|_| (Some(earlier), true))
        }
        // A container must start whatever its variables say about a new group.
        Progress::Finished if options.serve => {
            if options.label.is_some() || options.locked || !options.recovery_key.is_empty() {
                eprintln!("note: the member exists, so its group keeps its label, recovery key and locking");
            }
            Ok((None, repetition::update_files(installation, options, true)?))
        }
        Progress::Finished => {
            repetition::check_same_member(installation, options)?;
            // A stopped member may need the new options to start, so its group is compared after that.
            if let Ok((status, lock)) =
                runtime.block_on(group::describe(&Config::load(&installation.config)?))
            {
                repetition::check_group(installation, options, &status, lock.as_ref())?;
            }
            Ok((None, repetition::update_files(installation, options, false)?))
        }
    }
}

/// Starts the member, executes the steps that need it, and returns the exit code.
fn complete(
    global: &Global,
    options: &Setup,
    installation: Installation,
    (mode, has_changed): (Option<Mode>, bool),
    recovery_key: Option<PrivateKeySource>,
    runtime: &Runtime,
) -> Result<u8> {
    let config = Config::load(&installation.config)?;
    if mode.is_some() {
        member::remove_creation_request(&installation.config)?;
    }
    // A service must not be reported as started before its client exists, so it gets a new process after that. Peers
    // do not: if all of them restarted, the last one would have no quorum for its own setup.
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    let keeps_running = options.serve && (!is_service || mode.is_some_and(Mode::has_peers));
    let was_running =
        mode.is_none() && std::os::unix::net::UnixStream::connect(&config.member.socket).is_ok();
    let mut member = if was_running && !(has_changed && installation.uses_systemd) {
        StartedMember::Unit
    } else {
        StartedMember::start(&installation, &config.member.socket, keeps_running)?
    };
    let steps = group::Steps {
        installation: &installation,
        config: &config,
        options: &options.without_private_keys(mode == Some(Mode::Restore)),
        mode,
        recovery_key,
        limit: global.deadline(),
    };
    let configured = runtime.block_on(steps.run(&mut member));
    // This process may last as long as the member.
    drop(steps.recovery_key);
    let running = if keeps_running && configured.is_ok() {
        Ok(Some(member))
    } else {
        member.stop_if_temporary().map(|()| None)
    };
    let ((status, lock), running) = (configured?, running?);
    let enabled_backups = processes::enable_backups(&installation, &status)?;
    let Some(mode) = mode else {
        let output = summary::of_repetition(
            &installation,
            &config,
            (&status, lock.as_ref()),
            has_changed,
            was_running,
            enabled_backups,
        );
        return print(&output, global.json).map(|()| Exit::Done.code());
    };
    let summary = summary(&installation, &config, (&status, lock.as_ref()), mode, options, enabled_backups);
    // A finished setup does not print its summary again, which names the recovery key.
    processes::run_last_step(|| installation.finish().and_then(|()| print(&summary, global.json)))?;
    match running {
        Some(member) => {
            drop(installation);
            // Scripts wait for this code after the summary, as where the member is started again.
            if options.log_format.as_deref() != Some("json") {
                eprintln!("the member is ready, and keeps running ({})", Event::MemberReady.code());
            }
            member.wait()
        }
        None if options.serve => processes::serve_as_child(installation),
        None => Ok(Exit::Done.code()),
    }
}
