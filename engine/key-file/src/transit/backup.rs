//! The JSON in a transit backup. Its policy has the settings and the visible versions, and its archive has all versions
//! that were not trimmed.

use super::{HMAC_KEY, Key, NO_PRIVATE_KEY, TransitKey, Version};
use super::{bare_key, check_count, decode, in_version, of_type, parse};
use crate::keys;
use crate::problem::{Problem, Result};
use keyraft_core::domain::{KeyAlgorithm, RingSettings, TRANSIT_TYPES};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::time::Duration;
use zeroize::Zeroizing;

const WHAT: &str = "the transit backup";

#[derive(Deserialize)]
struct Backup<'a> {
    #[serde(borrow)]
    policy: Policy<'a>,
    #[serde(borrow)]
    archived_keys: Archive<'a>,
}

/// Old releases of Vault lack the fields that have a default.
#[derive(Deserialize)]
struct Policy<'a> {
    name: String,
    r#type: u32,
    #[serde(default)]
    key_size: u32,
    #[serde(borrow)]
    keys: BTreeMap<u32, Entry<'a>>,
    derived: bool,
    convergent_encryption: bool,
    latest_version: u32,
    #[serde(default)]
    archive_min_version: u32,
    min_decryption_version: u32,
    min_encryption_version: u32,
    deletion_allowed: bool,
    /// Nanoseconds.
    #[serde(default)]
    auto_rotate_period: u64,
}

#[derive(Deserialize)]
struct Archive<'a> {
    #[serde(borrow)]
    keys: Vec<Entry<'a>>,
}

/// Its integers have hundreds of digits, so they stay text.
#[derive(Deserialize)]
struct Entry<'a> {
    key: Option<Zeroizing<String>>,
    hmac_key: Option<Zeroizing<String>>,
    creation_time: u64,
    #[serde(borrow)]
    ec_d: Option<&'a RawValue>,
    #[serde(borrow)]
    ec_x: Option<&'a RawValue>,
    #[serde(borrow)]
    ec_y: Option<&'a RawValue>,
    #[serde(borrow)]
    rsa_key: Option<Rsa<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rsa<'a> {
    #[serde(borrow)]
    n: &'a RawValue,
    #[serde(borrow)]
    e: &'a RawValue,
    #[serde(borrow)]
    d: &'a RawValue,
    #[serde(borrow)]
    primes: Vec<&'a RawValue>,
}

pub(super) fn read(json: &[u8]) -> Result<TransitKey> {
    let Backup { policy, archived_keys } = parse(json, WHAT)?;
    let algorithm = policy.algorithm()?;
    let (first, latest) = (policy.archive_min_version, policy.latest_version);
    let count = latest.checked_sub(first).filter(|_| latest > 0).map(|later| later as usize + 1);
    if count != Some(archived_keys.keys.len())
        || policy.keys.last_key_value().is_none_or(|(number, _)| *number != latest)
        || policy.min_decryption_version.max(policy.min_encryption_version) > latest
    {
        return Err(Problem::Damaged(WHAT));
    }
    check_count((first.max(1)..=latest).count())?;
    // Until the first trim, the archive begins with a blank version 0.
    let numbered = (first..=latest).zip(&archived_keys.keys).filter(|(number, _)| *number > 0);
    let versions = numbered.map(|(number, archived)| {
        // The archive lacks what a version gained later, such as its HMAC key.
        let entry = policy.keys.get(&number).unwrap_or(archived);
        if archived.key.is_some() && archived.key != entry.key {
            return Err(Problem::Damaged(WHAT));
        }
        in_version(number, entry.version(number, algorithm))
    });
    let versions = versions.collect::<Result<_>>()?;
    let settings = RingSettings {
        min_decryption_version: policy.min_decryption_version.max(1),
        min_encryption_version: policy.min_encryption_version,
        rotation_seconds: Duration::from_nanos(policy.auto_rotate_period).as_secs(),
        deletion_allowed: policy.deletion_allowed,
        publishes_jwks: false,
        has_hmac_keys: true,
    };
    Ok(TransitKey::new(policy.name, algorithm, versions, Some(settings)))
}

impl Policy<'_> {
    /// From 10 on, OpenBao and Vault number the types differently. In both, only HMAC keys have a size.
    fn algorithm(&self) -> Result<KeyAlgorithm> {
        let known = TRANSIT_TYPES.iter().find(|(_, number, _)| *number == self.r#type);
        let what = match (self.r#type, known) {
            _ if self.convergent_encryption => "a key for convergent encryption",
            _ if self.derived => "a derived key",
            (10 | 11, _) if self.key_size > 0 => return Ok(HMAC_KEY),
            (_, Some((.., algorithm))) => return Ok(*algorithm),
            (5, _) => "a key for ChaCha20",
            (11, _) => "a key for XChaCha20",
            _ => "a key for ML-DSA or CMAC, a key in another system, or one of an unknown type",
        };
        Err(Problem::TransitKey(what.into()))
    }
}

impl Entry<'_> {
    fn version(&self, number: u32, algorithm: KeyAlgorithm) -> Result<Version> {
        // A key of the type hmac computes HMACs itself, whatever else its entry has.
        let hmac_key = self.hmac_key.as_ref().filter(|key| algorithm != HMAC_KEY && !key.is_empty());
        Ok(Version {
            number,
            created: Some(self.creation_time).filter(|seconds| *seconds > 0),
            key: Some(self.key(algorithm)?),
            hmac_key: hmac_key.map(|key| bare_key(HMAC_KEY, &decode(key)?)).transpose()?,
        })
    }

    fn key(&self, algorithm: KeyAlgorithm) -> Result<Key> {
        let integer = |raw: Option<&RawValue>| keys::decimal(raw.ok_or(NO_PRIVATE_KEY)?.get());
        match algorithm {
            KeyAlgorithm::Ec(curve) => {
                let public = keys::point(curve, &integer(self.ec_x)?, &integer(self.ec_y)?)?;
                let private = keys::curve_private(algorithm, &integer(self.ec_d)?)?;
                of_type(keys::matching(private, Some(public))?, algorithm)
            }
            KeyAlgorithm::Rsa { .. } => {
                let Rsa { n, e, d, primes } = self.rsa_key.as_ref().ok_or(NO_PRIVATE_KEY)?;
                let [p, q] = primes[..] else { return Err(keys::multi_prime()) };
                let [n, e, d, p, q] = [*n, *e, *d, p, q].map(|raw| keys::decimal(raw.get()));
                of_type(keys::rsa_private([&n?, &e?, &d?, &p?, &q?, &[], &[], &[]])?, algorithm)
            }
            _ => bare_key(algorithm, &decode(self.key.as_ref().ok_or(NO_PRIVATE_KEY)?)?),
        }
    }
}
