//! The arguments of `setup`. Each has an environment variable, for containers.

use crate::cli::stream_path::StreamPath;
use crate::cli::values;
use crate::exit::{CommandError, Result};
use crate::recovery_key::read_public;
use clap::Args;
use clap::builder::BoolishValueParser;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub(super) const DEFAULT_DATA: &str = "/var/lib/keyraft";

/// Make this machine a member of a new, an existing or a restored group. Writes the member's configuration and
/// secrets, starts the member, and configures the machine's applications. If none of --new-group, --join, --peers and
/// --restore is given, asks questions on the terminal. If the member exists, applies the options that have changed
#[derive(Clone, Debug, Args)]
pub struct Setup {
    /// Create a group with this machine as its first member
    #[arg(long, env = "KEYRAFT_NEW_GROUP", value_parser = BoolishValueParser::new())]
    pub new_group: bool,
    /// Join a group: file with the output of 'keyraft invite --with-secrets', or - for standard input. The
    /// environment variable KEYRAFT_INVITATION can hold that output instead
    #[arg(long, env = "KEYRAFT_JOIN", value_name = "FILE")]
    pub join: Option<StreamPath>,
    /// Restore a group from this backup, with this machine as its first member. Needs --recovery-key. Stop all old
    /// members first. With --peers, only for the first peer, which waits until all others run and are empty
    #[arg(long, env = "KEYRAFT_RESTORE", value_name = "FILE")]
    pub restore: Option<PathBuf>,
    /// Form a group with these machines, or join the group that they have. Give all of them the same list, separated by
    /// commas and including this machine. A new group waits until all of them run
    #[arg(
        long,
        env = "KEYRAFT_PEERS",
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        requires = "join_secret_file"
    )]
    pub peers: Vec<String>,
    /// File (mode 600) with the lasting secret that admits the peers, at least 32 characters
    #[arg(long, env = "KEYRAFT_JOIN_SECRET_FILE", value_name = "FILE")]
    pub join_secret_file: Option<PathBuf>,
    /// With --peers: replace the dead member with this name after the loss of a disk, and join again after a removal
    #[arg(long, env = "KEYRAFT_REJOIN", value_parser = BoolishValueParser::new())]
    pub rejoin: bool,
    /// With --peers: never create a group, even if all peers are empty. Add it once the group exists
    #[arg(long, env = "KEYRAFT_ONLY_JOIN", value_parser = BoolishValueParser::new())]
    pub only_join: bool,
    /// With --peers: create a group only on the request of 'keyraft setup --create-now', so that peers which have all
    /// lost their disks wait
    #[arg(long, env = "KEYRAFT_CREATE_ON_REQUEST", value_parser = BoolishValueParser::new())]
    pub create_on_request: bool,
    /// With --create-on-request: a setup that begins before this time, in seconds since 1970, makes the request itself
    #[arg(long, env = "KEYRAFT_CREATE_BEFORE", value_name = "TIMESTAMP")]
    pub create_before: Option<u64>,
    /// Only ask the setup that waits on this machine, which is the first peer, to create a group if no peer has one
    #[arg(long)]
    pub create_now: bool,
    /// With --peers: the operators that 'keyraft operator enroll' may create, separated by commas
    #[arg(long, env = "KEYRAFT_ENROLL_OPERATORS", value_name = "NAME", value_delimiter = ',')]
    pub enroll_operators: Vec<String>,
    /// Name of this member. By default the host name
    #[arg(long, env = "KEYRAFT_NAME")]
    pub name: Option<String>,
    /// Address at which other members and applications reach this member. By default an IP address of this
    /// machine, and port 7400. With --peers, the peer with this machine's host name or IP address
    #[arg(long, env = "KEYRAFT_ADVERTISE", value_name = "HOST[:PORT]")]
    pub advertise: Option<String>,
    /// Address to listen on. By default all addresses, and the advertised port
    #[arg(long, env = "KEYRAFT_LISTEN", value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Address for /metrics, /healthz, /ready and /in-sync. Disabled by default
    #[arg(long, env = "KEYRAFT_METRICS", value_name = "IP:PORT")]
    pub metrics: Option<SocketAddr>,
    /// Address for KMIP clients, usually with port 5696. Disabled by default
    #[arg(long, env = "KEYRAFT_KMIP", value_name = "IP:PORT")]
    pub kmip: Option<SocketAddr>,
    /// A further host name or IP address under which KMIP clients reach this member. Can be repeated
    #[arg(long, env = "KEYRAFT_KMIP_NAME", value_name = "HOST", value_delimiter = ',', requires = "kmip")]
    pub kmip_name: Vec<String>,
    /// Let the KMIP port also accept TLS 1.2
    #[arg(long, env = "KEYRAFT_KMIP_TLS12", value_parser = BoolishValueParser::new())]
    pub kmip_tls12: bool,
    /// Address for clients of OpenBao's API, usually with port 8200. Disabled by default
    #[arg(long, env = "KEYRAFT_HTTP", value_name = "IP:PORT")]
    pub http: Option<SocketAddr>,
    /// A further host name or IP address under which HTTP clients reach this member. Can be repeated
    #[arg(long, env = "KEYRAFT_HTTP_NAME", value_name = "HOST", value_delimiter = ',', requires = "http")]
    pub http_name: Vec<String>,
    /// Data directory
    #[arg(long, env = "KEYRAFT_DATA", value_name = "DIR", default_value = DEFAULT_DATA)]
    pub data: PathBuf,
    /// Label of a new group's virtual token. By default keyraft
    #[arg(long, env = "KEYRAFT_LABEL", value_parser = values::label)]
    pub label: Option<String>,
    /// File or pkcs11: URI of the public recovery key of a new group. With
    /// --restore, give the private key: a file (mode 600) or a URI. For a split key, repeat the option with the file
    /// of each share
    #[arg(long, env = "KEYRAFT_RECOVERY_KEY", value_name = "KEY")]
    pub recovery_key: Vec<PathBuf>,
    /// Generate the recovery key of a new group, and write the private key to this new file or pipe, or - for
    /// standard output. It cannot be among the member's files
    #[arg(long, env = "KEYRAFT_RECOVERY_KEY_OUT", value_name = "FILE")]
    pub recovery_key_out: Option<StreamPath>,
    /// Create a locked group, whose locked keys cannot be taken from a suitable HSM. Needs --recovery-key
    #[arg(long, env = "KEYRAFT_LOCKED", value_parser = BoolishValueParser::new())]
    pub locked: bool,
    /// With --locked or --restore: accept this member's token even if keys can be taken from it. NAME is the member's
    /// name. With --peers, separate their names by commas
    #[arg(long, env = "KEYRAFT_ACCEPT_TOKEN", value_name = "NAME")]
    pub accept_token: Option<String>,
    /// With --restore: accept a backup that no quorum has confirmed, which may lack keys and revocations
    #[arg(long, env = "KEYRAFT_ACCEPT_UNCONFIRMED", value_parser = BoolishValueParser::new())]
    pub accept_unconfirmed: bool,
    /// Create a group without a recovery key. It cannot be backed up, and its keys are lost with its tokens
    #[arg(long, env = "KEYRAFT_NO_RECOVERY_KEY", value_parser = BoolishValueParser::new())]
    pub no_recovery_key: bool,
    /// PKCS#11 library of this member's token. By default the embedded token
    #[arg(long, env = "KEYRAFT_MODULE", value_name = "FILE", requires = "token_choice")]
    pub module: Option<PathBuf>,
    /// Label of the token in that library
    #[arg(
        long,
        env = "KEYRAFT_TOKEN_LABEL",
        value_name = "LABEL",
        requires = "module",
        group = "token_choice"
    )]
    pub token_label: Option<String>,
    /// Number of the slot of an existing token, instead of its label
    #[arg(
        long,
        env = "KEYRAFT_TOKEN_SLOT",
        value_name = "NUMBER",
        requires = "token_pin_file",
        group = "token_choice"
    )]
    pub token_slot: Option<u64>,
    /// Environment variable that the library needs. Can be repeated
    #[arg(long, env = "KEYRAFT_TOKEN_ENV", value_name = "NAME=VALUE", requires = "module")]
    pub token_env: Vec<String>,
    /// File with a string for the library's C_Initialize
    #[arg(long, env = "KEYRAFT_TOKEN_INITIALIZE_ARGS_FILE", value_name = "FILE", requires = "module")]
    pub token_initialize_args_file: Option<PathBuf>,
    /// File (mode 600) with the user PIN of an existing token. Without this option, setup creates the token
    #[arg(long, env = "KEYRAFT_TOKEN_PIN_FILE", value_name = "FILE", requires = "module")]
    pub token_pin_file: Option<PathBuf>,
    /// Name of the cloning domain. By default that in the invitation, or keyraft
    #[arg(long, env = "KEYRAFT_DOMAIN_NAME", value_name = "NAME")]
    pub domain: Option<String>,
    /// File (mode 600) with the secret of the cloning domain. By default that in the invitation, or a random
    /// one for a new group
    #[arg(long, env = "KEYRAFT_DOMAIN_SECRET_FILE", value_name = "FILE")]
    pub domain_secret_file: Option<PathBuf>,
    /// File (mode 600) with the group's user PIN. By default that in the invitation, or a random one for a
    /// new group
    #[arg(long, env = "KEYRAFT_GROUP_PIN_FILE", value_name = "FILE")]
    pub group_pin_file: Option<PathBuf>,
    /// File (mode 600) with the security officer's PIN of a new group. By default a random one
    #[arg(long, env = "KEYRAFT_GROUP_SO_PIN_FILE", value_name = "FILE")]
    pub group_so_pin_file: Option<PathBuf>,
    /// Format of the member's log. By default text
    #[arg(long, env = "KEYRAFT_LOG_FORMAT", value_name = "text|json")]
    pub log_format: Option<String>,
    /// What the member logs, as in log.filter
    #[arg(long, env = "KEYRAFT_LOG_FILTER", value_name = "FILTER")]
    pub log_filter: Option<String>,
    /// Raft's heartbeat interval in milliseconds
    #[arg(long, env = "KEYRAFT_HEARTBEAT_MS", value_name = "NUMBER")]
    pub heartbeat_ms: Option<u32>,
    /// Raft's shortest election timeout in milliseconds
    #[arg(long, env = "KEYRAFT_ELECTION_MIN_MS", value_name = "NUMBER")]
    pub election_min_ms: Option<u32>,
    /// Raft's longest election timeout in milliseconds
    #[arg(long, env = "KEYRAFT_ELECTION_MAX_MS", value_name = "NUMBER")]
    pub election_max_ms: Option<u32>,
    /// Run the member in the foreground instead of starting keyraft.service
    #[arg(long)]
    pub serve: bool,
    /// The content of --recovery-key, which may be a pipe that can be read only once.
    #[arg(skip)]
    public_key: Arc<OnceLock<Vec<u8>>>,
}

impl Setup {
    /// The public recovery key in the options. None for a restore, which is given the private one.
    pub(super) fn public_recovery_key(&self) -> Result<Option<&Vec<u8>>> {
        let path = match &self.recovery_key[..] {
            _ if self.restore.is_some() => return Ok(None),
            [] => return Ok(None),
            [path] => path,
            _ => {
                return Err(CommandError::usage(
                    "a new group has one --recovery-key",
                    "give only the public key",
                ));
            }
        };
        let key = self.public_key.get().cloned().map_or_else(|| read_public(path), Ok)?;
        Ok(Some(self.public_key.get_or_init(|| key)))
    }

    /// A restore that was chosen on the terminal has no `--restore`, but its `--recovery-key` is private too.
    pub(super) fn without_private_keys(&self, is_restore: bool) -> Self {
        let recovery_key = if is_restore { Vec::new() } else { self.recovery_key.clone() };
        Self { recovery_key, ..self.clone() }
    }
}
