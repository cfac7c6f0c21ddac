//! The list of the group's keys in a token. It is in memory, so these functions never call the token.
//!
//! A listed key can be imported by its first use, so only keys of the replicated state may be listed.

use crate::{KeySource, Token};
use keyraft_core::domain::{ContentKey, Generation, GroupId, ObjectId, Version};
use std::sync::Arc;

impl Token {
    /// Sets the group whose keys these are, once it is known. Copies in the token have version 0 until they
    /// are imported again, which verifies them.
    pub fn set_group(&self, group: GroupId) {
        self.workers.state.index.lock().set_group(group);
    }

    /// Sets where keys come from that are only listed when they are used. With `residency = on-demand`, imports only list
    /// their keys from now on.
    pub fn import_on_demand_from(&self, source: Arc<dyn KeySource>) {
        self.workers.state.index.lock().key_source = Some(source);
    }

    /// Counts a key as imported without asking the token. It is imported when it is used, or by [`Token::import`]. False
    /// if the token has a copy of it: then nothing is changed.
    pub fn list_key(&self, name: ContentKey) -> bool {
        self.workers.state.index.lock().list_key(name)
    }

    /// The objects in the token, from memory.
    pub fn imported_objects(&self) -> Vec<ObjectId> {
        self.workers.state.index.lock().keys.keys().copied().collect()
    }

    /// The generation from which a key that could be locked was imported as an unlocked one. Such a copy can be changed
    /// in the token, so the key has to be imported again once it is locked.
    pub fn imported_unlocked_in(&self, object: ObjectId) -> Option<Generation> {
        self.workers.state.index.lock().keys.get(&object)?.unlocked_in
    }

    /// The version of an object in the token. 0 means that a copy was found at the start and is not verified yet.
    pub fn imported_version(&self, object: ObjectId) -> Option<Version> {
        self.workers.state.index.lock().imported_version(object)
    }
}
