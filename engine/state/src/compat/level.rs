//! The group's feature level: which commands its members may use.

use crate::apply::Applied;
use crate::{Author, Command, Effects, ObjectChange, PinChange, Rejection, RequestContext, State};
use keyraft_core::domain::{FeatureLevel, LeaveReason, ManagementChange, PartitionChange, Release, Role};
use keyraft_core::limits::OBJECTS_PER_REQUEST_MAX;

impl State {
    /// The group's feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// A higher level that all members support, including those that are not running.
    pub fn next_feature_level(&self) -> Option<FeatureLevel> {
        let level = self.members().map(|(_, member)| member.info.release.newest_level).min();
        level.filter(|level| *level > self.feature_level)
    }

    /// Refuses a member that could not apply the log.
    pub(crate) fn check_release(&self, release: Release) -> Result<(), Rejection> {
        release.check_level(self.feature_level).map_err(Rejection::UnsupportedLevel)
    }

    /// The members are checked again, because an older one may have joined since the primary decided.
    pub(crate) fn raise_feature_level(&mut self, level: FeatureLevel) -> Applied {
        if level <= self.feature_level {
            return Ok(Effects::default());
        }
        for (_, member) in self.members() {
            member.info.release.check_level(level).map_err(Rejection::UnsupportedLevel)?;
        }
        // Earlier releases have erased nothing when they locked a key.
        if self.is_locked() && self.feature_level < FeatureLevel::EIGHTH && level >= FeatureLevel::EIGHTH {
            self.erasure = crate::Erasure::of_everything(self.applied);
        }
        self.feature_level = level;
        self.recount_newer_keys();
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}

impl Command {
    /// The command for a change of objects in a group at this level.
    pub fn of_objects(
        level: FeatureLevel,
        request: RequestContext,
        author: Author,
        change: ObjectChange,
    ) -> Self {
        let is_older = level < FeatureLevel::PARTITIONS && author.partition.is_default();
        match change {
            ObjectChange::Create { objects, protected: false } if is_older => {
                Self::CreateObjects { request, objects }
            }
            ObjectChange::Restrict { object, .. } if level < FeatureLevel::EIGHTH => {
                Self::of_objects(level, request, author, ObjectChange::Replace(object))
            }
            ObjectChange::Replace(object) if is_older => Self::Replace { request, object },
            ObjectChange::Remove { objects, .. } if is_older => Self::Remove { request, objects },
            change => Self::ChangeObjects { request, author, change },
        }
    }

    /// The command for a change to a PIN in a group at this level.
    pub fn of_pin(level: FeatureLevel, author: Author, role: Role, change: PinChange) -> Self {
        let is_older = level < FeatureLevel::PARTITIONS && author.partition.is_default();
        match change {
            PinChange::Set { hash, follows, by } if is_older => Self::SetPin { role, hash, follows, by },
            PinChange::Reencrypt(version, hash) if is_older => Self::ReencryptPin { role, version, hash },
            PinChange::CountAttempt(attempt, tag) if is_older => {
                Self::CountPinAttempt { who: author.who, role, attempt, tag }
            }
            PinChange::ClearAttempts if is_older => Self::ClearPin { who: author.who, role },
            change => Self::ChangePin { author, role, change },
        }
    }

