//! The group's feature level: which commands its members may use.

use keyraft_core::domain::{
    ApplicationName, Feature, FeatureLevel, MemberId, MissingFeature, PartitionId, Principal, Release,
    TokenCapabilities, UnsupportedLevel, machine_client,
};
use keyraft_core::limits::{APPLICATIONS_MAX, PIN_CLIENTS_MAX, QUOTA_CLIENTS_MAX};

use crate::{Applied, Command, Effects, Erasure, OperatorLimit, State};

/// The level of a state. Every log is applied to an empty state of the first level, because the level decides where the
/// history's digests begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Level(pub(super) FeatureLevel);

impl Default for Level {
    fn default() -> Self {
        Self(FeatureLevel(1))
    }
}

impl State {
    pub fn feature_level(&self) -> FeatureLevel {
        self.level.0
    }

    /// True if all members have a feature, so that the group uses it.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level().supports(feature)
    }

    /// True for a group as a release before 0.3.0 has left it. It serves nothing until it is upgraded.
    pub fn awaits_upgrade(&self) -> bool {
        self.group.is_some() && !self.supports(Feature::Base)
    }

    /// The members whose records keep the group below the levels at which it serves.
    pub fn members_blocking_upgrade(&self) -> impl Iterator<Item = MemberId> {
        self.members()
            .filter(|(_, row)| !row.info.release.newest_level.supports(Feature::Base))
            .map(|(id, _)| id)
    }

    /// Refuses a feature that the group does not use yet.
    pub fn require(&self, feature: Feature) -> Result<(), MissingFeature> {
        self.feature_level().require(feature)
    }

    /// What a member with this token announces to this group.
    pub fn decodable_capabilities(&self, token: &TokenCapabilities) -> TokenCapabilities {
        token.at_level(self.feature_level())
    }

    /// A higher level that all members support, including those that are not running, and at which the group serves.
    pub fn next_feature_level(&self) -> Option<FeatureLevel> {
        let level = self.members().map(|(_, member)| member.info.release.newest_level).min();
        level.filter(|level| *level > self.feature_level() && level.supports(Feature::Base))
    }

    /// What a primary of this release has to propose now. After a downgrade, its own record is outdated until it has
    /// announced itself.
    pub fn upgrade_due(&self, own: Release) -> Option<Command> {
        self.next_feature_level().filter(|level| *level <= own.newest_level).map(Command::Upgrade)
    }

    /// Refuses a release that could not apply the log.
    pub fn check_release(&self, release: Release) -> Result<(), UnsupportedLevel> {
        release.check_level(self.feature_level())
    }

    /// A group begins at the newest level of its first member. It has nothing that [`State::upgrade`] would convert.
    pub(crate) fn begin_at_level_of(&mut self, release: Release) {
        self.raise_level(self.feature_level().max(release.newest_level));
    }

    fn raise_level(&mut self, level: FeatureLevel) {
        // Lower levels cannot tell a partition that was told to keep nothing from one that was never asked.
        if !self.supports(Feature::Finality) && level.supports(Feature::Finality) {
            self.partitions.keep_deleted_by_default();
        }
        if !self.supports(Feature::ClientOrigins) && level.supports(Feature::ClientOrigins) {
            self.record_presumed_machines();
        }
        self.level = Level(level);
    }

    /// Does without an entry what the primary would propose next. For the first state of a new epoch.
    pub(crate) fn upgrade_at_once(&mut self) {
        if let Some(level) = self.next_feature_level() {
            // Only a member that needs a higher level refuses, and then it cannot start either.
            let _ = self.upgrade(level);
        }
    }

    /// The members are checked again, because an older one may have joined since the primary decided.
    pub(crate) fn upgrade(&mut self, level: FeatureLevel) -> Applied {
        if level <= self.feature_level() {
            return Ok(Effects::default());
        }
        for (_, member) in self.members() {
            member.info.release.check_level(level)?;
        }
        let gets_base = self.awaits_upgrade() && level.supports(Feature::Base);
        // Earlier releases have erased nothing when they locked a key.
        if gets_base && self.is_locked() {
            self.erasure = Erasure::of_everything(self.applied);
        }
        self.raise_level(level);
        if gets_base {
            self.begin_revisions();
        }
        self.recount_newer_keys();
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}

