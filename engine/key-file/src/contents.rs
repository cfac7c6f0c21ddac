//! What has been found in a file.

use super::problem::{Problem, Result};
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::PublicKey;
use keyraft_custody::certificate;
use keyraft_protocol::SecretBytes;
use std::fmt::Display;

/// The maximum number of items in a file, and of notes.
pub const OBJECTS_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFile {
    /// What can be imported, in the order of the file.
    pub items: Vec<Item>,
    /// Warnings about everything else.
    pub notes: Vec<String>,
    /// The certificate requests among that (DER).
    pub requests: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its friendly name (PKCS#12), key id (JWK) or comment (OpenSSH).
    pub name: Option<String>,
    pub content: Content,
}

impl Item {
    pub fn is_confidential(&self) -> bool {
        matches!(self.content, Content::PrivateKey { .. } | Content::Secret { .. })
    }
}

/// An object in a form that does not depend on the format of its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    PrivateKey {
        /// The key in PKCS#8, without optional fields.
        pkcs8: SecretBytes,
        algorithm: KeyAlgorithm,
        /// None for a post-quantum key in a build without them.
        public: Option<PublicKey>,
    },
    PublicKey(PublicKey),
    /// An X.509 certificate in DER.
    Certificate(Vec<u8>),
    Secret {
        value: SecretBytes,
        /// Its type, if the file names one.
        algorithm: Option<KeyAlgorithm>,
    },
}

impl KeyFile {
    /// Adds an item. An empty name is none.
    pub(super) fn add(&mut self, name: &str, content: Content) -> Result<()> {
        push(&mut self.items, Item { name: (!name.is_empty()).then(|| name.into()), content })
    }

    pub(super) fn add_certificate(&mut self, name: &str, der: &[u8]) -> Result<()> {
        certificate::check_value(der)?;
        self.add(name, Content::Certificate(der.to_vec()))
    }

    /// Notes something that is not imported.
    pub(super) fn skip(&mut self, what: impl Display) -> Result<()> {
        push(&mut self.notes, format!("not imported: {what}"))
    }

    pub(super) fn count(&self) -> usize {
        self.items.len() + self.notes.len()
    }
}

fn push<T>(list: &mut Vec<T>, entry: T) -> Result<()> {
    (list.len() < OBJECTS_MAX).then(|| list.push(entry)).ok_or(Problem::TooMany(OBJECTS_MAX))
}
