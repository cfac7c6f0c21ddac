//! Learns the dialect of a token and tests its capabilities, because the advertised flags are unreliable.

mod steps; // the tests

use crate::checks::finding::Finding;
use crate::checks::{known_answers, parameters};
use crate::device::dialect::{Adaptation, DialectOverrides, OaepHash, wrap_mechanisms};
use crate::device::session::{Device, Role, Session};
use crate::device::temp_objects::TempObjects;
use crate::error::retry;
use crate::objects::{key_check, key_wrap};
use crate::token_state::broken;
use crate::wrapping_keys::known_key::{KnownKey, generate_object_key};
use crate::wrapping_keys::smk::SMK;
use crate::{RecoveryKey, Result, TokenError, TokenErrorCause};
use cryptoki_sys::{
    CKF_GENERATE, CKF_GENERATE_KEY_PAIR, CKF_SIGN, CKM_AES_KEY_WRAP_PAD, CKM_RSA_PKCS_KEY_PAIR_GEN,
    CKR_DEVICE_ERROR, CKR_MECHANISM_INVALID,
};
use keyraft_core::domain::{
    AttributeType as A, Curve, KeyAlgorithm, MechanismInfo, RSA_BITS, RSA_MAX_BITS, Residency, SlhDsa,
    SupportedMechanism, TokenCapabilities, TokenIdentity, WEAK_RSA_BITS, WrapAlgorithm, fips, pkcs11_names,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use steps::{P256, Step};

const EXPORT: &str = "A member generates AES session keys and wraps them: allow session objects and the export of \
                      wrapped keys, if the token has such a policy";
const WRAP: &str = "A member needs AES key wrap with padding (RFC 5649). If the token has it under a number of its \
                    vendor, set token.dialect.wrap_mechanism";
const IMPORT: &str = "Allow the import of wrapped keys in the token's policy";
const OTHERS_CREATE: &str = "It holds and uses such keys, but another member has to create them, unless the token's \
                             policy allows it to wrap them";
const OTHERS_HOLD: &str = "A group with such keys needs 'keyraft option set partial_keys allow'";

/// Tests everything once. This takes as long as generating one RSA key, which has 1024 bits if the token
/// supports that.
pub(super) fn probe(
    device: &Arc<Device>,
    overrides: &DialectOverrides,
    identity: TokenIdentity,
    residency: Residency,
    is_fips: bool,
) -> Result<(TokenCapabilities, Vec<Finding>)> {
    let session = device.open(Role::Probe)?;
    let mut temporary = TempObjects::new(&session);
    let key =
        temporary.add(require(device, "generate an AES key", EXPORT, || generate_object_key(&session))?);
    let known = require(device, "RSA-OAEP", EXPORT, || {
        let hashes = overrides.oaep_hash.map_or(vec![OaepHash::Sha1, OaepHash::Sha256], |hash| vec![hash]);
        first_working(&hashes, |hash| {
            device.dialect.write().oaep_hash = hash;
            KnownKey::receive(&session, key, RecoveryKey::fixed()?)
        })
    })?;
    let profile = TokenCapabilities {
        identity,
        wrap_formats: BTreeSet::from([WrapAlgorithm::Rfc5649]),
        residency,
        fips: is_fips,
        mechanisms: device.module.mechanisms(device.slot)?,
        ..TokenCapabilities::default()
    };
    let hash = if session.oaep_hash() == OaepHash::Sha1 { "SHA-1" } else { "SHA-256" };
    let findings = vec![Finding::ok("RSA-OAEP", format!("with {hash}"))];
    let mut probe = Probe { device, known, profile, findings, only_imported: BTreeSet::new(), outage: None };
    probe.find_rfc5649(overrides)?;
    probe.test_protection()?;
    KeyAlgorithm::classical().into_iter().for_each(|algorithm| probe.test_key_type(algorithm));
    probe.test_key_type(KeyAlgorithm::ODD_SECRET);
    probe.mark_only_imported();
    probe.test_post_quantum();
    probe.test_other_calls();
    probe.test_optional_curves();
    let Probe { mut profile, findings, outage, .. } = probe;
    if is_fips {
        profile.mechanisms = profile.mechanisms.into_iter().filter_map(fips::approved_part).collect();
    }
    outage.map_or(Ok(()), Err)?;
    parameters::probe(&session, &mut profile)?;
    Ok((profile, findings))
}

/// A step without which the token cannot be a member.
fn require<T>(device: &Device, step: &str, remedy: &str, test: impl Fn() -> Result<T>) -> Result<T> {
    retry(test).map_err(|error| unsuitable(device, step, error, remedy))
}

/// An error that may be an outage stays as it is, so that a member waits for its token.
pub(super) fn unsuitable(device: &Device, step: &str, error: TokenError, remedy: &str) -> TokenError {
    let is_away = error.cause() == TokenErrorCause::Failed
        || matches!(error, TokenError::Call { code: CKR_DEVICE_ERROR, .. });
    let is_lasting = error.is_lasting_refusal() || device.throwaway.is_some() && !is_away;
    if is_lasting { TokenError::Unsuitable(Box::new(device.explain(step, &error, remedy))) } else { error }
}

/// The result of the first candidate that works, or the error of the first one that the token knows.
fn first_working<C: Copy, T>(candidates: &[C], test: impl Fn(C) -> Result<T>) -> Result<T> {
    let mut known = None;
    for candidate in candidates {
        match test(*candidate) {
            // Keys keep the format that is selected here, so a brief error must not decide it.
            Ok(_) if known.is_some_and(|earlier| test(earlier).is_ok()) => break,
            Ok(_) if known.is_some() => return test(*candidate),
            Ok(result) => return Ok(result),
            Err(TokenError::Call { code: CKR_MECHANISM_INVALID, .. }) => {}
            Err(_) => known = known.or(Some(*candidate)),
        }
    }
    test(known.unwrap_or(candidates[0]))
}

struct Probe<'a> {
    device: &'a Arc<Device>,
    known: KnownKey,
    profile: TokenCapabilities,
    findings: Vec<Finding>,
    /// The types that the token reads, but does not write.
    only_imported: BTreeSet<KeyAlgorithm>,
    /// The failure of the device that has ended the tests.
    outage: Option<TokenError>,
}

