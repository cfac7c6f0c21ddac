//! The command line.

mod addresses; // `address`
mod audit; // `audit`
#[path = "command/backup/mod.rs"]
mod backup; // `backup`
mod ceremony; // `lock`, `ceremony` and `recovery-key`
mod client_certificate; // `client add` and `client renew`
mod csr; // `key csr`
mod dashboard; // `dashboard`
mod dashes; // what `-` means in place of a path
#[path = "demo/arguments.rs"]
mod demo; // `demo`
mod diagnostics; // `status`, `explain` and `drill`
mod domains; // `domain`
#[path = "cli/values.rs"]
mod durations; // arguments that are durations
mod force_quorum; // `force-quorum`
mod help; // tasks and examples in the help
mod host_config; // `host-config`
mod keys; // `key`
mod kmip_ca; // `kmip-ca`
mod member_roles; // roles and recovery of members
mod migrate; // `migrate`
mod names; // names in place of ids
mod operators; // `operator` and `settings`
mod partitions; // `partition`
#[path = "command/client/mod.rs"]
mod pins; // applications and their PINs
mod quotas; // quotas of clients
#[path = "setup/arguments.rs"]
mod setup; // `setup`
mod smk; // `smk`
#[path = "command/install/token.rs"]
mod token; // `token`

pub use member_roles::{InviteLife, OneMember, RecoveryKind, RecoveryMode};

pub use addresses::{AddressAdd, AddressCommand};
pub use audit::{AuditCommand, AuditExport, AuditFormat, AuditVerify};
pub use backup::{BackupCommand, BackupFile, BackupRestore};
pub use ceremony::{
    AnswerOptions, CeremonyCommand, InitLock, KeyFiles, Lock, RecoveryKeyCommand, RequestOptions,
};
pub use client_certificate::{CertificateOptions, ClientAdd};
pub use csr::KeyCsr;
pub use dashboard::Dashboard;
pub use demo::Demo;
pub use diagnostics::{Check, Drill, Explain, Status};
pub use domains::DomainCommand;
pub use force_quorum::ForceQuorum;
pub use host_config::{HostConfigCommand, HostServer, HostSettingsArgs};
pub use keys::{
    Bytes, Format, ImportKind, Key, KeyCipher, KeyCommand, KeyCreate, KeyDecapsulate, KeyDelete,
    KeyEncapsulate, KeyImport, KeyKem, KeyPurge, KeySign, KeyTraits, KeyUse, KeyVerify, KeysToLock, Streams,
    Usage,
};
pub use kmip_ca::KmipCaCommand;
pub use migrate::Migrate;
pub use names::MemberName;
pub use operators::{OperatorCommand, SettingsCommand};
pub use partitions::{PartitionCommand, PartitionOptions};
pub use pins::{ClientCommand, GroupPins, PinCommand, PinRole, PinSet};
pub use quotas::{QuotaCommand, QuotaTarget};
pub use setup::Setup;
pub use smk::SmkCommand;
pub use token::{SealPin, TokenCheck, TokenCommand};

use crate::exit::{CommandError, Exit};
use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use keyraft_core::domain::{KeyAlgorithm, Replication};
use keyraft_core::{escape, limits};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The configuration file of a member that was installed from a package.
pub const DEFAULT_CONFIG: &str = "/etc/keyraft/keyraft.toml";

/// The configuration file on a machine without that one.
const LOCAL_CONFIG: &str = "keyraft.toml";

/// The last words of commands that only read.
const QUERIES: [&str; 8] = ["list", "show", "get", "status", "coverage", "explain", "verify", "authority"];

/// Keeps the keys of a group of PKCS#11 tokens identical.
#[derive(Debug, Parser)]
#[command(name = "keyraft", version, after_help = Exit::table())]
pub struct Cli {
    /// Options of all commands.
    #[command(flatten)]
    pub global: Global,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// The command line with its complete help.
    pub fn with_help() -> clap::Command {
        help::complete("keyraft", Self::command())
    }

