//! Keeps keys that are not approved off the members in FIPS mode. The log says which keys these are, so members
//! with different editions of the table still reach the same state.

use crate::{Refusal, State};
use keyraft_core::domain::{MemberId, ObjectId, UnsupportedReason};

impl State {
    /// The exclusions of a key that is not approved.
    pub(crate) fn fips_exclusions(&self) -> impl Iterator<Item = (MemberId, Refusal)> {
        let reason = UnsupportedReason::NotApproved;
        self.members()
            .filter(|(_, row)| row.info.profile.fips)
            .map(move |(member, _)| (member, Refusal { member, reason: reason.to_string() }))
    }

    /// Updates the exclusions of a member that has entered or left FIPS mode. Returns the objects concerned.
    pub(crate) fn update_fips_exclusions(&mut self, member: MemberId) -> Vec<ObjectId> {
        let Some(profile) = self.members.get(&member).map(|row| &row.info.profile) else { return Vec::new() };
        let keys: Vec<_> =
            self.objects.iter().filter_map(|(id, row)| Some((*id, row.not_approved?))).collect();
        for (id, algorithm) in &keys {
            let Some(object) = self.objects.get_mut(id) else { continue };
            let support = match profile.fips {
                true => Err(UnsupportedReason::NotApproved),
                false => profile.supports(*algorithm, false),
            };
            match support {
                Ok(()) => object.excluded.remove(&member),
                Err(reason) => object.excluded.insert(member, Refusal { member, reason: reason.to_string() }),
            };
        }
        keys.into_iter().map(|(id, _)| id).collect()
    }
}
