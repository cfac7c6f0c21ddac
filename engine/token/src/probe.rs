//! Tests the capabilities of a token by using session objects, because the advertised flags are unreliable.

use super::backend::{Handle, Module, Session};
use super::error::retry;
use super::temp_objects::TempObjects;
use super::template::{self, Template};
use super::token_state::Abilities;
use super::{Result, TokenError, key_check, key_wrap};
use cryptoki_sys::{CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD, CKM_RSA_PKCS_KEY_PAIR_GEN, CKR_DEVICE_ERROR};
use keyraft_core::domain::{
    AttributeType as A, Attributes, Curve, KeyAlgorithm, Mechanism, MechanismInfo, ObjectClass, RSA_BITS,
    Residency, SlhDsa, SupportedMechanism, TokenCapabilities, TokenIdentity, WEAK_RSA_BITS, WrapAlgorithm,
    fips,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// The mechanism of RFC 5649 in PKCS#11 3.x (kryoptic, NSS), and in SoftHSM. NSS uses the second number for
/// another format, so the first one is tried first.
const RFC5649: [u64; 2] = [CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD];
const SMK: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };

/// Tests everything once. This takes as long as generating one RSA key, which has 1024 bits if the token
/// supports that.
pub(super) fn probe(
    (module, slot): (&Module, u64),
    session: &Session,
    identity: TokenIdentity,
    residency: Residency,
    is_fips: bool,
) -> Result<(Abilities, TokenCapabilities)> {
    let mut temporary = TempObjects::new(session);
    let smk = temporary.add(session.generate(&generator(SMK), &wrapping_key().number(A::VALUE_LEN, 32))?);
    // This and the abilities are tried repeatedly, because keys keep the format and the protection that they select.
    let rfc5649 = find_rfc5649(session, smk)?.ok_or_else(|| TokenError::Module {
        path: identity.model.clone().into(),
        reason: "its token has no AES key wrap with padding (RFC 5649) that works".to_string(),
    })?;
    let failure = OnceCell::new();
    let works = |test: &dyn Fn() -> Result<()>| {
        let check_device = || round_trip(session, &rfc5649, smk, SMK).and_then(|()| check_signing(session));
        failure.get().is_none()
            && has_feature(test, check_device).map_err(|error| failure.set(error)).unwrap_or(false)
    };
    let by_value = |kind| works(&|| check_transfer_by_value(session, kind));
    let is_supported = |algorithm| {
        (!is_fips || fips::is_approved_key(algorithm))
            && works(&|| round_trip(session, &rfc5649, smk, algorithm))
    };
    let is_rsa = |algorithm: &KeyAlgorithm| matches!(algorithm, KeyAlgorithm::Rsa { .. });
    let mut key_types: BTreeSet<_> =
        KeyAlgorithm::classical().into_iter().filter(|kind| !is_rsa(kind) && is_supported(*kind)).collect();
    let mut mechanisms = module.mechanisms(slot)?;
    let rsa = mechanisms.iter().find(|info| info.number == CKM_RSA_PKCS_KEY_PAIR_GEN);
    key_types.extend(rsa_keys(rsa.map(|info| (info.min_key, info.max_key)), is_supported));
    let exact_lengths = works(&|| check_exact_lengths(session, &rfc5649, smk));
    let mut supported_in_memory: BTreeSet<_> = KeyAlgorithm::classical()
        .into_iter()
        // Every token that generates RSA keys can wrap them.
        .filter(|kind| !key_types.contains(kind) && !is_rsa(kind))
        .chain((!exact_lengths).then_some(KeyAlgorithm::ODD_SECRET))
        .filter(|kind| by_value(*kind))
        .collect();
    let wrapped = post_quantum_keys(&mechanisms, is_supported);
    supported_in_memory.extend(&post_quantum_keys(&mechanisms, by_value) - &wrapped);
    key_types.extend(wrapped);
    failure.into_inner().map_or(Ok(()), Err)?;
    // Until the member has announced its post-quantum key types, this list says whether it has any.
    mechanisms.retain(|info| {
        let row = SupportedMechanism::find(info.number).filter(|row| row.is_post_quantum());
        row.is_none_or(|row| key_types.union(&supported_in_memory).any(|key| key.key_type() == row.key_type))
    });
    let passes = |test: &dyn Fn() -> bool| retry(|| test().then_some(()).ok_or(())).is_ok();
    let abilities = Abilities {
        unwrap_template: passes(&|| enforces_template(session, &rfc5649)),
        copyable: passes(&|| supports_copyable(session)),
        rfc5649,
    };
    if is_fips {
        mechanisms = mechanisms.into_iter().filter_map(fips::approved_part).collect();
    }
    let profile = TokenCapabilities {
        identity,
        wrap_formats: BTreeSet::from([WrapAlgorithm::Rfc5649]),
        supported_key_types: key_types,
        supported_in_memory,
        exact_lengths,
        unwrap_template: abilities.unwrap_template,
        residency,
        fips: is_fips,
        mechanisms,
    };
    Ok((abilities, profile))
}

