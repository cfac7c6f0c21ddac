//! `keyraft setup`: from an installed package to a running member that the applications of its machine can use.
//!
//! It writes the configuration and the secrets, runs `init`, `join` or a restore as the member's user, starts the member,
//! and adds a client. A directory next to the configuration marks a setup as unfinished. While it exists, the
//! command can be repeated. Without it, no existing file is changed.

mod address; // the default addresses of a member
mod arguments; // the command line
mod files; // the files of an installation, with their owners and modes
mod invitation; // an invitation with the secrets that a new machine needs
mod options; // makes the plan from the options
mod permissions; // what a token may need beyond the sandbox
mod plan; // what will be set up
mod processes; // creates and starts the member as its own user
mod questions; // asks on a terminal
mod restore; // verifies a backup, and writes new folders for its clients and operators
mod sandbox; // tries the token in the unit, and writes its drop-in
mod signals; // ends setup at SIGTERM and SIGINT

pub use arguments::Setup;
pub use invitation::SetupInvitation;
pub(crate) use invitation::invite;
pub use restore::SetupRestore;

use crate::command::client::add::add_client;
use crate::command::prelude::*;
use crate::engine::SocketClient;
use crate::{client_folder, member_client, process};
use files::{Installation, Progress};
use keyraft_core::domain::{ApplicationName, PartitionChange, PartitionId, PartitionSettings};
use keyraft_protocol::LockStatus;
use plan::Mode;
use processes::StartedMember;
use tokio::runtime::Runtime;

/// How long a new member may take to get in sync.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(180);
/// How long the deleted keys of a new group can be restored.
const KEEP_DELETED_DAYS: u64 = 7;
const KEEP_DELETED_SECONDS: u64 = KEEP_DELETED_DAYS * 86_400;

impl Action for Setup {
    const TASK: Task = Task::SetUp(1);
    const EXAMPLES: &[&str] = &["setup --new-group --label production", "setup --join invitation"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        std::process::exit(run(global, self, runtime(false)?)?.into())
    }
}

/// Create the configured token for 'setup', with the security officer's PIN from standard input
#[derive(Debug, Args)]
#[command(hide = true)]
pub struct SetupToken;

impl Action for SetupToken {
    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        crate::engine::create_first_token(&self.prepare_offline(global)?).map(|()| CommandOutput::default())
    }
}

/// Executes `setup`, and returns the exit code.
fn run(global: &Global, options: &Setup, runtime: Runtime) -> Result<u8> {
    if global.socket.is_some() {
        let what = "setup creates a member on this machine, and uses no other";
        return Err(CommandError::usage(what, "run it without --socket and KEYRAFT_SOCKET"));
    }
    process::harden_process()?;
    let installation = Installation::open(&global.config, options)?;
    let progress = installation.progress()?;
    if !matches!(progress, Progress::Finished) {
        signals::start_handler(global.json)?;
    }
    let mode = match progress {
        Progress::Finished if options.serve => return Err(processes::serve(&installation)),
        Progress::Finished => {
            let what =
                format!("{} already configures a member. Nothing was changed", installation.config.display());
            let help =
                "'keyraft status' shows it. To start again, see 'Remove a member' in docs/how-to/install.md";
            return Err(CommandError::refused(what, help));
        }
        Progress::Created(earlier) => {
            if Mode::requested(options)?.is_some_and(|mode| mode != earlier) {
                let what = format!("an unfinished 'keyraft setup {}' has created a member", earlier.flag());
                return Err(CommandError::refused(what, "run 'keyraft setup' to finish it"));
            }
            eprintln!("continuing with the member in {}", installation.config.display());
            earlier
        }
        Progress::Vacant => {
            let plan = options::read_plan(options, &installation)?;
            installation.write(&plan)?;
            if installation.uses_systemd {
                sandbox::prepare(&installation, &plan, options.module.is_some())?;
            }
            processes::create_member(&installation, &plan)?;
            plan.mode()
        }
    };
    let config = Config::load(&installation.config)?;
    let mut member = StartedMember::start(&installation, &config.socket)?;
    let status =
        runtime.block_on(configure_group(&installation, &config, mode, &mut member, global.deadline()));
    let stopped = member.stop_if_temporary();
    let (status, lock) = status?;
    stopped?;
    let summary = summary(&installation, &config, &status, lock.as_ref(), mode, options.serve);
    // A finished setup does not print its summary again, which names the recovery key.
    signals::finish(|| installation.finish().and_then(|()| print(&summary, global.json)))?;
    if options.serve { processes::serve_as_child(installation) } else { Ok(Exit::Done.code()) }
}

