//! Creates a recovery key, and gives a group its public half.

use super::runtime::spawn_blocking;
use crate::access::files::{NewFile, prepare_folder};
use crate::calls::{Call, Requests};
use crate::error::{Error, file_error};
use crate::group::Admin;
use keyraft_client::clock::Clock;
use keyraft_client::events::Event;
use keyraft_client::key_encoding::PublicKey;
use keyraft_client::limits;
use keyraft_client::protocol::{ApiError, BackupKeys, SetRecoveryKeys, typed};
use keyraft_client::text::{pem_content, to_pem};
use keyraft_macros::interface;
use std::fmt;
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

/// Both halves of a new recovery key, in PEM.
#[derive(Clone)]
#[non_exhaustive]
pub struct RecoveryKeyPair {
    /// For [`MemberOptions::recovery_key`](crate::MemberOptions::recovery_key), or
    /// [`Admin::add_recovery_key`](crate::Admin::add_recovery_key).
    pub public: String,
    /// It restores backups, and so gives all keys and values. Keep it away from the members and from the backups.
    pub private: Zeroizing<Vec<u8>>,
}

/// Without the private key.
impl fmt::Debug for RecoveryKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecoveryKeyPair").field("public", &self.public).finish_non_exhaustive()
    }
}

impl RecoveryKeyPair {
    /// Writes `recovery.key` with mode 600, and `recovery.pem`, and waits until they are on disk. A missing folder is
    /// created with mode 700.
    ///
    /// # Errors
    /// [`Error::Io`] if the folder has one of the files already, or cannot be written.
    pub fn write_folder(&self, folder: impl AsRef<Path>) -> Result<(), Error> {
        // The public key is last, so that no group gets a key whose private half is missing.
        let files = [
            NewFile::secret("recovery.key", self.private.to_vec()),
            NewFile::public("recovery.pem", self.public.clone()),
        ];
        let folder = folder.as_ref();
        if let Some(taken) = files.iter().map(|file| folder.join(file.name)).find(|path| path.exists()) {
            let why = "exists, and may be the key of earlier backups: use another folder";
            return Err(Error::Io(format!("{} {why}", taken.display())));
        }
        prepare_folder(folder, &[]).map_err(file_error)?;
        files.iter().try_for_each(|file| file.write(folder)).map_err(file_error)
    }
}

/// Creates a recovery key (RSA-3072), as `keyraft recovery-key create` does. This needs no member.
///
/// ```
/// # doc_group::with_options(async |options| {
/// # let member = options.create_group("shop").await?;
/// let key = keyraft::create_recovery_key().await?;
/// key.write_folder("vault")?;
///
/// let admin = member.group().admin();
/// admin.add_recovery_key(key.public).await?;
/// let backup = admin.backup_to_file("keys.backup").await?;
/// assert_eq!(keyraft::verify_backup("keys.backup", std::fs::read("vault/recovery.key")?).await?, backup.summary);
/// # Ok(()) });
/// ```
///
/// # Errors
/// The operating system gives no random bytes.
pub async fn create_recovery_key() -> Result<RecoveryKeyPair, Error> {
    spawn_blocking(|| {
        let failed = || Error::Unavailable("no recovery key was generated: try again".into());
        let private = keyraft_custody::recovery_key::generate().ok_or_else(failed)?;
        let key = keyraft_token::RecoveryKey::from_der(&private).map_err(|_| failed())?;
        Ok(RecoveryKeyPair {
            public: to_pem("PUBLIC KEY", key.public()),
            private: to_pem("PRIVATE KEY", &private).into_bytes().into(),
        })
    })
    .await
}

#[interface]
impl Admin {
    /// Gives the group its first or second [recovery key](crate::create_recovery_key), and waits until that key opens new
    /// backups. It succeeds if the group has this key already, so it can be repeated.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// # Errors
    /// [`Error::Refused`] if this is no public RSA key, if the group has two other keys, or if it is locked and so needs
    /// `keyraft recovery-key add`. Or see [`Error`].
    pub async fn add_recovery_key(&self, call: &Call, public_key: &[u8]) -> Result<(), Error> {
        let (group, key) = (call.of_operator()?, parse(public_key, "Admin::add_recovery_key")?);
        let before = group.request(typed::backup_keys()).await?.recovery;
        if !before.contains(&key) {
            let after = [before.clone(), vec![key]].concat();
            group
                .request(typed::set_recovery_keys(SetRecoveryKeys { before, after, ceremony: None }))
                .await?;
        }
        // The call's own deadline ends this wait with an error.
        group.wait_for_recovery_keys(|time| async move { std::thread::sleep(time) }).await?;
        Ok(())
    }
}

#[doc(hidden)]
impl Requests<'_> {
    /// Waits until all objects are rewrapped for the group's recovery keys. None if that takes longer than the limit.
    pub async fn wait_for_recovery_keys<F: Future<Output = ()>>(
        self,
        sleep: impl Fn(Duration) -> F,
    ) -> Result<Option<BackupKeys>, ApiError> {
        let began = Clock.now();
        loop {
            let keys = self.request(typed::backup_keys()).await?;
            if keys.complete == keys.recovery {
                return Ok(Some(keys));
            }
            if Clock.now().saturating_duration_since(began) >= self.limit {
                return Ok(None);
            }
            sleep(limits::ROTATION_TASK_PAUSE).await;
        }
    }
}

/// The SubjectPublicKeyInfo in a file in PEM or DER. Refuses a key with which no backup could be restored.
pub(crate) fn parse(file: &[u8], function: &str) -> Result<Vec<u8>, Error> {
    let refuse = |why: String| {
        Error::Refused(format!(
            "{function}: {why}. Give it an RSA public key, such as that of keyraft::create_recovery_key"
        ))
    };
    let spki = match PublicKey::parse(file) {
        Some(key) => key.spki().to_vec(),
        None => pem_content(file, "PUBLIC KEY").map_err(|error| refuse(error.to_string()))?.to_vec(),
    };
    keyraft_token::check_recovery_key(&spki).map_err(|error| refuse(error.to_string()))?;
    Ok(spki)
}

pub(crate) fn missing() -> Error {
    Error::Refused(
        "a new group needs MemberOptions::recovery_key for its backups: keyraft::create_recovery_key makes one. With \
         MemberOptions::without_recovery_key, the group has no backups"
            .into(),
    )
}

pub(crate) fn warn_of_absence() {
    tracing::warn!(
        code = Event::NoRecoveryKey.code(),
        "the group was created without a recovery key, so it has no backups until you add one: if all tokens are lost, all keys are lost too"
    );
}
