//! The earlier versions of keys that have lost a permission. Each member erases them from its files, because the envelope of
//! a key that was locked later still has that key under an SMK that tokens hand on.

use crate::{Rejection, State, malformed, shared};
use imbl::OrdMap;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What members have to erase, and how far they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// The last entry that has taken a permission away.
    pub restricted: LogIndex,
    /// The last one that has locked a key.
    pub locked: LogIndex,
    /// The keys that were locked, each with its entry, until all members have erased that far.
    #[serde(deserialize_with = "shared::map")]
    keys: OrdMap<ObjectId, LogIndex>,
    /// The entry up to which each member has erased. They report it only for `locked`.
    erased: BTreeMap<MemberId, LogIndex>,
}

impl Erasure {
    /// The entry up to which a member has reported its erasure.
    pub fn erased_by(&self, member: MemberId) -> LogIndex {
        self.erased.get(&member).copied().unwrap_or_default()
    }

    /// The keys that were locked lately, each with its entry.
    pub fn locked_keys(&self) -> impl Iterator<Item = (ObjectId, LogIndex)> {
        self.keys.iter().map(|(object, index)| (*object, *index))
    }

    /// Begins anew at an entry, for members whose files may have any earlier version.
    pub(crate) fn of_everything(index: LogIndex) -> Self {
        Self { restricted: index, locked: index, ..Self::default() }
    }
}

impl State {
    pub fn erasure(&self) -> &Erasure {
        &self.erasure
    }

    /// The last entry that has left something to erase.
    pub fn erasure_point(&self) -> LogIndex {
        let kept = self.deleted.marks();
        self.erasure.restricted.max(self.erasure.locked).max(kept.purged).max(kept.expired)
    }

    /// The members that may still store an unlocked version of a locked key.
    pub fn members_with_unlocked_versions(&self) -> impl Iterator<Item = MemberId> {
        self.members.keys().copied().filter(|member| self.erasure.erased_by(*member) < self.erasure.locked)
    }

    /// True if a member may still store an unlocked version of this key.
    pub fn awaits_erasure(&self, object: ObjectId) -> bool {
        let locked = self.erasure.keys.get(&object);
        locked.is_some_and(|index| self.members.keys().any(|member| self.erasure.erased_by(*member) < *index))
    }

    pub(crate) fn record_restriction(&mut self, id: ObjectId, locks: bool) {
        let index = self.applied;
        self.erasure.restricted = index;
        if locks {
            self.erasure.locked = index;
            self.erasure.keys.insert(id, index);
        }
    }

    pub(crate) fn record_erasure(&mut self, member: MemberId, up_to: LogIndex) -> Result<(), Rejection> {
        self.member(member).ok_or(Rejection::NoSuchMember(member))?;
        if up_to > self.applied {
            return Err(malformed("a member has erased entries that do not exist"));
        }
        let Erasure { keys, erased, .. } = &mut self.erasure;
        erased.entry(member).and_modify(|known| *known = up_to.max(*known)).or_insert(up_to);
        erased.retain(|member, _| self.members.contains_key(member));
        let by_all = self.members.keys().map(|member| erased.get(member).copied().unwrap_or_default()).min();
        *keys = keys.clone().into_iter().filter(|(_, index)| Some(*index) > by_all).collect();
        Ok(())
    }
}