/// Tokens return the same codes for a feature that they lack and for an outage, and the result holds until the next
/// start. So such an error counts only if it recurs on a device that works.
fn has_feature(test: impl Fn() -> Result<()>, check_device: impl Fn() -> Result<()>) -> Result<bool> {
    match test() {
        Err(error) if error.suggests_device_failure() => match check_device() {
            Err(error) if error.suggests_device_failure() => Err(error),
            _ => Ok(test().is_ok()),
        },
        result => Ok(result.is_ok()),
    }
}

/// Fails if the device fails to generate a key pair, or to sign with it.
pub(super) fn check_signing(session: &Session) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    // None if the token refuses such a key. Vendors do that with their own codes too.
    let mut sign = |kind| match key_wrap::generate_signer(session, kind) {
        Ok((key, public)) => Some(key_check::check_private(session, temporary.add(key), &public)),
        Err(error @ TokenError::Call { code: CKR_DEVICE_ERROR, .. }) => Some(Err(error)),
        Err(_) => None,
    };
    match sign(KeyAlgorithm::Ec(Curve::P256)) {
        // A policy may forbid only ECDSA.
        Some(Err(error)) if error.suggests_device_failure() => {
            sign(KeyAlgorithm::Rsa { bits: 2048 }).and_then(Result::ok).ok_or(error)
        }
        _ => Ok(()),
    }
}

/// The first mechanism for RFC 5649 that works. An error if none does because the device fails.
fn find_rfc5649(session: &Session, smk: Handle) -> Result<Option<Mechanism>> {
    let mut result = Ok(None);
    for mechanism in RFC5649.map(Mechanism::plain) {
        match retry(|| round_trip(session, &mechanism, smk, SMK)) {
            Ok(()) => return Ok(Some(mechanism)),
            Err(error) if error.suggests_device_failure() => result = Err(error),
            Err(_) => {}
        }
    }
    result
}

/// The RSA key sizes that a token supports, among those that it claims to generate. The smallest working size
/// represents the larger ones, because generating those takes seconds and a token is tested at each start.
fn rsa_keys(sizes: Option<(u64, u64)>, is_supported: impl Fn(KeyAlgorithm) -> bool) -> Vec<KeyAlgorithm> {
    let (smallest, largest) = sizes.unwrap_or((2048, 2048));
    let is_generated = |bits: &u16| (smallest..=largest).contains(&u64::from(*bits));
    let smallest = [WEAK_RSA_BITS, RSA_BITS[0]].into_iter().filter(is_generated);
    let smallest = smallest.into_iter().find(|bits| is_supported(KeyAlgorithm::Rsa { bits: *bits }));
    let Some(smallest) = smallest else { return Vec::new() };
    let all = [WEAK_RSA_BITS].into_iter().chain(RSA_BITS);
    let sizes = all.filter(|bits| *bits >= smallest && is_generated(bits));
    sizes.map(|bits| KeyAlgorithm::Rsa { bits }).collect()
}

/// The post-quantum key types that a token claims to generate, and that pass a test. For SLH-DSA, the fastest
/// parameter set of each hash function represents the others, because generating all of them takes seconds.
fn post_quantum_keys(
    mechanisms: &[MechanismInfo],
    passes: impl Fn(KeyAlgorithm) -> bool,
) -> BTreeSet<KeyAlgorithm> {
    let generator = |key: KeyAlgorithm| mechanisms.iter().find(|info| info.number == key.generator());
    let mut results = BTreeMap::new();
    let mut is_working = |key| *results.entry(key).or_insert_with(|| passes(key));
    let is_supported = |key: &KeyAlgorithm| match (*key, generator(*key)) {
        (_, None) => false,
        (KeyAlgorithm::SlhDsa(set), Some(info)) => {
            // PKCS#11 specifies the sizes of these keys as the bytes of the public key.
            let is_in_range =
                (info.min_key..=info.max_key).contains(&(set.parameter_set().public_bytes as u64));
            let tested = if set.uses_shake() { SlhDsa::Shake128f } else { SlhDsa::Sha2_128f };
            (is_in_range || set == tested) && is_working(KeyAlgorithm::SlhDsa(tested))
        }
        (key, Some(_)) => is_working(key),
    };
    KeyAlgorithm::post_quantum().filter(is_supported).collect()
}

fn generator(algorithm: KeyAlgorithm) -> Mechanism {
    Mechanism::plain(algorithm.generator())
}

fn wrapping_key() -> Template {
    template::key(SMK, false, true, false)
        .usages(ObjectClass::SecretKey, |usage| usage == A::WRAP || usage == A::UNWRAP)
}

fn round_trip(session: &Session, mechanism: &Mechanism, smk: Handle, algorithm: KeyAlgorithm) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let generated = key_wrap::generate(session, &mut temporary, algorithm, true)?;
    key_wrap::wrap_and_verify(session, (mechanism, smk), algorithm, &Attributes::new(), &generated)
        .map(|_| ())
}