    /// Reads the command line of this process, or exits with a usage error.
    pub fn read() -> Self {
        // Templates of containers set variables without a value, which count as missing.
        let unless_empty = |arg: clap::Arg| match arg.get_env().and_then(std::env::var_os) {
            Some(value) if value.is_empty() => arg.env(None),
            _ => arg,
        };
        let parse = |command: clap::Command| {
            command.mut_subcommand("setup", |setup| setup.mut_args(unless_empty)).try_get_matches()
        };
        // Only a command line that may end in the help pays for its layout.
        let matches = parse(Self::command()).or_else(|_| parse(Self::with_help()));
        let matches = matches.unwrap_or_else(|error| exit_with(&with_escaped_value(error)));
        let mut cli = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        if let Err(error) = dashes::check(&Self::command(), &matches) {
            error.print(cli.global.json);
            std::process::exit(error.exit.code().into());
        }
        let is_explicit = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        // A variable in the environment must not send a command for a named member to another group.
        if !is_explicit("operator") && (is_explicit("config") || is_explicit("socket")) {
            cli.global.operator = None;
        }
        let is_default = matches.value_source("config") == Some(ValueSource::DefaultValue);
        if is_default && !matches!(cli.command, Command::Setup(_)) {
            cli.global.config = default_config(Path::new(DEFAULT_CONFIG), Path::new(LOCAL_CONFIG)).into();
        }
        cli.global.has_explicit_deadline = is_explicit("deadline");
        // The search for such primes can take minutes.
        if let Command::Key(KeyCommand { action: Key::Create(key), .. }) = &cli.command
            && matches!(key.algorithm, KeyAlgorithm::Rsa { bits: 4097.. })
            && !cli.global.has_explicit_deadline
        {
            cli.global.deadline = limits::CALLER_WAITS_MAX.as_secs();
        }
        let words = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
        cli.global.is_query = words.last().is_some_and(|(verb, _)| QUERIES.contains(&verb));
        cli
    }
}

/// `local` if `system` does not exist. A configuration names a library to load, so another user's file is not used.
fn default_config<'a>(system: &'a Path, local: &'a Path) -> &'a Path {
    let is_trusted = |file: std::fs::Metadata| [0, rustix::process::geteuid().as_raw()].contains(&file.uid());
    let is_missing = matches!(system.try_exists(), Ok(false));
    if is_missing && std::fs::metadata(local).is_ok_and(is_trusted) { local } else { system }
}

/// Once the error is a text, a line break in a label looks like one of its own.
fn with_escaped_value(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let value = ContextValue::String(escape::line(value));
        error.insert(ContextKind::InvalidValue, value);
    }
    error
}

/// Prints the help or a usage error, and exits. With `--json` the error is JSON like all others.
fn exit_with(error: &clap::Error) -> ! {
    let is_json = std::env::args_os().any(|argument| argument == "--json");
    // clap repeats a wrong argument as it is.
    let is_plain =
        std::env::args_os().all(|argument| !argument.to_string_lossy().contains(escape::is_needed));
    if !error.use_stderr() || (is_plain && !is_json) {
        error.exit();
    }
    let text = error.to_string();
    let (what, help) = text.split_once("\n\n").unwrap_or((&text, ""));
    CommandError::usage(what.trim_start_matches("error: "), help.trim()).print(is_json);
    std::process::exit(Exit::Usage.code().into())
}

/// Options of all commands.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Configuration file. If the default does not exist, your keyraft.toml in the working directory
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "KEYRAFT_MEMBER_CONFIG",
        default_value = DEFAULT_CONFIG
    )]
    pub config: PathBuf,
    /// Socket of the member to connect to, instead of the one in the configuration file
    #[arg(long, global = true, value_name = "PATH", env = "KEYRAFT_SOCKET")]
    pub socket: Option<PathBuf>,
    /// Folder written by 'keyraft operator add': manage its group over the network, instead of a member on this
    /// machine
    #[arg(long, global = true, value_name = "FOLDER", env = "KEYRAFT_OPERATOR")]
    pub operator: Option<PathBuf>,
    /// With --operator: use only the member at this address, instead of those in the folder
    #[arg(long, global = true, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub via: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// How long the command waits. A change that exceeds it may still happen
    #[arg(long = "timeout", alias = "deadline", global = true, value_name = "DURATION",
        default_value_t = limits::OVERALL.as_secs(), value_parser = durations::seconds::<u64>(1..=3600))]
    pub deadline: u64,
    /// Do not ask before a change that cannot be undone
    #[arg(long, global = true)]
    pub yes: bool,
    /// True if the command only reads.
    #[arg(skip)]
    pub is_query: bool,
    /// True if `--timeout` is on the command line.
    #[arg(skip)]
    pub has_explicit_deadline: bool,
}

