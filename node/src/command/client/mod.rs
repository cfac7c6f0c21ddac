//! Command line for applications and their PINs.

use super::client_certificate::{CertificateOptions, ClientAdd, parse_keys, parse_overlap};
use super::partitions::parse_role;
use super::quotas::QuotaCommand;
use clap::{Args, Subcommand, ValueEnum};
use keyraft_core::domain::{ApplicationName, ClientRole, KeyDefaults, LoginMethod, Name, Principal};
use std::path::PathBuf;
use std::time::Duration;

/// The PINs that applications use to log in to the group. Members store only hashes of them.
#[derive(Debug, Args)]
pub struct GroupPins {
    /// File (mode 600) with the user PIN of the group's virtual token
    #[arg(long, value_name = "FILE", group = "group_pin")]
    pub group_pin_file: Option<PathBuf>,
    /// Environment variable with this PIN
    #[arg(long, value_name = "NAME", group = "group_pin")]
    pub group_pin_env: Option<String>,
    /// systemd credential with this PIN
    #[arg(long, value_name = "NAME", group = "group_pin")]
    pub group_pin_credential: Option<String>,
    /// File (mode 600) with the security officer's PIN of the group's virtual token
    #[arg(long, value_name = "FILE", group = "group_so_pin")]
    pub group_so_pin_file: Option<PathBuf>,
    /// Environment variable with this PIN
    #[arg(long, value_name = "NAME", group = "group_so_pin")]
    pub group_so_pin_env: Option<String>,
    /// systemd credential with this PIN
    #[arg(long, value_name = "NAME", group = "group_so_pin")]
    pub group_so_pin_credential: Option<String>,
}

/// Commands for the group's PINs.
#[derive(Debug, Subcommand)]
pub enum PinCommand {
    /// Set a PIN. All clients are unlocked. Without --keep-old, all logins with the old PIN end
    Set(PinSet),
}

/// Options of `pin set`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("pin").required(true))]
pub struct PinSet {
    /// Role
    #[arg(long, value_enum)]
    pub role: PinRole,
    /// Partition, if not 'default'
    #[arg(long, value_name = "NAME")]
    pub partition: Option<Name>,
    /// Keep the old PIN and its logins valid for this time, such as 24h
    #[arg(long, value_name = "DURATION", value_parser = keyraft_core::duration::parse)]
    pub keep_old: Option<Duration>,
    /// File (mode 600) with the new PIN
    #[arg(long, value_name = "FILE", group = "pin")]
    pub pin_file: Option<PathBuf>,
    /// Environment variable with the new PIN
    #[arg(long, value_name = "NAME", group = "pin")]
    pub pin_env: Option<String>,
    /// systemd credential with the new PIN
    #[arg(long, value_name = "NAME", group = "pin")]
    pub pin_credential: Option<String>,
}

/// The role of a PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PinRole {
    /// The user, who works with keys
    User,
    /// The security officer, who sets the user's PIN
    So,
}

/// Commands for applications.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Print a client.toml for applications on this machine
    Config {
        /// Socket of a member on this machine (repeatable). By default that of the configured member
        #[arg(value_name = "SOCKET")]
        sockets: Vec<PathBuf>,
    },
    /// Add an application on another machine, or a KMIP client: create its key and a certificate signed by the group
    Add(ClientAdd),
    /// Give a client a new certificate. The old one works during an overlap, and the client keeps its keys and settings
    Renew {
        /// Name of the application
        name: ApplicationName,
        /// Directory for the new files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// How long its old key stays valid
        #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_overlap)]
        overlap: u32,
        /// Write only the files for KMIP from now on, as for a client that was added with --kmip
        #[arg(long)]
        kmip: bool,
        /// Its certificate.
        #[command(flatten)]
        options: CertificateOptions,
    },
    /// Give a client a role in a partition, or change that role. It keeps its other partitions
    Grant {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = super::names::client)]
        client: Principal,
        /// Name of the partition
        #[arg(long, value_name = "NAME")]
        partition: Name,
        /// A user uses keys. An officer also creates, changes and deletes them
        #[arg(long, value_name = "user|officer", value_parser = parse_role)]
        role: ClientRole,
    },
    /// End a client's role in a partition, also for its open sessions
    Revoke {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = super::names::client)]
        client: Principal,
        /// Name of the partition
        #[arg(long, value_name = "NAME")]
        partition: Name,
    },
    /// Change an application's host configuration, its login, or the defaults of its keys. Its processes need no restart
    #[command(group = clap::ArgGroup::new("binding").required(true))]
    Set {
        /// Name of the application
        name: ApplicationName,
        /// Its host configuration from now on
        #[arg(long, value_name = "NAME", group = "binding")]
        host_config: Option<Name>,
        /// Bind it to no host configuration
        #[arg(long, group = "binding")]
        no_host_config: bool,
        /// With 'certificate' it logs in as the user without a PIN. 'pin' ends these logins
        #[arg(long, value_name = "METHOD", group = "binding", value_parser = parse_login)]
        login: Option<LoginMethod>,
        /// Whether it can fetch the keys that it creates by KMIP from now on
        #[arg(long, value_name = "readable|protected", group = "binding", value_parser = parse_keys)]
        keys: Option<KeyDefaults>,
        /// Accept only its newest folder, and no longer those from before 'client renew' or 'keyraft setup --restore'
        #[arg(long, group = "binding")]
        revoke_old_keys: bool,
    },
    /// Print the current authority.pem, for applications that cannot store what they learn from the members
    Authority {
        /// Print only the CA of the KMIP port
        #[arg(long)]
        kmip: bool,
    },
    /// Limit the objects, bytes, connections and calls of clients
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// List applications with a certificate, and the grants of all clients
    List,
    /// Show a client's key, login method, host configuration, grants and quotas
    Show {
        /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
        #[arg(value_parser = super::names::client)]
        client: Principal,
    },
    /// Revoke the access of an application, and close its connections
    Remove {
        /// Name of the application
        name: ApplicationName,
    },
}

fn parse_login(text: &str) -> Result<LoginMethod, &'static str> {
    let all = [LoginMethod::Pin, LoginMethod::Certificate];
    all.into_iter().find(|method| method.to_string() == text).ok_or("expected pin or certificate")
}
