//! The work with the private recovery key. It happens in that key's own token, if it has one that wraps keys, and
//! creates only session objects.
//!
//! The recovery key also signs, to approve a request in place of the operators.
//!
//! Its input comes from a backup or from a member, and may be forged. Every SMK is tested against its check value
//! before it is used, and an ordinary one must unwrap itself, so that a locked SMK cannot be passed off as an ordinary
//! one. If the recovery key is a file, or its token only decrypts, the SMKs are within reach of this process.

use super::cloning::unwrap_recovery_copy;
use super::known_key::generate_object_key;
use super::recovery_key::encrypt;
use super::smk::{
    MEMBER_KEY, SMK, check_self_blob, generate_extractable_smk, import_recovery_key, parse_rsa, smk_template,
};
use crate::backend::{Handle, Operation};
use crate::device::dialect::{Dialect, OaepHash};
use crate::device::session::{Device, Role, Session};
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::objects::key_check;
use crate::objects::key_fingerprint::Secret;
use crate::objects::key_wrap::{self, GeneratedKey};
use crate::objects::public_key::{create_public, wrap_for};
use crate::workers::watchdog::Work;
use crate::{
    Delivery, DialectOverrides, PinKeyDevice, RecoveryKey, Result, Token, TokenError, TokenErrorCause,
    TransferMode, fingerprint_without_token, key_math, probe,
};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use const_oid::db::rfc5912::ID_SHA_256;
use cryptoki_sys::{CKM_RSA_PKCS, CKM_RSA_X_509, CKR_MECHANISM_PARAM_INVALID};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, ClonedKey, EnvelopeContent, Fingerprint, Generation, KeyAlgorithm,
    KeyFingerprint, LockedSmk, Mechanism, NoFingerprint, ObjectClass, Residency, WrappedKey, digest_info,
};
use keyraft_core::key_encoding::{PublicKey, trim};
use keyraft_core::limits::WRAPPED_KEY_MAX_BYTES;
use std::sync::Arc;

/// The length of an AES-256 key in RFC 5649.
const WRAPPED_SMK_BYTES: usize = 40;

/// An SMK, as far as it is stored outside of tokens.
#[derive(Clone, Debug)]
pub enum StoredSmk {
    /// An ordinary one.
    Ordinary {
        /// The SMK wrapped for the recovery key.
        recovery: Vec<u8>,
        /// The SMK wrapped by itself.
        self_blob: Vec<u8>,
    },
    /// A locked one.
    Locked(LockedSmk),
}

impl StoredSmk {
    /// The SMK wrapped for a recovery key, and what identifies it.
    fn parts(&self, key: &RecoveryKey) -> (&[u8], &[u8]) {
        match self {
            Self::Ordinary { recovery, self_blob } => (recovery, self_blob),
            Self::Locked(smk) => (smk.wrapped_for(key.public()), &smk.check),
        }
    }
}

impl Token {
    /// The hash with which the token unwraps by RSA-OAEP.
    pub fn oaep_hash(&self) -> OaepHash {
        self.workers.state.device.dialect.read().oaep_hash
    }