/// Finishes what needs a member in sync, and gives the applications of this machine a certificate and a configuration.
async fn configure_group(
    installation: &Installation,
    config: &Config,
    mode: Mode,
    member: &mut StartedMember,
    limit: Duration,
) -> Result<(GroupStatus, Option<LockStatus>)> {
    let client = SocketClient::new(config.socket.clone());
    let status = wait_until_in_sync(&client, &config.socket, member).await?;
    let client = Requests::new(&client, limit);
    let (staged, name) = (installation.staged_client(), client_name(&config.name, status.answered_by)?);
    let again = |problem| CommandError {
        help: "check 'keyraft status', then run 'keyraft setup' again".into(),
        ..problem
    };
    match mode {
        Mode::NewGroup => keep_deleted_keys(client).await.map_err(again)?,
        Mode::Restore => restore::write_folders(client, installation, &name).await.map_err(again)?,
        Mode::Join => {}
    }
    if !staged.join(keyraft_client::operator_folder::KEY).exists() {
        add_client(client, &name, &staged, None).await.map_err(again)?;
    }
    let topology = client_folder::committed_topology(client).await?;
    installation.install_client(&topology, &client_folder::kmip_authorities(&client).await?)?;
    let lock = client.lock_status(&status).await?;
    Ok((status, lock))
}

async fn keep_deleted_keys(client: Requests<'_>) -> Result<()> {
    let default = PartitionId::DEFAULT_NAME.parse().map_err(CommandError::unexpected)?;
    let settings = PartitionSettings {
        keep_deleted_seconds: Some(KEEP_DELETED_SECONDS),
        ..PartitionSettings::default()
    };
    Ok(client.objects()?.change_partition(&default, PartitionChange::Set(settings)).await?)
}

async fn wait_until_in_sync(
    client: &SocketClient,
    socket: &Path,
    member: &mut StartedMember,
) -> Result<GroupStatus> {
    let end = Clock.now() + IN_SYNC_TIMEOUT;
    loop {
        member.check_running(socket)?;
        let reason = match member_client::status(client, limits::RECONNECT_MAX).await {
            Ok(status) if status.members.iter().any(|m| m.member == status.answered_by && m.in_sync) => {
                return Ok(status);
            }
            Ok(status) if awaits_ceremony(client, &status).await => return Ok(status),
            Ok(_) => "it is not in sync".to_string(),
            Err(problem) => problem.message,
        };
        if Clock.now() >= end {
            let what = format!("the member is not ready after {} s: {reason}", IN_SYNC_TIMEOUT.as_secs());
            let help = "check that the other members can connect to its member.advertise, and read its log. \
                        Then run 'keyraft setup' again";
            return Err(CommandError::new(Exit::TryAgain, what, help));
        }
        tokio::time::sleep(limits::RECONNECT_MIN).await;
    }
}

/// True if the member has reached a locked group, and cannot get in sync without a person.
async fn awaits_ceremony(client: &SocketClient, status: &GroupStatus) -> bool {
    let lock = Requests::new(client, limits::ATTEMPT).lock_status(status).await;
    // The status is older than `lock`, and may be from before the member has applied its own admission.
    let is_listed = status.members.iter().any(|row| row.member == status.answered_by);
    is_listed
        && status.primary.is_some()
        && matches!(lock, Ok(Some(lock)) if lock.waiting.contains(&status.answered_by))
}

