//! The credentials of a client that was just added.

use super::client_folder::{CONFIG, FolderContents, certificate_files};
use super::files::{NewFile, prepare_folder};
use crate::calls::Requests;
use crate::error::file_error;
use crate::{ConnectOptions, Credentials, Error};
use keyraft_client::domain::{
    self, CertificateUse, Certification, GrantScope, KeyDefaults, LoginMethod, Name,
};
use keyraft_client::limits;
use keyraft_client::operator_folder::KEY;
use keyraft_client::protocol::{
    ApiError, CertificateSource, Enrollment, EnrollmentPurpose, FailureKind, PartitionRow, typed,
};
use keyraft_client::text::to_pem;
use keyraft_engine::transport::pki::{self, PkiError};
use std::fmt;
use std::path::Path;

/// The private key and the certificate of an application, from [`Admin::add_client`](crate::Admin::add_client). The group
/// has no copy of the key, so keep it, and keep it secret.
///
/// ```
/// # doc_group::blocking(|group| {
/// let web = group.admin().add_client("web", "default", keyraft::ClientRole::User)?;
/// let names: Vec<&str> = web.files().map(|(name, _)| name).collect();
/// assert_eq!(names, ["certificate.pem", "authority.pem", "client.toml", "key.pem"]);
///
/// web.write_folder("web")?;
/// assert!(std::fs::read_to_string("web/client.toml")?.contains("key.pem"));
/// # Ok(()) });
/// ```
#[derive(Clone)]
pub struct NewClient {
    credentials: Credentials,
    members: Vec<String>,
    /// The key is the last, so a folder that has it is complete.
    files: [NewFile; 4],
}

/// Without the key.
impl fmt::Debug for NewClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewClient").field("members", &self.members).finish_non_exhaustive()
    }
}

impl NewClient {
    /// Creates a key, and has the group sign and list it.
    pub(crate) async fn certify(
        group: Requests<'_>,
        name: &Name,
        partitions: &[PartitionRow],
        purpose: &Certification,
        scope: Option<GrantScope>,
    ) -> Result<Self, Error> {
        let contents = FolderContents::read(group, partitions).await?;
        let no_key = |error: PkiError| Error::Unavailable(format!("no key for the client '{name}': {error}"));
        let key = pki::new_tls_key().map_err(no_key)?;
        let certified = match (purpose.clone(), scope) {
            // Only an enrollment can carry a scope.
            (Certification::AddClient { partition, role, host_config }, scope @ Some(_)) => {
                let (partition, login, keys) = (Some(partition), LoginMethod::Pin, KeyDefaults::Protected);
                let days = (limits::CERTIFICATE_LIFE.as_secs() / (24 * 60 * 60)) as u16;
                let public_key = pki::public_key(&key).map_err(no_key)?;
                let enrollment = Enrollment {
                    name: name.clone(),
                    purpose: EnrollmentPurpose::Add(domain::NewClient {
                        partition,
                        role,
                        host_config,
                        login,
                        keys,
                        scope,
                    }),
                    source: CertificateSource::Issue { public_key, subject: None, days },
                    used_by: CertificateUse::Module,
                };
                group.objects()?.enroll(&enrollment).await
            }
            _ => group.objects()?.certify(name, &pki::signing_request(&key).map_err(no_key)?, purpose).await,
        };
        // No repetition would have the same key.
        if let Err(ApiError { approval: Some(id), .. }) = certified {
            group.request(typed::cancel_approval(id)).await?;
            let text = format!(
                "a key for the client '{name}' needs approval: use 'keyraft client add', which can wait for that"
            );
            return Err(ApiError::new(FailureKind::Refused, text).into());
        }
        let certified = certified?;
        let [certificate, authority] = certificate_files(&certified, &contents.kmip_authorities);
        let key = NewFile::secret(KEY, to_pem("PRIVATE KEY", &key).into_bytes());
        let credentials = Credentials::from_pem(&certificate.content, &key.content, &authority.content)
            .map_err(|why| {
                Error::Undecided(format!("the group lists a new key of the client '{name}', but {why}"))
            })?;
        let files = [certificate, authority, NewFile::public(CONFIG, contents.config()), key];
        Ok(Self { credentials, members: contents.members, files })
    }

    /// The options with which it connects to all members. They still need a [PIN](ConnectOptions::pin).
    pub fn connect_options(&self) -> ConnectOptions {
        let add = |options: ConnectOptions, address| options.remote_member(address, &self.credentials);
        self.members.iter().fold(ConnectOptions::new(), add)
    }

    /// Its key and certificate, for other addresses than those that the members advertise.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The names and contents of the files of its folder, for example for a store of secrets. `key.pem` is secret.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.files.iter().map(|file| (file.name, file.content.as_slice()))
    }

    /// Writes the folder that `keyraft client add` writes, and waits until it is on disk. The PKCS#11 module and
    /// [`ConnectOptions::from_file`] read its `client.toml`. A missing folder is created with mode 700.
    ///
    /// # Errors
    /// [`Error::Io`] if the folder has one of the files already, or cannot be written. Another folder can be tried.
    pub fn write_folder(&self, folder: impl AsRef<Path>) -> Result<(), Error> {
        let folder = folder.as_ref();
        prepare_folder(folder, &self.files.each_ref().map(|file| file.name)).map_err(file_error)?;
        self.files.iter().try_for_each(|file| file.write(folder)).map_err(file_error)
    }
}
