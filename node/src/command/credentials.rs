//! Writes the folder of a new application or operator. The private key is created here and never sent.
//!
//! The key is stored before the group is asked, and gets its final name last. So a command that timed out or was
//! interrupted can be repeated: it finds the pending key, and the group accepts the same name with the same key.

use crate::encoding::to_pem;
use crate::exit::{CommandError, Exit, Result};
use keyraft::operations::client_folder::certificate_files;
use keyraft::operations::files::{NewFile, io_error, prepare_folder};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_core::bounded_read;
use keyraft_core::limits::CREDENTIALS_FILE_MAX_BYTES;
use keyraft_core::staged_file::{StagedFile, sync_directory_of};
use keyraft_engine::transport::pki::{self, PkiError};
use keyraft_protocol::{ApiError, RetryAdvice, typed};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// A key that waits for its certificate.
pub(crate) struct NewCredentials {
    folder: PathBuf,
    pending: PathBuf,
    /// The file that says how the group is reached.
    config_name: &'static str,
    key: Zeroizing<Vec<u8>>,
    /// True if an earlier command created the key, so that the group may know it.
    is_resumed: bool,
}

impl NewCredentials {
    /// Stores a new key for `owner`, or reads the one that an earlier command left.
    pub fn begin(folder: &Path, owner: &str, config_name: &'static str) -> Result<Self> {
        Self::begin_with(folder, owner, config_name, &[], || pki::new_tls_key().map_err(pki_error))
    }

    /// The same with `more` files, and a key (PKCS#8 DER) of any type.
    pub fn begin_with(
        folder: &Path,
        owner: &str,
        config_name: &'static str,
        more: &[&str],
        generate: impl FnOnce() -> Result<Zeroizing<Vec<u8>>>,
    ) -> Result<Self> {
        let pending = pending_key(folder, owner);
        let is_resumed = pending.exists();
        let key = if is_resumed {
            prepare_folder(folder, &[KEY])?;
            read_key(&pending)?
        } else {
            prepare_folder(folder, &[&[KEY, CERTIFICATE, AUTHORITY, config_name][..], more].concat())?;
            let key = generate()?;
            let pem = Zeroizing::new(to_pem("PRIVATE KEY", &key));
            StagedFile::new(&pending, 0o600)
                .and_then(|file| file.with(pem.as_bytes())?.create())
                .map_err(|e| io_error("writing", &pending, &e))?;
            key
        };
        Ok(Self { folder: folder.into(), pending, config_name, key, is_resumed })
    }

    /// The key (PKCS#8 DER).
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    pub fn signing_request(&self) -> Result<Vec<u8>> {
        pki::signing_request(&self.key).map_err(pki_error)
    }

    /// Completes the folder with the group's answer.
    pub fn finish(
        self,
        answer: Result<typed::Certified, ApiError>,
        config: &str,
        kmip_authorities: &[Vec<u8>],
    ) -> Result<()> {
        let certified = answer.map_err(|failure| self.fail(failure))?;
        let [certificate, authority] = certificate_files(&certified, kmip_authorities);
        let config = NewFile::public(self.config_name, config.into());
        self.complete(&[certificate, authority, config])
    }

    /// The error of the command. The key stays if the group may know it, or if it waits for approval.
    pub fn fail(&self, failure: ApiError) -> CommandError {
        if failure.retry_advice() != RetryAdvice::Fail || failure.may_have_happened() {
            let help =
                "the change may still happen. Run the same command again: it continues with the same key"
                    .into();
            return CommandError { help, ..failure.into() };
        }
        if !self.is_resumed
            && failure.approval.is_none()
            && let Err(error) = fs::remove_file(&self.pending)
        {
            return io_error("deleting", &self.pending, &error).into();
        }
        failure.into()
    }

    /// Writes the other files, and gives the key its name.
    pub fn complete(self, files: &[NewFile]) -> Result<()> {
        files.iter().try_for_each(|file| file.write(&self.folder))?;
        fs::rename(&self.pending, self.folder.join(KEY))
            .and_then(|()| sync_directory_of(&self.pending))
            .map_err(|e| io_error("renaming", &self.pending, &e).into())
    }
}

/// Where the key of `owner` lies until its folder is complete.
pub(crate) fn pending_key(folder: &Path, owner: &str) -> PathBuf {
    folder.join(format!("{owner}.pending-key.pem"))
}

/// A key that another user has placed there, or can read, must not get a certificate.
fn read_key(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let read = |file: File| Ok((bounded_read::opened(&file, CREDENTIALS_FILE_MAX_BYTES)?, file.metadata()?));
    let (pem, metadata) = File::open(path).and_then(read).map_err(|e| io_error("reading", path, &e))?;
    let is_private = metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & 0o077 == 0;
    let help = "delete it, or use another directory for --out";
    if !is_private {
        let what = format!("{} is not a key that only this user can read", path.display());
        return Err(CommandError::usage(what, help));
    }
    keyraft_core::text::pem_content(&pem, "PRIVATE KEY")
        .map_err(|why| CommandError::usage(format!("{} is not a key: {why}", path.display()), help))
}

fn pki_error(error: PkiError) -> CommandError {
    CommandError::new(Exit::Unexpected, error, "try again")
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{ClusterEpoch, LogIndex};
    use keyraft_protocol::{FailureKind, Topology, TopologyVersion};
    use std::os::unix::fs::PermissionsExt;

    fn begin(folder: &Path) -> Result<NewCredentials> {
        NewCredentials::begin(folder, "client-web", "client.toml")
    }

    fn fail(folder: &Path, kind: FailureKind) -> Zeroizing<Vec<u8>> {
        let new = begin(folder).expect("begins");
        let key = new.key.clone();
        new.finish(Err(ApiError::new(kind, "no")), "", &[]).expect_err("fails");
        key
    }

    #[test]
    fn command_is_repeated_with_the_same_key_after_a_timeout() {
        let folder = tempfile::tempdir().expect("creates a directory");
        let folder = folder.path();
        let key = fail(folder, FailureKind::Deadline);
        assert_eq!(fail(folder, FailureKind::Refused), key);
        fs::write(folder.join(CERTIFICATE), "half written").expect("writes");
        let topology = Box::new(Topology {
            version: TopologyVersion { epoch: ClusterEpoch(1), index: LogIndex(1), period: 1 },
            members: Vec::new(),
            host_config: None,
            authority: vec![2],
            is_authority_exposed: false,
            certificate: None,
        });
        let answer = (vec![1], topology);
        begin(folder).expect("resumes").finish(Ok(answer), "", &[]).expect("completes");
        assert_eq!(read_key(&folder.join(KEY)), Ok(key));
        assert_eq!(fs::read_dir(folder).expect("lists").count(), 4);
        assert!(begin(folder).is_err_and(|error| error.message.contains(KEY)), "a key is never overwritten");
    }

    #[test]
    fn refused_command_leaves_no_key() {
        let folder = tempfile::tempdir().expect("creates a directory");
        fail(folder.path(), FailureKind::Refused);
        assert_eq!(fs::read_dir(folder.path()).expect("lists").count(), 0);
    }

    #[test]
    fn pending_key_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().expect("creates a directory");
        let pending = begin(folder.path()).expect("begins").pending;
        fs::set_permissions(pending, fs::Permissions::from_mode(0o644)).expect("changes the mode");
        assert!(begin(folder.path()).is_err_and(|error| error.message.contains("only this user")));
    }
}
