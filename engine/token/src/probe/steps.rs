//! The tests of the probe. Each makes the calls that a member makes later, with session objects, and compares the
//! results with those of another implementation. Many tokens lack some curves, so a missing one is no finding.

use super::Probe;
use crate::backend::Handle;
use crate::checks::known_answers::{self, SECRET, fixed_value};
use crate::device::dialect::{Adaptation, Dialect};
use crate::device::session::{Role, Session};
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::retry;
use crate::objects::key_check;
use crate::objects::key_wrap::{self, GeneratedKey};
use crate::objects::public_key::{create_public, read_public};
use crate::wrapping_keys::cloning_key::{agree, ecdh, generate_agreement_pair};
use crate::wrapping_keys::known_key::KnownKey;
use crate::wrapping_keys::smk::{self, Purpose, SMK, smk_template};
use crate::{Finding, RecoveryKey, Result, TokenError};
use cryptoki_sys::{CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EC_MONTGOMERY_KEY_PAIR_GEN};
use keyraft_core::domain::{
    AttributeType as A, Attributes, CloningKey, Curve, KeyAlgorithm, Mechanism, MechanismInfo, ObjectClass,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, octet_string};

const NOT_STANDARD: TokenError =
    TokenError::Differs("it wraps such keys in a form that other tokens do not read");
pub(super) const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// A test with a session of its own, because a failed operation can invalidate one.
pub(super) struct Step<'a> {
    pub session: &'a Session,
    pub temporary: TempObjects<'a>,
    pub known: &'a KnownKey,
}

fn usable(algorithm: KeyAlgorithm, sensitive: bool, extractable: bool) -> Template {
    let is_rsa = matches!(algorithm, KeyAlgorithm::Rsa { .. });
    template::key(algorithm, false, sensitive, extractable).usages(algorithm.resident_class(), |usage| {
        usage == key_check::usage(algorithm) || is_rsa && usage == A::SIGN_RECOVER
    })
}

