//! Temporary session objects.
//!
//! Most of them are extractable copies of keys. Destroying them on drop covers every early return. If the token
//! refuses, they remain until their session is closed, and a warning says so.

use crate::backend::{Handle, Session};
use crate::error::retry;
use keyraft_core::events::Event;

/// Temporary session objects, which are destroyed when this is dropped.
pub struct TempObjects<'a> {
    session: &'a Session,
    handles: Vec<Handle>,
}

impl<'a> TempObjects<'a> {
    pub fn new(session: &'a Session) -> Self {
        Self { session, handles: Vec::new() }
    }

    pub fn add(&mut self, handle: Handle) -> Handle {
        self.handles.push(handle);
        handle
    }

    /// Does not destroy this object when this is dropped.
    pub fn release(&mut self, handle: Handle) {
        self.handles.retain(|added| *added != handle);
    }
}

impl Drop for TempObjects<'_> {
    fn drop(&mut self) {
        for handle in &self.handles {
            // The object is removed at the latest when the session of this thread is closed.
            if let Err(fault) = retry(|| self.session.destroy(*handle)) {
                tracing::warn!(
                    code = Event::SessionObjectNotDestroyed.code(),
                    ckr = fault.code,
                    "a temporary session object could not be destroyed"
                );
            }
        }
    }
}
