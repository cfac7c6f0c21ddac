//! How keys name the key ring that they are versions of. docs/reference/ciphertexts.md has the format.

use crate::domain::{AttributeType, AttributeValue, Attributes, KeyAlgorithm, Name};

/// The CKA_ID of a ring's keys is this and its name, and their labels begin with that.
pub const RING_ID_PREFIX: &str = "key-ring/";

/// A version of a key ring. Later versions of a ring compare as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingVersion {
    pub ring: Name,
    /// Its number, from 1.
    pub number: u32,
    /// Tells it from a key that got the same number after a restore.
    pub random: u64,
}

impl RingVersion {
    /// None for any other object.
    pub fn of(algorithm: Option<KeyAlgorithm>, attributes: &Attributes) -> Option<Self> {
        let text = |attribute| match attributes.get(&attribute)? {
            AttributeValue::Bytes(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        };
        let version = Self::of_label(algorithm, text(AttributeType::LABEL)?)?;
        (version.id() == text(AttributeType::ID)?).then_some(version)
    }

    /// The version that a key is if it also has the ring's CKA_ID. None unless [`Self::label`] returns exactly this label.
    pub fn of_label(algorithm: Option<KeyAlgorithm>, label: &str) -> Option<Self> {
        let (ring, rest) = label.strip_prefix(RING_ID_PREFIX)?.split_once("/v")?;
        let (number, random) = rest.split_once('-')?;
        let random = u64::from_str_radix(random, 16).ok()?;
        let version = Self { ring: ring.parse().ok()?, number: number.parse().ok()?, random };
        (matches!(algorithm, Some(KeyAlgorithm::Aes { .. })) && version.label() == label).then_some(version)
    }

    /// CKA_ID
    pub fn id(&self) -> String {
        format!("{RING_ID_PREFIX}{}", self.ring)
    }

    /// CKA_LABEL
    pub fn label(&self) -> String {
        format!("{}/v{}-{:016x}", self.id(), self.number, self.random)
    }
}
