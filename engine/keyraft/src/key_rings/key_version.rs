//! The name of a key of a ring, as ciphertexts and labels contain it.

use crate::Error;
use keyraft_client::objects::rings::{RingVersion, parse_header};
use std::fmt;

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
    /// [`Error::InvalidCiphertext`] if it is no ciphertext of [`KeyRing::encrypt`](crate::KeyRing::encrypt).
    pub fn of(ciphertext: &[u8]) -> Result<Self, Error> {
        let (number, random) = parse_header(ciphertext).map_err(Error::of_ring)?;
        Ok(Self { number, random })
    }

    /// Its number. A ring begins with 1, and each rotation adds one.
    pub fn number(self) -> u32 {
        self.number
    }

    pub(crate) fn new(version: &RingVersion) -> Self {
        Self { number: version.number, random: version.random }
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
