//! What will be set up.

use super::arguments::Setup;
use crate::command::install::init::InitLock;
use crate::exit::{CommandError, Result};
use crate::recovery_key::PrivateKeySource;
use crate::secret::random_hex;
use keyraft_custody::admission::Invitation;
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The environment variable with an invitation. It has no option, because it is a secret.
pub(super) const INVITATION_VARIABLE: &str = "KEYRAFT_INVITATION";
/// The default of the token's label, and of the cloning domain's name.
pub(super) const DEFAULT_NAME: &str = "keyraft";
/// Random bytes in a PIN, which has twice as many digits. OpenSSL's engine (libp11) reads at most 31 from a file.
const PIN_BYTES: usize = 12;

/// How the member gets its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    NewGroup,
    Join,
    Restore,
    /// From its peers, with which it may create one.
    Peers,
    /// From its peers, after its removal or the loss of its data.
    Rejoin,
}

impl Mode {
    /// The mode that the options and the environment ask for, if any.
    pub fn requested(options: &Setup) -> Result<Option<Self>> {
        match (
            options.new_group,
            options.restore.is_some(),
            options.join.is_some(),
            invitation_variable().is_some(),
        ) {
            (false, false, false, false) => Ok((!options.peers.is_empty()).then_some(Self::Peers)),
            (true, ..) if !options.peers.is_empty() => Err(CommandError::usage(
                "--new-group and --peers exclude each other",
                "omit --new-group: the peers create a group if none of them has one",
            )),
            (true, false, false, false) => Ok(Some(Self::NewGroup)),
            (false, true, false, false) => Ok(Some(Self::Restore)),
            (false, false, true, false) | (false, false, false, true) => Ok(Some(Self::Join)),
            _ => Err(CommandError::usage(
                format!("--new-group, --restore, --join and {INVITATION_VARIABLE} exclude each other"),
                "use one of them",
            )),
        }
    }

    /// True if the member waits for its peers, and they may wait for it.
    pub fn has_peers(self) -> bool {
        matches!(self, Self::Peers | Self::Rejoin)
    }

    pub fn flag(self) -> &'static str {
        match self {
            Self::NewGroup => "--new-group",
            Self::Join => "--join",
            Self::Restore => "--restore",
            Self::Peers => "--peers",
            Self::Rejoin => "--rejoin",
        }
    }
}

/// A member that can be created.
pub(super) struct Plan {
    /// The content of the configuration file.
    pub config: String,
    /// The PIN of an existing token. None if the token has to be created.
    pub token_pin: Option<Zeroizing<String>>,
    pub domain_secret: Zeroizing<String>,
    pub is_secret_generated: bool,
    pub join_secret: Option<Zeroizing<String>>,
    /// The keys of the configuration that options have set.
    pub options: toml::Table,
    /// None if a joining or restored machine was not told the group's user PIN.
    pub user_pin: Option<Zeroizing<String>>,
    pub group: Group,
}

pub(super) enum Group {
    New { label: String, so_pin: Zeroizing<String>, recovery_key: Option<RecoveryKey>, lock: InitLock },
    Existing(Invitation),
    Restored { backup: PathBuf, recovery_key: PrivateKeySource, accepted_tokens: Vec<String> },
}

/// A recovery key in PEM.
pub(super) struct RecoveryKey {
    pub public: String,
    /// The private key and its destination. None if the operator has it already.
    pub private: Option<(Zeroizing<String>, Destination)>,
}

pub(super) enum Destination {
    StandardOutput,
    /// A pipe or a terminal.
    Stream(PathBuf),
    NewFile(PathBuf),
}

impl Plan {
    pub fn mode(&self) -> Mode {
        match self.group {
            Group::New { .. } if self.join_secret.is_some() => Mode::Peers,
            Group::New { .. } => Mode::NewGroup,
            Group::Existing(_) => Mode::Join,
            Group::Restored { .. } => Mode::Restore,
        }
    }

    /// True if the member cannot be created before its peers have answered.
    pub fn waits_for_peers(&self) -> bool {
        self.join_secret.is_some() && self.mode() != Mode::Join
    }
}

/// An empty variable counts as missing, because templates of containers set variables without a value.
pub(super) fn invitation_variable() -> Option<Zeroizing<String>> {
    let value = std::env::var_os(INVITATION_VARIABLE).filter(|value| !value.is_empty())?;
    Some(Zeroizing::new(value.to_string_lossy().into_owned()))
}

/// The name of this machine without its domain.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().split('.').next().unwrap_or_default().to_string()
}

pub(super) fn random_pin() -> Result<Zeroizing<String>> {
    random_hex(PIN_BYTES)
}
