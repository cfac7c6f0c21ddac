//! Creates, starts, checks and recovers the member of this configuration.
//! Combines the engine with the storage.

pub(crate) mod errors; // the exit codes of errors
mod new_member; // creates a member

use errors::{data_dir_error, start_error, storage_error};
use keyraft_core::{bounded_read, group_size, limits, text};
use new_member::check_address_free;
pub use new_member::{NewMember, already_created, clear_attempt, confirm_join, existing_member, must_rejoin};

use crate::config::{Config, secret_files};
use crate::exit::{CommandError, Exit, Result};
use crate::process;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft::operations::ensure::{self, SetupError};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{GroupId, MemberId};
use keyraft_core::events::Event;
use keyraft_engine::member::{Engine, RecoveryPlan, SetupAttempt, StartError, data_dir, setup_attempt};
use keyraft_engine::raft::ConsensusError;
use keyraft_engine::{member, virtual_slot};
use keyraft_protocol::SecretBytes;
use keyraft_storage::{Storage, StorageError};
use keyraft_token as token;
use keyraft_token::{Pin, TokenError};
use std::path::Path;
use zeroize::Zeroizing;

pub use crate::member_client::SocketClient;
pub use keyraft::operations::ensure::{Ensured, Origin};
pub use keyraft_custody::admission::Invitation;
pub use keyraft_engine::member::{
    FatalError, Findings, Health, InitGroup, Monitor, RecoveryCheck, short_pin_note,
};
pub use keyraft_token::RecoveryKey;

/// A member that was created or restored.
pub struct CreatedMember {
    /// Its group.
    pub group: GroupId,
    /// Its id.
    pub member: MemberId,
    /// True if an offline recovery key can decrypt the group's keys.
    pub recoverable: bool,
    /// True if the group is locked, and this member's token lacks its SMK.
    pub needs_ceremony: bool,
    /// What depends on some of the members, if the group has just admitted it.
    pub dependencies: Option<keyraft_protocol::Dependencies>,
}

/// Creates the configured token for a member that has lost its own, with the configured user PIN. Uses the
/// token of an earlier attempt if there is one.
pub fn replace_token(config: &Config, so_pin: &str) -> Result<()> {
    create_token(config, so_pin, true)
}

/// Creates the token ahead of `init` or `join` with `--create-token`, which continue with it. Reads the security
/// officer's PIN from standard input.
pub fn create_first_token(config: &Config) -> Result<()> {
    data_dir::check_vacant(&config.member.dir).map_err(data_dir_error)?;
    // A recorded attempt allows `init` to delete the store.
    let earlier = setup_attempt::load(&config.member.dir).map_err(data_dir_error)?;
    if Storage::exists(&config.member.dir) && earlier.is_none_or(|attempt| attempt.recovered_member) {
        return Err(new_member::setup_error(SetupError::IdentityMissing(config.member.dir.clone())));
    }
    let input = bounded_read::all(std::io::stdin(), limits::TEXT_MAX_BYTES);
    let so_pin = input.map_err(|e| CommandError::io("reading the PIN", &e))?;
    create_token(config, str::from_utf8(&so_pin).map_err(CommandError::unexpected)?, false)
}

fn create_token(config: &Config, so_pin: &str, recovered_member: bool) -> Result<()> {
    let pin = new_token_pin(config.read_token_pin()?)?;
    let earlier = setup_attempt::load(&config.member.dir)
        .map_err(data_dir_error)?
        .filter(|attempt| attempt.recovered_member == recovered_member);
    let attempt = earlier.unwrap_or(SetupAttempt { recovered_member, ..SetupAttempt::default() });
    let token = config.token_config(Some(pin));
    let created =
        ensure::create_token(&config.member.dir, &token, attempt, &new_member::new_token(config, so_pin));
    created.map_err(new_member::setup_error)
}

fn new_token_pin(pin: Option<Pin>) -> Result<Pin> {
    pin.ok_or_else(|| {
        CommandError::usage(
            "a token that asks for its PIN itself (token.login = \"protected\") cannot be created here",
            "create it with the vendor's tool, and omit --create-token",
        )
    })
}

