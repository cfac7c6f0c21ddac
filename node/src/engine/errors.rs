//! The exit codes of the errors with which a member cannot be opened or started.

use crate::exit::{CommandError, Exit};
use keyraft::operations::ensure::SetupError;
use keyraft_core::events::Event;
use keyraft_engine::member::{DataDirError, StartError};
use keyraft_engine::raft::ConsensusError;
use keyraft_migrate::MigrateError;
use keyraft_protocol::FailureKind;
use keyraft_storage::StorageError;
use keyraft_token::TokenError;

impl From<StorageError> for CommandError {
    fn from(error: StorageError) -> Self {
        // systemd does not restart the unit if that would not help.
        let exit = match &error {
            StorageError::InUse { .. } | StorageError::Damaged { .. } | StorageError::Version { .. } => {
                Exit::Refused
            }
            error if error.is_full() => Exit::Refused,
            _ => Exit::Unexpected,
        };
        Self::new(exit, error, "")
    }
}

impl From<DataDirError> for CommandError {
    fn from(error: DataDirError) -> Self {
        let exit = match error {
            DataDirError::Empty(_)
            | DataDirError::Occupied(_)
            | DataDirError::Open { .. }
            | DataDirError::Release { .. }
            | DataDirError::NeedsMigration(_)
            | DataDirError::Damaged { .. } => Exit::Refused,
            DataDirError::Io { .. } => Exit::Unexpected,
        };
        Self::new(exit, error, "")
    }
}

impl From<StartError> for CommandError {
    fn from(error: StartError) -> Self {
        let exit = match error {
            StartError::Direct(_) | StartError::Domains(_) => Exit::Unexpected,
            StartError::DataDir(error) => return error.into(),
            // The member was refused, not the user of the command.
            StartError::Group(failure) if failure.kind == FailureKind::Forbidden => {
                return Self::refused(failure.message, "");
            }
            StartError::Group(failure) => return failure.into(),
            StartError::Token(TokenError::Exists { .. }) => Exit::Refused,
            StartError::Token(_)
            | StartError::RecoveryKeyRefused(_)
            | StartError::SmkAbsent { .. }
            | StartError::SmkForeign { .. }
            | StartError::PinRefusedBefore(_)
            | StartError::RefusedPins(_)
            | StartError::Locked(_) => Exit::Token,
            StartError::Handshake(_)
            | StartError::Pin(_)
            | StartError::ClusterEpoch { .. }
            | StartError::NotInGroup
            | StartError::Release(_)
            | StartError::NoOtherMember(_)
            | StartError::Backup(_)
            | StartError::TokenHasOtherKeys
            | StartError::NoRecoveryKey
            | StartError::OtherRecoveryKey(_)
            | StartError::OtherMembersRunning(_)
            | StartError::OnlyVoter(_)
            | StartError::KeysNotCloned(_)
            | StartError::NoLockedSmk(_)
            | StartError::TokenNotAccepted { .. }
            | StartError::CreatedOtherwise { .. }
            | StartError::JoinedOtherGroup { .. }
            | StartError::QuorumReachable(_) => Exit::Refused,
            StartError::NoMemberReachable(_) => Exit::Unreachable,
            StartError::Listen { .. } | StartError::OtherConfiguration { .. } => Exit::Config,
            // systemd does not restart the unit if that would not help.
            StartError::Consensus(ConsensusError::Gap { .. }) => Exit::Refused,
            StartError::Consensus(_)
            | StartError::Pki(_)
            | StartError::Random(_)
            | StartError::Envelope(_) => Exit::Unexpected,
        };
        Self::new(exit, error, "")
    }
}

impl From<MigrateError> for CommandError {
    fn from(error: MigrateError) -> Self {
        let problem = match error {
            MigrateError::Unfinished { .. } => return Self::unexpected(error),
            MigrateError::Member(error) => Self::from(error),
            MigrateError::Storage(error) => Self::from(error),
            MigrateError::Io { .. } => Self::unexpected(error),
            MigrateError::InUse(_)
            | MigrateError::OtherMemberRuns { .. }
            | MigrateError::Damaged(_)
            | MigrateError::NotInGroup(_) => Self::refused(error, ""),
        };
        Self { help: "nothing was migrated, and the data directory is as it was".into(), ..problem }
    }
}

impl From<SetupError> for CommandError {
    fn from(error: SetupError) -> Self {
        match error {
            SetupError::Start(error) => error.into(),
            SetupError::Storage(error) => error.into(),
            SetupError::IdentityMissing(_) => {
                let remedy = "restore the file, or use another data directory. See 'A data directory is lost' in \
                          docs/how-to/recover.md";
                Self::refused(error, remedy)
            }
        }
    }
}

/// Says that the member waits for its token, and returns the error that makes the supervisor try again.
pub fn wait_for_token(reason: &str) -> CommandError {
    tracing::warn!(code = Event::WaitingForToken.code(), "the member waits for its token: {reason}");
    CommandError::new(
        Exit::Again,
        format!("the member waits for its token: {reason}"),
        "the member starts when the token answers. If the token is lost, stop the member and run 'keyraft recover'",
    )
}

/// The same for an address to listen on, which a VPN or DHCP may bring up after the start.
pub fn wait_for_address(reason: &str) -> CommandError {
    tracing::warn!(code = Event::WaitingForAddress.code(), "the member waits for its address: {reason}");
    let what = format!("the member waits for its address: {reason}");
    CommandError::new(Exit::Again, what, "the member starts when the machine has the address")
}
