//! The exit codes of the errors with which a member cannot be opened or started.

use crate::exit::{CommandError, Exit};
use keyraft_engine::member::{DataDirError, StartError};
use keyraft_engine::raft::ConsensusError;
use keyraft_migrate::MigrateError;
use keyraft_protocol::FailureKind;
use keyraft_storage::StorageError;
use keyraft_token::TokenError;

pub(crate) fn storage_error(error: StorageError) -> CommandError {
    // systemd does not restart the unit if that would not help.
    let exit = match &error {
        StorageError::InUse { .. } | StorageError::Damaged { .. } | StorageError::Version { .. } => {
            Exit::Refused
        }
        error if error.is_full() => Exit::Refused,
        _ => Exit::Unexpected,
    };
    CommandError::new(exit, error, "")
}

pub(crate) fn data_dir_error(error: DataDirError) -> CommandError {
    let exit = match error {
        DataDirError::Empty(_)
        | DataDirError::Occupied(_)
        | DataDirError::Open { .. }
        | DataDirError::Release { .. }
        | DataDirError::NeedsMigration(_)
        | DataDirError::Damaged { .. } => Exit::Refused,
        DataDirError::Io { .. } => Exit::Unexpected,
    };
    CommandError::new(exit, error, "")
}

pub(crate) fn start_error(error: StartError) -> CommandError {
    let exit = match error {
        StartError::Direct(_) | StartError::Domains(_) => Exit::Unexpected,
        StartError::DataDir(error) => return data_dir_error(error),
        // The member was refused, not the user of the command.
        StartError::Group(failure) if failure.kind == FailureKind::Forbidden => {
            return CommandError::refused(failure.message, "");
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
        StartError::Consensus(_) | StartError::Pki(_) | StartError::Random(_) | StartError::Envelope(_) => {
            Exit::Unexpected
        }
    };
    CommandError::new(exit, error, "")
}

pub(crate) fn migrate_error(error: MigrateError) -> CommandError {
    let problem = match error {
        MigrateError::Unfinished { .. } => return CommandError::unexpected(error),
        MigrateError::Member(error) => start_error(error),
        MigrateError::Storage(error) => storage_error(error),
        MigrateError::Io { .. } => CommandError::unexpected(error),
        MigrateError::InUse(_)
        | MigrateError::OtherMemberRuns { .. }
        | MigrateError::Damaged(_)
        | MigrateError::NotInGroup(_) => CommandError::refused(error, ""),
    };
    CommandError { help: "nothing was migrated, and the data directory is as it was".into(), ..problem }
}