    /// Works in the token of the recovery key. If that is a file, or only decrypts, this token takes its place.
    ///
    /// # Errors
    /// Those of `work`, or the token does not take the recovery key.
    pub async fn with_recovery_key<T: Send + 'static>(
        &self,
        recovery: Arc<RecoveryKey>,
        work: impl FnOnce(&mut RecoverySession<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.with_session(Work::Batch, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            match recovery.open_own_token()? {
                Some((own, key)) => work(&mut RecoverySession::with_key(&own, &recovery, key)),
                None => work(&mut RecoverySession {
                    is_in_memory: inner.state.profile.is_embedded(),
                    ..RecoverySession::in_other_token(session, &recovery)?
                }),
            }
        })
        .await
    }

    /// Wraps the result of [`RecoverySession::export`] like an imported key of this group.
    ///
    /// # Errors
    /// It is for another delivery, or is not the key of the record, or the token does not support it.
    pub async fn receive_key(
        &self,
        delivery: &Delivery,
        to: TransferMode,
        record: &AttributeRecord,
        exported: &[u8],
    ) -> Result<WrappedKey> {
        let length =
            parse_rsa(delivery.public())?.rsa_numbers().map_or(0, |[modulus, _]| trim(modulus).len());
        let (object_key, wrapped) = exported.split_at(length.min(exported.len()));
        let (object_key, algorithm) = (delivery.receive(self, object_key)?, check_wrapped(record, wrapped)?);
        let (record, wrapped) = (record.clone(), wrapped.to_vec());
        self.with_session(Work::Write, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            let (mut owned, mut temporary) =
                (TempObjects::new(&inner.owner_session), TempObjects::new(session));
            let object_key = owned.add(object_key.unwrap(inner, &smk_template(None))?);
            let key = unwrap_extractable(session, &mut temporary, object_key, &record, &wrapped)?;
            inner.wrap_session_key(session, &to, algorithm, &record.attributes, &key)
        })
        .await
    }

    /// Imports an SMK that is wrapped for the offline recovery key, and verifies it with its own blob.
    /// Repeating this is harmless.
    ///
    /// # Errors
    /// It is not the SMK of this blob, the token has another one of this generation, or it cannot import an
    /// RSA key.
    pub async fn restore_smk(
        &self,
        generation: Generation,
        wrapped: &[u8],
        self_blob: &[u8],
        recovery: Arc<RecoveryKey>,
    ) -> Result<()> {
        let (wrapped, self_blob) = (wrapped.to_vec(), self_blob.to_vec());
        self.with_session(Work::Write, move |inner, _| {
            if self_blob.is_empty() {
                inner.get_or_create_cloning_key()?;
                return inner.store_recovery_key(generation, &recovery);
            }
            if !inner.needs_smk(generation, &self_blob)? {
                return Ok(());
            }
            let _exclusive = inner.object_lock.write();
            let mut here = RecoverySession::in_other_token(&inner.owner_session, &recovery)?;
            // A locked SMK in its place must not be stored without its restrictions, even for a moment.
            here.open(&StoredSmk::Ordinary { recovery: wrapped.clone(), self_blob: self_blob.clone() })?;
            inner.unwrap_smk(generation, here.key, &here.forward(&wrapped)?, &self_blob)
        })
        .await
    }
}

impl RecoveryKey {
    /// True if it is in a token that cannot pass on an SMK, such as a smart card. What it decrypts then passes through
    /// this process. The first call tests the token, and blocks.
    pub fn only_decrypts(&self) -> bool {
        self.token().is_some() && self.wrapping_device().is_none()
    }

    fn open_own_token(&self) -> Result<Option<(Session, Handle)>> {
        self.wrapping_device().map(|(device, key)| Ok((device.open(Role::Worker)?, key))).transpose()
    }

    fn wrapping_device(&self) -> Option<(&Arc<Device>, Handle)> {
        let token = self.token()?;
        let tested =
            token.wrapping.get_or_init(|| test_wrapping(&token.device, token.key, self.public_key()));
        Some((tested.as_ref()?, token.key))
    }
}

/// Learns the dialect of the recovery key's token. None if it does not pass on a test key.
fn test_wrapping(token: &PinKeyDevice, key: Handle, public: &PublicKey) -> Option<Arc<Device>> {
    let (overrides, (module, slot)) = (DialectOverrides::default(), token.slot());
    let device = Arc::new(Device::new(module, slot, Dialect::new(&overrides).into(), None));
    let session = device.open(Role::Probe).ok()?;
    session.read_flag_if_present(key, A::UNWRAP).ok()?.filter(|unwraps| *unwraps)?;
    probe::probe(&device, &overrides, token.identity.clone(), Residency::Session, false).ok()?;
    let mut temporary = TempObjects::new(&session);
    let wrapped = wrap_for(&session, temporary.add(generate_extractable_smk(&session).ok()?), public).ok()?;
    let copy = temporary.add(session.unwrap_by_oaep(key, &wrapped, &movable()).ok()?);
    wrap_for(&session, copy, public).ok().map(|_| device)
}

