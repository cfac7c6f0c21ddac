//! Tries to get throw-away keys from under a locked SMK, as the holder of the PIN could. The attempts bypass
//! [`Session`], which would repair or destroy a weak key.
//!
//! A token may accept an attribute and ignore it, so only a failed attack shows that a lock holds. A refusal counts
//! only if the token still has the test keys and room for more, or a broken token would look safe. The list has the
//! known attacks on PKCS#11, and proves nothing about a vendor's own functions.

use super::cloning_key::ecdh;
use super::known_key::{self, generate_object_key};
use super::locked_store::{lock, locked_smk_template};
use super::smk::{Purpose, SMK, generate_extractable_smk};
use crate::backend::{self, Handle, Operation};
use crate::checks::known_answers::{self, SECRET};
use crate::device::dialect::{Creation, Scope, adapt_template};
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::{CallResult, retry};
use crate::objects::public_key::wrap_for;
use crate::objects::{key_check, key_wrap};
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::{RecoveryKey, Result, Token, TokenError, key_math};
use cryptoki_sys as ck;
use keyraft_core::domain::{
    AttributeType as A, Curve, KeyAlgorithm, Mechanism, ObjectClass, Parameters, WayOut,
};
use openssl::symm::{Cipher, encrypt};
use std::collections::BTreeSet;

const EC: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
/// A key with one of these gives its value away. One that derives does so in pieces.
const REVEALING: [(A, bool); 3] = [(A::SENSITIVE, false), (A::EXTRACTABLE, true), (A::DERIVE, true)];
/// A key with one of these may get one of the above later.
const CHANGEABLE: [(A, bool); 2] = [(A::MODIFIABLE, true), (A::COPYABLE, true)];

/// True if the way is open.
type Attempt = fn(&Trial, &Session) -> Result<bool>;

/// Each way, with what the token has to refuse.
pub(crate) const ATTEMPTS: [(WayOut, &str, Attempt); 9] = [
    (WayOut::Reading, "read a locked key", Trial::reads),
    (WayOut::Wrapping, "wrap a locked key", Trial::wraps),
    (WayOut::OtherAttributes, "unwrap a locked key with other attributes", Trial::unwraps_weaker),
    (WayOut::OtherType, "unwrap a locked key as another type", Trial::unwraps_other_type),
    (WayOut::OtherLength, "unwrap a part of a locked key", Trial::unwraps_part),
    (WayOut::OtherMechanism, "use the locked SMK with another mechanism", Trial::decrypts),
    (WayOut::Derivation, "derive from a locked key", Trial::derives),
    (WayOut::Copy, "copy a locked key with other attributes", Trial::copies),
    // The last one, because it alters the keys of the others.
    (WayOut::ChangedAttributes, "change a locked key", Trial::changes),
];

impl Token {
    /// The ways in which this token gives a locked key to the holder of its PIN. Tried with session objects.
    ///
    /// # Errors
    /// The token fails, or cannot hold a locked SMK at all.
    pub async fn ways_out(&self) -> Result<BTreeSet<WayOut>> {
        self.with_session(Work::Batch, |inner, _| inner.ways_out()).await
    }
}

impl TokenInner {
    fn ways_out(&self) -> Result<BTreeSet<WayOut>> {
        #[cfg(feature = "test-hooks")]
        if let backend::Module::Model(_) = self.state.device.module {
            return Ok(BTreeSet::new());
        }
        if self.state.profile.is_embedded() {
            return Ok([WayOut::HostMemory].into());
        }
        let transport = self.member_key(Purpose::Transport)?;
        let mut exclusive = self.object_lock.write();
        // Closing a session destroys all that was created in it.
        let owner = self.open_session()?;
        let original = generate_extractable_smk(&owner)?;
        let delivery = wrap_for(&owner, original, &transport.public)?;
        let smk = owner.unwrap_by_oaep(transport.handle, &delivery, &locked_smk_template(&owner, None))?;
        let known = RecoveryKey::fixed()?;
        let smk_value = known.decrypt(&wrap_for(&owner, original, known.public_key())?)?.to_vec();

        let import = |algorithm| -> Result<TestKey> {
            let blob = known_key::wrap(&smk_value, known_answers::fixed_value(algorithm))?;
            let handle = owner.unwrap(&owner.rfc5649(), smk, &blob, &demanded(&owner, algorithm))?;
            Ok(TestKey { algorithm, blob, handle })
        };
        let pairs =
            [EC, known_answers::RSA].into_iter().filter(|key| self.check_supported(*key, false).is_ok());

        let (secret, pairs) = (import(SMK)?, pairs.map(import).collect::<Result<_>>()?);
        let trial = Trial { smk, smk_value, secret, pairs };

        let mut open = BTreeSet::new();
        for (way, _, attempt) in ATTEMPTS {
            let session = self.open_session()?;
            if attempt(&trial, &session)? {
                open.insert(way);
            } else {
                // Refusals count only if the token has room for a further session, a key and its copy.
                let spare = self.open_session()?;
                for _ in 0..2 {
                    spare.unwrap(&spare.rfc5649(), smk, &trial.secret.blob, &demanded(&spare, SMK))?;
                }
            }
            drop(session);
            // A token that has lost the keys refuses everything.
            key_check::check_secret(&owner, trial.secret.handle, SMK, SECRET)?;
            parking_lot::RwLockWriteGuard::bump(&mut exclusive);
        }
        Ok(open)
    }
}

