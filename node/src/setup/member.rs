//! Creates the member in another process, because its files and its token belong to its own user.
//!
//! That process gets one [`Request`] in its environment, which other users cannot read, so no secret is on a command line
//! and the recovery key is copied to no disk. Its user cannot open the operator's files, so a backup is its standard
//! input.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::{ExitStatus, Stdio};

use keyraft::operations::ensure::{Origin, SetupError};
use keyraft_core::bounded_read;
use keyraft_custody::admission::Invitation;
use keyraft_engine::member::{InitGroup, VerifiedBackup, data_dir, setup_attempt};
use keyraft_protocol::SecretBytes;
use keyraft_storage::Storage;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::arguments::Setup;
use super::files::{self, Installation, file_error, has_member};
use super::plan::{Group, Mode, Plan, random_pin};
use super::processes::{self, keyraft, start_error, systemctl};
use crate::command::backup::restore::warn_of_unsupported;
use crate::command::install::init::InitLock;
use crate::command::install::new_member::{NewMember, clear_attempt, create_token};
use crate::command::prelude::*;
use crate::config::secrets::Inputs;
use crate::files::text_file::{Access, absolute, replace_file};
use crate::process;
use crate::recovery_key::{KeyInToken, PrivateKeySource, read_public};

const REQUEST_VARIABLE: &str = "KEYRAFT_SETUP_REQUEST";

type Secret = Zeroizing<String>;

#[derive(Serialize, Deserialize)]
struct Request {
    origin: RequestedOrigin,
    /// The security officer's PIN, if the token has to be created.
    token_so_pin: Option<Secret>,
    /// The process of a setup that waits for peers. That wait has no limit, and must not outlast a setup that was killed.
    waiting_setup: Option<u32>,
}

#[derive(Serialize, Deserialize)]
enum RequestedOrigin {
    /// Together with the peers, if the configuration has any.
    NewGroup {
        label: String,
        user_pin: Option<Secret>,
        so_pin: Secret,
        recovery_key: Option<PathBuf>,
        lock: InitLock,
        creation_request: Option<PathBuf>,
    },
    /// This machine has had a group, so it only joins that of its peers.
    Rejoin,
    Invitation(Secret),
    /// Only when all peers are empty, if the configuration has any.
    Backup {
        recovery_key: PrivateKey,
        accepted_tokens: Vec<String>,
    },
}

#[derive(Serialize, Deserialize)]
enum PrivateKey {
    Pkcs8(Zeroizing<Vec<u8>>),
    Token { uri: PathBuf, pin: Option<Secret> },
}

pub(super) fn create(
    installation: &Installation,
    plan: &Plan,
    creation_request: Option<PathBuf>,
) -> Result<()> {
    let (has_peers, mut input) = (plan.waits_for_peers(), Stdio::null());
    let origin = match &plan.group {
        Group::New { label, so_pin, recovery_key, lock } => {
            eprintln!("{}", if has_peers { "looking for the peers" } else { "creating the group" });
            RequestedOrigin::NewGroup {
                label: label.clone(),
                user_pin: plan.user_pin.clone(),
                so_pin: so_pin.clone(),
                recovery_key: recovery_key.as_ref().map(|_| installation.path(files::RECOVERY_PUBLIC_KEY)),
                lock: lock.clone(),
                creation_request,
            }
        }
        Group::Existing(invitation) => {
            eprintln!("joining the group");
            let text = invitation.to_text().map_err(|error| CommandError::usage(error, ""))?;
            RequestedOrigin::Invitation(text.as_str().to_owned().into())
        }
        Group::Restored { backup, recovery_key, accepted_tokens } => {
            eprintln!("restoring the group");
            input = File::open(backup).map_err(|e| files::file_error("opening", backup, &e))?.into();
            let recovery_key = match recovery_key {
                PrivateKeySource::Pkcs8(key) => PrivateKey::Pkcs8(key.clone()),
                PrivateKeySource::Token(key) => {
                    PrivateKey::Token { uri: key.text.clone().into(), pin: key.pin.clone() }
                }
            };
            RequestedOrigin::Backup { recovery_key, accepted_tokens: accepted_tokens.clone() }
        }
    };
    let token_so_pin =
        plan.token_pin.is_none().then(|| installation.read(files::TOKEN_SO_PIN)).transpose()?;
    send(
        installation,
        &Request { origin, token_so_pin, waiting_setup: has_peers.then(std::process::id) },
        input,
    )
}