impl Step<'_> {
    fn import(&mut self, value: &[u8], template: &Template) -> Result<Handle> {
        Ok(self.temporary.add(self.known.import(self.session, value, template)?))
    }

    fn generate(&mut self, template: Template) -> Result<Handle> {
        let template = template.extend(SMK.size_attributes());
        Ok(self.temporary.add(self.session.generate(&Mechanism::plain(SMK.generator()), &template)?))
    }

    fn check_fixed(&self, key: Handle, algorithm: KeyAlgorithm) -> Result<()> {
        let value = fixed_value(algorithm);
        match algorithm.is_pair() {
            true => key_check::check_private(self.session, key, &key_wrap::public_of(algorithm, value)?),
            false => key_check::check_secret(self.session, key, algorithm, value),
        }
    }

    /// The key of one session is used in another one.
    pub fn shares_objects(&mut self) -> Result<()> {
        self.session.read(self.known.handle, A::CLASS)?;
        Ok(())
    }

    /// The wrap mechanism writes RFC 5649.
    pub fn wraps(&mut self) -> Result<()> {
        let key = self.generate(usable(SMK, true, true))?;
        self.known.export(self.session, key).map(drop)
    }

    /// Unwraps the fixed key, and uses it.
    pub fn reads(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let (value, template) = (fixed_value(algorithm), usable(algorithm, true, false));
        let key = self.import(value, &template)?;
        if algorithm.is_post_quantum() {
            return key_check::check_private(
                self.session,
                key,
                &known_answers::public_key(algorithm).ok_or(NOT_STANDARD)?,
            );
        }
        self.check_fixed(key, algorithm)?;
        if let KeyAlgorithm::Ec(_) = algorithm {
            // Some tokens write the optional public key, and others do not.
            self.import(&key_wrap::standard_value(algorithm, value)?, &template)?;
        }
        if algorithm.is_pair() {
            self.verifies(key, &key_wrap::public_of(algorithm, value)?)?;
        }
        Ok(())
    }

    fn verifies(&mut self, private: Handle, public: &PublicKey) -> Result<()> {
        if public.algorithm().is_montgomery() {
            // No token ever gets such a public key.
            return Ok(());
        }
        let usages =
            if public.rsa_numbers().is_some() { &[A::VERIFY, A::VERIFY_RECOVER][..] } else { &[A::VERIFY] };
        let created = self.temporary.add(create_public(self.session, public, usages)?);
        let (mechanism, data, signature) = key_check::sign_and_check(self.session, private, public)?;
        Ok(self.session.verify(&mechanism, created, &data, &signature)?)
    }

    /// Wraps the fixed key again, as a rotation does.
    pub fn writes(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let value = fixed_value(algorithm);
        let public = key_wrap::public_of(algorithm, value).ok();
        let template = usable(key_wrap::carrier(self.session, algorithm, 0), true, true);
        let key = self.import(value, &template.with_point(public.as_ref()))?;
        let is_same = if algorithm.is_pair() {
            let written = self.export_pair(&GeneratedKey { key, public })?;
            // The primes of an RSA key have no fixed order.
            algorithm == known_answers::RSA
                || PrivateKey::parse(value).is_some_and(|key| key.values == written.values)
        } else {
            self.known.export(self.session, key)? == value
        };
        let dialect = &self.session.device.dialect;
        let is_untried = |dialect: &Dialect| {
            dialect.allows(Adaptation::EcAsSecret) && !dialect.has(Adaptation::EcAsSecret)
        };
        if !is_same && matches!(algorithm, KeyAlgorithm::Ec(_)) && is_untried(&dialect.read()) {
            dialect.write().learn(None, Adaptation::EcAsSecret);
            return self.writes(algorithm);
        }
        if is_same { Ok(()) } else { Err(NOT_STANDARD) }
    }

    fn export_pair(&self, pair: &GeneratedKey) -> Result<PrivateKey> {
        let written = self.known.export(self.session, pair.key)?;
        let pkcs8 = key_wrap::without_padding(&written).ok_or(NOT_STANDARD)?;
        let key = PrivateKey::parse(pkcs8).ok_or(NOT_STANDARD)?;
        let is_same =
            key.algorithm.is_post_quantum() || key_wrap::public_of(key.algorithm, pkcs8).ok() == pair.public;
        if is_same { Ok(key) } else { Err(NOT_STANDARD) }
    }

    /// Generates a key that others can read.
    pub fn creates(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let generated = match algorithm {
            // Generating takes long, so this key also stands for the member's own ones.
            KeyAlgorithm::Rsa { .. } => {
                let private = smk::member_key_template(Purpose::Transport, usable(algorithm, true, true));
                match key_wrap::generate_as(self.session, &mut self.temporary, algorithm, private) {
                    // A policy may allow a key only one purpose.
                    Err(error) if error.is_about_template() => {
                        self.receives(algorithm)?;
                        key_wrap::generate(self.session, &mut self.temporary, algorithm, true)?
                    }
                    generated => generated?,
                }
            }
            _ => key_wrap::generate(self.session, &mut self.temporary, algorithm, true)?,
        };
        let Some(public) = &generated.public else {
            let value = self.known.export(self.session, generated.key)?;
            return key_check::check_secret(self.session, generated.key, algorithm, &value);
        };
        let pkcs8 = self.export_pair(&generated)?.pkcs8().ok_or(NOT_STANDARD)?;
        let copy =
            self.import(&key_wrap::standard_value(algorithm, &pkcs8)?, &usable(algorithm, true, false))?;
        key_check::check_private(self.session, copy, public)
    }

    /// Creates the fixed key from its value.
    pub fn imports_value(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let key = key_wrap::create(
            self.session,
            usable(algorithm, true, false),
            algorithm,
            fixed_value(algorithm),
        )?;
        self.temporary.add(key);
        self.check_fixed(key, algorithm)
    }

    /// Reads a generated key, and creates it again.
    pub fn transfers_by_value(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let session = self.session;
        let generated = key_wrap::generate(session, &mut self.temporary, algorithm, false)?;
        let value =
            key_wrap::bare_value(algorithm, &key_wrap::read_value(session, generated.key, algorithm)?);
        key_wrap::recreate_and_verify(session, algorithm, &Attributes::new(), &generated, &value)?;
        if algorithm.is_post_quantum() {
            return Ok(());
        }
        generated.public.map_or(Ok(()), |public| self.verifies(generated.key, &public))?;
        self.imports_value(algorithm)
    }

    /// Tries every way to a readable key, so that the dialect knows which ones the token refuses.
    pub fn has_readable_keys(&mut self, algorithm: KeyAlgorithm) -> Result<()> {
        let (value, template) = (fixed_value(algorithm), usable(algorithm, false, true));
        let unwrapped = self.import(value, &template);
        let created =
            key_wrap::create(self.session, template, algorithm, value).map(|key| self.temporary.add(key));
        key_wrap::generate(self.session, &mut self.temporary, algorithm, false)
            .and(unwrapped)
            .and(created)
            .map(drop)
    }

    /// Agrees on keys as cloning does, and on secrets as applications do, with both forms of a point.
    pub fn agrees(&mut self) -> Result<()> {
        let session = self.session;
        let (public, private) = generate_agreement_pair(session, &mut self.temporary, Template::read_only)?;
        let public = read_public(session, public, P256)?;
        let peer = CloningKey::from_point(public.key()).ok_or(NOT_STANDARD)?;
        self.temporary.add(agree(session, private, &peer, A::UNWRAP)?);
        for algorithm in [SMK, KeyAlgorithm::GenericSecret { bytes: 32 }] {
            for (point, sensitive) in [
                (octet_string(public.key()), true),
                (public.key().to_vec(), true),
                (public.key().to_vec(), false),
            ] {
                let template = usable(algorithm, sensitive, true).extend(algorithm.size_attributes());
                match session.derive(&ecdh(point), private, &template) {
                    Err(TokenError::NotReadable) => {}
                    derived => _ = self.temporary.add(derived?),
                }
            }
        }
        Ok(())
    }

    /// Generates and unwraps keys with the protection of an SMK. Returns the unwrapped one.
    pub fn protects(&mut self) -> Result<Handle> {
        self.generate(usable(SMK, true, false).read_only())?;
        self.import(SECRET, &smk_template(None))
    }

    /// True if an SMK does not unwrap a key without this protection, which the token does otherwise.
    pub fn enforces_template(&mut self, protection: (A, bool)) -> Result<bool> {
        let (session, mechanism) = (self.session, self.session.rfc5649());
        let strict = self.import(SECRET, &smk_template(None).nested(A::UNWRAP_TEMPLATE, &[protection]))?;
        let key = self.generate(usable(SMK, true, true))?;
        let wrapped = session.wrap(&mechanism, strict, key)?;
        self.temporary.add(session.unwrap(&mechanism, strict, &wrapped, &usable(SMK, true, false))?);
        let lax = usable(SMK, protection.0 != A::SENSITIVE, true);
        Ok(match retry(|| session.unwrap(&mechanism, strict, &wrapped, &lax)) {
            Ok(copy) => {
                session.read_flag_if_present(self.temporary.add(copy), protection.0)? == Some(protection.1)
            }
            Err(_) => true,
        })
    }

    /// Creates two objects with one CKA_ID.
    pub fn repeats_ids(&mut self) -> Result<()> {
        (0..2).try_for_each(|_| {
            self.generate(usable(SMK, true, false).bytes(A::ID, b"keyraft-probe")).map(drop)
        })
    }

    /// Generates a transport key, and delivers an SMK to it.
    pub fn receives(&mut self, size: KeyAlgorithm) -> Result<()> {
        let private = template::key(size, false, true, false).usages(ObjectClass::PrivateKey, |_| false);
        let private = smk::member_key_template(Purpose::Transport, private);
        let pair = key_wrap::generate_as(self.session, &mut self.temporary, size, private)?;
        smk::check_unwrapping(self.session, pair.key, &pair.public.ok_or(NOT_STANDARD)?)
    }

    /// Unwraps an SMK with an RSA key that was imported, as a restore does. A join makes the same call.
    pub fn restores(&mut self) -> Result<()> {
        let recovery = RecoveryKey::fixed()?;
        let key = self.temporary.add(smk::import_recovery_key(self.session, recovery, None)?);
        smk::check_unwrapping(self.session, key, recovery.public_key())?;
        // Applications unwrap other secrets in this way too.
        let algorithm = KeyAlgorithm::GenericSecret { bytes: 32 };
        let hash = self.session.oaep_hash();
        let wrapped = crate::wrapping_keys::recovery_key::encrypt(recovery.public(), hash, SECRET)?;
        let template = template::key(algorithm, false, true, false)
            .usages(ObjectClass::SecretKey, |usage| usage == A::SIGN);
        if let Ok(secret) = self.session.unwrap(&hash.mechanism(), key, &wrapped, &template) {
            self.temporary.add(secret);
        }
        Ok(())
    }
}

