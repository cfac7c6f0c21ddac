//! Operations with keys.
//!
//! Applications choose the mechanism and the data, and a crash of the token would stop the member for all of them. So
//! lengths and parameters are checked first. `decrypt` uses only the unlock key, for which no SMK is ever wrapped.

use std::collections::BTreeMap;

use cryptoki_sys::{CKK_GENERIC_SECRET, *};
use keyraft_core::domain::input_lengths::{data_max_bytes, fits_counter};
use keyraft_core::domain::{
    AttributeType as A, CKM_KEYRAFT_AES_GCM, KeyAlgorithm, Mechanism, MechanismError, Parameters, UseKind,
    WEAK_RSA_BITS, oaep_overhead_bytes,
};
use keyraft_core::limits;
use zeroize::Zeroizing;

use crate::backend::{Handle, Operation};
use crate::checks::health::Input;
use crate::device::fips::check_mechanism;
use crate::device::raw::RawMechanism;
use crate::device::session::Session;
use crate::device::slot::{ObjectState, classify_object};
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::objects::key_check;
use crate::objects::key_wrap::{self, GeneratedKey};
use crate::token_state::TokenInner;
use crate::wrapping_keys::smk::Purpose;
use crate::{Inventory, Pace, Result, TokenError, UsedKey, key_math, trim};

const PLAIN_EDDSA: Parameters = Parameters::Eddsa { prehash: false, context: Vec::new() };

impl TokenInner {
    pub fn operate(
        &self,
        session: &Session,
        key: &UsedKey,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
        pace: Pace,
    ) -> Result<Zeroizing<Vec<u8>>> {
        if data.len() > data_max_bytes(kind) {
            return Err(TokenError::TooLong(data.len()));
        }
        self.check_operation(kind, mechanism, data)?;
        if let Some((iv, gcm)) = self.with_random_iv(session, mechanism)? {
            let ciphertext = self.operate(session, key, kind, &gcm, data, pace)?;
            return Ok([iv.as_slice(), &ciphertext].concat().into());
        }
        let widened = with_wide_counter(kind, mechanism, data).filter(|_| self.state.profile.is_embedded());
        let mechanism = widened.as_ref().unwrap_or(mechanism);
        let unlocked = private_operation(kind).filter(|_| pace > Pace::Quick && self.copies_key_at_begin());
        self.with_cause_of_error(session, |session| {
            let check = |handle| {
                let fits_all = oaep_overhead_bytes(mechanism) <= Some(usize::from(WEAK_RSA_BITS / 8));
                // Only public keys can be smaller than that.
                if !(fits_all && matches!(key, UsedKey::Replicated(_))) {
                    check_modulus_length(session, mechanism, handle)?;
                }
                check_raw_rsa(session, kind, mechanism, handle, data)
            };
            if let Some(operation) = unlocked {
                return self.run_unlocked(session, key, (operation, mechanism), data, check);
            }
            let mut due = None;
            let result = self.with_keys([key], |[handle]| {
                check(handle)?;
                self.shards.run((session, handle), (kind, mechanism, data), &mut due, |session, handle| {
                    let run = |mechanism: &Mechanism| operate(session, handle, kind, mechanism, data);
                    match with_rfc5649(session, mechanism, kind.function(), run) {
                        // Ed448 needs the parameter that would turn Ed25519 into Ed25519ctx.
                        Err(TokenError::Call { code: CKR_MECHANISM_PARAM_INVALID, .. })
                            if *mechanism == Mechanism::plain(CKM_EDDSA) =>
                        {
                            run(&Mechanism { number: CKM_EDDSA, parameters: PLAIN_EDDSA })
                        }
                        result => result,
                    }
                })
            });
            if let Some(shard) = due {
                self.copy_to_shard(shard, key);
            }
            result
        })
    }

    /// A random IV and the ordinary GCM with it, if the caller leaves the IV to a token that generates none.
    pub fn with_random_iv(
        &self,
        session: &Session,
        mechanism: &Mechanism,
    ) -> Result<Option<(Vec<u8>, Mechanism)>> {
        let Parameters::Gcm { iv, aad, tag_bits } = &mechanism.parameters else { return Ok(None) };
        if mechanism.number != CKM_KEYRAFT_AES_GCM || self.state.profile.generates_ivs() {
            return Ok(None);
        }
        let iv = self.random(session, iv.len())?.to_vec();
        let parameters = Parameters::Gcm { iv: iv.clone(), aad: aad.clone(), tag_bits: *tag_bits };
        Ok(Some((iv, Mechanism { number: CKM_AES_GCM, parameters })))
    }