/// A session that unwraps what was wrapped for the recovery key. Its objects are destroyed with it.
pub struct RecoverySession<'a> {
    session: &'a Session,
    recovery: &'a RecoveryKey,
    /// The recovery key, or a one-time transport key if that is in another token.
    key: Handle,
    /// The public half of that transport key.
    transport: Option<PublicKey>,
    /// True if the token is this process.
    is_in_memory: bool,
    temporary: TempObjects<'a>,
}

impl<'a> RecoverySession<'a> {
    /// Generates a locked SMK, and checks that the recovery key brings it back. No token keeps it.
    ///
    /// # Errors
    /// The token refuses a step.
    pub fn generate_locked_smk(&mut self, hash: OaepHash) -> Result<LockedSmk> {
        let session = self.session;
        let smk = self.temporary.add(generate_object_key(session)?);
        let discarded = self.temporary.add(generate_extractable_smk(session)?);
        let check = session.wrap(&session.rfc5649(), smk, discarded)?;
        let new = LockedSmk::new(check, self.wrap_for(smk, self.recovery.public(), hash)?);
        self.open(&StoredSmk::Locked(new.clone())).map(|_| new)
    }

    /// Checks that the recovery key gives this locked SMK.
    ///
    /// # Errors
    /// It does not.
    pub fn verify(&mut self, smk: &LockedSmk) -> Result<()> {
        self.open(&StoredSmk::Locked(smk.clone())).map(drop)
    }

    /// Verifies a locked SMK, and wraps it for a transport key (SubjectPublicKeyInfo).
    ///
    /// # Errors
    /// The record was altered, or the token does not wrap with this key and hash.
    pub fn deliver(&mut self, smk: &LockedSmk, transport_key: &[u8], hash: OaepHash) -> Result<Vec<u8>> {
        self.verify(smk)?;
        let copy = self.unwrap(smk.wrapped_for(self.recovery.public()), &movable())?;
        self.wrap_for(copy, transport_key, hash)
    }

    /// Verifies an SMK, and wraps it for another recovery key.
    ///
    /// # Errors
    /// Like [`Self::deliver`].
    pub fn pass_on(&mut self, smk: &StoredSmk, to: &[u8]) -> Result<StoredSmk> {
        self.open(smk)?;
        let (wrapped, check) = smk.parts(self.recovery);
        let copy = self.unwrap(wrapped, &movable())?;
        let recovery = self.wrap_for(copy, to, self.session.oaep_hash())?;
        Ok(match smk {
            StoredSmk::Ordinary { .. } => StoredSmk::Ordinary { recovery, self_blob: check.to_vec() },
            StoredSmk::Locked(_) => StoredSmk::Locked(LockedSmk::new(check.to_vec(), recovery)),
        })
    }

    /// Wraps a key of an SMK under a locked one.
    ///
    /// # Errors
    /// Something was altered, or the token does not support the key.
    pub fn rewrap(
        &mut self,
        from: &StoredSmk,
        to: &LockedSmk,
        record: &AttributeRecord,
        wrapped: &[u8],
    ) -> Result<Vec<u8>> {
        let to = self.open(&StoredSmk::Locked(to.clone()))?;
        self.move_key(from, to, record, wrapped)
    }

    /// Wraps one key under a new object key, and that for a transport key, as CKM_RSA_AES_KEY_WRAP does. Also returns
    /// the fingerprint of what it has wrapped, because the request's author chooses its label.
    ///
    /// # Errors
    /// Like [`Self::rewrap`], or it is not the key that its record describes, or this token cannot tell.
    pub fn export(
        &mut self,
        from: &LockedSmk,
        (transport_key, hash): (&[u8], OaepHash),
        key: &EnvelopeContent,
    ) -> Result<(Vec<u8>, KeyFingerprint)> {
        let (from, record) = (StoredSmk::Locked(from.clone()), &key.record);
        let wrapped = &key.wrapped.as_ref().ok_or(TokenError::BadInput("a key that is not wrapped"))?.bytes;
        let smk = self.open(&from)?;
        let checked = check_against_record(self.session, smk, record, wrapped, self.is_in_memory);
        checked.map_err(|error| TokenError::NotAsRecorded(Box::new(error)))?;
        let fingerprint =
            fingerprint_without_token(key).map_or_else(|| self.fingerprint(Some(smk), key), Ok)?;
        let object_key = self.temporary.add(generate_object_key(self.session)?);
        let moved = self.move_key(&from, object_key, record, wrapped)?;
        Ok(([self.wrap_for(object_key, transport_key, hash)?, moved].concat(), fingerprint))
    }

