//! The name of a key of a ring, as ciphertexts and labels contain it. Pure. docs/reference/formats.md has both
//! formats.

use crate::Error;
use keyraft_client::domain::{Attributes, KeyAlgorithm, Name, RingVersion};
use std::fmt;

/// The first bytes of a ciphertext. The last of them is the number of the format.
const FORMAT: [u8; 4] = *b"KRC\x01";
/// The format, the version's number, and its random part.
pub(crate) const HEADER_BYTES: usize = 16;
/// The nonce and the tag of AES-GCM.
const GCM_OVERHEAD_BYTES: usize = 12 + 16;

/// One key of a [`KeyRing`](crate::KeyRing). Later versions compare as greater.
///
/// Its text, such as `v3-5f0c9a1e7b2d4c68`, is the same in every program and after every restore. It has a random part,
/// so it differs even from a key that got the same number after an older backup was restored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyVersion {
    number: u32,
    random: u64,
}

impl KeyVersion {
    /// The version that a ciphertext of a key ring names. This needs no group, and does not check the ciphertext.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it is no ciphertext of a key ring.
    pub fn of(ciphertext: &[u8]) -> Result<Self, Error> {
        let parse = || {
            let (number, rest) = ciphertext.strip_prefix(&FORMAT)?.split_first_chunk()?;
            let (random, rest) = rest.split_first_chunk()?;
            let version = Self::new(u32::from_be_bytes(*number), u64::from_be_bytes(*random));
            (rest.len() >= GCM_OVERHEAD_BYTES).then_some(version)
        };
        let why = "it is too short, or is in no format of key rings that this release knows";
        parse().ok_or_else(|| Error::InvalidCiphertext(why.into()))
    }

    /// Its number. A ring begins with 1, and each rotation adds one.
    pub fn number(self) -> u32 {
        self.number
    }

    pub(crate) fn new(number: u32, random: u64) -> Self {
        Self { number, random }
    }

    pub(crate) fn header(self) -> Vec<u8> {
        [&FORMAT[..], &self.number.to_be_bytes(), &self.random.to_be_bytes()].concat()
    }

    /// The label of its key in the ring with this CKA_ID.
    pub(crate) fn label(self, ring_id: &str) -> String {
        format!("{ring_id}/{self}")
    }
}

impl fmt::Display for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}-{:016x}", self.number, self.random)
    }
}

impl fmt::Debug for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The ring of a key, and its version there. None for any other object.
pub(crate) fn version_of(
    algorithm: Option<KeyAlgorithm>,
    attributes: &Attributes,
) -> Option<(Name, KeyVersion)> {
    let RingVersion { ring, number, random } = RingVersion::of(algorithm, attributes)?;
    Some((ring, KeyVersion::new(number, random)))
}