    /// Refuses what this token may not do, or would do wrongly.
    pub fn check_operation(&self, kind: &UseKind, mechanism: &Mechanism, data: &[u8]) -> Result<()> {
        check_mechanism(&self.state.profile, mechanism, kind.function(), data)?;
        match (mechanism.number, kind) {
            (CKM_AES_GCM, UseKind::Encrypt) if self.state.profile.generates_ivs() => {
                return Err(TokenError::GeneratesIvs);
            }
            (CKM_EDDSA, _) if self.state.profile.is_softhsm() && !is_plain_eddsa(mechanism) => {
                let text =
                    "SoftHSM would ignore the context and phFlag of EdDSA, which the embedded token has";
                return Err(TokenError::Lacks(CKR_MECHANISM_PARAM_INVALID, text.into()));
            }
            _ => {}
        }
        Ok(())
    }

    pub fn random(&self, session: &Session, bytes: usize) -> Result<Zeroizing<Vec<u8>>> {
        if bytes > limits::RANDOM_MAX_BYTES {
            return Err(TokenError::TooLong(bytes));
        }
        let _shared = self.object_lock.read();
        Ok(session.random(bytes)?)
    }

    /// Decrypts what was encrypted to this member's unlock key.
    pub fn decrypt(&self, session: &Session, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        let key = self.member_key(Purpose::Unlock)?;
        let result = {
            let _shared = self.object_lock.read();
            session
                .oaep_hash()
                .or_other(|hash| session.run(Operation::Decrypt, &hash.mechanism(), key.handle, ciphertext))
        };
        result.map_err(|fault| self.classify(fault.into()))
    }

    /// Searches the whole token.
    pub fn inventory(&self) -> Result<Inventory> {
        let _exclusive = self.object_lock.write();
        let group = self.state.index.lock().group;
        let mut inventory = Inventory::default();
        let mut others: BTreeMap<_, usize> = BTreeMap::new();
        let session = &self.owner_session;
        for object in session.find(&Template::default())? {
            match classify_object(session, object)? {
                ObjectState::Complete(Some(Tag::Key(g, name))) if Some(g) == group => {
                    inventory.ours.push(name)
                }
                ObjectState::Complete(Some(Tag::Smk(g, generation))) if Some(g) == group => {
                    inventory.smks.push(generation)
                }
                ObjectState::Complete(Some(Tag::LockedSmk(g, id))) if Some(g) == group => {
                    inventory.locked_smks.push(id)
                }
                ObjectState::Complete(Some(Tag::Key(g, _) | Tag::Smk(g, _) | Tag::LockedSmk(g, _))) => {
                    *others.entry(g).or_default() += 1
                }
                ObjectState::Complete(None) => inventory.foreign += 1,
                // This also finds session objects. Only an object without a class is certainly incomplete.
                ObjectState::Partial if session.read_number_if_present(object, A::CLASS)?.is_none() => {
                    inventory.partial_objects += 1
                }
                ObjectState::Partial => {
                    let id = session.read_if_present(object, A::ID)?;
                    if let Some(Tag::Key(g, name)) = id.and_then(|id| Tag::parse(&id))
                        && Some(g) == group
                    {
                        inventory.ours.push(name);
                    }
                }
                ObjectState::Complete(Some(
                    Tag::Transport | Tag::Unlock | Tag::Cloning(_) | Tag::HealthCheck,
                ))
                | ObjectState::Ignored => {}
            }
        }
        inventory.other_groups = others.into_iter().collect();
        inventory.ours.sort_unstable();
        Ok(inventory)
    }
}

/// The operation, if a private key executes it.
fn private_operation(kind: &UseKind) -> Option<Operation> {
    match kind {
        UseKind::Sign => Some(Operation::Sign),
        UseKind::SignRecover => Some(Operation::SignRecover),
        UseKind::Decrypt => Some(Operation::Decrypt),
        UseKind::Encrypt | UseKind::Verify(_) | UseKind::VerifyRecover => None,
    }
}

fn is_plain_eddsa(mechanism: &Mechanism) -> bool {
    [Parameters::None, PLAIN_EDDSA].contains(&mechanism.parameters)
}

