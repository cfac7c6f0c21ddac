//! Objects that do not last: temporary session objects, and those of a rehearsal.

use keyraft_core::domain::{AttributeType as A, AttributeValue as V};
use keyraft_core::events::Event;

use super::template::Template;
use crate::backend::{Handle, Session};
use crate::error::retry;
use crate::{Result, TokenError};

// Temporary session objects.
//
// Most of them are extractable copies of keys. Destroying them on drop covers every early return. If the token
// refuses, they remain until their session is closed, and a warning says so.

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

// Keeps the objects of a rehearsal apart from those of any member, and removes them.

pub(crate) struct Throwaway {
    /// The CKA_LABEL of all that have a tag.
    label: String,
    /// False if they are all session objects.
    may_store: bool,
}

impl Throwaway {
    pub fn new(may_store: bool) -> Result<Self> {
        let random = getrandom::u64().map_err(|_| TokenError::BadInput("the system has no random bytes"))?;
        Ok(Self { label: format!("keyraft-check-{random:016x}"), may_store })
    }

    /// The template without a tag that a member would take for its own.
    pub fn rename(&self, template: &Template) -> Template {
        let Some(id) = template.get_bytes(A::ID) else { return template.clone() };
        let is_stored = self.may_store && template.get_flag(A::TOKEN) == Some(true);
        template
            .clone()
            .set(A::TOKEN, V::Bool(is_stored))
            .set(A::ID, V::Bytes([self.label.as_bytes(), id].concat()))
            .set(A::LABEL, V::Bytes(self.label.clone().into()))
    }

    /// Searches for them, because a call that failed may have stored an object too.
    pub fn destroy_stored(&self, session: &Session) {
        let destroy_all =
            || session.find_by(A::LABEL, &self.label, true)?.iter().try_for_each(|key| session.destroy(*key));
        if self.may_store
            && let Err(fault) = retry(destroy_all)
        {
            tracing::warn!(
                code = Event::SessionObjectNotDestroyed.code(),
                ckr = fault.code,
                label = self.label,
                "test keys could not be destroyed: delete the objects with this label"
            );
        }
    }
}
