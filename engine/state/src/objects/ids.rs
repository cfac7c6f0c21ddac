//! The ids of objects. An envelope is encrypted for the id of its object, so the primary needs the id before it proposes the
//! entry. It reserves a block of ids in the log. Each is used at most once, so a handle never names another object.

use crate::{Applied, CommandResult, Effects, State, malformed};
use imbl::{OrdMap, OrdSet};
use keyraft_core::domain::{MemberId, ObjectId};
use keyraft_core::limits::{ID_BLOCK_COUNT, RESERVED_IDS_MAX};
use keyraft_core::mutant::{self, Mutant};

/// Object ids are below the top bit. Handles with the top bit are an application's session objects.
const OBJECT_ID_END: u64 = 1 << 63;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectIds {
    /// The lowest id that was never reserved.
    pub next: u64,
    /// Reserved ids that are not used yet, by the primary that reserved them.
    pub reserved: OrdMap<MemberId, OrdSet<ObjectId>>,
}

impl ObjectIds {
    pub fn reserve(&mut self, member: MemberId, count: u64) -> Applied {
        let count = count.min(ID_BLOCK_COUNT);
        let first = self.next;
        if count == 0 || OBJECT_ID_END - first < count {
            return Err(malformed("no ids were requested, or none are left"));
        }
        if !mutant::is_on(Mutant::ReuseAnId) {
            self.next = first + count;
        }
        let reserved = self.reserved.entry(member).or_default();
        reserved.extend((first..first + count).map(ObjectId));
        // Unused ids of a primary's older blocks expire: gaps are harmless, but the list must not grow
        // without limit.
        while reserved.len() > RESERVED_IDS_MAX {
            reserved.remove_min();
        }
        Ok(Effects {
            outcome: CommandResult::Reserved { first: ObjectId(first), count },
            ..Effects::default()
        })
    }

    pub fn is_reserved(&self, id: ObjectId) -> bool {
        self.reserver(id).is_some()
    }

    pub fn mark_used(&mut self, id: ObjectId) {
        if let Some(ids) = self.reserver(id).and_then(|member| self.reserved.get_mut(&member)) {
            ids.remove(&id);
        }
    }

    /// A creation with one of these ids is rejected from now on.
    pub fn release(&mut self, ids: Vec<ObjectId>) -> Effects {
        ids.iter().for_each(|id| self.mark_used(*id));
        Effects { objects: ids, ..Effects::default() }
    }

    /// The primary that an unused id is reserved for.
    fn reserver(&self, id: ObjectId) -> Option<MemberId> {
        self.reserved.iter().find(|(_, ids)| ids.contains(&id)).map(|(member, _)| *member)
    }
}

impl State {
    /// True if a primary has reserved this id, and no object has used it.
    pub fn is_reserved(&self, id: ObjectId) -> bool {
        self.object_ids.is_reserved(id)
    }

    /// True if a later entry can still create an object with this id. Once it is false, it stays so.
    pub fn may_create(&self, id: ObjectId) -> bool {
        self.object(id).is_none() && (id.0 >= self.object_ids.next || self.object_ids.is_reserved(id))
    }
}
