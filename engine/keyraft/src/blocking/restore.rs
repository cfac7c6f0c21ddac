//! Opens a backup with the private recovery key.

use crate::{BackupSummary, Error};
use keyraft_client::text::pem_content;
use keyraft_engine::member::VerifiedBackup;
use keyraft_token::RecoveryKey;
use std::fs::File;
use std::path::Path;

/// Checks that a backup is complete, and that the private recovery key decrypts each of its objects. This needs no member
/// and changes nothing.
///
/// The key is unencrypted, in PEM or DER. For one that is encrypted, split into shares or kept in a token, use
/// `keyraft backup verify`. This needs the feature `member` or `hsm-member`.
///
/// # Errors
/// [`Error::Io`] if the file cannot be opened. [`Error::Refused`] if it is damaged or incomplete, or the key is another one.
pub fn verify_backup(path: impl AsRef<Path>, recovery_key: &[u8]) -> Result<BackupSummary, Error> {
    Ok(BackupSummary::new(&open_backup(path.as_ref(), recovery_key)?.summary()))
}

pub(crate) fn open_backup(path: &Path, recovery_key: &[u8]) -> Result<VerifiedBackup, Error> {
    let refuse = |why: String| Error::Refused(format!("the private recovery key cannot be read: {why}"));
    let key = RecoveryKey::from_der(recovery_key).or_else(|_| {
        let der = pem_content(recovery_key, "PRIVATE KEY").map_err(|error| refuse(error.to_string()))?;
        RecoveryKey::from_der(&der).map_err(|error| refuse(error.to_string()))
    })?;
    let file = File::open(path).map_err(|error| Error::Io(format!("reading {}: {error}", path.display())))?;
    VerifiedBackup::open(file, key).map_err(|error| Error::Refused(format!("{}: {error}", path.display())))
}
