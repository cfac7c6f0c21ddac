//! Options of `client add` and `client renew`.

use super::partitions::parse_role;
use clap::Args;
use keyraft_core::domain::{ApplicationName, ClientRole, KeyAlgorithm, KeyDefaults, Name};
use keyraft_engine::transport::client_certificate::{KEY_TYPES, is_accepted_type};
use std::path::PathBuf;

/// Options of `client add`.
#[derive(Debug, Args)]
pub struct ClientAdd {
    /// Name of the application: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: ApplicationName,
    /// Directory for the new files key.pem, certificate.pem, authority.pem and, for the module, client.toml. With
    /// --kmip or --certificate by default ./NAME
    #[arg(long, value_name = "DIR", required_unless_present_any = ["kmip", "certificate"])]
    pub out: Option<PathBuf>,
    /// For a KMIP client: a new partition NAME, login by certificate, readable keys, and a certificate for ten years
    #[arg(long, conflicts_with = "host_config")]
    pub kmip: bool,
    /// Bind the application to this host configuration
    #[arg(long, value_name = "NAME")]
    pub host_config: Option<Name>,
    /// Give it this existing partition only. Without this and --kmip, it is an officer of 'default'
    #[arg(long, value_name = "NAME")]
    pub partition: Option<Name>,
    /// Its role in that partition. By default user, with --kmip officer
    #[arg(long, value_name = "user|officer", requires = "partition", value_parser = parse_role)]
    pub role: Option<ClientRole>,
    /// Whether it can fetch the keys that it creates by KMIP. By default protected, with --kmip readable
    #[arg(long, value_name = "readable|protected", value_parser = parse_keys)]
    pub keys: Option<KeyDefaults>,
    /// Give an existing application a new key. Its old folder stops working, and everything else stays
    #[arg(long, conflicts_with_all = ["host_config", "partition", "role", "keys"])]
    pub replace: bool,
    /// Its certificate.
    #[command(flatten)]
    pub options: CertificateOptions,
}

/// Where the key and the certificate of a client come from.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(group = clap::ArgGroup::new("encrypted").args(["pkcs12", "certificate", "csr"]))]
pub struct CertificateOptions {
    /// Sign this certificate request, with its subject, instead of creating a key
    #[arg(long, value_name = "FILE", conflicts_with = "key_type")]
    pub csr: Option<PathBuf>,
    /// Accept this certificate, from any issuer, at the KMIP port. The file may have its chain
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_type", "days"])]
    pub certificate: Option<PathBuf>,
    /// Type of the new key, such as rsa:2048. By default that of its present key, or ec:p256
    #[arg(long, value_name = "TYPE", value_parser = parse_key_type)]
    pub key_type: Option<KeyAlgorithm>,
    /// Lifetime of the certificate. 'status' warns 30 days before it ends
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub days: Option<u16>,
    /// Also write key and certificates to client.p12. Unless you give a password, a new one is written to
    /// client.p12.password
    #[arg(long)]
    pub pkcs12: bool,
    /// File with the password for --pkcs12, or of an encrypted input. Otherwise KEYRAFT_KEY_PASSWORD
    #[arg(long, value_name = "FILE", requires = "encrypted")]
    pub password_file: Option<PathBuf>,
}

pub(super) fn parse_keys(text: &str) -> Result<KeyDefaults, &'static str> {
    let all = [KeyDefaults::Readable, KeyDefaults::Protected];
    all.into_iter().find(|keys| keys.to_string() == text).ok_or("expected readable or protected")
}

pub(super) fn parse_overlap(text: &str) -> Result<u32, &'static str> {
    // Beside --days, a number without a unit would be taken for days.
    let seconds = keyraft_core::duration::parse(text).ok().and_then(|time| time.as_secs().try_into().ok());
    seconds.ok_or("use a number with a unit, such as 0s, 12h or 30d")
}

fn parse_key_type(text: &str) -> Result<KeyAlgorithm, String> {
    text.parse().ok().filter(|key_type| is_accepted_type(*key_type)).ok_or_else(|| format!("use {KEY_TYPES}"))
}