impl Global {
    /// The timeout.
    pub fn deadline(&self) -> Duration {
        Duration::from_secs(self.deadline)
    }
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.into()),
        _ => Err("this is not an address: use one like 10.1.0.2:7400, as shown by 'keyraft member list'"),
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make this machine a member of a new, an existing or a restored group. Writes its configuration and secrets, starts
    /// it, and configures the machine's applications. Asks on a terminal without --new-group, --join and --restore
    Setup(Box<Setup>),
    /// Create the configured token for 'setup', with the security officer's PIN from standard input
    #[command(hide = true)]
    SetupToken,
    /// Restore the backup on standard input for 'setup', with the secrets from the environment
    #[command(hide = true)]
    SetupRestore {
        /// As for 'setup'
        #[arg(long)]
        accept_token: Vec<String>,
    },
    /// Create a group with this machine's token as its first member
    Init(Init),
    /// Print an invitation for one new member
    Invite {
        /// Its lifetime.
        #[command(flatten)]
        options: InviteLife,
        /// Invite a standby member, which has all keys but serves only while no active member does
        #[arg(long)]
        standby: bool,
        /// Include the secret of the cloning domain and the user PIN, for 'keyraft setup --join'. The output
        /// gives access to all keys
        #[arg(long)]
        with_secrets: bool,
        /// The new member's name: let it join a locked group even if keys can be taken from its token
        #[arg(long, value_name = "NAME")]
        accept_token: Option<String>,
    },
    /// Join the group of an invitation
    Join(Join),
    /// Run a member in the foreground
    Serve(Serve),
    /// Show the status of the group. Exits with 0 if it is OK, 11 if it is degraded, and 12 if it is down
    Status(Status),
    /// Test the capabilities of the token with temporary keys, and look for problems
    Check(Check),
    /// Create, use and delete keys
    Key(KeyCommand),
    /// Rotate the storage master key (SMK), which protects all keys of the group
    #[command(subcommand)]
    Smk(SmkCommand),
    /// Lock the group for good, so that a stolen host yields no locked key. Begins a ceremony
    Lock(Lock),
    /// Hand on or replace the SMK of a locked group, with the offline recovery key
    #[command(subcommand)]
    Ceremony(CeremonyCommand),
    /// Create a recovery key, or share it among several holders. Needs no member
    #[command(subcommand)]
    RecoveryKey(RecoveryKeyCommand),
    /// Show or replace the CA that KMIP clients trust
    #[command(subcommand)]
    KmipCa(KmipCaCommand),
    /// Set the PINs that applications use to log in to the group
    #[command(subcommand)]
    Pin(PinCommand),
    /// Manage partitions, which separate the keys of applications
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Manage applications
    #[command(subcommand)]
    Client(ClientCommand),
    /// Manage host configurations, which say which members and sites applications use
    #[command(subcommand)]
    HostConfig(HostConfigCommand),
    /// Manage the certificates of operators on other machines
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Copy options and host configurations to another group
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Manage members: list, roles, recovery, removal
    #[command(subcommand)]
    Member(Member),
    /// Manage virtual addresses, which move to another member when their holder fails
    #[command(subcommand)]
    Address(AddressCommand),
    /// Manage cloning domains, the secrets that a member must know to receive the keys
    #[command(subcommand)]
    Domain(DomainCommand),
    /// The earlier name of 'keyraft option set auto_recovery'
    #[command(hide = true)]
    RecoveryMode(RecoveryMode),
    /// Show or set the options of the group
    #[command(subcommand, name = "option", after_help = help::option_table())]
    GroupOption(Options),
    /// Compare the token of every member with the state of the group, correct differences, and report them.
    /// Warning: this reverts changes that were made directly in a member's own slot or, if the option
    /// direct_changes is adopt, applies them to the whole group
    Synchronize,
    /// Show which members have which objects
    Coverage,
    /// Show the latest operations of clients and their results
    Explain(Explain),
    /// Serve a live, read-only page about the group on a loopback port, and print a one-time link to it
    Dashboard(Dashboard),
    /// Verify or export the record of logins, changes and uses of keys
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Test a failover: make another member the primary under a small load, and show the effect on the load
    Drill(Drill),
    /// Transfer the role of the primary to another member
    StepDown {
        /// Name or id of the new primary. The best candidate by default
        #[arg(long, value_name = "MEMBER")]
        to: Option<MemberName>,
    },
    /// Use this member's token again after it was repaired or replaced
    Recover(Recover),
    /// Continue with this member alone and the recovery key, after all tokens are lost. All members must be stopped
    #[command(
        mut_arg("recovery_key", |arg| arg.hide(false).required(true)),
        mut_arg("accept_token", |arg| arg.hide(false)),
        mut_arg("discard_other_members", |arg| arg.hide(false)),
    )]
    ForceRestore(Recover),
    /// Write, verify and list backups, and restore keys or the whole group
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Continue with this member alone, after a majority of the members is permanently lost. The
    /// member must be stopped
    ForceQuorum(ForceQuorum),
    /// Convert the data directory of a build from before 0.1.0 (commit b75852a). The member must be stopped
    Migrate(Migrate),
    /// Check, seal or accept a token
    #[command(subcommand)]
    Token(TokenCommand),
    /// Print an example configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Demonstrate a group of real processes that loses its primary and recovers
    Demo(Demo),
    /// Write the man pages and shell completions, for packages
    #[command(hide = true)]
    Manuals {
        /// Directory for the files
        dir: PathBuf,
    },
}

