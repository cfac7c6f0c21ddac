//! How calls refer to session objects, and how these follow the rotations of the group's SMK.

use super::Slot;
use crate::object::{Object, ObjectContent};
use crate::rv::debug_log;
use keyraft_client::health::CallClass;
use keyraft_client::protocol::{ApiError, KeyRef, RetryAdvice, SlotRequest};
use keyraft_client::session::Reply;

impl Slot {
    /// Executes a call that refers to keys. Session objects are sent by name first, and with their encrypted form
    /// if the member does not have them.
    pub fn with_key_refs<E>(
        &self,
        keys: &[&Object],
        call: impl Fn(Vec<KeyRef>) -> Result<Reply, E>,
    ) -> Result<Reply, E> {
        let key_refs = |with_sealed| keys.iter().map(|key| key.key_ref(with_sealed)).collect::<Vec<_>>();
        let answer = call(key_refs(false))?;
        keys.iter().for_each(|key| self.reseal_if_outdated(key));
        // The module has no threads. Each call takes one idle object along, so that none of them pauses for all.
        if let Some(idle) = self.session_objects.next_to_reseal() {
            self.reseal_if_outdated(&idle);
        }
        if answer.needs_sealed() { call(key_refs(true)) } else { Ok(answer) }
    }

    /// If this fails, the object keeps its old form, which members usually still accept. A later call tries again.
    fn reseal_if_outdated(&self, object: &Object) {
        let Object::Session(object) = object else { return };
        if !self.session_objects.is_outdated(object) {
            return;
        }
        let ObjectContent { name, sealed, .. } = object.content();
        let call = self.slot_call(SlotRequest::Reseal { name, sealed: Box::new(sealed) });
        let reply = self.group.call_once(call, CallClass::Quick);
        match reply.and_then(|reply| Ok(self.record_reply(reply).resealed()?)) {
            Ok(sealed) => {
                object.replace_sealed(name, sealed);
                // The member may not have imported the new generation yet.
                self.session_objects.reseal_later(object);
            }
            Err(error) => {
                debug_log(&error);
                if ApiError::from(error).retry_advice() != RetryAdvice::Fail {
                    self.session_objects.reseal_later(object);
                }
            }
        }
    }
}