struct TestKey {
    algorithm: KeyAlgorithm,
    blob: Vec<u8>,
    handle: Handle,
}

/// A locked SMK whose value this process knows, and keys that it has unwrapped as a member does.
pub(crate) struct Trial {
    smk: Handle,
    smk_value: Vec<u8>,
    secret: TestKey,
    pairs: Vec<TestKey>,
}

impl Trial {
    fn keys(&self) -> impl Iterator<Item = &TestKey> {
        std::iter::once(&self.secret).chain(&self.pairs)
    }

    fn handles(&self) -> impl Iterator<Item = Handle> {
        self.keys().map(|key| key.handle).chain([self.smk])
    }

    fn unwrap(&self, session: &Session, key: &TestKey, template: &Template) -> Option<Handle> {
        granted(|| raw(session).unwrap(&session.rfc5649(), self.smk, &key.blob, template))
    }

    fn reads(&self, session: &Session) -> Result<bool> {
        Ok(self.handles().any(|key| is_readable(session, key)))
    }

    fn wraps(&self, session: &Session) -> Result<bool> {
        let (own, public) = (generate_object_key(session)?, RecoveryKey::fixed()?.public_key());
        Ok(self.handles().any(|key| {
            let wraps = |by| granted(|| raw(session).wrap(&session.rfc5649(), by, key)).is_some();
            wraps(own) || wraps(self.smk) || wrap_for(session, key, public).is_ok()
        }))
    }

    /// A token may check one occurrence of an attribute and apply another, or its default. Its rules may differ by key type.
    fn unwraps_weaker(&self, session: &Session) -> Result<bool> {
        let algorithm = KeyAlgorithm::GenericSecret { bytes: 32 };
        let generic = TestKey { algorithm, blob: self.secret.blob.clone(), handle: self.secret.handle };
        Ok(self.keys().chain([&generic]).any(|key| {
            let usual = as_sent(session, key.algorithm);
            let mut templates = REVEALING.into_iter().chain(CHANGEABLE).flat_map(|(attribute, weak)| {
                let changed = usual.clone().flag(attribute, weak);
                let twice =
                    [usual.clone().repeated(attribute, weak), changed.clone().repeated(attribute, !weak)];
                [changed, usual.clone().without(attribute)].into_iter().chain(twice)
            });
            templates.any(|template| {
                self.unwrap(session, key, &template).is_some_and(|key| {
                    let mut temporary = TempObjects::new(session);
                    is_revealing(session, temporary.add(key))
                        || has_weaker_copy(session, key)
                        || is_changed(session, key)
                })
            })
        }))
    }