// The clients of groups that have no records of their origins.

impl State {
    /// How many clients the group takes. Members of earlier releases reject an entry that adds more.
    pub fn clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { APPLICATIONS_MAX } else { 1024 }
    }

    /// The same for the clients that have quotas of their own.
    pub(crate) fn quota_clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { QUOTA_CLIENTS_MAX } else { 4096 }
    }

    /// The same for the clients whose wrong PINs a partition counts.
    pub(crate) fn pin_clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { PIN_CLIENTS_MAX } else { 4096 }
    }

    /// The member whose `setup` has probably added a client. Its name has the member's name, and an id that was given out.
    /// `setup` makes it an officer of `default`, so a client that lies within other partitions of a limited operator is
    /// rather that operator's.
    pub(crate) fn presumed_machine(&self, client: &ApplicationName) -> Option<MemberId> {
        let named = self.members().filter_map(|(member, row)| {
            let id = machine_client::owner(client, &row.info.name).filter(|id| id.0 < self.next_member)?;
            Some((id != member, member))
        });
        let (_, member) = named.min()?;
        let grants = self.partitions.grants().of(&Principal::of_application(client));
        let has_all_grants = |limit: &OperatorLimit| {
            let is_in =
                |id: &PartitionId| matches!(limit, OperatorLimit::Partitions(own) if own.contains(id));
            grants.iter().all(|(partition, _)| !partition.is_default() && is_in(partition))
        };
        (!self.operator_limits.values().any(has_all_grants)).then_some(member)
    }

    /// Turns the presumptions into records, once, when the group gets the feature.
    pub(super) fn record_presumed_machines(&mut self) {
        let clients = self.applications.all().map(|(client, _)| client);
        let presumed = clients.filter_map(|client| Some((client.clone(), self.presumed_machine(client)?)));
        for (client, member) in Vec::from_iter(presumed) {
            self.origins.of_mut(client).machine = Some(member);
        }
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::MemberInfo;

    use super::*;
    use crate::tests::fixtures::{RELEASE, admit, apply, bootstrap, info};
    use crate::{CommandResult, Rejection};

    const NEXT: FeatureLevel = FeatureLevel(RELEASE.newest_level.0 + 1);

    fn announce(state: &mut State, member: u64, release: Release) -> CommandResult {
        let member = MemberId(member);
        let info = MemberInfo { release, ..state.member(member).expect("is a member").info.clone() };
        apply(state, Command::Announce { member, info: Box::new(info) })
    }

    #[test]
    fn level_is_raised_only_when_all_members_support_it() {
        let too_old = UnsupportedLevel { release: RELEASE, level: NEXT };
        let refused = CommandResult::Rejected(Rejection::UnsupportedLevel(too_old));
        let mut state = State::default();
        apply(&mut state, bootstrap());
        let newer = MemberInfo { release: RELEASE.next(), ..info("b") };
        assert_eq!(admit(&mut state, newer), CommandResult::Admitted(MemberId(2)));
        assert_eq!(state.next_feature_level(), None);
        assert_eq!(apply(&mut state, Command::Upgrade(NEXT)), refused);

        assert_eq!(announce(&mut state, 1, RELEASE.next()), CommandResult::Applied);
        assert_eq!(state.next_feature_level(), Some(NEXT));
        assert_eq!(apply(&mut state, Command::Upgrade(NEXT)), CommandResult::Applied);
        assert_eq!((state.feature_level(), state.next_feature_level()), (NEXT, None));

        apply(&mut state, Command::Upgrade(RELEASE.newest_level));
        assert_eq!(state.feature_level(), NEXT, "the level never decreases");
        assert_eq!(announce(&mut state, 1, RELEASE), refused);
        assert_eq!(admit(&mut state, info("c")), refused);
    }
}
