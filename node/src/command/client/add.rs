//! `client add`.

use super::enrollment::{CertificateOptions, Folder};
use crate::cli::global::default_partition;
use crate::command::credentials::NewCredentials;
use crate::command::prelude::*;
use keyraft::operations::client_folder::{CONFIG, FolderContents};
use keyraft_core::domain::{ApplicationName, Certification, ClientRole, KeyDefaults, LoginMethod, NewClient};
use keyraft_protocol::EnrollmentPurpose;

/// Options of `client add`.
#[derive(Debug, Args)]
pub struct ClientAdd {
    /// Name of the application: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: ApplicationName,
    /// Directory for the new files key.pem, certificate.pem, authority.pem and, for the PKCS#11 module, client.toml.
    /// With --kmip or --certificate, the default is ./NAME
    #[arg(long, value_name = "DIR", required_unless_present_any = ["kmip", "certificate"])]
    pub out: Option<PathBuf>,
    /// Use the defaults for a KMIP client: a new partition NAME, login by certificate, readable keys, and a
    /// certificate for ten years
    #[arg(long, conflicts_with = "host_config")]
    pub kmip: bool,
    /// Bind the application to this host configuration
    #[arg(long, value_name = "NAME")]
    pub host_config: Option<Name>,
    /// Give the client access to this existing partition only. With neither --partition nor --kmip, the client is an
    /// officer of the partition 'default'
    #[arg(long, value_name = "NAME")]
    pub partition: Option<Name>,
    /// The client's role in the partition of --partition. By default user, or officer with --kmip
    #[arg(long, value_name = "user|officer", requires = "partition", value_parser = values::parse_role)]
    pub role: Option<ClientRole>,
    /// Whether the client can fetch the values of the keys that it creates by KMIP. By default protected, or readable
    /// with --kmip
    #[arg(long, value_name = "readable|protected", value_parser = values::parse_keys)]
    pub keys: Option<KeyDefaults>,
    /// Give an existing application a new TLS key. Its old folder stops working. Its roles, settings and objects stay
    #[arg(long, conflicts_with_all = ["host_config", "partition", "role", "keys"])]
    pub replace: bool,
    #[command(flatten)]
    pub options: CertificateOptions,
}

fn purpose_of(add: &ClientAdd) -> EnrollmentPurpose {
    if add.replace {
        return EnrollmentPurpose::Renew { overlap_seconds: 0 };
    }
    let (partition, login, keys) = if add.kmip {
        (None, LoginMethod::Certificate, KeyDefaults::Readable)
    } else {
        (Some(default_partition()), LoginMethod::Pin, KeyDefaults::Protected)
    };
    let role = if add.kmip || add.partition.is_none() { ClientRole::Officer } else { ClientRole::User };
    EnrollmentPurpose::Add(NewClient {
        partition: add.partition.clone().or(partition),
        role: add.role.unwrap_or(role),
        host_config: add.host_config.clone(),
        login,
        keys: add.keys.unwrap_or(keys),
    })
}

pub(crate) async fn add_or_replace(client: Requests<'_>, add: &ClientAdd) -> Result<CommandOutput> {
    let ClientAdd { name, options, .. } = add;
    let out = &add.out.clone().unwrap_or_else(|| name.to_string().into());
    let is_plain = !add.kmip && add.keys.is_none() && *options == CertificateOptions::default();
    Folder { name, out, is_for_kmip: add.kmip, is_plain, options }.enroll(client, purpose_of(add)).await
}

/// `client add` for an officer of `default`.
pub(crate) async fn add_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput> {
    let add = ClientAdd {
        name: name.clone(),
        out: Some(out.into()),
        kmip: false,
        host_config,
        partition: None,
        role: None,
        keys: None,
        replace: false,
        options: CertificateOptions::default(),
    };
    add_or_replace(client, &add).await
}

/// A new folder for a client of a restored group. Its old keys have to stay valid without an end, which an enrollment
/// cannot ask for.
pub(crate) async fn certify_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    purpose: &Certification,
) -> Result<CommandOutput> {
    let objects = client.objects()?;
    let contents = FolderContents::read(client, &client.partitions_of(name).await?).await?;
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    let answer = objects.certify(name, &new.signing_request()?, purpose).await;
    new.finish(answer, &contents.config(), &contents.kmip_authorities)?;
    Ok(CommandOutput::done(format!("the client {name} has the new folder {}", out.display())))
}