    /// The fingerprints of secret keys that are wrapped under an SMK, or without one are cloned for the recovery key.
    ///
    /// # Errors
    /// The SMK was altered, or the token does not take it.
    pub fn fingerprints(
        &mut self,
        smk: Option<&StoredSmk>,
        keys: &[EnvelopeContent],
    ) -> Result<Vec<KeyFingerprint>> {
        let smk = smk.map(|smk| self.open(smk)).transpose()?;
        let absent = |error: TokenError| KeyFingerprint::Absent(NoFingerprint::Token(error.to_string()));
        Ok(keys.iter().map(|key| self.fingerprint(smk, key).unwrap_or_else(absent)).collect())
    }

    fn fingerprint(&mut self, smk: Option<Handle>, key: &EnvelopeContent) -> Result<KeyFingerprint> {
        const MALFORMED: TokenError = TokenError::BadInput("a key that is not wrapped for the recovery key");
        let (session, bytes) = (self.session, &key.wrapped.as_ref().ok_or(MALFORMED)?.bytes);
        // A small token has no room for the objects of all keys.
        let mut temporary = TempObjects::new(session);
        let (wrapping, wrapped) = match smk {
            Some(smk) => (smk, bytes.clone()),
            None => {
                let cloned = ClonedKey::decode(bytes).map_err(|_| MALFORMED)?;
                let unwrap =
                    |copy: &[u8]| session.unwrap_by_oaep(self.key, &self.forward(copy)?, &smk_template(None));
                (temporary.add(unwrap_recovery_copy(&cloned, unwrap)?), cloned.wrapped)
            }
        };
        check_wrapped(&key.record, &wrapped)?;
        let secret = Secret::of_wrapped(&key.record)?;
        let template = key_wrap::checkable(secret.used_as, true, false);
        let copy = temporary.add(session.unwrap(&session.rfc5649(), wrapping, &wrapped, &template)?);
        secret.compute_in_token(session, copy)
    }

    fn with_key(session: &'a Session, recovery: &'a RecoveryKey, key: Handle) -> Self {
        Self {
            session,
            recovery,
            key,
            transport: None,
            is_in_memory: false,
            temporary: TempObjects::new(session),
        }
    }

    fn in_other_token(session: &'a Session, recovery: &'a RecoveryKey) -> Result<Self> {
        let mut temporary = TempObjects::new(session);
        let GeneratedKey { key, public } = if recovery.token().is_some() {
            let private = template::key(MEMBER_KEY, false, true, false)
                .usages(ObjectClass::PrivateKey, |usage| usage == A::UNWRAP);
            key_wrap::generate_as(session, &mut temporary, MEMBER_KEY, private.read_only())?
        } else {
            GeneratedKey { key: temporary.add(import_recovery_key(session, recovery, None)?), public: None }
        };
        Ok(Self { session, recovery, key, transport: public, is_in_memory: false, temporary })
    }

    /// Turns an SMK that is wrapped for the recovery key into one that `self.key` unwraps.
    fn forward(&self, wrapped: &[u8]) -> Result<Vec<u8>> {
        self.recovery.check_length(wrapped)?;
        let Some(transport) = &self.transport else { return Ok(wrapped.to_vec()) };
        let hash = self.session.oaep_hash();
        let Some((session, key)) = self.recovery.open_own_token()? else {
            return encrypt(transport.spki(), hash, &self.recovery.decrypt(wrapped)?);
        };
        let mut own = RecoverySession::with_key(&session, self.recovery, key);
        let smk = own.unwrap(wrapped, &movable())?;
        // The caller tries both hashes.
        own.wrap_for(smk, transport.spki(), hash).or_else(|_| wrap_for(&session, smk, transport))
    }