impl Probe<'_> {
    pub(super) fn test_optional_curves(&mut self) {
        self.find_montgomery_generator();
        let passed = KeyAlgorithm::optional_curves().filter(|key| self.test_curve(*key));
        let names: Vec<_> = passed.map(|key| key.to_string()).collect();
        if !names.is_empty() {
            self.findings.push(Finding::ok("further curves", names.join(", ")));
        }
    }

    fn find_montgomery_generator(&mut self) {
        let mut dialect = self.device.dialect.write();
        if self.profile.generates(KeyAlgorithm::X25519) {
            return;
        } else if self.profile.is_softhsm() {
            dialect.learn(None, Adaptation::MontgomeryAsEdwards);
        }
        let edwards = self.profile.mechanism(CKM_EC_EDWARDS_KEY_PAIR_GEN);
        if let Some(info) = edwards.filter(|_| dialect.has(Adaptation::MontgomeryAsEdwards)) {
            self.profile.mechanisms.push(MechanismInfo { number: CKM_EC_MONTGOMERY_KEY_PAIR_GEN, ..info });
            self.profile.mechanisms.sort_unstable();
        }
    }

    /// Adds a curve to the profile if the token has it.
    fn test_curve(&mut self, key: KeyAlgorithm) -> bool {
        let generates = self.profile.generates(key);
        // The usual curve of the type has taught the dialect, so a refusal starts no search for another form.
        let (is_possible, role) = match key {
            KeyAlgorithm::X25519 => (generates, Role::Probe),
            KeyAlgorithm::X448 => (self.profile.supports(KeyAlgorithm::X25519, true).is_ok(), Role::Worker),
            KeyAlgorithm::Ed448 => (self.profile.supports(KeyAlgorithm::Ed25519, true).is_ok(), Role::Worker),
            _ => (self.profile.supports(P256, false).is_ok(), Role::Worker),
        };
        if !is_possible || self.profile.check_approved(key).is_err() {
            return false;
        }
        let wraps = |step: &mut Step<'_>| -> Result<()> {
            step.reads(key)?;
            if generates {
                step.creates(key)?;
                step.writes(key)?;
            }
            Ok(())
        };
        if self.test_as(role, wraps).is_ok() {
            if role == Role::Probe {
                // Only the dialect needs this call.
                let _ = self.test_as(role, |step| step.imports_value(key));
            }
            return self.profile.supported_key_types.insert(key);
        }
        key.is_rfc8410()
            && self.test_as(role, |step| step.transfers_by_value(key)).is_ok()
            && self.profile.supported_in_memory.insert(key)
    }
}