/// Calls a function (CKF_) with the token's own number for RFC 5649, if the mechanism is one of its names. On some
/// tokens, such as NSS, a name means another format. What applications have wrapped in that format is still read.
pub(crate) fn with_rfc5649<T>(
    session: &Session,
    mechanism: &Mechanism,
    function: u64,
    call: impl Fn(&Mechanism) -> Result<T>,
) -> Result<T> {
    if !mechanism.is_rfc5649() {
        return call(mechanism).map_err(|error| match (mechanism.number, error) {
            (CKM_AES_KEY_WRAP_PAD, TokenError::Call { code: CKR_MECHANISM_INVALID, .. }) => {
                let text = "on this token, CKM_AES_KEY_WRAP_PAD is RFC 5649: pass no IV, or one of 4 bytes";
                TokenError::Lacks(CKR_MECHANISM_PARAM_INVALID, text.into())
            }
            (_, error) => error,
        });
    }
    let own = Mechanism { number: session.rfc5649().number, parameters: mechanism.parameters.clone() };
    match call(&own) {
        Err(error) if own != *mechanism && matches!(function, CKF_UNWRAP | CKF_DECRYPT) => {
            call(mechanism).map_err(|_| error)
        }
        result => result,
    }
}

/// Refuses data for raw RSA that is not below the modulus, which tokens report as their own failure.
fn check_raw_rsa(
    session: &Session,
    kind: &UseKind,
    mechanism: &Mechanism,
    key: Handle,
    data: &[u8],
) -> Result<()> {
    if mechanism.number != CKM_RSA_X_509
        || !matches!(kind, UseKind::Sign | UseKind::SignRecover | UseKind::Encrypt)
    {
        return Ok(());
    }
    match session.read(key, A::MODULUS) {
        Ok(modulus) if (trim(data).len(), trim(data)) >= (trim(&modulus).len(), trim(&modulus)) => {
            Err(TokenError::InvalidData(
                CKR_DATA_INVALID,
                "the data, as a number, is not below the key's modulus",
            ))
        }
        _ => Ok(()),
    }
}

/// The same decryption with AES-CTR, with the whole block as its counter. kryoptic 1.5.4 refuses the last two values
/// of a narrower one, which other tokens encrypt with. For encryption that refusal stays, because it keeps modules
/// of earlier releases from repeating the key stream.
fn with_wide_counter(kind: &UseKind, mechanism: &Mechanism, data: &[u8]) -> Option<Mechanism> {
    let Parameters::Ctr { counter_bits, block } = mechanism.parameters else { return None };
    let parameters = Parameters::Ctr { counter_bits: 128, block };
    (*kind == UseKind::Decrypt && fits_counter(block, counter_bits, data.len() as u128))
        .then_some(Mechanism { number: mechanism.number, parameters })
}

/// Refuses an RSA key whose modulus is too short for OAEP with the hash in the parameter. Some tokens do not
/// check this: in kryoptic 1.5.4 a length becomes negative, which terminates the process if overflow checks
/// are enabled.
pub(crate) fn check_modulus_length(session: &Session, mechanism: &Mechanism, key: Handle) -> Result<()> {
    let Some(overhead) = oaep_overhead_bytes(mechanism) else { return Ok(()) };
    match session.read(key, A::MODULUS) {
        Ok(modulus) if trim(&modulus).len() < overhead => Err(MechanismError::KeyTooSmall.into()),
        // Other keys are checked by the token.
        _ => Ok(()),
    }
}

/// Executes an operation. The result of a verification is empty, or CKR_SIGNATURE_INVALID as an error of the
/// caller.
fn operate(
    session: &Session,
    key: Handle,
    kind: &UseKind,
    mechanism: &Mechanism,
    data: &[u8],
) -> Result<Zeroizing<Vec<u8>>> {
    let operation = match kind {
        UseKind::Sign => Operation::Sign,
        UseKind::Encrypt => Operation::Encrypt,
        UseKind::Decrypt => Operation::Decrypt,
        UseKind::SignRecover => Operation::SignRecover,
        UseKind::VerifyRecover => Operation::VerifyRecover,
        UseKind::Verify(signature) => {
            return match session.verify(mechanism, key, data, signature) {
                Ok(()) => Ok(Zeroizing::default()),
                Err(fault) if fault.code == CKR_SIGNATURE_INVALID => {
                    Err(TokenError::from(fault).into_caller_error())
                }
                Err(fault) => Err(fault.into()),
            };
        }
    };
    Ok(session.run(operation, mechanism, key, data)?)
}

// Calls that take long, and so run without the lock of the token's objects. A writer would wait for them, and all other
// calls behind that writer.
//
// Without the lock, a deleted key's handle could come to name another key. So a call that uses a key of the group
// gives up the lock only on tokens that copy the key when the operation begins. For the embedded token, some of the
// work is done in this process, which holds its keys anyway.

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
