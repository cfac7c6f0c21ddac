//! What a restore does beyond a forced quorum.

use crate::State;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Feature, Fingerprint, MemberId};
use keyraft_core::limits::FORMER_MEMBERS_WATCH;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The members that the group had before its last restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerMembers {
    restored: UnixMillis,
    addresses: BTreeSet<String>,
    /// The first id that the restored group gave out. Members that joined after the backup have lower ones too.
    first_new: MemberId,
}

impl State {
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