/// Reads a non-sensitive session key and creates it again.
fn check_transfer_by_value(session: &Session, algorithm: KeyAlgorithm) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let generated = key_wrap::generate(session, &mut temporary, algorithm, false)?;
    let value = key_wrap::bare_value(algorithm, &key_wrap::read_value(session, generated.key, algorithm)?);
    key_wrap::recreate_and_verify(session, algorithm, &Attributes::new(), &generated, &value)
}

/// A secret of 21 bytes must still have 21 bytes after unwrapping. SoftHSM 2.6.1 returns 24.
fn check_exact_lengths(session: &Session, mechanism: &Mechanism, smk: Handle) -> Result<()> {
    const VALUE: [u8; 21] = *b"twenty-one bytes long";
    let odd = KeyAlgorithm::ODD_SECRET;
    let open =
        || template::key(odd, false, false, true).usages(ObjectClass::SecretKey, |usage| usage == A::SIGN);
    let mut temporary = TempObjects::new(session);
    let key = temporary.add(session.create(&open().bytes(A::VALUE, &VALUE))?);
    let wrapped = session.wrap(mechanism, smk, key)?;
    let copy = temporary.add(session.unwrap(mechanism, smk, &wrapped, &open())?);
    if session.read(copy, A::VALUE)?.as_slice() == VALUE {
        Ok(())
    } else {
        Err(TokenError::Differs("its length"))
    }
}

/// A wrapping key with UNWRAP_TEMPLATE {SENSITIVE} must not create a readable key.
fn enforces_template(session: &Session, mechanism: &Mechanism) -> bool {
    let mut temporary = TempObjects::new(session);
    let mut attempt = || {
        let strict =
            wrapping_key().number(A::VALUE_LEN, 32).nested(A::UNWRAP_TEMPLATE, &[(A::SENSITIVE, true)]);
        let strict = temporary.add(session.generate(&generator(SMK), &strict).ok()?);
        let key = key_wrap::generate(session, &mut temporary, SMK, true).ok()?.key;
        let wrapped = session.wrap(mechanism, strict, key).ok()?;
        let key_template =
            |sensitive| template::key(SMK, false, sensitive, true).usages(ObjectClass::SecretKey, |_| false);
        temporary.add(session.unwrap(mechanism, strict, &wrapped, &key_template(true)).ok()?);
        match session.unwrap(mechanism, strict, &wrapped, &key_template(false)) {
            Err(_) => Some(true),
            Ok(copy) => session.read_flag(temporary.add(copy), A::SENSITIVE),
        }
    };
    attempt().unwrap_or(false)
}

fn supports_copyable(session: &Session) -> bool {
    let template =
        wrapping_key().number(A::VALUE_LEN, 32).flag(A::COPYABLE, false).flag(A::MODIFIABLE, false);
    let mut temporary = TempObjects::new(session);
    session
        .generate(&generator(SMK), &template)
        .is_ok_and(|key| session.read_flag(temporary.add(key), A::COPYABLE) == Some(false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptoki_sys::{CKM_ML_DSA_KEY_PAIR_GEN, CKM_SLH_DSA_KEY_PAIR_GEN};

    #[test]
    fn only_advertised_and_working_post_quantum_types_are_supported() {
        let advertised = |number, max_key| MechanismInfo { number, min_key: 32, max_key, flags: 0 };
        let mechanisms =
            [advertised(CKM_ML_DSA_KEY_PAIR_GEN, 2592), advertised(CKM_SLH_DSA_KEY_PAIR_GEN, 48)];
        let works = ["ml-dsa:65", "ml-kem:768", "slh-dsa:sha2-128f"];
        let found = post_quantum_keys(&mechanisms, |key| works.contains(&key.to_string().as_str()));
        assert_eq!(
            found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            "ml-dsa:65 slh-dsa:sha2-128s slh-dsa:sha2-128f slh-dsa:sha2-192s slh-dsa:sha2-192f"
        );
    }

    #[test]
    fn one_tested_rsa_size_covers_all_larger_sizes() {
        let supported = |sizes, works: &[u16]| -> Vec<u16> {
            let works = |key: KeyAlgorithm| works.iter().any(|bits| key == KeyAlgorithm::Rsa { bits: *bits });
            let bits = |key: KeyAlgorithm| if let KeyAlgorithm::Rsa { bits } = key { bits } else { 0 };
            rsa_keys(sizes, works).into_iter().map(bits).collect()
        };
        assert_eq!(supported(Some((512, 16384)), &[1024]), [1024, 2048, 3072, 4096]);
        assert_eq!(
            supported(Some((1024, 3072)), &[2048]),
            [2048, 3072],
            "small sizes are advertised but do not work"
        );
        assert_eq!(supported(Some((2048, 4096)), &[1024, 2048]), [2048, 3072, 4096]);
        assert_eq!(supported(None, &[1024, 2048]), [2048], "no sizes are advertised");
        assert!(supported(Some((3072, 3072)), &[1024, 2048]).is_empty());
        assert!(supported(Some((1024, 4096)), &[]).is_empty());
    }
}
