//! The store of the configured member. Opening it also keeps every other process from the member's token.

pub(crate) mod errors; // the exit codes of the engine's errors

pub use crate::member_client::SocketClient;

use crate::config::{Config, secrets};
use crate::exit::{CommandError, Exit, Result};
use crate::process;
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::{group_size, limits};
use keyraft_engine::member::{self, Findings, data_dir};
use keyraft_storage::{Storage, StorageError};
use std::io::ErrorKind;
use std::net::SocketAddr;

/// Opens the store of an existing member, which locks its data directory and its token for other processes.
/// Waits up to [`limits::DATA_DIR_LOCK_WAIT`] for a process that is ending.
pub async fn open_member_storage(config: &Config) -> Result<Storage> {
    let identity = data_dir::load(&config.member.dir)?;
    open_storage_when_unlocked(config).await.map_err(|error| member_storage_error(config, &identity, error))
}

/// The same for a member that will serve. Waits as long as the disk is too full, and logs this, because its
/// supervisor or systemd would only restart it again and again. If it was running before (`again`), it also
/// waits as long as another process uses the directory, such as `keyraft check` with a slow token.
pub async fn open_storage_to_serve(config: &Config, again: bool) -> Result<Storage> {
    let identity = data_dir::load(&config.member.dir)?;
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
        return error.into();
    }
    let member = identity.member;
    let help = match group_size::load(&config.member.dir) {
        Some(1) => "run 'keyraft backup restore FILE --recovery-key KEY'".into(),
        Some(2) => "run 'keyraft force-quorum' on the other member".into(),
        // The group's first member has no record of later ones.
        None if identity.roster.0.len() < 2 => format!("this member is {member}"),
        Some(_) | None => format!("this member is {member}: 'keyraft member remove {member}'"),
    };
    CommandError { help, ..error.into() }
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
    findings.errors.extend(member::private_key_finding(&secrets::recovery_key_beside(&config.path)));
    findings.errors.splice(0..0, store_error);
    Ok(findings)
}

/// Checks the port that `serve` will use, to report a conflict early. `serve` may have the permission for a
/// low port that this command lacks.
pub(crate) fn check_address_free(config: &Config, key: &str, address: SocketAddr) -> Result<()> {
    match std::net::TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => {
            let what = format!("{}: {key} = \"{address}\": {error}", config.path.display());
            let remedy = match keyraft_engine::transport::is_address_missing(&error) {
                true => {
                    format!("this machine does not have the address: bring its interface up, or change {key}")
                }
                false => format!("stop the process that uses the address, or change {key}"),
            };
            Err(CommandError::new(Exit::Config, what, remedy))
        }
    }
}
