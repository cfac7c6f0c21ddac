//! Calls that take long, and so run without the lock of the token's objects. A writer would wait for them, and all other
//! calls behind that writer.
//!
//! Without the lock, a deleted key's handle could come to name another key. So a call that uses a key of the group
//! gives up the lock only on tokens that copy the key when the operation begins. For the embedded token, some of the
//! work is done in this process, which holds its keys anyway.

use crate::backend::{Handle, Operation};
use crate::checks::wrong_data::Input;
use crate::device::raw::RawMechanism;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::objects::key_check;
use crate::objects::key_wrap::{self, GeneratedKey};
use crate::token_state::TokenInner;
use crate::{Result, TokenError, UsedKey, key_math};
use cryptoki_sys::CKK_GENERIC_SECRET;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism};
use zeroize::Zeroizing;

/// What an RSA key of 4,096 bits unwraps. Larger keys take long.
pub(crate) const RSA_4096_BYTES: usize = 512;

/// The exclusive lock of a token's objects.
pub(crate) type Exclusive<'a> = parking_lot::RwLockWriteGuard<'a, ()>;

impl TokenInner {
    /// True if an operation has its own copy of the key once it has begun. On other tokens, a key that is destroyed
    /// meanwhile could end it, or its handle could come to name another key.
    pub fn copies_key_at_begin(&self) -> bool {
        self.state.profile.is_embedded() || self.state.profile.is_softhsm()
    }

    /// An operation on a token that copies its key. `check` sees that key first.
    pub fn run_unlocked(
        &self,
        session: &Session,
        key: &UsedKey,
        (operation, mechanism): (Operation, &Mechanism),
        data: &[u8],
        check: impl Fn(Handle) -> Result<()>,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let mut raw = RawMechanism::new(mechanism);
        self.with_keys([key], |[handle]| {
            check(handle)?;
            Ok(session.begin(operation, &mut raw, handle)?)
        })?;
        let output = self.unlocked(|| session.finish(operation, mechanism, data));
        output.map_err(|fault| match TokenError::from(fault) {
            error if error.is_ambiguous() => self.classify(error).into_caller_error(),
            error => error.into_caller_error(),
        })
    }

    /// C_UnwrapKey with an RSA key. A software token gives up the caller's lock while a large one computes.
    pub fn unwrap_by_rsa(
        &self,
        (session, exclusive): (&Session, &mut Exclusive<'_>),
        (mechanism, private): (&Mechanism, Handle),
        wrapped: &[u8],
        template: &Template,
    ) -> Result<Handle> {
        let unwrap = || session.unwrap(mechanism, private, wrapped, template);
        if wrapped.len() <= RSA_4096_BYTES || !self.copies_key_at_begin() {
            return unwrap();
        }
        if !self.state.profile.is_embedded() {
            return Exclusive::unlocked_fair(exclusive, || self.unlocked(unwrap));
        }
        // kryoptic locks its whole token to unwrap, but not to decrypt. The value stays in the memory that holds its keys.
        let is_lent =
            [A::DECRYPT, A::TOKEN].iter().all(|flag| session.read_flag(private, *flag) == Some(false))
                && session.set_flag(private, A::DECRYPT, true).is_ok();
        let mut raw = RawMechanism::new(mechanism);
        let has_begun = session.begin(Operation::Decrypt, &mut raw, private).is_ok();
        if is_lent {
            session.set_flag(private, A::DECRYPT, false)?;
        }
        if !has_begun {
            return unwrap();
        }
        let decrypt = || self.unlocked(|| session.finish(Operation::Decrypt, mechanism, wrapped));
        let value = Exclusive::unlocked_fair(exclusive, decrypt)?;
        let secret = KeyAlgorithm::of_secret(CKK_GENERIC_SECRET, value.len() as u64);
        let (secret, mut temporary) = (secret.ok_or(Input::WrappedKey.refusal())?, TempObjects::new(session));
        key_wrap::copy(
            session,
            key_wrap::from_value(session, &mut temporary, secret, &value, true)?.key,
            template,
        )
    }

    /// Generates an RSA or SLH-DSA key as a temporary session object.
    pub fn generate_unlocked(
        &self,
        session: &Session,
        temporary: &mut TempObjects<'_>,
        algorithm: KeyAlgorithm,
        template: Template,
        is_sensitive: bool,
    ) -> Result<GeneratedKey> {
        if !self.state.profile.is_embedded() {
            return self.unlocked(|| key_wrap::generate_as(session, temporary, algorithm, template));
        }
        // kryoptic would lock its whole token meanwhile. This is its own OpenSSL, in the memory that holds its keys.
        let value = key_math::generate(algorithm, template.get_bytes(A::PUBLIC_EXPONENT))?;
        self.write_own(|| key_wrap::from_value(session, temporary, algorithm, &value, is_sensitive))
    }

    /// Tests a temporary RSA key that takes long to sign. Other keys are tested when they are wrapped.
    pub fn check_large_key(&self, session: &Session, key: &GeneratedKey) -> Result<()> {
        let public = key.public.as_ref().filter(|public| public.algorithm().is_large_rsa());
        public.map_or(Ok(()), |public| self.unlocked(|| key_check::check_private(session, key.key, public)))
    }

    /// Runs a call that touches no object that another session uses. The caller holds no lock.
    fn unlocked<T>(&self, call: impl FnOnce() -> T) -> T {
        let profile = &self.state.profile;
        // openCryptoki crashes if an object appears during a search.
        let _shared = (profile.identity.manufacturer.starts_with("IBM") && !self.state.concurrent_writes)
            .then(|| self.object_lock.read());
        let device = &self.state.device;
        let _reserved = device.spare_sessions.get().map(|spare| spare.reserve(device.module, device.slot));
        call()
    }
}