    fn unwrap(&mut self, wrapped: &[u8], template: &Template) -> Result<Handle> {
        let smk = self.session.unwrap_by_oaep(self.key, &self.forward(wrapped)?, template)?;
        Ok(self.temporary.add(smk))
    }

    /// The verified SMK, as a key that unwraps with any template.
    fn open(&mut self, stored: &StoredSmk) -> Result<Handle> {
        const ALTERED: TokenError =
            TokenError::BadInput("an SMK does not match its check value, so its record was altered");
        let (recovery, check) = stored.parts(self.recovery);
        if check.len() != WRAPPED_SMK_BYTES {
            return Err(ALTERED);
        }
        let template = template::key(SMK, false, true, false)
            .usages(ObjectClass::SecretKey, |usage| usage == A::WRAP || usage == A::UNWRAP);
        let (session, smk) = (self.session, self.unwrap(recovery, &template)?);
        let checked = match stored {
            StoredSmk::Ordinary { .. } => check_self_blob(session, smk, check),
            StoredSmk::Locked(_) => session
                .unwrap(&session.rfc5649(), smk, check, &template)
                .map(|key| _ = self.temporary.add(key)),
        };
        match checked {
            Err(error) if error.cause() != TokenErrorCause::Failed => Err(ALTERED),
            checked => checked.map(|()| smk),
        }
    }

    fn wrap_for(&mut self, key: Handle, recipient: &[u8], hash: OaepHash) -> Result<Vec<u8>> {
        let recipient = self.temporary.add(create_public(self.session, &parse_rsa(recipient)?, &[A::WRAP])?);
        self.session.wrap(&hash.mechanism(), recipient, key).map_err(|fault| match TokenError::from(fault) {
            error if hash == self.session.oaep_hash() => error,
            error => TokenError::Lacks(
                CKR_MECHANISM_PARAM_INVALID,
                format!(
                    "the recovery key's token lacks the hash of RSA-OAEP that the receiving token uses ({error}): set \
                     token.dialect.oaep_hash of that member to the other one"
                ),
            ),
        })
    }

    fn move_key(
        &mut self,
        from: &StoredSmk,
        to: Handle,
        record: &AttributeRecord,
        wrapped: &[u8],
    ) -> Result<Vec<u8>> {
        let algorithm = check_wrapped(record, wrapped)?;
        let (session, mechanism, from) = (self.session, self.session.rfc5649(), self.open(from)?);
        // As a secret, a key passes whether or not this token knows its type. Some tokens pad or cut the bytes.
        let secret = KeyAlgorithm::GenericSecret { bytes: algorithm.secret_bytes().unwrap_or(32) };
        if let Ok(key) = session.unwrap(&mechanism, from, wrapped, &key_wrap::checkable(secret, true, true))
            && session.wrap(&mechanism, from, self.temporary.add(key)).is_ok_and(|again| again == wrapped)
        {
            return Ok(session.wrap(&mechanism, to, key)?);
        }
        let key = unwrap_extractable(session, &mut self.temporary, from, record, wrapped)?;
        key_wrap::wrap_and_verify(session, (&mechanism, to), algorithm, &record.attributes, &key)
    }
}

/// Returns the type of a wrapped key, if its length is possible in RFC 5649.
fn check_wrapped(record: &AttributeRecord, wrapped: &[u8]) -> Result<KeyAlgorithm> {
    let is_possible =
        (16..=WRAPPED_KEY_MAX_BYTES).contains(&wrapped.len()) && wrapped.len().is_multiple_of(8);
    record.algorithm.filter(|_| is_possible).ok_or(TokenError::BadInput("a wrapped key that is malformed"))
}

