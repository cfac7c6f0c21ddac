//! The life cycle of a key (NIST SP 800-57, KMIP). PKCS#11 has no counterpart, so it is a vendor's attribute.

use crate::clock::UnixMillis;
use crate::domain::ObjectClass;
use crate::domain::attribute::{AttributeType as A, AttributeValue as V, Attributes};
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// What KMIP clients can still learn about a destroyed object. It is not encrypted, so it has no name. The order of the
/// fields is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub class: ObjectClass,
    /// True for an Opaque Object, which has the class of Secret Data.
    pub is_opaque: bool,
    /// True if its state was [`KeyState::Compromised`].
    pub was_compromised: bool,
    /// When the primary proposed the deletion.
    pub at: UnixMillis,
}

/// The value of CKA_KEYRAFT_STATE: one byte, with the numbers of KMIP. It never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display(rename_all = "kebab-case")]
pub enum KeyState {
    /// It cannot be used yet.
    PreActive = 1,
    /// Its usage attributes apply. This is the state of objects without the attribute.
    Active = 2,
    /// It only processes what it has protected before.
    Deactivated = 3,
    /// The same, and others may know it.
    Compromised = 4,
}

impl KeyState {
    /// The state of an object with these attributes.
    pub fn of(attributes: &Attributes) -> Self {
        attributes.get(&A::STATE).and_then(Self::of_value).unwrap_or(Self::Active)
    }

    /// None if it is not the value of a state.
    pub fn of_value(value: &V) -> Option<Self> {
        let all = [Self::PreActive, Self::Active, Self::Deactivated, Self::Compromised];
        all.into_iter().find(|state| state.value() == *value)
    }

    /// Its attribute value.
    pub fn value(self) -> V {
        V::Bytes(vec![self as u8])
    }

    /// True if an object with these attributes may get this state. A revocation is as final as a deletion, so it needs
    /// CKA_DESTROYABLE.
    pub fn can_follow(self, attributes: &Attributes) -> bool {
        let is_protected = attributes.get(&A::DESTROYABLE) == Some(&V::Bool(false));
        let current = Self::of(attributes);
        self == current || self > current && (self == Self::Active || !is_protected)
    }

    /// True if a key in this state may be used as this usage attribute says.
    pub fn permits(self, usage: A) -> bool {
        match self {
            Self::PreActive => false,
            Self::Active => true,
            Self::Deactivated | Self::Compromised => {
                matches!(usage, A::DECRYPT | A::VERIFY | A::VERIFY_RECOVER | A::UNWRAP | A::DECAPSULATE)
            }
        }
    }
}