/// Reads a new PIN of the group's virtual token, and checks that it is allowed.
pub fn group_pin(source: &SecretSource, purpose: SecretPurpose) -> Result<SecretBytes> {
    let pin = SecretBytes(Zeroizing::new(source.read(purpose)?.as_bytes().to_vec()));
    virtual_slot::pin::check_new(&pin)
        .map_err(|e| CommandError::usage(format!("{source}: {e}"), "use another PIN"))?;
    Ok(pin)
}

/// Reads an invitation from a file, or from standard input if the path is `-`.
pub fn read_invitation(path: &Path) -> Result<Invitation> {
    let text = read_invitation_text(path)?;
    Invitation::parse(&text).map_err(|e| CommandError::usage(e, "create a new one with 'keyraft invite'"))
}

/// The same without parsing it.
pub fn read_invitation_text(path: &Path) -> Result<Zeroizing<String>> {
    let result = if path.as_os_str() == "-" {
        bounded_read::all(std::io::stdin(), limits::CREDENTIALS_FILE_MAX_BYTES)
    } else {
        bounded_read::file(path, limits::CREDENTIALS_FILE_MAX_BYTES)
    };
    // Mail programs break the long line.
    result.map(|bytes| text::without_blanks(&text::decode(&bytes))).map_err(|e| {
        let what = format!("cannot read the invitation {}: {e}", path.display());
        CommandError::usage(what, "create one with 'keyraft invite'")
    })
}

/// Requests the group's keys for a new token from the other members.
pub async fn recover(config: &Config, storage: Storage) -> Result<CreatedMember> {
    let member = config.member_config()?;
    let report =
        member::rejoin_with_new_token(&member, storage.log, storage.store).await.map_err(start_error)?;
    Ok(CreatedMember {
        group: report.group,
        member: report.member,
        recoverable: true,
        needs_ceremony: report.needs_ceremony,
        dependencies: Some(report.dependencies),
    })
}

/// Reads the data directory of a member whose group has lost all of its tokens, and checks that the recovery
/// key can decrypt it.
pub async fn examine_restore(
    config: &Config,
    key: RecoveryKey,
    discard_others: bool,
    storage: Storage,
) -> Result<RecoveryPlan> {
    let member = config.member_config()?;
    let restore =
        RecoveryPlan::examine_restore(&member, key, discard_others, storage.log, storage.store).await;
    restore.map_err(start_error)
}

/// Checks the token of a member that is not running.
pub async fn check(config: &Config) -> Result<Findings> {
    Ok(member::check(&config.member_config()?).await)
}

/// The same before a start, which uses the open token.
pub async fn examine(config: &Config) -> Result<member::Examination> {
    Ok(member::examine(&config.member_config()?, &member::StoredCertificates::default()).await)
}

/// Sets the token's PIN to the configured one, unless the token accepts that.
pub async fn unlock_token(config: &Config, so_pin: &str) -> Result<()> {
    member::unlock_token(&config.member_config()?, Pin::new(so_pin.to_string())).await.map_err(|error| {
        let is_so_pin = matches!(
            error,
            StartError::Token(TokenError::WrongPin | TokenError::PinLocked) | StartError::PinRefusedBefore(_)
        );
        let help = if is_so_pin { "this concerns the PIN of the token's security officer" } else { "" };
        CommandError { help: help.into(), ..start_error(error) }
    })
}

/// Tests whether this process can use the token of a member that may be running.
pub async fn try_token(config: &Config) -> Result<()> {
    member::try_token(&config.member_config()?).await.map_err(start_error)
}

/// Decrypts the secrets of a member with `token.pin_key`. A device that is away is waited for like a token.
pub fn unseal_to_serve(config: &Config) -> Result<()> {
    if !config.domain_secret.is_sealed() {
        return Ok(());
    }
    config.read_token_pin().map(drop).map_err(|error| match error.exit {
        Exit::TryAgain => CommandError { help: error.help, ..wait_for_token(&error.message) },
        _ => error,
    })
}