/// Options of `init`.
#[derive(Debug, Args)]
pub struct Init {
    /// Label of the group's virtual token
    #[arg(long, default_value = "keyraft", value_parser = label)]
    pub label: String,
    /// File or pkcs11: URI of an RSA public key. Its private key, which should be kept offline, can decrypt all keys
    /// of the group
    #[arg(long, value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,
    /// How keys reach the other tokens: smk (under a key that all of them have) or cloning (each under a key of its
    /// own). It cannot be changed later
    #[arg(long, default_value_t, value_name = "smk|cloning")]
    pub replication: Replication,
    /// Whether the group is locked.
    #[command(flatten)]
    pub lock: InitLock,
    /// Creation of the token.
    #[command(flatten)]
    pub token: CreateToken,
    /// The group's PINs.
    #[command(flatten)]
    pub pins: GroupPins,
}

/// Options of `join`.
#[derive(Debug, Args)]
pub struct Join {
    /// File with the output of `keyraft invite`, or - for standard input
    #[arg(value_name = "FILE")]
    pub invitation: PathBuf,
    /// Creation of the token.
    #[command(flatten)]
    pub token: CreateToken,
}

/// Options of `recover` and `force-restore`, whose earlier name is `recover` with a recovery key.
#[derive(Debug, Args)]
#[command(
    mut_arg("so_pin_file", |arg| arg.requires(Resettable::<clap::Id>::Reset).help(
        "File (mode 600) with the PIN of the token's security officer. Without --create-token, it unlocks the token"
    )),
    mut_arg("so_pin_env", |arg| arg.requires(Resettable::<clap::Id>::Reset).help("The same in an environment variable")),
)]
pub struct Recover {
    /// The private recovery key: a file (mode 600), a pkcs11: URI or, repeated, the files of its shares.
    /// Use it if the group has lost all of its tokens: a
    /// new token receives all keys from this member's data directory. The other members must be stopped, and
    /// have to join again
    #[arg(long, value_name = "KEY", hide = true)]
    pub recovery_key: Vec<PathBuf>,
    /// Restore even if other members are running. The restored group continues without them
    #[arg(long, alias = "yes-this-loses-the-others", requires = "recovery_key", hide = true)]
    pub discard_other_members: bool,
    /// For a locked group, this member's name: accept its token even if keys can be taken from it
    #[arg(long, value_name = "NAME", requires = "recovery_key", hide = true)]
    pub accept_token: Option<String>,
    /// Creation of the token.
    #[command(flatten)]
    pub token: CreateToken,
}

