//! `client add`.

use super::enrollment::{CertificateOptions, Folder};
use crate::cli::global::default_partition;
use crate::command::credentials::NewCredentials;
use crate::command::partition::find_partition;
use crate::command::prelude::*;
use keyraft::operations::client_folder::{CONFIG, FolderContents};
use keyraft::operations::clients::{is_kmip_client, partitions_of};
use keyraft::operations::partitions::token_uri;
use keyraft_client::operator_folder::KEY;
use keyraft_core::domain::{ApplicationName, Certification, ClientRole, KeyDefaults, LoginMethod, NewClient};
use keyraft_protocol::{EnrollmentPurpose, PartitionRow};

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
    /// Its certificate.
    #[command(flatten)]
    pub options: CertificateOptions,
}

/// What `client add` asks for.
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

/// Without the options of feature level 6, this sends the requests that older groups know.
pub(crate) async fn add_or_replace(client: Requests<'_>, all: &ClientAdd) -> Result<CommandOutput> {
    let ClientAdd { name, options, .. } = all;
    let (out, host_config) =
        (&all.out.clone().unwrap_or_else(|| name.to_string().into()), all.host_config.clone());
    let has_options = all.kmip || all.keys.is_some() || *options != CertificateOptions::default();
    if has_options || all.replace && is_kmip_client(&client, name).await? {
        Folder { name, out, is_for_kmip: all.kmip, options }.enroll(client, purpose_of(all)).await
    } else if all.replace {
        certify_client(client, name, out, &Certification::ReplaceClient { keep_old: false }).await
    } else if let Some(partition) = all.partition.clone() {
        let role = all.role.unwrap_or(ClientRole::User);
        certify_client(client, name, out, &Certification::AddClient { partition, role, host_config }).await
    } else {
        add_client(client, name, out, host_config).await
    }
}

/// `client add` for an officer of `default`, which works at every feature level.
pub(crate) async fn add_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput> {
    let add = async |request| client.request(typed::add_client(name.clone(), request, host_config)).await;
    write_folder(client, name, out, "was added", &[], add).await
}

/// `client add` with `--partition` or `--replace`.
pub(crate) async fn certify_client(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    purpose: &Certification,
) -> Result<CommandOutput> {
    let (done, partitions) = if let Certification::AddClient { partition, role, .. } = purpose {
        (
            format!("was added as {role} of the partition {partition}"),
            vec![find_partition(client, partition).await?],
        )
    } else {
        ("has a new key in place of its old one".into(), partitions_of(&client, name).await?)
    };
    let (objects, tokens) = (client.objects()?, partitions.iter().map(token_uri).collect::<Vec<_>>());
    let certify = async |request: Vec<u8>| objects.certify(name, &request, purpose).await;
    let mut output = write_folder(client, name, out, &done, &partitions, certify).await?;
    output.text.extend(tokens.iter().map(|uri| format!("\nIt finds a key as {uri};object=LABEL")));
    Ok(output.with(Tokens { uris: tokens }))
}

async fn write_folder(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    done: &str,
    partitions: &[PartitionRow],
    certify: impl AsyncFnOnce(Vec<u8>) -> Result<typed::Certified, ApiError>,
) -> Result<CommandOutput> {
    let contents = FolderContents::read(&client.objects()?, partitions).await?;
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    let answer = certify(new.signing_request()?).await;
    new.finish(answer, &contents.config(), &contents.kmip_authorities)?;
    let text = format!(
        "the client {name} {done}. Copy {} to its machine in a way that keeps {KEY} secret, and set \
         KEYRAFT_CONFIG to the path of {CONFIG} there",
        out.display()
    );
    Ok(CommandOutput::new(
        text,
        Added { client: name.clone(), folder: out.display().to_string(), members: contents.members },
    ))
}

fields! {
    struct Added { client: Name, folder: String, members: Vec<String> }
    struct Tokens { uris: Vec<String> }
}