/// Checks that a wrapped key has the type and size of its record, and its public key or check value.
pub(crate) fn check_against_record(
    session: &Session,
    smk: Handle,
    record: &AttributeRecord,
    wrapped: &[u8],
    is_in_memory: bool,
) -> Result<()> {
    const OTHER: TokenError = TokenError::Differs("it is another key than its record describes");
    let algorithm = check_wrapped(record, wrapped)?;
    let mut temporary = TempObjects::new(session);
    if let Some(bytes) = algorithm.secret_bytes() {
        // RFC 5649 pads to whole blocks of 8 bytes, and adds one.
        if wrapped.len() != usize::from(bytes).next_multiple_of(8) + 8 {
            return Err(OTHER);
        }
        let KeyAlgorithm::Aes { .. } = algorithm else { return Ok(()) };
        let key = unwrap_extractable(session, &mut temporary, smk, record, wrapped)?.key;
        return key_check::verify_check_value(session, key, algorithm, None, record.bytes(A::CHECK_VALUE));
    }
    let public = PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO));
    let public = public.filter(|public| public.algorithm() == algorithm).ok_or(OTHER)?;
    if is_in_memory && algorithm.is_optional_curve() {
        // The embedded token lacks the curve.
        let secret = |is_sensitive| {
            let mut template = key_wrap::checkable(KeyAlgorithm::ODD_SECRET, is_sensitive, true);
            template.length = None;
            template
        };
        let key = temporary.add(session.unwrap(&session.rfc5649(), smk, wrapped, &secret(true))?);
        let bytes = session.read(temporary.add(key_wrap::copy(session, key, &secret(false))?), A::VALUE)?;
        let actual = key_wrap::without_padding(&bytes).and_then(key_math::public_of);
        return if actual == Some(public) { Ok(()) } else { Err(OTHER) };
    }
    key_check::check_private(
        session,
        unwrap_extractable(session, &mut temporary, smk, record, wrapped)?.key,
        &public,
    )
}

fn unwrap_extractable(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    wrapping: Handle,
    record: &AttributeRecord,
    wrapped: &[u8],
) -> Result<GeneratedKey> {
    let algorithm = check_wrapped(record, wrapped)?;
    let public = PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)).filter(|_| algorithm.is_pair());
    let template = key_wrap::checkable(key_wrap::carrier(session, algorithm, 0), true, true);
    let key = session.unwrap(&session.rfc5649(), wrapping, wrapped, &template.with_point(public.as_ref()))?;
    Ok(GeneratedKey { key: temporary.add(key), public })
}

/// The template of an SMK that can be wrapped, and used for nothing.
fn movable() -> Template {
    template::key(SMK, false, true, true).usages(ObjectClass::SecretKey, |_| false)
}

const CANNOT_SIGN: TokenError = TokenError::BadInput("the recovery key cannot sign");

impl RecoveryKey {
    /// Signs by PKCS#1 v1.5 with SHA-256. Blocks.
    ///
    /// # Errors
    /// Its token lets it neither sign, nor decrypt without padding.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>> {
        let [modulus, _] = self.public_key().rsa_numbers().ok_or(CANNOT_SIGN)?;
        let length = trim(modulus).len();
        let Some(token) = self.token() else {
            let (key, mut signature) =
                (RsaKeyPair::from_pkcs8(self.pkcs8()?).map_err(|_| CANNOT_SIGN)?, vec![0; length]);
            key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature)
                .map_err(|_| CANNOT_SIGN)?;
            return Ok(signature);
        };
        let run = |operation, mechanism, input: &[u8]| -> Result<Vec<u8>> {
            let output =
                token.device.open()?.run(operation, &Mechanism::plain(mechanism), token.key, input)?;
            Ok([&vec![0; length.saturating_sub(output.len())], &output[..]].concat())
        };
        let info = digest_info(ID_SHA_256, &Fingerprint::of(message).0);
        // A recovery key needs only CKA_DECRYPT. Decrypting the padded digest is the same computation as signing it.
        let padded = [&[0, 1][..], &vec![0xFF; length.saturating_sub(info.len() + 3)], &[0], &info].concat();
        run(Operation::Sign, CKM_RSA_PKCS, &info)
            .or_else(|refusal| run(Operation::Decrypt, CKM_RSA_X_509, &padded).map_err(|_| refusal))
    }
}