/// Says that the member waits for its token, and returns the error that makes the supervisor try again.
pub fn wait_for_token(reason: &str) -> CommandError {
    tracing::warn!(code = Event::WaitingForToken.code(), "the member waits for its token: {reason}");
    CommandError::new(
        Exit::Again,
        format!("the member waits for its token: {reason}"),
        "the member starts when the token answers. If the token is lost, stop the member and run 'keyraft recover'",
    )
}

/// The same for an address to listen on, which a VPN or DHCP may bring up after the start.
pub fn wait_for_address(reason: &str) -> CommandError {
    tracing::warn!(code = Event::WaitingForAddress.code(), "the member waits for its address: {reason}");
    let what = format!("the member waits for its address: {reason}");
    CommandError::new(Exit::Again, what, "the member starts when the machine has the address")
}

/// Checks the disk, the store and the token of a member that is not running.
pub async fn check_stopped(config: &Config) -> Result<Findings> {
    let member = config.member_config()?;
    let Ok(identity) = data_dir::load(&config.member.dir) else {
        return Ok(member::check(&member).await);
    };
    let mut certificates = member::StoredCertificates::default();
    // The store stays open during the checks, so that no other process opens the token.
    let (store_error, open_store) = match open_storage_when_unlocked(config).await {
        Err(error) if error.is_full() => {
            // Opening a token may write to the disk, which must not be interrupted by a full disk.
            let notes = vec![
                "the token was not checked, because this requires free space on the disk too".to_string(),
            ];
            return Ok(Findings { errors: vec![error.to_string()], notes });
        }
        Err(error) => (Some(member_storage_error(config, &identity, error).to_string()), None),
        Ok(Storage { log, store, .. }) => {
            let result = member::check_store(&member, log.clone(), store.clone()).await;
            (
                result.map(|stored| certificates = stored).err().map(|error| error.to_string()),
                Some((log, store)),
            )
        }
    };
    let mut findings = member::check_with_certificates(&member, &certificates).await;
    // If the store is in use, the member is running and uses its own ports.
    if open_store.is_some() {
        let metrics = config.metrics.map(|address| check_address_free(config, "member.metrics", address));
        let ports = [Some(check_address_free(config, "member.listen", config.member.listen)), metrics];
        let conflicts = ports.into_iter().flatten().filter_map(Result::err);
        findings
            .errors
            .extend(conflicts.map(|problem| format!("{}. Solution: {}", problem.message, problem.help)));
    }
    drop(open_store);
    findings.errors.extend(config.read_formation().err().map(|problem| problem.message));
    findings.errors.extend(member::private_key_finding(&secret_files::recovery_key_beside(&config.path)));
    findings.errors.splice(0..0, store_error);
    Ok(findings)
}

/// The store of a member that is not running, as the survivor of a lost majority.
pub async fn examine_survivor(config: &Config) -> Result<RecoveryPlan> {
    let storage = open_member_storage(config).await?;
    RecoveryPlan::examine(&config.member_config()?, storage.log, storage.store).await.map_err(start_error)
}

/// Starts a new cluster epoch with the survivor.
pub async fn force_new_cluster(survivor: RecoveryPlan, config: &Config) -> Result<RecoveryCheck> {
    survivor.force_new_cluster(&config.member_config()?).await.map_err(start_error)
}

/// A member that runs in this process.
pub struct RunningMember(Engine);