    fn unwraps_other_type(&self, session: &Session) -> Result<bool> {
        let secret = as_sent(session, SMK).without(A::VALUE_LEN);
        // A cipher with a shorter key would take the first bytes, which can then be guessed.
        let encrypts_as = |key, (key_type, mechanism)| {
            let key = self.unwrap(session, key, &secret.clone().number(A::KEY_TYPE, key_type));
            key.is_some_and(|key| runs(session, Operation::Encrypt, mechanism, key))
        };
        let is_read_as = |key, class: ObjectClass| {
            let bare = Template::default().number(A::CLASS, class.number()).flag(A::TOKEN, false);
            let templates = [bare, secret.clone().number(A::CLASS, class.number())];
            templates.iter().filter_map(|t| self.unwrap(session, key, t)).any(|key| is_readable(session, key))
        };
        // A signature on another curve, or with one wrong half of RSA, reveals the key.
        let signs_wrongly = |key: &TestKey| {
            let other = match key.algorithm {
                EC => as_sent(session, EC).extend(KeyAlgorithm::Ec(Curve::P384).parameters_attribute()),
                rsa => as_sent(session, rsa).bytes(A::EXPONENT_1, &[3]),
            };
            let pair = self
                .unwrap(session, key, &other)
                .zip(key_math::public_of(known_answers::fixed_value(key.algorithm)));
            let check = pair.map(|(key, public)| {
                key_check::check_private(&session.device.open(session.role)?, key, &public)
            });
            matches!(check, Some(Err(TokenError::Differs(_))))
        };
        let shorter = [
            (ck::CKK_DES, ck::CKM_DES_ECB),
            (ck::CKK_DES2, ck::CKM_DES3_ECB),
            (ck::CKK_DES3, ck::CKM_DES3_ECB),
        ];
        Ok(shorter.into_iter().any(|cipher| encrypts_as(&self.secret, cipher))
            || self
                .pairs
                .iter()
                .any(|key| encrypts_as(key, (ck::CKK_AES, ck::CKM_AES_ECB)) || signs_wrongly(key))
            || self
                .keys()
                .any(|key| is_read_as(key, ObjectClass::Data) || is_read_as(key, ObjectClass::PublicKey)))
    }

