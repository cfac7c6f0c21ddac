//! Transport keys that do not last. With a transport key and an SMK that was once wrapped for it, the token's PIN gives
//! every key under that SMK.
//!
//! So a locked SMK arrives under a key that is a session object, and is destroyed after the ceremony. The answer of
//! that ceremony is then useless, even to a thief of the whole machine. For the same reason, a member replaces its
//! lasting transport key when its group is locked.

use super::smk::{Purpose, member_key_template};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::objects::key_wrap;
use crate::objects::public_key::read_public;
use crate::token_state::{MemberKey, TokenInner};
use crate::workers::session_pool::{TokenJob, WorkerSession};
use crate::workers::watchdog::Work;
use crate::workers::worker_pool::WorkerPool;
use crate::{Result, Token, TokenError};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism, ObjectClass};
use keyraft_core::events::Event;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

const BITS: u16 = 3072;
const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: BITS };
/// All members generate at once, so a slow search for primes must not count as a hang.
const GENERATION: Work = Work::GenerateLarge;
const NAME: &str = "a transport key";
const ENDED: TokenError =
    TokenError::BadInput("a delivery whose transport key is not in this token any more");

/// Numbers the one-time keys, because some tokens refuse two objects with the same CKA_ID.
static DELIVERIES: AtomicU64 = AtomicU64::new(0);

/// A one-time transport key. It is a session object, so it ends with the process. Dropping this destroys it too.
#[derive(Debug)]
pub struct Delivery {
    public: Vec<u8>,
    private: OneTimeKey,
    workers: Weak<WorkerPool>,
}

/// None once it is destroyed, because a token may reuse the handle.
#[derive(Clone, Debug)]
struct OneTimeKey(Arc<Mutex<Option<Handle>>>);

pub(crate) struct Delivered {
    private: OneTimeKey,
    wrapped: Vec<u8>,
}

impl Token {
    /// Generates a one-time transport key.
    ///
    /// # Errors
    /// The token cannot generate it.
    pub async fn begin_delivery(&self) -> Result<Delivery> {
        let (workers, kept_alive) = (Arc::downgrade(&self.workers), self.workers.owner_kept_alive.clone());
        self.generating(self.with_session(GENERATION, move |inner, _| {
            let mut temporary = TempObjects::new(&inner.owner_session);
            let id = format!("keyraft-delivery-{}", DELIVERIES.fetch_add(1, Ordering::Relaxed));
            let generated = {
                // Together these keep the other users of the owner session away, while operations continue.
                let (_owner, _shared) = (kept_alive.lock(), inner.object_lock.read());
                let private = private_template(None).bytes(A::ID, id.as_bytes());
                generate(&inner.owner_session, &mut temporary, &private)
            };
            let _exclusive = inner.object_lock.write();
            drop(temporary);
            // If this fails too, the key does no harm: nothing is wrapped for a public key that nobody has seen.
            let key = generated.inspect_err(|_| drop(inner.destroy_unreported(&id, false, NAME)))?;
            let private = OneTimeKey(Arc::new(Mutex::new(Some(key.handle))));
            Ok(Delivery { public: key.public.spki().to_vec(), private, workers })
        }))
        .await
    }

    /// Destroys the member's lasting transport key, and returns the SubjectPublicKeyInfo of a new one.
    ///
    /// # Errors
    /// The token fails. If the old key is gone by then, the next use creates one.
    pub async fn replace_transport_key(&self) -> Result<Vec<u8>> {
        self.generating(self.with_session(GENERATION, |inner, session| {
            // Writing a token object excludes all operations, so the slow part uses a session object if it can.
            let mut temporary = TempObjects::new(session);
            let prepared = inner.check_exported(RSA, false).and_then(|()| {
                let _shared = inner.object_lock.read();
                key_wrap::generate(session, &mut temporary, RSA, true)
            });
            let _exclusive = inner.object_lock.write();
            let replaced = inner.store_transport_key(prepared.map(|prepared| prepared.key));
            drop(temporary);
            replaced
        }))
        .await
    }
}

