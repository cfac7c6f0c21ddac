//! The group's feature level: which commands its members may use.

use crate::apply::Applied;
use crate::{Command, Effects, Erasure, State};
use keyraft_core::domain::{
    Feature, FeatureLevel, MissingFeature, Release, TokenCapabilities, UnsupportedLevel,
};

impl State {
    /// The group's feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// True if all members have a feature, so that the group uses it.
    pub fn supports(&self, feature: Feature) -> bool {
        self.feature_level.supports(feature)
    }

    /// Refuses a feature that the group does not use yet.
    pub fn require(&self, feature: Feature) -> Result<(), MissingFeature> {
        self.feature_level.require(feature)
    }

    /// What a member with this token announces to this group.
    pub fn decodable_capabilities(&self, token: &TokenCapabilities) -> TokenCapabilities {
        token.at_level(self.feature_level)
    }

    /// A higher level that all members support, including those that are not running.
    pub fn next_feature_level(&self) -> Option<FeatureLevel> {
        let level = self.members().map(|(_, member)| member.info.release.newest_level).min();
        level.filter(|level| *level > self.feature_level)
    }

    /// True if the group lacks a feature only until the primary has raised its level.
    pub(crate) fn is_about_to_support(&self, feature: Feature) -> bool {
        !self.supports(feature) && self.next_feature_level().is_some_and(|level| level.supports(feature))
    }

    /// What a primary of this release has to propose now. After a downgrade, its own record is outdated until it has
    /// announced itself.
    pub fn upgrade_due(&self, own: Release) -> Option<Command> {
        self.next_feature_level().filter(|level| *level <= own.newest_level).map(Command::Upgrade)
    }

    /// Refuses a release that could not apply the log.
    pub fn check_release(&self, release: Release) -> Result<(), UnsupportedLevel> {
        release.check_level(self.feature_level)
    }

    /// For a group of one member, which has nobody to wait for.
    pub(crate) fn upgrade_alone(&mut self, level: FeatureLevel) {
        self.raise_level(self.feature_level.max(level));
    }

    fn raise_level(&mut self, level: FeatureLevel) {
        // Lower levels cannot tell a partition that was told to keep nothing from one that was never asked.
        if !self.supports(Feature::Finality) && level.supports(Feature::Finality) {
            self.keep_deleted_by_default();
        }
        if !self.supports(Feature::ClientOrigins) && level.supports(Feature::ClientOrigins) {
            self.record_presumed_machines();
        }
        self.feature_level = level;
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
        if level <= self.feature_level {
            return Ok(Effects::default());
        }
        for (_, member) in self.members() {
            member.info.release.check_level(level)?;
        }
        // Earlier releases have erased nothing when they locked a key.
        if self.is_locked() && !self.supports(Feature::Erasure) && level.supports(Feature::Erasure) {
            self.erasure = Erasure::of_everything(self.applied);
        }
        let had_values = self.supports(Feature::Values);
        self.raise_level(level);
        if !had_values && self.supports(Feature::Values) {
            self.begin_revisions();
        }
        self.recount_newer_keys();
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{RELEASE, admit, apply, bootstrap, info};
    use crate::{CommandResult, Rejection};
    use keyraft_core::domain::{MemberId, MemberInfo};

    const SECOND: FeatureLevel = FeatureLevel(2);

    fn announce(state: &mut State, member: u64, release: Release) -> CommandResult {
        let member = MemberId(member);
        let info = MemberInfo { release, ..state.member(member).expect("is a member").info.clone() };
        apply(state, Command::Announce { member, info: Box::new(info) })
    }

    #[test]
    fn post_quantum_key_types_of_a_member_need_their_level() {
        let level = |info| Command::Announce { member: MemberId(1), info: Box::new(info) }.feature();
        let mut info = info("a");
        info.profile.supported_in_memory.insert("ml-dsa:65".parse().expect("is a key type"));
        assert_eq!(level(info.clone()), Feature::PostQuantum);
        info.profile = info.profile.at_level(FeatureLevel::FIRST);
        assert_eq!(level(info), Feature::Base);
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
        assert_eq!(apply(&mut state, Command::Upgrade(SECOND)), refused);

        assert_eq!(announce(&mut state, 1, RELEASE.next()), CommandResult::Applied);
        assert_eq!(state.next_feature_level(), Some(SECOND));
        assert_eq!(apply(&mut state, Command::Upgrade(SECOND)), CommandResult::Applied);
        assert_eq!((state.feature_level(), state.next_feature_level()), (SECOND, None));

        apply(&mut state, Command::Upgrade(FeatureLevel::FIRST));
        assert_eq!(state.feature_level(), SECOND, "the level never decreases");
        assert_eq!(announce(&mut state, 1, RELEASE), refused);
        assert_eq!(admit(&mut state, info("c")), refused);
    }
}
