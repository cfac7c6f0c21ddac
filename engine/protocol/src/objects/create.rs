//! Requests that create objects. The order of the variants is the wire format.

use crate::KeyRef;
use cryptoki_sys::{CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_UNWRAPPING_KEY_HANDLE_INVALID};
use keyraft_core::domain::{AttributeType, Attributes, Mechanism, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Where a new object is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Persistence {
    /// CKA_TOKEN = true: replicated in the group.
    Replicated,
    /// CKA_TOKEN = false: encrypted, and stored by the module.
    Session,
    /// Like Replicated, and protected from the start. Only for operators.
    Protected,
}

/// The functions that create objects. The templates are those of the application, including CKA_TOKEN.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CreateMethod {
    /// C_GenerateKey.
    Generate {
        /// The generating mechanism.
        mechanism: Mechanism,
        /// The key's template.
        template: Attributes,
    },
    /// C_GenerateKeyPair. The result is the public key, then the private key.
    GeneratePair {
        /// The generating mechanism.
        mechanism: Mechanism,
        /// The public key's template.
        public: Attributes,
        /// The private key's template.
        private: Attributes,
    },
    /// C_CreateObject.
    Create {
        /// The object.
        template: Attributes,
    },
    /// C_CopyObject.
    Copy {
        /// The original object.
        of: KeyRef,
        /// The attributes that differ.
        template: Attributes,
    },
    /// C_UnwrapKey.
    Unwrap {
        mechanism: Mechanism,
        unwrapping: KeyRef,
        wrapped: Vec<u8>,
        /// The new key's template.
        template: Attributes,
    },
    /// C_DeriveKey.
    Derive {
        mechanism: Mechanism,
        base: KeyRef,
        /// The new key's template.
        template: Attributes,
    },
    /// C_EncapsulateKey. The ciphertext is the new key's
    /// [`CIPHERTEXT`](keyraft_core::domain::AttributeType::CIPHERTEXT).
    Encapsulate {
        mechanism: Mechanism,
        public: KeyRef,
        /// The new key's template.
        template: Attributes,
    },
    /// C_DecapsulateKey.
    Decapsulate {
        mechanism: Mechanism,
        private: KeyRef,
        ciphertext: Vec<u8>,
        /// The new key's template.
        template: Attributes,
    },
    /// Several objects of the group at once.
    Batch(Batch),
}

/// Objects of which all are created, or none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The result has their objects in this order, each private key before its public key.
    pub parts: Vec<BatchPart>,
    /// If it does not hold, the result is empty.
    pub condition: Condition,
}

/// Says that a partition has no objects with certain names, other than those that the caller has seen. The default
/// always holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Condition {
    /// No object has any of these values of CKA_LABEL, CKA_ID, CKA_PUBLIC_KEY_INFO or CKA_VALUE.
    pub unused: BTreeSet<(AttributeType, Vec<u8>)>,
    /// These objects do not count.
    pub except: BTreeSet<ObjectId>,
}

/// An object or a key pair of a batch. It is no [`CreateMethod`], so that batches cannot be nested.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BatchPart {
    /// See [`CreateMethod::Generate`].
    Generate(Mechanism, Attributes),
    /// See [`CreateMethod::GeneratePair`].
    GeneratePair {
        /// The generating mechanism.
        mechanism: Mechanism,
        /// The public key's template.
        public: Attributes,
        /// The private key's template.
        private: Attributes,
    },
    /// See [`CreateMethod::Create`].
    Create(Attributes),
    /// The same for a private key, whose public key is created too.
    CreatePair {
        /// The public key's template, without its class, type and value.
        public: Attributes,
        private: Attributes,
    },
}

impl Batch {
    /// The mechanism of a generated key, which is the only part.
    pub fn mechanism(&self) -> Option<u64> {
        self.parts.first()?.mechanism()
    }
}

impl BatchPart {
    /// The function of PKCS#11 that creates it. An imported private key gets no public key that way.
    pub fn method(&self) -> CreateMethod {
        match self.clone() {
            Self::Generate(mechanism, template) => CreateMethod::Generate { mechanism, template },
            Self::GeneratePair { mechanism, public, private } => {
                CreateMethod::GeneratePair { mechanism, public, private }
            }
            Self::Create(template) | Self::CreatePair { private: template, .. } => {
                CreateMethod::Create { template }
            }
        }
    }

    /// The generating mechanism.
    pub fn mechanism(&self) -> Option<u64> {
        match self {
            Self::Generate(mechanism, _) | Self::GeneratePair { mechanism, .. } => Some(mechanism.number),
            Self::Create(_) | Self::CreatePair { .. } => None,
        }
    }

    /// The number of its objects.
    pub fn count(&self) -> usize {
        if matches!(self, Self::GeneratePair { .. } | Self::CreatePair { .. }) { 2 } else { 1 }
    }
}

impl CreateMethod {
    /// True if the caller supplies the values of the new objects.
    pub fn is_import(&self) -> bool {
        matches!(self, Self::Create { .. })
            || matches!(self, Self::Batch(batch) if batch.mechanism().is_none())
    }

    /// The existing object that the new one is made from or with.
    pub fn used_key(&self) -> Option<&KeyRef> {
        match self {
            Self::Copy { of: key, .. }
            | Self::Unwrap { unwrapping: key, .. }
            | Self::Derive { base: key, .. }
            | Self::Encapsulate { public: key, .. }
            | Self::Decapsulate { private: key, .. } => Some(key),
            Self::Generate { .. } | Self::GeneratePair { .. } | Self::Create { .. } | Self::Batch(_) => None,
        }
    }

    /// Like [`CreateMethod::used_key`], to change it.
    pub fn used_key_mut(&mut self) -> Option<&mut KeyRef> {
        match self {
            Self::Copy { of: key, .. }
            | Self::Unwrap { unwrapping: key, .. }
            | Self::Derive { base: key, .. }
            | Self::Encapsulate { public: key, .. }
            | Self::Decapsulate { private: key, .. } => Some(key),
            Self::Generate { .. } | Self::GeneratePair { .. } | Self::Create { .. } | Self::Batch(_) => None,
        }
    }

    /// The CKR_ constant that the function returns if [`CreateMethod::used_key`] does not exist.
    pub fn bad_handle(&self) -> u64 {
        match self {
            Self::Copy { .. } => CKR_OBJECT_HANDLE_INVALID,
            Self::Unwrap { .. } => CKR_UNWRAPPING_KEY_HANDLE_INVALID,
            _ => CKR_KEY_HANDLE_INVALID,
        }
    }
}