impl RunningMember {
    /// Starts the configured member with its store.
    ///
    /// If its token is missing or fails, the exit code asks for another start.
    pub async fn start(
        config: &Config,
        storage: Storage,
        formation: Option<keyraft_engine::formation::Formation>,
        token: Option<token::Token>,
        again: bool,
    ) -> Result<Self> {
        let member = config.member_config()?;
        let files = Some(secret_files::beside(&config.path));
        let started =
            Engine::start_after_check(member, formation, token, files, storage.log, storage.store).await;
        started.map(Self).map_err(|error| match error {
            // The library has worked before.
            StartError::Token(TokenError::Module { .. }) if again => wait_for_token(&error.to_string()),
            _ if error.is_token_unavailable() => wait_for_token(&error.to_string()),
            _ if error.is_address_missing() => wait_for_address(&error.to_string()),
            StartError::Consensus(ConsensusError::Gap { .. }) => {
                CommandError { help: group_size::damage_advice(&config.member.dir), ..start_error(error) }
            }
            _ => start_error(error),
        })
    }

    /// Its id.
    pub fn member(&self) -> MemberId {
        self.0.member()
    }

    /// Its status and metrics.
    pub fn monitor(&self) -> Monitor {
        self.0.monitor()
    }

    /// Resolves with the reason when the member cannot continue.
    pub async fn failed(&self, probe: &member::TokenProbe) -> FatalError {
        self.0.failed_with_probe(probe).await
    }

    /// Shuts the member down.
    pub async fn stop(self) {
        self.0.stop().await;
    }
}

/// Opens the store of an existing member, which locks its data directory and its token for other processes.
/// Waits up to [`limits::DATA_DIR_LOCK_WAIT`] for a process that is ending.
pub async fn open_member_storage(config: &Config) -> Result<Storage> {
    let identity = data_dir::load(&config.member.dir).map_err(data_dir_error)?;
    open_storage_when_unlocked(config).await.map_err(|error| member_storage_error(config, &identity, error))
}

/// The same for a member that will serve. Waits as long as the disk is too full, and logs this, because its
/// supervisor or systemd would only restart it again and again. If it was running before (`again`), it also
/// waits as long as another process uses the directory, such as `keyraft check` with a slow token.
pub async fn open_storage_to_serve(config: &Config, again: bool) -> Result<Storage> {
    let identity = data_dir::load(&config.member.dir).map_err(data_dir_error)?;
    let mut was_logged = false;
    loop {
        match open_storage_when_unlocked(config).await {
            Err(StorageError::InUse { .. }) if again || was_logged => {}
            Err(error) if error.is_full() => {
                if !was_logged {
                    tracing::error!(
                        code = Event::DiskFull.code(),
                        "the member waits until there is free space: {error}"
                    );
                    was_logged = true;
                }
                // systemd stops a unit that takes too long to start, unless its timeout is extended.
                let extension = limits::DISK_FULL_START_EXTENSION;
                let notification = format!(
                    "EXTEND_TIMEOUT_USEC={}\nSTATUS=waits for free space: {error}",
                    extension.as_micros()
                );
                process::notify_systemd(&notification);
                tokio::time::sleep(limits::DISK_SPACE_CHECK_INTERVAL).await;
            }
            result => return result.map_err(|error| member_storage_error(config, &identity, error)),
        }
    }
}

async fn open_storage_when_unlocked(config: &Config) -> Result<Storage, StorageError> {
    let deadline = Clock.now() + limits::DATA_DIR_LOCK_WAIT;
    loop {
        match Storage::open(&config.member.dir) {
            Err(StorageError::InUse { .. }) if Clock.now() < deadline => {
                tokio::time::sleep(limits::RECONNECT_MIN).await
            }
            result => return result,
        }
    }
}

/// Adds the command with which the repair of a damaged store begins.
fn member_storage_error(config: &Config, identity: &data_dir::Identity, error: StorageError) -> CommandError {
    if !matches!(error, StorageError::Damaged { .. }) {
        return storage_error(error);
    }
    let member = identity.member;
    let help = match group_size::load(&config.member.dir) {
        Some(1) => "run 'keyraft backup restore FILE --recovery-key KEY'".into(),
        Some(2) => "run 'keyraft force-quorum' on the other member".into(),
        // The group's first member has no record of later ones.
        None if identity.roster.0.len() < 2 => format!("this member is {member}"),
        Some(_) | None => format!("this member is {member}: 'keyraft member remove {member}'"),
    };
    CommandError { help, ..storage_error(error) }
}