/// The name of the client for a member's machine. The id makes it unique, also if the machine joins again.
fn client_name(member_name: &str, member: MemberId) -> Result<ApplicationName> {
    let suffix = format!("-{member}");
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String =
        member_name.chars().map(allowed).take(limits::APPLICATION_NAME_MAX_BYTES - suffix.len()).collect();
    let name = format!("{name}{suffix}");
    name.trim_start_matches('-').parse().map_err(CommandError::unexpected)
}

/// What was set up, and the next steps.
fn summary(
    installation: &Installation,
    config: &Config,
    status: &GroupStatus,
    lock: Option<&LockStatus>,
    mode: Mode,
    serves: bool,
) -> CommandOutput {
    let (member, count) = (status.answered_by, status.members.len());
    let mut text = format!(
        "'{}' is set up as {member} of group '{}' at {}. The group has {count} member{}.",
        config.name,
        status.label,
        config.advertise,
        if count == 1 { "" } else { "s" }
    );
    if mode == Mode::NewGroup {
        text.push_str(&format!(
            "\nDeleted keys can be restored for {KEEP_DELETED_DAYS} days. To change that, run 'keyraft partition set \
             default --keep-deleted TIME'."
        ));
    }
    text.push_str("\n\nNext steps:");
    let mut step = |what: &str, command: &str| text.push_str(&format!("\n- {what}:\n    {command}"));
    if !installation.uses_systemd && !serves {
        let command = format!("keyraft --config {} setup --serve", installation.config.display());
        step("Start the member", &command);
    }
    let needs_ceremony = lock.is_some_and(|lock| lock.waiting.contains(&member));
    if needs_ceremony {
        step(output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    } else if lock.is_some_and(|lock| lock.rotation_due) {
        step("Replace the locked SMK by a ceremony", output::ROTATE_COMMAND);
    }
    let recovery_key = Some(installation.path(files::RECOVERY_KEY)).filter(|path| path.exists());
    if let Some(path) = &recovery_key {
        let what = "Move the recovery key to a safe place off this machine. It decrypts all keys";
        step(what, &path.display().to_string());
    }
    if mode == Mode::Restore {
        restore::next_steps(installation, &mut step);
    }
    if count < 3 {
        let command = "keyraft invite --with-secrets | ssh root@HOST keyraft setup --join -";
        step("Add members. A group of three survives the loss of one", command);
    }
    if mode == Mode::Restore {
        step("Create a new backup", "keyraft backup create FILE");
    } else {
        step("Create a key", "keyraft key create ec:p256 --label web");
    }
    if installation.has_own_user() {
        let command = format!("usermod -aG {} USER", files::APPLICATIONS_GROUP);
        step("Let the user of an application use the group", &command);
    }
    let json = SetupFields::new(installation, config, status, mode);
    CommandOutput::new(text, json).with(NextSteps { recovery_key, needs_ceremony })
}

fields! {
    struct SetupFields(installation: &Installation, config: &Config, status: &GroupStatus, mode: Mode) {
        group: String = status.group.to_string(),
        member: String = status.answered_by.to_string(),
        name: String = config.name.clone(),
        address: String = config.advertise.clone(),
        config: PathBuf = installation.config.clone(),
        keep_deleted_seconds: Option<u64> = (mode == Mode::NewGroup).then_some(KEEP_DELETED_SECONDS),
        restored_folders: Option<PathBuf> =
            Some(installation.path(files::RESTORED_FOLDERS)).filter(|path| path.exists()),
    }
    struct NextSteps { recovery_key: Option<PathBuf>, needs_ceremony: bool }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_name_gives_a_client_name() {
        let name = |text: &str| client_name(text, MemberId(12)).expect("is valid").to_string();
        assert_eq!(name("HSM.paris_1"), "hsm-paris-1-m12");
        assert_eq!(name("ü"), "m12");
        assert_eq!(name(&"x".repeat(200)).len(), limits::APPLICATION_NAME_MAX_BYTES);
    }
}