/// Lets a configured member join again, after its removal or the loss of its data.
pub(super) fn rejoin(installation: &Installation, config: &Config) -> Result<()> {
    eprintln!("joining the group again");
    if installation.uses_systemd {
        systemctl("stop", &config.member.socket)?;
    }
    installation.begin(Mode::Rejoin)?;
    // An unfinished setup may have staged a client, which has left with the member. There is usually none.
    let _ = std::fs::remove_dir_all(installation.staged_client());
    installation.prepare_data(&config.member.dir)?;
    // Only the embedded token is a part of the data directory.
    let so_pin = || installation.read(files::TOKEN_SO_PIN).or_else(|_| random_pin());
    let token_so_pin = config.member.module().is_none().then(so_pin).transpose()?;
    let request =
        Request { origin: RequestedOrigin::Rejoin, token_so_pin, waiting_setup: Some(std::process::id()) };
    send(installation, &request, Stdio::null())
}

fn send(installation: &Installation, request: &Request, input: Stdio) -> Result<()> {
    let text = Secret::new(serde_json::to_string(request).map_err(CommandError::unexpected)?);
    let mut command = keyraft(installation)?;
    command.arg("setup-member").env(REQUEST_VARIABLE, text.as_str()).stdin(input);
    if request.waiting_setup.is_some() {
        // The reasons for the wait are shown at once.
        let status =
            processes::spawn(command.stdout(Stdio::null())).and_then(|(mut child, _watch)| child.wait());
        let status = status.map_err(|e| start_error(&command, &e))?;
        return if status.success() { Ok(()) } else { Err(not_created(status, "see the message above")) };
    }
    let output = processes::output(&mut command).map_err(|e| start_error(&command, &e))?;
    let messages = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        eprint!("{messages}");
        return Ok(());
    }
    let reason = messages.trim().trim_start_matches("error: ");
    let reason = if reason.is_empty() { output.status.to_string() } else { reason.to_string() };
    Err(not_created(output.status, &reason))
}

fn not_created(status: ExitStatus, reason: &str) -> CommandError {
    CommandError::new(
        process::exit_of(status),
        format!("the member was not created: {reason}"),
        "after you have corrected this, run 'keyraft setup' again",
    )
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
        let config = self.prepare_offline(global)?;
        let dir = &config.member.dir;
        data_dir::check_vacant(dir)?;
        // The attempt that is recorded here allows the next step to delete the store.
        let earlier = setup_attempt::load(dir)?;
        if Storage::exists(dir) && earlier.is_none_or(|attempt| attempt.recovered_member) {
            return Err(SetupError::IdentityMissing(dir.clone()).into());
        }
        let input = bounded_read::all(std::io::stdin(), limits::TEXT_MAX_BYTES);
        let so_pin = input.map_err(|e| CommandError::io("reading the PIN", &e))?;
        create_token(&config, str::from_utf8(&so_pin).map_err(CommandError::unexpected)?, false)?;
        Ok(CommandOutput::default())
    }
}

/// Create the member that 'setup' describes in the environment
#[derive(Debug, Args)]
#[command(hide = true)]
pub struct SetupMember;

impl Action for SetupMember {
    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = self.prepare_offline(global)?;
        let text = Secret::new(std::env::var(REQUEST_VARIABLE).unwrap_or_default());
        // The parser's error may quote a secret.
        let request: Request = serde_json::from_str(&text).map_err(|_| {
            CommandError::usage("this command is a step of 'keyraft setup'", "run that instead")
        })?;
        request.waiting_setup.map_or(Ok(()), process::exit_with_parent)?;
        let mut inputs = Inputs::default();
        let member = NewMember::read(&config, Ok(request.token_so_pin), &mut inputs);
        let origin = inputs.take(request.origin.read(&config));
        let (member, origin) = inputs.finish(member.zip(origin))?;
        let ensured = member.bring_up(global, origin)?;
        ensured.restored.iter().for_each(warn_of_unsupported);
        if let Some(report) = &ensured.joined {
            let notes = output::DependencyView::new(&report.dependencies, |_| true).notes();
            notes.iter().for_each(|note| eprintln!("note: {note}"));
        }
        if request.waiting_setup.is_none() {
            clear_attempt(&config)?;
        }
        Ok(CommandOutput::default())
    }
}

