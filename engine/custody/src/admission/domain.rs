//! A cloning domain: the named secret that a new member must know to receive the SMK.
//!
//! It is the second factor besides an invitation or a member's TLS key, and with either it can give all keys. It is
//! never used directly: argon2id derives a key for each group, so a recorded proof makes guesses expensive, and is
//! useless for another group. The public id shows 16 bits of such a hash, which tell domains apart and let a guess be
//! tested in part.

use super::HandshakeError;
use argon2::{Algorithm, Argon2, Params, Version};
use keyraft_core::domain::{DomainId, GroupId};
use keyraft_core::limits::{DOMAIN_SECRET_MAX_BYTES, DOMAIN_SECRET_MIN_BYTES, TEXT_MAX_BYTES};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

/// Memory of the key derivation, KiB. Together with [`STRETCH_PASSES`] the minimum that OWASP recommends for
/// argon2id.
const STRETCH_MEMORY_KIB: u32 = 19 * 1024;
/// Passes over the memory.
const STRETCH_PASSES: u32 = 2;

/// A named secret that the members of a group share. Never printed, wiped on drop.
#[derive(Clone)]
pub struct Domain {
    name: String,
    pub(super) secret: Zeroizing<Vec<u8>>,
    derived: Arc<Derived>,
}

/// The results of the slow derivations, which the clones of a domain share.
#[derive(Default)]
struct Derived {
    check: OnceLock<[u8; 2]>,
    last_key: Mutex<Option<DomainKey>>,
}

impl Domain {
    /// Creates a domain. Refuses secrets shorter than `limits::DOMAIN_SECRET_MIN_BYTES`, and names and
    /// secrets that are too long.
    pub fn new(name: impl Into<String>, secret: Zeroizing<Vec<u8>>) -> Result<Self, HandshakeError> {
        let name = name.into();
        if name.is_empty() || name.len() > TEXT_MAX_BYTES {
            return Err(HandshakeError::DomainName);
        }
        if !(DOMAIN_SECRET_MIN_BYTES..=DOMAIN_SECRET_MAX_BYTES).contains(&secret.len()) {
            return Err(HandshakeError::SecretLength { len: secret.len() });
        }
        Ok(Self { name, secret, derived: Arc::default() })
    }

    /// Its name, which is not secret.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its public description. The first call is as slow as [`Domain::key`].
    pub fn id(&self) -> DomainId {
        let check = self.derived.check.get_or_init(|| {
            let stretched = self.stretch(b"keyraft/domain check/1");
            [stretched[0], stretched[1]]
        });
        DomainId { name: self.name.clone(), check: *check }
    }

    /// Derives a key from the secret for one group. The derivation is slow, so that guessing a weak secret is
    /// expensive, and a table for one group is useless for another. It takes tens of milliseconds, unless
    /// the previous call was for the same group.
    pub fn key(&self, group: GroupId) -> DomainKey {
        let mut last = self.derived.last_key.lock();
        let key = last.take().filter(|key| key.group == group).unwrap_or_else(|| {
            let key = self.stretch(&[b"keyraft/domain/1".as_slice(), &group.0].concat());
            DomainKey { name: self.name.clone(), group, key }
        });
        last.insert(key).clone()
    }

    pub(super) fn stretch(&self, context: &[u8]) -> Zeroizing<[u8; 32]> {
        let params = Params::new(STRETCH_MEMORY_KIB, STRETCH_PASSES, 1, Some(32))
            .expect("the stretching parameters are constants within argon2's bounds");
        let salt = Sha256::new().chain_update(context).chain_update(self.name.as_bytes()).finalize();
        let mut key = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(&self.secret, &salt, key.as_mut_slice())
            .expect("secret, salt and output lengths are within argon2's bounds");
        key
    }
}

/// A short value that recognizes a text. Without the domain's secret, it confirms no guess of the text.
pub fn keyed_digest(domain: &Domain, text: &[u8]) -> [u8; 4] {
    let key = domain.stretch(&Zeroizing::new([b"keyraft/digest/1".as_slice(), text].concat()));
    std::array::from_fn(|at| key[at])
}

impl fmt::Debug for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Domain({:?}, ..)", self.name)
    }
}

/// A key derived from a domain's secret for one group. Never printed, wiped on drop.
#[derive(Clone)]
pub struct DomainKey {
    pub(super) name: String,
    pub(super) group: GroupId,
    pub(crate) key: Zeroizing<[u8; 32]>,
}

impl fmt::Debug for DomainKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DomainKey({:?}, {}, ..)", self.name, self.group)
    }
}
