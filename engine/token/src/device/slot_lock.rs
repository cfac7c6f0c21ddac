//! Keeps a process from opening a token twice.

use crate::backend::Module;
use crate::{Result, TokenError};
use parking_lot::Mutex;
use std::collections::BTreeSet;

static USED_SLOTS: Mutex<BTreeSet<(usize, u64)>> = Mutex::new(BTreeSet::new());

/// The exclusive use of a slot by one handle. A login, the lock and the search apply to the whole process.
pub(crate) struct SlotLock(usize, u64);

impl SlotLock {
    /// True if a handle of this process uses a slot of this library.
    pub fn is_any_taken(module: &Module) -> bool {
        USED_SLOTS.lock().iter().any(|(used, _)| *used == std::ptr::from_ref(module).addr())
    }

    /// Fails if another handle of this process uses the slot.
    pub fn take(module: &'static Module, slot: u64) -> Result<Self> {
        let slot_id = (std::ptr::from_ref(module).addr(), slot);
        if USED_SLOTS.lock().insert(slot_id) {
            Ok(Self(slot_id.0, slot_id.1))
        } else {
            Err(TokenError::InUse)
        }
    }
}

impl Drop for SlotLock {
    fn drop(&mut self) {
        USED_SLOTS.lock().remove(&(self.0, self.1));
    }
}