impl RequestedOrigin {
    fn read(self, config: &Config) -> Result<Origin> {
        Ok(match self {
            Self::NewGroup { label, user_pin, so_pin, recovery_key, lock, creation_request } => {
                let bytes = |pin: Secret| SecretBytes(pin.as_bytes().to_vec().into());
                let group = InitGroup {
                    label,
                    recovery_key: recovery_key.as_deref().map(read_public).transpose()?,
                    user_pin: user_pin.map(bytes),
                    so_pin: Some(bytes(so_pin)),
                    locked: lock.locked,
                    accepted_tokens: lock.accepted_names(config)?,
                    ..InitGroup::default()
                };
                let Some(mut peers) = config.read_formation()? else { return Ok(Origin::NewGroup(group)) };
                peers.creation_request = creation_request;
                Origin::Peers(peers, Some(group))
            }
            Self::Rejoin => {
                let no_peers =
                    || CommandError::usage("the configuration has no peers to join", "add formation.peers");
                Origin::Peers(config.read_formation()?.ok_or_else(no_peers)?, None)
            }
            Self::Invitation(text) => {
                Origin::Invitation(Invitation::parse(&text).map_err(CommandError::unexpected)?)
            }
            Self::Backup { recovery_key, accepted_tokens } => {
                let key = match recovery_key {
                    PrivateKey::Pkcs8(key) => PrivateKeySource::Pkcs8(key).open()?,
                    PrivateKey::Token { uri, pin } => {
                        let mut key = KeyInToken::parse(&uri)?
                            .ok_or_else(|| CommandError::unexpected("the recovery key is no URI"))?;
                        key.pin = pin;
                        key.open()?
                    }
                };
                let file = std::io::stdin().as_fd().try_clone_to_owned();
                let file = file.map_err(|e| CommandError::io("reading the backup", &e))?;
                let backup = VerifiedBackup::open(file.into(), key)
                    // `setup` has refused an unconfirmed backup that was not accepted.
                    .and_then(|backup| backup.accepting(&accepted_tokens).accepting_unconfirmed(true));
                let backup = backup.map_err(|error| CommandError::refused(error, ""))?;
                Origin::Backup(Box::new(backup), config.read_formation()?)
            }
        })
    }
}

// The request without which peers with `--create-on-request` create no group. It is a file of the first peer, which ends
// with that peer's setup, and is lost with its disk. So it never creates a second group.

const CREATION_REQUEST: &str = "setup-create-group";

fn request_path(config: &Path) -> PathBuf {
    config.with_file_name(CREATION_REQUEST)
}

/// The file for which the first peer has to wait, if any. Writes it if the options contain a request that is still valid.
pub(super) fn prepare_creation_request(
    installation: &Installation,
    options: &Setup,
) -> Result<Option<PathBuf>> {
    if !options.create_on_request {
        return Ok(None);
    }
    let file = request_path(&installation.config);
    if options.create_before.is_some_and(|end| Clock.unix().0 / 1000 < end) {
        replace_file(&file, "", Access::PUBLIC)?;
    }
    Ok(Some(file))
}

/// Ends the request, because this machine has a member.
pub(super) fn remove_creation_request(config: &Path) -> Result<()> {
    match std::fs::remove_file(request_path(config)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(file_error("deleting", &request_path(config), &error))
        }
        _ => Ok(()),
    }
}

/// `setup --create-now`. Another setup is running, and may not have written the configuration yet.
pub(super) fn request_creation(global: &Global) -> Result<CommandOutput> {
    let (file, end) = (absolute(&global.config)?, Clock.now() + global.deadline());
    while !file.exists() && Clock.now() < end {
        std::thread::sleep(limits::RECONNECT_MIN);
    }
    let config = Config::load(&file)?;
    if has_member(&config.member.dir)? {
        return Err(CommandError::refused("this machine has a group already", "see 'keyraft status'"));
    }
    if config.formation.as_ref().is_some_and(|formation| formation.only_join) {
        return Err(CommandError::refused(
            "this machine only joins a group",
            "set it up without --only-join",
        ));
    }
    match config.formation.as_ref().and_then(|formation| formation.peers.first()) {
        Some(first) if *first == config.member.advertise => {
            replace_file(&request_path(&file), "", Access::PUBLIC)?
        }
        Some(first) => {
            return Err(CommandError::refused(
                "only the first peer creates a group",
                format!("run this at {first}"),
            ));
        }
        None => return Err(CommandError::refused("this machine has no peers", "use --new-group")),
    }
    Ok(CommandOutput::done("the group is created as soon as all peers run, unless one of them has a group"))
}
