//! A cloning domain: the named secret that a new member must know to receive the SMK.
//!
//! It is the second factor besides an invitation or a member's TLS key, and with either it can give all keys. It is
//! never used directly: argon2id derives a key for each group, so a recorded proof makes guesses expensive, and is
//! useless for another group. The public id shows 16 bits of such a hash, which tell domains apart and let a guess be
//! tested in part.

use std::fmt;
use std::sync::{Arc, OnceLock};

use argon2::{Algorithm, Argon2, Params, Version};
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{DomainId, Envelope, GroupId};
use keyraft_core::limits::{
    DOMAIN_SECRET_MAX_BYTES, DOMAIN_SECRET_MIN_BYTES, DOMAINS_FILE_MAX_BYTES, DOMAINS_MAX, TEXT_MAX_BYTES,
};
use keyraft_core::simulation;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::HandshakeError;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};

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
        // As with the hash of a PIN, the cost would only slow a simulation down. A release never simulates.
        let memory_kib = if simulation::is_on() { Params::MIN_M_COST } else { STRETCH_MEMORY_KIB };
        let params = Params::new(memory_kib, STRETCH_PASSES, 1, Some(32))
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

// The cloning domains of one member: the one in its configuration, and those of `keyraft domain add`.
//
// The secrets leave the list only encrypted. A known name with another secret is refused, so that a mistake cannot
// replace the secret with which the member would recover.

const CONTEXT: &[u8] = b"keyraft cloning domains";

/// Why a member's domains cannot be changed, stored or read.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DomainListError {
    /// There are [`DOMAINS_MAX`] already.
    #[error("this member has {DOMAINS_MAX} cloning domains already: remove one with 'keyraft domain remove'")]
    Full,
    /// The name is used.
    #[error("this member has the cloning domain '{0}' with another secret: remove it, or use another name")]
    OtherSecret(String),
    /// The domain is the configured one.
    #[error(
        "the cloning domain '{0}' is the one in this member's configuration, which 'keyraft recover' needs: put \
         another of its domains into the section [domain], and restart the member"
    )]
    Configured(String),
    /// There is no domain with this name.
    #[error("this member has no cloning domain '{0}': see 'keyraft domain list'")]
    NotFound(String),
    /// The encryption of the stored list.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// Its encoding.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A domain in it is invalid.
    #[error(transparent)]
    Domain(#[from] HandshakeError),
}

/// One to [`DOMAINS_MAX`] domains with different names.
#[derive(Clone, Debug, derive_new::new)]
pub struct DomainList {
    configured: Domain,
    #[new(default)]
    added: Vec<Domain>,
}

impl DomainList {
    pub fn configured(&self) -> &Domain {
        &self.configured
    }

    /// All domains, the configured one first.
    pub fn iter(&self) -> impl Iterator<Item = &Domain> {
        std::iter::once(&self.configured).chain(&self.added)
    }

    pub fn get(&self, name: &str) -> Option<&Domain> {
        self.iter().find(|domain| domain.name() == name)
    }

    /// Their public descriptions.
    pub fn ids(&self) -> Vec<DomainId> {
        self.iter().map(Domain::id).collect()
    }

    /// Encrypts the names and secrets of the added domains. `nonce` must be fresh and random.
    pub fn seal_added(&self, key: &EnvelopeKey, nonce: [u8; 12]) -> Result<Envelope, DomainListError> {
        let added: Vec<_> = self.added.iter().map(|domain| (domain.name(), &domain.secret)).collect();
        Ok(seal_bytes(key, CONTEXT, &codec::encode_secret(&added)?, nonce)?)
    }

    /// Adds what [`Self::seal_added`] encrypted. False if a domain was left out, because the list has its name.
    pub fn add_sealed(&mut self, key: &EnvelopeKey, sealed: &Envelope) -> Result<bool, DomainListError> {
        let clear = open_bytes(key, CONTEXT, sealed)?;
        let stored: Vec<(String, Zeroizing<Vec<u8>>)> = codec::decode(&clear, DOMAINS_FILE_MAX_BYTES)?;
        let (replaced, added): (Vec<_>, Vec<_>) =
            stored.into_iter().partition(|(name, _)| self.get(name).is_some());
        for (name, secret) in added {
            self.add(Domain::new(name, secret)?)?;
        }
        Ok(replaced.is_empty())
    }

    /// Adds a domain, unless the list has it.
    pub fn add(&mut self, domain: Domain) -> Result<(), DomainListError> {
        match self.get(domain.name()) {
            Some(known) if bool::from(known.secret.as_slice().ct_eq(&domain.secret)) => {}
            Some(_) => return Err(DomainListError::OtherSecret(domain.name().into())),
            None if self.iter().count() >= DOMAINS_MAX => return Err(DomainListError::Full),
            None => self.added.push(domain),
        }
        Ok(())
    }

    /// Removes an added domain.
    pub fn remove(&mut self, name: &str) -> Result<(), DomainListError> {
        if name == self.configured.name() {
            return Err(DomainListError::Configured(name.into()));
        }
        let position = self.added.iter().position(|domain| domain.name() == name);
        self.added.remove(position.ok_or_else(|| DomainListError::NotFound(name.into()))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(name: &str, secret: u8) -> Domain {
        Domain::new(name, vec![secret; 16].into()).expect("is valid")
    }

    #[test]
    fn member_has_one_to_three_domains() {
        let mut list = DomainList::new(domain("a", 1));
        for name in ["b", "c", "c", "a"] {
            assert_eq!(list.add(domain(name, 1)), Ok(()));
        }
        assert_eq!(list.add(domain("d", 1)), Err(DomainListError::Full));
        assert_eq!(list.add(domain("b", 2)), Err(DomainListError::OtherSecret("b".into())));
        assert_eq!(list.remove("a"), Err(DomainListError::Configured("a".into())));
        assert_eq!(list.remove("b"), Ok(()));
        assert_eq!(list.remove("b"), Err(DomainListError::NotFound("b".into())));
        assert_eq!(list.iter().map(Domain::name).collect::<Vec<_>>(), ["a", "c"]);
    }

    #[test]
    fn stored_domains_keep_their_encoding_and_yield_to_the_configured_one() {
        let (key, mut list) = (EnvelopeKey::from_bytes([1; 32]), DomainList::new(domain("a", 1)));
        list.add(domain("b", 2)).expect("has room");
        let sealed = list.seal_added(&key, [0; 12]).expect("seals");
        let clear = open_bytes(&key, b"keyraft cloning domains", &sealed).expect("opens");
        assert_eq!(*clear, codec::encode(&vec![("b".to_string(), vec![2u8; 16])]).expect("encodes"));
        for (configured, is_complete, count) in [("a", true, 2), ("b", false, 1)] {
            let mut read = DomainList::new(domain(configured, 1));
            assert_eq!(read.add_sealed(&key, &sealed), Ok(is_complete));
            assert_eq!(read.iter().count(), count);
        }
    }

    #[test]
    fn same_name_with_another_secret_is_another_domain() {
        assert_eq!(domain("a", 1).id(), domain("a", 1).id());
        assert_ne!(domain("a", 1).id(), domain("a", 2).id());
    }
}
