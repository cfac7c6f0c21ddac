//! Requests that create objects. The order of the variants is the wire format.

use super::key_ref::KeyRef;
use cryptoki_sys::{CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_UNWRAPPING_KEY_HANDLE_INVALID};
use keyraft_core::domain::{Attributes, Mechanism};
use serde::{Deserialize, Serialize};

/// Where a new object is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Persistence {
    /// CKA_TOKEN = true: replicated in the group.
    Replicated,
    /// CKA_TOKEN = false: encrypted, and stored by the module.
    Session,
    /// Like Replicated, and protected from the start. Only for operators. Needs feature level 4.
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
        /// The mechanism.
        mechanism: Mechanism,
        /// The unwrapping key.
        unwrapping: KeyRef,
        /// The wrapped key.
        wrapped: Vec<u8>,
        /// The new key's template.
        template: Attributes,
    },
    /// C_DeriveKey.
    Derive {
        /// The mechanism.
        mechanism: Mechanism,
        /// The base key.
        base: KeyRef,
        /// The new key's template.
        template: Attributes,
    },
    /// C_EncapsulateKey. The ciphertext is the new key's
    /// [`CIPHERTEXT`](keyraft_core::domain::AttributeType::CIPHERTEXT).
    Encapsulate {
        /// The mechanism.
        mechanism: Mechanism,
        /// The public key.
        public: KeyRef,
        /// The new key's template.
        template: Attributes,
    },
    /// C_DecapsulateKey.
    Decapsulate {
        /// The mechanism.
        mechanism: Mechanism,
        /// The private key.
        private: KeyRef,
        /// The ciphertext.
        ciphertext: Vec<u8>,
        /// The new key's template.
        template: Attributes,
    },
}

impl CreateMethod {
    /// The existing object that the new one is made from or with.
    pub fn used_key(&self) -> Option<&KeyRef> {
        match self {
            Self::Copy { of: key, .. }
            | Self::Unwrap { unwrapping: key, .. }
            | Self::Derive { base: key, .. }
            | Self::Encapsulate { public: key, .. }
            | Self::Decapsulate { private: key, .. } => Some(key),
            Self::Generate { .. } | Self::GeneratePair { .. } | Self::Create { .. } => None,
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
            Self::Generate { .. } | Self::GeneratePair { .. } | Self::Create { .. } => None,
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
