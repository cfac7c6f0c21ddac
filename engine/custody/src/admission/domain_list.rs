//! The cloning domains of one member: the one in its configuration, and those of `keyraft domain add`.
//!
//! The secrets leave the list only encrypted. A known name with another secret is refused, so that a mistake cannot
//! replace the secret with which the member would recover.

use super::HandshakeError;
use super::domain::Domain;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{DomainId, Envelope};
use keyraft_core::limits::{DOMAINS_FILE_MAX_BYTES, DOMAINS_MAX};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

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