impl TokenInner {
    /// Replaces the lasting transport key by a copy of `prepared`, or else by a generated one. The caller holds the
    /// exclusive lock.
    fn store_transport_key(&self, prepared: Result<Handle>) -> Result<Vec<u8>> {
        let (session, tag) = (&self.owner_session, Tag::Transport);
        let mut old = self.state.index.lock().found.get(&tag).cloned().unwrap_or_default();
        old.extend(self.state.index.lock().member_keys.get(&tag).map(|key| key.handle));
        old.into_iter().try_for_each(|key| self.destroy_own(key, NAME))?;
        self.state.index.lock().found.remove(&tag);
        self.state.index.lock().member_keys.remove(&tag);
        let copied = prepared.and_then(|prepared| {
            let handle = key_wrap::copy(session, prepared, &private_template(Some(tag)))?;
            Ok(MemberKey { handle, public: read_public(session, handle, RSA)? })
        });
        let key = copied.or_else(|_| {
            self.destroy_unreported(&tag.text(), true, NAME)?;
            generate(session, &mut TempObjects::new(session), &private_template(Some(tag)))
        })?;
        self.state.index.lock().member_keys.insert(tag, key.clone());
        Ok(key.public.spki().to_vec())
    }
}

impl Delivery {
    /// The public key, as SubjectPublicKeyInfo in DER.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// Destroys the key, and checks that it is gone. Repeating this is harmless.
    ///
    /// # Errors
    /// The token fails, or still has the key.
    pub async fn end(&self) -> Result<()> {
        let Some(workers) = self.workers.upgrade() else { return Ok(()) };
        let private = self.private.clone();
        Token { workers, share: Default::default() }.exclusively(move |inner| private.destroy(inner)).await
    }

    pub(crate) fn receive(&self, token: &Token, wrapped: &[u8]) -> Result<Delivered> {
        if self.workers.as_ptr() != Arc::as_ptr(&token.workers) {
            return Err(ENDED);
        }
        if wrapped.len() != usize::from(BITS / 8) {
            return Err(TokenError::BadInput("a delivered key of another length than its transport key"));
        }
        Ok(Delivered { private: self.private.clone(), wrapped: wrapped.to_vec() })
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(workers) = self.workers.upgrade().filter(|_| self.private.handle().is_some()) {
            // Only a closed token refuses an urgent task, and that has no session objects.
            let _ = workers.submit(Box::new(self.private.clone()), true);
        }
    }
}

impl Delivered {
    /// The caller holds the exclusive lock.
    pub fn unwrap(&self, inner: &TokenInner, template: &Template) -> Result<Handle> {
        inner.owner_session.unwrap_by_oaep(self.private.handle().ok_or(ENDED)?, &self.wrapped, template)
    }
}

impl OneTimeKey {
    fn handle(&self) -> Option<Handle> {
        *self.0.lock()
    }

    /// The caller holds the exclusive lock.
    fn destroy(&self, inner: &TokenInner) -> Result<()> {
        self.handle().map_or(Ok(()), |key| inner.destroy_own(key, NAME))?;
        *self.0.lock() = None;
        Ok(())
    }
}

/// Its destruction, which runs although nobody waits for it.
impl TokenJob for OneTimeKey {
    fn kind(&self) -> Work {
        Work::Write
    }

    fn has_waiting_caller(&self) -> bool {
        true
    }

    fn run(self: Box<Self>, inner: &TokenInner, _: &mut WorkerSession) {
        let _exclusive = inner.object_lock.write();
        if let Err(error) = self.destroy(inner) {
            tracing::warn!(
                code = Event::SessionObjectNotDestroyed.code(), %error,
                "a one-time transport key could not be destroyed: restart this member"
            );
        }
    }
}

fn private_template(tag: Option<Tag>) -> Template {
    let private = template::key(RSA, tag.is_some(), true, false).usages(ObjectClass::PrivateKey, |_| false);
    member_key_template(Purpose::Transport, tag.into_iter().fold(private, Template::tagged))
}

/// Generates a transport key. Its public half is temporary.
fn generate(session: &Session, temporary: &mut TempObjects<'_>, private: &Template) -> Result<MemberKey> {
    let public =
        template::object(ObjectClass::PublicKey, RSA.key_type(), false).extend(RSA.size_attributes());
    let (public, handle) = session.generate_pair(&Mechanism::plain(RSA.generator()), &public, private)?;
    temporary.add(public);
    let public = read_public(session, temporary.add(handle), RSA)?;
    temporary.release(handle);
    Ok(MemberKey { handle, public })
}