    /// The level that the group needs before this command is proposed. Members below it cannot decode the
    /// command. A new variant, also of a type within a command, gets the level of the next release.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            _ if self.new_objects().len() > OBJECTS_PER_REQUEST_MAX => FeatureLevel::FIFTH,
            Self::AddReadOnlyOperator { .. } | Self::RecordBackup(_) | Self::RecordOrigins(_) => {
                FeatureLevel::PARTITIONS
            }
            Self::Admit { info, .. } | Self::Announce { info, .. } => info.profile.feature_level(),
            Self::Manage { change, .. }
                if matches!(**change, ManagementChange::Partition(_, PartitionChange::RefuseUnlocked(_))) =>
            {
                FeatureLevel::LOCKED_GROUPS
            }
            Self::Manage { change, .. } if matches!(**change, ManagementChange::Client(..)) => {
                FeatureLevel::SIXTH
            }
            Self::Manage { change, .. } if matches!(**change, ManagementChange::ForgetMember(_)) => {
                FeatureLevel::THIRD
            }
            Self::Manage { change, .. }
                if matches!(
                    **change,
                    ManagementChange::Partition(..)
                        | ManagementChange::Certify(..)
                        | ManagementChange::RevokeOldKeys(_)
                ) =>
            {
                FeatureLevel::PARTITIONS
            }
            Self::ChangeObjects { change: ObjectChange::Restrict { .. }, .. } => FeatureLevel::EIGHTH,
            Self::Lock(change) if matches!(**change, crate::LockChange::Erased(..)) => FeatureLevel::EIGHTH,
            Self::AgeKept { .. } | Self::ChangePin { .. } | Self::ChangeObjects { .. } => {
                FeatureLevel::PARTITIONS
            }
            Self::ChangeKmipAuthority(_) => FeatureLevel::SIXTH,
            Self::Lock(_) => FeatureLevel::LOCKED_GROUPS,
            Self::MarkTerm(_) | Self::LeaveInSync { reason: LeaveReason::HistoryDiffers, .. } => {
                FeatureLevel::EIGHTH
            }
            Self::Bootstrap(_)
            | Self::Invite { .. }
            | Self::RemoveMember { .. }
            | Self::EnterInSync { .. }
            | Self::ReachInSync { .. }
            | Self::LeaveInSync { .. }
            | Self::ReserveIds { .. }
            | Self::CreateObjects { .. }
            | Self::Finalize { .. }
            | Self::Remove { .. }
            | Self::SetOption(_)
            | Self::SetPin { .. }
            | Self::CountPinAttempt { .. }
            | Self::ClearPin { .. }
            | Self::Replace { .. }
            | Self::AddClient { .. }
            | Self::RemoveClient { .. }
            | Self::SetServingRole { .. }
            | Self::CountRetry { .. }
            | Self::RequestReadmission { .. }
            | Self::SetPriority { .. }
            | Self::ConfirmFence { .. }
            | Self::CompareFailed { .. }
            | Self::Manage { .. }
            | Self::AddBoundClient { .. }
            | Self::AddOperator { .. }
            | Self::SetWeight { .. }
            | Self::ChangeAddress(_)
            | Self::Rotation(_)
            | Self::ReplaceAuthority(_)
            | Self::ReencryptPin { .. }
            | Self::RaiseFeatureLevel(_) => FeatureLevel::FIRST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandResult;
    use crate::tests::fixtures::{RELEASE, admit, apply, bootstrap, info};
    use keyraft_core::domain::{MemberId, MemberInfo, UnsupportedLevel};

    const SECOND: FeatureLevel = FeatureLevel(2);

    fn announce(state: &mut State, member: u64, release: Release) -> CommandResult {
        let member = MemberId(member);
        let info = MemberInfo { release, ..state.member(member).expect("is a member").info.clone() };
        apply(state, Command::Announce { member, info: Box::new(info) })
    }

    #[test]
    fn post_quantum_key_types_of_a_member_need_their_level() {
        let level = |info| Command::Announce { member: MemberId(1), info: Box::new(info) }.feature_level();
        let mut info = info("a");
        info.profile.supported_in_memory.insert("ml-dsa:65".parse().expect("is a key type"));
        assert_eq!(level(info.clone()), FeatureLevel::POST_QUANTUM);
        info.profile = info.profile.at_level(FeatureLevel::FIRST);
        assert_eq!(level(info), FeatureLevel::FIRST);
    }

    #[test]
    fn level_is_raised_only_when_all_members_support_it() {
        let too_old = UnsupportedLevel { release: RELEASE, level: SECOND };
        let refused = CommandResult::Rejected(Rejection::UnsupportedLevel(too_old));
        let mut state = State::default();
        apply(&mut state, bootstrap());
        let newer = MemberInfo { release: RELEASE.next(), ..info("b") };
        assert_eq!(admit(&mut state, newer), CommandResult::Admitted(MemberId(2)));
        assert_eq!(state.next_feature_level(), None);
        assert_eq!(apply(&mut state, Command::RaiseFeatureLevel(SECOND)), refused);

        assert_eq!(announce(&mut state, 1, RELEASE.next()), CommandResult::Applied);
        assert_eq!(state.next_feature_level(), Some(SECOND));
        assert_eq!(apply(&mut state, Command::RaiseFeatureLevel(SECOND)), CommandResult::Applied);
        assert_eq!((state.feature_level(), state.next_feature_level()), (SECOND, None));

        apply(&mut state, Command::RaiseFeatureLevel(FeatureLevel::FIRST));
        assert_eq!(state.feature_level(), SECOND, "the level never decreases");
        assert_eq!(announce(&mut state, 1, RELEASE), refused);
        assert_eq!(admit(&mut state, info("c")), refused);
    }
}
