//! Fills a new state with what a group had in another format.

use crate::{Object, State};
use keyraft_core::domain::MemberId;

impl State {
    /// Gives the only member of a state that was just bootstrapped its former id, and adds finalized objects, which
    /// keep their ids and versions. No id below `next_member` and `next_object` is used again.
    pub fn carry_over(&mut self, member: MemberId, next_member: u64, next_object: u64, objects: Vec<Object>) {
        self.members = self.members.values().map(|row| (member, row.clone())).collect();
        self.rotation.confirmed.clear();
        self.record_admitted_generation(member);
        self.next_member = next_member;
        self.next_object = next_object;
        self.objects = objects.into_iter().map(|object| (object.content.object, object)).collect();
    }
}