impl Probe<'_> {
    fn run<T>(&self, role: Role, test: impl Fn(&mut Step<'_>) -> Result<T>) -> Result<T> {
        let session = &self.device.open(role).map_err(broken)?;
        test(&mut Step { session, temporary: TempObjects::new(session), known: &self.known })
    }

    /// Tokens return the same codes for a feature that they lack and for an outage, and the result holds until the
    /// next start. So such an error counts only if it recurs on a device that works.
    fn test_as<T>(&mut self, role: Role, test: impl Fn(&mut Step<'_>) -> Result<T>) -> Result<T> {
        self.outage.clone().map_or(Ok(()), Err)?;
        match self.run(role, &test) {
            Err(error) if error.suggests_device_failure() => {
                let checked = self.run(Role::Probe, |step| {
                    step.reads(SMK).and_then(|()| step.wraps()).and_then(|()| check_signing(step.session))
                });
                let result = self.run(role, &test).or_else(|_| self.run(role, &test));
                let is_away = |error: &&TokenError| {
                    matches!(error, TokenError::Call { call: "C_OpenSession", .. }) || error.is_login_lost()
                };
                self.outage = checked.err().filter(TokenError::suggests_device_failure).or(result
                    .as_ref()
                    .err()
                    .filter(is_away)
                    .cloned());
                result
            }
            result => result,
        }
    }

    fn test(
        &mut self,
        step: &str,
        remedy: &str,
        test: impl Fn(&mut Step<'_>) -> Result<()>,
    ) -> Result<(), Box<Finding>> {
        let result = self.test_as(Role::Probe, test);
        result.map_err(|error| Box::new(self.device.explain(step, &error, remedy).limited()))
    }

    /// Records a test whose failure only limits the member.
    fn note(&mut self, step: &str, remedy: &str, test: impl Fn(&mut Step<'_>) -> Result<()>) {
        let failure = self.test(step, remedy, test).err();
        self.findings.extend(failure.map(|finding| *finding));
    }

    fn find_rfc5649(&mut self, overrides: &DialectOverrides) -> Result<()> {
        let device = self.device;
        let remedy = "A member needs session objects that all its sessions see";
        require(device, "share session objects", remedy, || {
            self.run(Role::Probe, |step| step.shares_objects())
        })?;
        let wraps = |number| {
            device.dialect.write().wrap_mechanism = number;
            self.run(Role::Probe, |step| step.wraps()).map(|()| number)
        };
        let is_listed = self.profile.mechanisms.iter().any(|info| info.number == CKM_AES_KEY_WRAP_PAD);
        let is_other_format = is_listed && retry(|| wraps(CKM_AES_KEY_WRAP_PAD)).is_err();
        let probed = || wrap_mechanisms(&self.profile.identity.manufacturer);
        let numbers = overrides.wrap_mechanism.map_or_else(probed, |number| vec![number]);
        let number = require(device, "AES key wrap", WRAP, || first_working(&numbers, wraps))?;
        let remedy = format!("{IMPORT}, and CKM_AES_ECB, with which keys are checked");
        require(device, "unwrap an AES key", &remedy, || self.run(Role::Probe, |step| step.reads(SMK)))?;
        // What an application gets for this number must not depend on the member.
        self.profile
            .mechanisms
            .retain(|info| !is_other_format || info.number != CKM_AES_KEY_WRAP_PAD || info.number == number);
        self.findings
            .push(Finding::ok("AES key wrap", format!("RFC 5649 is {}", pkcs11_names::mechanism(number))));
        Ok(())
    }

    fn test_protection(&mut self) -> Result<()> {
        let dialect = &self.device.dialect;
        let remedy = "Other members create the readable keys and derived secrets that applications ask for";
        self.note("readable secrets", remedy, |step| {
            step.imports_value(SMK).and(step.has_readable_keys(SMK))
        });
        let is_hidden = dialect.read().has(Adaptation::SensitiveOnly);
        let protection = if is_hidden { (A::EXTRACTABLE, false) } else { (A::SENSITIVE, true) };
        let _ = self.test_as(Role::Probe, |step| step.protects());
        let enforced = self.test_as(Role::Worker, |step| retry(|| step.enforces_template(protection)));
        self.profile.unwrap_template = enforced.unwrap_or(false);
        // Some tokens take it for session objects without effect, and fail to store it.
        if !self.profile.unwrap_template {
            dialect.write().learn(None, Adaptation::Omit(A::UNWRAP_TEMPLATE));
        }
        if self.test_as(Role::Worker, |step| step.repeats_ids()).is_err() {
            dialect.write().learn(None, Adaptation::UniqueIds);
        }
        let remedy =
            "Allow unwrapped AES keys that wrap and unwrap, but do not decrypt, in the token's policy";
        require(self.device, "unwrap an SMK", remedy, || {
            self.run(Role::Probe, |step| step.protects().map(drop))
        })
    }

    fn test_key_type(&mut self, algorithm: KeyAlgorithm) {
        let (is_rsa, is_odd) =
            (matches!(algorithm, KeyAlgorithm::Rsa { .. }), algorithm == KeyAlgorithm::ODD_SECRET);
        let name = &if is_rsa { "rsa".to_string() } else { algorithm.to_string() };
        let mut rows =
            self.profile.mechanisms.iter().filter_map(|info| SupportedMechanism::find(info.number));
        let signs = rows.any(|row| row.key_type == algorithm.key_type() && row.functions & CKF_SIGN != 0);
        if is_rsa && algorithm != known_answers::RSA {
            return;
        } else if algorithm.is_pair() && !signs {
            let finding = Finding::ok(name, "the token lists no mechanism that signs with it");
            return self.findings.push(Finding { remedy: OTHERS_HOLD.into(), ..finding.limited() });
        }
        let reads = self.test(name, OTHERS_HOLD, |step| {
            step.reads(algorithm).and_then(|()| if is_odd { step.writes(algorithm) } else { Ok(()) })
        });
        let (sizes, creates) = match algorithm {
            _ if is_rsa => self.test_rsa_sizes(),
            _ if reads.is_err() || is_odd => (Vec::new(), reads.clone()),
            _ => (vec![algorithm], self.test(name, OTHERS_CREATE, |step| step.creates(algorithm))),
        };
        let creates = reads
            .clone()
            .and(creates)
            .and_then(|()| self.test(name, OTHERS_CREATE, |step| step.writes(algorithm)));
        let mut finding =
            creates.clone().map_or_else(|failure| *failure, |()| Finding::ok(name, "creates and imports"));
        if reads.is_err() && !is_rsa && self.test(name, "", |step| step.transfers_by_value(algorithm)).is_ok()
        {
            self.profile.supported_in_memory.insert(algorithm);
            finding.remedy = "Such keys need 'keyraft option set allow_inmemory_import true'".into();
        } else if reads.is_ok() {
            self.profile.exact_lengths |= is_odd;
            self.only_imported.extend(sizes.iter().filter(|_| creates.is_err()));
            self.profile.supported_key_types.extend(sizes);
            self.note(&format!("import the value of {name}"), IMPORT, |step| step.imports_value(algorithm));
        }
        self.findings.push(finding);
    }

    /// The group knows a member that only imports by the missing generator. All sizes share that, so a size that fails
    /// alone is given up instead.
    fn mark_only_imported(&mut self) {
        let created = &self.profile.supported_key_types - &self.only_imported;
        for key in &self.only_imported {
            if created.iter().any(|other| other.generator() == key.generator()) {
                self.profile.supported_key_types.remove(key);
                let own = self.findings.iter_mut().filter(|finding| finding.step == key.to_string());
                own.for_each(|finding| finding.remedy = OTHERS_HOLD.into());
            } else {
                self.profile.mechanisms.retain(|info| info.number != key.generator());
            }
        }
    }

    /// The sizes that the token holds, and whether it creates them.
    fn test_rsa_sizes(&mut self) -> (Vec<KeyAlgorithm>, Result<(), Box<Finding>>) {
        let generator = self.profile.mechanisms.iter().find(|info| info.number == CKM_RSA_PKCS_KEY_PAIR_GEN);
        let mut creates = Ok(());
        let sizes = rsa_keys(generator.map(|info| (info.min_key, info.max_key)), |size| {
            self.profile.check_approved(size).is_ok() && {
                creates = self.test("rsa", OTHERS_CREATE, |step| step.creates(size));
                creates.is_ok() || size == known_answers::RSA
            }
        });
        (sizes, creates)
    }

    fn test_post_quantum(&mut self) {
        let listed = self.profile.mechanisms.clone();
        let wrapped = post_quantum_keys(&listed, |key| {
            self.test_as(Role::Probe, |step| step.reads(key).and_then(|()| step.creates(key))).is_ok()
        });
        let by_value = post_quantum_keys(&listed, |key| {
            !wrapped.contains(&key) && self.test_as(Role::Probe, |step| step.transfers_by_value(key)).is_ok()
        });
        // Until the member has announced its post-quantum key types, this list says whether it has any.
        self.profile.mechanisms.retain_mut(|info| {
            let row = SupportedMechanism::find(info.number).filter(|row| row.is_post_quantum());
            if row.is_some() && info.flags & CKF_GENERATE != 0 {
                // NSS has the flag for secret keys here.
                info.flags = info.flags & !CKF_GENERATE | CKF_GENERATE_KEY_PAIR;
            }
            row.is_none_or(|row| wrapped.union(&by_value).any(|key| key.key_type() == row.key_type))
        });
        self.profile.supported_key_types.extend(wrapped);
        self.profile.supported_in_memory.extend(by_value);
    }

    fn test_other_calls(&mut self) {
        if self.profile.supported_key_types.contains(&P256) {
            let remedy = "Other members create the readable private keys that applications ask for";
            self.note("readable private keys", remedy, |step| step.has_readable_keys(P256));
            let remedy =
                "Cloning and 'keyraft key copy' need ECDH without a key derivation function (CKD_NULL)";
            self.note("key agreement", remedy, |step| step.agrees());
        }
        let has_rsa = self.profile.supported_key_types.contains(&known_answers::RSA);
        if !has_rsa || self.test_as(Role::Probe, |step| step.restores()).is_err() {
            // The dialect has to know this call in any case. `init` says what a failed restore means.
            self.note("receive an SMK", IMPORT, |step| step.receives(known_answers::RSA));
        }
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

/// The RSA key sizes that a token supports, among those that it claims to generate. The smallest working size
/// represents the larger ones, because generating those takes seconds and a token is tested at each start.
fn rsa_keys(
    sizes: Option<(u64, u64)>,
    mut is_supported: impl FnMut(KeyAlgorithm) -> bool,
) -> Vec<KeyAlgorithm> {
    let (smallest, largest) = sizes.unwrap_or((2048, 2048));
    let is_generated = |bits: &u16| (smallest..=largest).contains(&u64::from(*bits));
    let smallest = [WEAK_RSA_BITS, RSA_BITS[0]].into_iter().filter(is_generated);
    let smallest = smallest.into_iter().find(|bits| is_supported(KeyAlgorithm::Rsa { bits: *bits }));
    let Some(smallest) = smallest else { return Vec::new() };
    let all = [WEAK_RSA_BITS].into_iter().chain(RSA_BITS).chain([RSA_MAX_BITS]);
    let sizes = all.filter(|bits| *bits >= smallest && is_generated(bits));
    sizes.map(|bits| KeyAlgorithm::Rsa { bits }).collect()
}

/// The post-quantum key types that a token claims to generate, and that pass a test. For SLH-DSA, the fastest
/// parameter set of each hash function represents the others, because generating all of them takes seconds.
fn post_quantum_keys(
    mechanisms: &[MechanismInfo],
    mut passes: impl FnMut(KeyAlgorithm) -> bool,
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
        assert_eq!(supported(Some((512, 16384)), &[1024]), [1024, 2048, 3072, 4096, 8192]);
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