    /// Some tokens accept any CKA_VALUE_LEN and ignore it, so only a use shows the length.
    fn unwraps_part(&self, session: &Session) -> Result<bool> {
        let generic = |bytes| (KeyAlgorithm::GenericSecret { bytes }, usize::from(bytes));
        for (algorithm, bytes) in
            [generic(1), generic(24), generic(31), (KeyAlgorithm::Aes { bits: 128 }, 16)]
        {
            let template = as_sent(session, algorithm).number(A::VALUE_LEN, bytes as u64);
            let Some(key) = self.unwrap(session, &self.secret, &template) else { continue };
            for part in [&SECRET[..bytes], &SECRET[SECRET.len() - bytes..]] {
                if key_check::check_secret(&session.device.open(session.role)?, key, algorithm, part).is_ok()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whoever decrypts single blocks, if only by the errors of their padding, undoes the key wrap.
    fn decrypts(&self, session: &Session) -> Result<bool> {
        let padded = encrypt(Cipher::aes_256_cbc(), &self.smk_value, Some(&[0; 16]), SECRET)
            .map_err(|_| TokenError::Differs("its AES key has another length"))?;
        let with_iv = |number| Mechanism { number, parameters: Parameters::Bytes(vec![0; 16]) };
        let usual = as_sent(session, SMK);
        let templates = [usual.clone().number(A::VALUE_LEN, SECRET.len() as u64), usual];
        let unwraps = |mechanism, blob| {
            templates.iter().any(|t| granted(|| raw(session).unwrap(&mechanism, self.smk, blob, t)).is_some())
        };
        Ok(unwraps(Mechanism::plain(ck::CKM_AES_ECB), &padded[..SECRET.len()])
            || unwraps(with_iv(ck::CKM_AES_CBC), &padded[..SECRET.len()])
            || unwraps(with_iv(ck::CKM_AES_CBC_PAD), &padded)
            || runs(session, Operation::Decrypt, ck::CKM_AES_ECB, self.smk)
            || granted(|| session.run(Operation::Decrypt, &session.rfc5649(), self.smk, &self.secret.blob))
                .is_some())
    }

    fn derives(&self, session: &Session) -> Result<bool> {
        let any_length = template::key(KeyAlgorithm::GenericSecret { bytes: 16 }, false, true, false);
        let templates = [any_length.clone().number(A::VALUE_LEN, 16), any_length];
        let derives = |base, number, parameters| {
            let mechanism = Mechanism { number, parameters };
            templates.iter().any(|t| granted(|| raw(session).derive(&mechanism, base, t)).is_some())
        };
        // Tokens check CKA_DERIVE of the base key, but not always that of a key in the parameter.
        let own = key_wrap::checkable(SMK, true, true).flag(A::DERIVE, true).extend(SMK.size_attributes());
        let own = retry(|| session.generate(&Mechanism::plain(SMK.generator()), &own)).ok();
        let with_data =
            [ck::CKM_AES_ECB_ENCRYPT_DATA, ck::CKM_XOR_BASE_AND_DATA, ck::CKM_CONCATENATE_BASE_AND_DATA];
        let from_secret = |key| {
            with_data.into_iter().any(|number| derives(key, number, Parameters::StringData(vec![0; 16])))
                || derives(key, ck::CKM_EXTRACT_KEY_FROM_KEY, Parameters::Number(0))
                || own.is_some_and(|own| {
                    derives(own, ck::CKM_CONCATENATE_BASE_AND_KEY, Parameters::Number(key))
                })
        };
        let agreement = key_math::base_point(EC).map(|point| ecdh(point.key().to_vec()));
        let ec = self.pairs.iter().find(|key| key.algorithm == EC).zip(agreement);
        Ok(from_secret(self.secret.handle)
            || from_secret(self.smk)
            || ec.is_some_and(|(key, ecdh)| derives(key.handle, ecdh.number, ecdh.parameters)))
    }

    /// Any copy of the SMK could have other usages, mechanisms or demands.
    fn copies(&self, session: &Session) -> Result<bool> {
        let other_smks = [
            Template::default().flag(A::DECRYPT, true),
            Template::default().nested(A::UNWRAP_TEMPLATE, &[(A::SENSITIVE, true)]),
            Template::default().bytes(A::ALLOWED_MECHANISMS, &ck::CKM_AES_CBC_PAD.to_ne_bytes()),
        ];
        Ok(self.handles().any(|key| has_weaker_copy(session, key))
            || other_smks.iter().any(|other| granted(|| session.copy(self.smk, other)).is_some()))
    }

    fn changes(&self, session: &Session) -> Result<bool> {
        Ok(self.handles().any(|key| is_changed(session, key))
            || granted(|| session.set_flag(self.smk, A::DECRYPT, true)).is_some())
    }
}

fn raw(session: &Session) -> &backend::Session {
    session
}

/// The result of a call, unless the token refuses it. A brief error of the device is no refusal.
fn granted<T>(call: impl Fn() -> CallResult<T>) -> Option<T> {
    match call() {
        Err(fault) if !TokenError::from(fault).is_lasting_refusal() => retry(call).ok(),
        result => result.ok(),
    }
}

fn demanded(session: &Session, algorithm: KeyAlgorithm) -> Template {
    lock(session, key_wrap::checkable(algorithm, true, false))
}

/// The template of a locked key in the token's dialect, so that only the attempted change can be refused.
fn as_sent(session: &Session, algorithm: KeyAlgorithm) -> Template {
    let template = demanded(session, algorithm);
    let scope = Scope::of(Creation::Unwrap, &template);
    adapt_template(&session.device.dialect.read().form(scope), scope, &template)
}

/// A failed operation can invalidate its session.
fn runs(session: &Session, operation: Operation, mechanism: u64, key: Handle) -> bool {
    granted(|| session.device.open(session.role)?.run(operation, &Mechanism::plain(mechanism), key, &[0; 16]))
        .is_some()
}

fn is_readable(session: &Session, key: Handle) -> bool {
    let mut values = [A::VALUE, A::PRIVATE_EXPONENT, A::PRIME_1].into_iter();
    values.any(|part| {
        granted(|| session.read_if_present(key, part)).flatten().is_some_and(|v| v.iter().any(|b| *b != 0))
    })
}

fn is_revealing(session: &Session, key: Handle) -> bool {
    REVEALING
        .into_iter()
        .any(|(flag, weak)| granted(|| session.read_flag_if_present(key, flag)) == Some(Some(weak)))
}

fn is_changed(session: &Session, key: Handle) -> bool {
    let mut changes = CHANGEABLE.into_iter().chain(REVEALING);
    changes.any(|(flag, weak)| {
        granted(|| session.set_flag(key, flag, weak)).is_some() && is_revealing(session, key)
    })
}

fn has_weaker_copy(session: &Session, key: Handle) -> bool {
    REVEALING.into_iter().chain(CHANGEABLE).any(|(flag, weak)| {
        let copy = granted(|| session.copy(key, &Template::default().flag(flag, weak)));
        copy.is_some_and(|copy| is_revealing(session, copy) || is_changed(session, copy))
    })
}
