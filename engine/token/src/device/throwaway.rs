//! Keeps the objects of a rehearsal apart from those of any member, and removes them.

use super::template::Template;
use crate::backend::Session;
use crate::error::retry;
use crate::{Result, TokenError};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V};
use keyraft_core::events::Event;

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
