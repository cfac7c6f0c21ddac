//! The first state of a new cluster epoch, after a forced quorum, a restore or a migration.
//!
//! One member continues the group alone. It makes this state without a log entry, and stores it as a checkpoint, so nobody
//! has to agree with it. But the lost members, or another restore of the same backup, may have gone on, and nothing tells
//! how far. So the new epoch skips ids that they may have given out, and treats the SMK as exposed. Two restores know
//! nothing of each other, and their clocks may be wrong, so only chance keeps their ids apart.

use crate::{Object, RejoinAttempts, ServingRole, State, SyncState};
use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClusterEpoch, Feature, Fingerprint, LogIndex, MemberId, MemberInfo};
use keyraft_core::limits::{
    FORCED_GAP, FORCED_MEMBER_GAP, FORMER_MEMBERS_WATCH, PARTITION_ID_MAX, WIDE_GAP_MAX,
};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The end of the object handles that fit into 32 bits.
const NARROW_HANDLES_END: u64 = 1 << 32;
/// A new epoch stays below that end while it can choose its first object id among this many.
const NARROW_GAP_MIN: u64 = 1 << 26;
/// A new epoch skips at most the remaining partition ids divided by this.
const PARTITION_GAP_DIVISOR: u32 = 16;

/// The members that the group had before its last restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerMembers {
    restored: UnixMillis,
    addresses: BTreeSet<String>,
    /// The first id that the restored group gave out. Members that joined after the backup have lower ones too.
    first_new: MemberId,
}

impl State {
    /// The initial state of a new cluster epoch at its entry `applied`. It contains all objects, options,
    /// PINs and applications. `survivor` is the only member, with this record, active and in sync whatever it
    /// was before, and the state gets the newest level of its release. The next ids, which the lost members have probably
    /// assigned, are skipped, and [`State::retire_lost_machines`] and [`State::skip_random_ids`] have to follow. None if the
    /// survivor is not in the member list.
    pub fn survived_by(&self, survivor: MemberId, info: MemberInfo, applied: LogIndex) -> Option<Self> {
        let mut next = self.clone();
        let group = next.group.as_mut()?;
        group.epoch = ClusterEpoch(group.epoch.0 + 1);
        let mut row = next.members.get(&survivor)?.clone();
        for lost in self.members.keys().filter(|member| **member != survivor) {
            next.record_former_member(*lost);
        }
        if row.info.transport_key != info.transport_key {
            next.rotation.forget_token_of(survivor);
            next.lock_mut().replacing.clear();
        }
        // The survivor registers its keys again, because this state may be older than its token.
        next.rotation.recipients.clear();
        // The survivor's own token may be among the lost ones, and so may members that it has never heard of.
        next.rotation.exposed = self.generation();
        next.kmip_authorities.next = None;
        next.begin_epoch_in_lock();
        let has_changed_mode = row.info.profile.fips != info.profile.fips;
        row.info = info.clone();
        row.sync_state = SyncState::InSync;
        row.serving_role = ServingRole::Active;
        row.rejoin_attempts = RejoinAttempts::default();
        row.index = applied;
        next.members.0 = OrdMap::unit(survivor, row);
        if has_changed_mode {
            next.update_fips_exclusions(survivor);
        }
        next.vacate_places_of_lost(self, survivor, &info);
        next.access.changed = applied;
        next.next_member += FORCED_MEMBER_GAP;
        next.object_ids.next += FORCED_GAP;
        next.object_ids.reserved = OrdMap::new();
        next.invites = OrdMap::new();
        next.approvals_mut().drop_requests();
        next.history = Default::default();
        // The entries of a restored group have other indexes. A survivor still has its files.
        if self.erasure != crate::Erasure::default() {
            next.erasure = crate::Erasure::of_everything(applied);
        }
        if let Some(fence) = &mut next.fence {
            fence.unconfirmed = BTreeSet::new();
        }
        next.applied = applied;
        next.upgrade_at_once();
        Some(next)
    }