/// Creation of a new token.
#[derive(Debug, Args)]
pub struct CreateToken {
    /// Create the token if it does not exist
    #[arg(long)]
    pub create_token: bool,
    /// File (mode 600) with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-file", alias = "so-pin-file")]
    #[arg(value_name = "FILE", requires = "create_token", conflicts_with = "so_pin_env")]
    pub so_pin_file: Option<PathBuf>,
    /// Environment variable with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-env", alias = "so-pin-env", value_name = "NAME", requires = "create_token")]
    pub so_pin_env: Option<String>,
}

/// Options of `serve`.
#[derive(Debug, Args)]
pub struct Serve {
    /// Exit when the process with this id exits, which must be the parent process
    #[arg(long, hide = true, value_name = "PID")]
    pub end_with_parent: Option<u32>,

    /// Internal: run the member's process. The supervisor that starts it has this id
    #[arg(long, hide = true, value_name = "PID")]
    pub supervised: Option<u32>,

    /// Internal: the member was running before
    #[arg(long, hide = true, requires = "supervised")]
    pub again: bool,

    /// Internal: the descriptor of the pipe for the exit code
    #[arg(long, hide = true, value_name = "FD", requires = "supervised")]
    pub exit_pipe: Option<u32>,

    /// Internal: only test whether the token can be used
    #[arg(long, hide = true)]
    pub try_token: bool,
}

/// Commands for members.
#[derive(Debug, Subcommand)]
pub enum Member {
    /// List the members
    List,
    /// Check that keys can still be used and changed while a member is stopped. Exits with 9 if they cannot
    CanStop(OneMember),
    /// The earlier name of 'keyraft invite --standby'
    #[command(hide = true)]
    AddStandby(InviteLife),
    /// Make a standby member active
    Activate(OneMember),
    /// Make a member a standby member, which has all keys but serves only while no active member does
    Standby(OneMember),
    /// Readmit a member to the in-sync set
    #[command(alias = "recover")]
    Readmit(OneMember),
    /// Remove a member permanently. Its id is never used again. Its places in host configurations and address
    /// orders, and its weight, go to the next member that joins with its name
    Remove {
        /// Name or id of the member
        member: MemberName,
    },
    /// Drop the vacant places of a removed member, so that no later member takes them
    Forget {
        /// Name or id of the removed member
        member: MemberName,
    },
    /// Tell this member where another one is, after all members have moved. It needs no quorum
    SetAddress {
        /// Name or id of the member that has moved
        member: MemberName,
        /// Its new address
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Set the priority of a member for the selection of the primary
    #[command(alias = "priority")]
    SetPriority {
        /// Name or id of the member
        member: MemberName,
        /// 0 to 255. The lowest value is preferred. The default is 128
        priority: u8,
    },
    /// Set a member's share of new processes in service mode 'distributed'
    #[command(alias = "weight")]
    SetWeight {
        /// Name or id of the member
        member: MemberName,
        /// 0 to 1000. The default is 1. With 0, it gets calls only while no other member is healthy
        #[arg(value_parser = clap::value_parser!(u32).range(0..=i64::from(limits::WEIGHT_MAX)))]
        weight: u32,
    },
}

/// Commands for the options of the group.
#[derive(Debug, Subcommand)]
pub enum Options {
    /// List the options with their values and meanings
    #[command(alias = "show")]
    List,
    /// Print the value of one option, as 'keyraft option set' accepts it
    #[command(after_help = help::option_table())]
    Get {
        /// Name of the option
        name: String,
    },
    /// Set an option
    #[command(after_help = help::option_table())]
    Set {
        /// Name of the option
        name: String,
        /// Value of the option
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
}

/// Commands for configurations.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print an example with comments
    Example,
}

fn label(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > limits::TEXT_MAX_BYTES || text.chars().any(char::is_control) {
        return Err(format!("use 1 to {} bytes of text without control characters", limits::TEXT_MAX_BYTES));
    }
    Ok(text.to_string())
}

#[cfg(test)]
mod tests;
