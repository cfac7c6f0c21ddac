//! The options of all commands, the member or the data directory that they name, and the question that `--yes` skips.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyraft::operations::status::Invocation;
use keyraft_core::bounded_read;
use keyraft_core::domain::{HostPort, KeyAlgorithm, Name, PartitionId};
use keyraft_core::limits::{self, TYPED_LINE_MAX_BYTES};
use zeroize::Zeroizing;

use super::values;
use crate::config::Config;
use crate::exit::{CommandError, Exit, Result};
use crate::member_client::operator::connect_as_operator;
use crate::member_client::{MemberClient, SocketClient};
use crate::process;
use crate::serve::deployment;

pub use keyraft::operations::status::DEFAULT_CONFIG;

/// Options of all commands.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Configuration file. If the default file does not exist, keyraft.toml in the working directory is used,
    /// provided that you or root own it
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
    /// How long the command waits. A change may still happen after the command has timed out
    #[arg(long = "timeout", global = true, value_name = "DURATION",
        default_value_t = limits::OVERALL.as_secs(), value_parser = values::seconds::<u64>(1..=3600))]
    pub deadline: u64,
    /// Do not ask before a change that cannot be undone
    #[arg(long, global = true)]
    pub yes: bool,
    /// True if the command only reads.
    #[arg(skip)]
    pub is_query: bool,
    /// True if the command shows a part of the state of the member that answers.
    #[arg(skip)]
    pub shows_state: bool,
    /// True if `--timeout` is on the command line.
    #[arg(skip)]
    pub has_explicit_deadline: bool,
    /// The `--partition` of `key`, for its verbs.
    #[arg(skip)]
    pub partition: Option<Name>,
    /// The first word of the command line.
    #[arg(skip)]
    pub program: Option<PathBuf>,
}

impl Global {
    pub fn deadline(&self) -> Duration {
        Duration::from_secs(self.deadline)
    }

    /// The timeout for the generation of a key.
    pub(crate) fn deadline_to_generate(&self, algorithm: KeyAlgorithm) -> Duration {
        match algorithm {
            // The search for such primes can take minutes.
            KeyAlgorithm::Rsa { bits: 4097.. } if !self.has_explicit_deadline => limits::CALLER_WAITS_MAX,
            _ => self.deadline(),
        }
    }

    pub(crate) fn partition(&self) -> Name {
        self.partition.clone().unwrap_or_else(default_partition)
    }

    /// See [`should_ask`].
    pub(crate) fn should_ask(&self) -> bool {
        should_ask(self.yes, self.json)
    }

    /// Connects to the group in the operator's folder, or else to the member on this machine.
    pub(crate) async fn connect(&self) -> Result<MemberClient> {
        if let Some(folder) = &self.operator {
            return connect_as_operator(folder, self.via.as_deref(), self.deadline()).await;
        }
        let advice = || self.own_deployment().map(|it| self.invocation().start_advice(&it));
        SocketClient::for_person(self.socket_path()?).connect_or_advise(advice).await
    }

    /// How commands in advice reach the same group. It has no relative path and needs no variable, because people paste
    /// such commands into other terminals.
    pub(crate) fn invocation(&self) -> Invocation {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
        let plain = match &self.program {
            Some(path) if path.components().count() > 1 => Invocation::new(&absolute(path).to_string_lossy()),
            Some(name) => Invocation::new(&name.to_string_lossy()),
            None => Invocation::default(),
        };
        match (&self.operator, &self.socket) {
            (Some(folder), _) => plain.as_operator(&absolute(folder), self.via.as_deref()),
            (None, Some(socket)) => plain.at_socket(&absolute(socket)),
            (None, None) => plain.with_config(&absolute(&self.config)),
        }
    }

    /// None if the caller has named a socket or a folder, and not a configuration.
    fn own_deployment(&self) -> Option<keyraft_protocol::Deployment> {
        let config =
            (self.socket.is_none() && self.operator.is_none()).then(|| Config::load(&self.config))?;
        Some(deployment::of_stopped_member(&config.ok()?))
    }

    pub(crate) fn socket_path(&self) -> Result<PathBuf> {
        match &self.socket {
            Some(path) => Ok(path.clone()),
            None => Ok(Config::load(&self.config)?.member.socket),
        }
    }

    /// True if a member answers at the socket. In this case it executes the command, because only one process can
    /// use a token.
    pub(crate) fn is_member_running(&self) -> Result<bool> {
        let is_named = self.socket.is_some() || self.operator.is_some();
        Ok(is_named || std::os::unix::net::UnixStream::connect(self.socket_path()?).is_ok())
    }

    /// Reads the configuration for a command that opens the token in this process. The process may execute itself
    /// again, which would lose data that was already read from a pipe. So standard input and other files are read
    /// after this.
    pub(crate) fn load_member_config(&self) -> Result<Config> {
        let path = &self.config;
        if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            let what = format!(
                "the configuration {} is not a regular file, but it has to be read more than once",
                path.display()
            );
            return Err(CommandError::new(
                Exit::Config,
                what,
                "save it as a file, and use that for --config",
            ));
        }
        let config = Config::load(&self.config)?;
        process::apply_environment(&config)?;
        process::harden_process()?;
        Ok(config)
    }

    /// The same for a command that writes to the data directory, which may belong to the user of a service.
    pub(crate) fn load_stopped_member_config(&self) -> Result<Config> {
        let config = self.load_member_config()?;
        process::check_data_owner(&config)?;
        keyraft_migrate::finish_interrupted(&config.member.dir)?;
        Ok(config)
    }
}

/// The partition that every group has.
pub(crate) fn default_partition() -> Name {
    PartitionId::DEFAULT_NAME.parse().expect("is a valid name")
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    match HostPort::parse(text) {
        Some(_) => Ok(text.into()),
        None => Err("this is not an address: use one like 10.1.0.2:7400, as shown by 'keyraft member list'"),
    }
}

// Asks on a terminal before a change that cannot be undone.

/// A question that nobody sees would make a script hang.
pub(crate) fn should_ask(yes: bool, json: bool) -> bool {
    !yes && !json && io::stdout().is_terminal() && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// The next line of standard input, with its line break. It is empty at the end of the input.
pub(crate) fn typed_line() -> io::Result<Zeroizing<String>> {
    bounded_read::line(io::stdin().lock(), TYPED_LINE_MAX_BYTES)
}

/// An error unless the user agrees to the plan.
pub(crate) fn confirm(plan: &str) -> Result<()> {
    eprint!("{plan}\nContinue? [y/N] ");
    let answer = typed_line().unwrap_or_default();
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CommandError::refused("this was not confirmed. Nothing was changed", "answer y, or use --yes"))
}