    /// Skips a random number of object ids and partition ids, and restarts the revisions. The ids still grow, which the
    /// count of the keys that a backup lacks relies on.
    pub fn skip_random_ids(&mut self, now: UnixMillis, for_objects: u64, for_partitions: u32) {
        self.revisions.restart(self.applied, now, for_objects);
        if mutant::is_on(Mutant::TrustObjectIds) {
            return;
        }
        self.object_ids.next = first_object_id(self.object_ids.next, for_objects);
        let last = &mut self.partitions.last.0;
        *last += for_partitions % (PARTITION_ID_MAX.saturating_sub(*last) / PARTITION_GAP_DIVISOR + 1);
    }

    /// Gives the only member of a state that was just bootstrapped its former id, and adds finalized objects, which
    /// keep their ids and versions. No id below `next_member` and `next_object` is used again.
    pub fn carry_over(&mut self, member: MemberId, next_member: u64, next_object: u64, objects: Vec<Object>) {
        self.members.0 = self.members.values().map(|row| (member, row.clone())).collect();
        self.rotation.confirmed.clear();
        self.record_admitted_generation(member);
        self.next_member = next_member;
        self.object_ids.next = next_object;
        objects.into_iter().for_each(|object| self.insert_object(object));
    }

    /// Completes the first state of a restored group, which [`State::survived_by`] has made from `lost`.
    pub fn begin_as_restored(&mut self, lost: &Self, now: UnixMillis) {
        if self.supports(Feature::SuspendedClients) {
            self.suspend_clients();
            let addresses = lost.members().map(|(_, row)| row.info.address.clone()).collect();
            self.former_members =
                Arc::new(FormerMembers { restored: now, addresses, first_new: self.next_member_id() });
        }
    }

    /// The addresses of the members before the last restore. None if that was long ago, because other machines may have
    /// them by now.
    pub fn addresses_before_restore(&self, now: UnixMillis) -> Option<&BTreeSet<String>> {
        let FormerMembers { restored, addresses, .. } = &*self.former_members;
        let is_recent = u128::from(now.0.saturating_sub(restored.0)) < FORMER_MEMBERS_WATCH.as_millis();
        (is_recent && !addresses.is_empty()).then_some(addresses)
    }

    /// True if a member with this id and TLS key belongs to the group as it was before its last restore. The restored
    /// member has kept its id, but not its key.
    pub fn is_from_before_restore(&self, member: MemberId, tls: Fingerprint) -> bool {
        member < self.former_members.first_new && self.member(member).is_none_or(|row| row.info.tls != tls)
    }
}

/// Some applications keep only 32 bits of a handle. So an epoch takes at most a quarter of the ids that are left below
/// that bound, until these are too few to keep two epochs apart.
fn first_object_id(next: u64, random: u64) -> u64 {
    match NARROW_HANDLES_END.saturating_sub(next) / 4 {
        gap_max if gap_max >= NARROW_GAP_MIN => next + random % gap_max,
        _ => next + random % WIDE_GAP_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::group_of_three;

    #[test]
    fn nine_epochs_fit_into_32_bits_and_thousands_into_a_json_number() {
        let mut next = 1_000_000;
        for epoch in 1..=4000 {
            let largest = [NARROW_HANDLES_END.saturating_sub(next) / 4, WIDE_GAP_MAX]
                .map(|gap| first_object_id(next, gap.saturating_sub(1)));
            let first = largest[0].max(largest[1]);
            assert!(first > next && first < if epoch <= 9 { 1 << 32 } else { 1 << 53 }, "{epoch}: {first}");
            next = first + 2_000_000;
        }
    }

    #[test]
    fn other_random_numbers_give_other_ids_and_leave_room() {
        let after = |random: u32| {
            let mut state = group_of_three();
            state.skip_random_ids(UnixMillis(0), random.into(), random);
            (state.object_ids.next, state.partitions.last.0)
        };
        let [one, other] = [1000, u32::MAX].map(after);
        assert!(one.0 != other.0 && one.1 != other.1 && other.1 < PARTITION_ID_MAX / 2);
    }
}
