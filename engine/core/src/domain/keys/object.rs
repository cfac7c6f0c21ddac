//! Objects: their encrypted form, and what identifies a key and describes its life.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::clock::UnixMillis;
use crate::domain::attribute::AttributeRecord;
use crate::domain::attribute::{AttributeType as A, AttributeValue as V, Attributes};
use crate::domain::ids::{Generation, ObjectId, Version};
use crate::domain::key_types::KeyAlgorithm;
use crate::domain::smk::LockedSmkId;
use crate::domain::{Fingerprint, ObjectClass};

// The encrypted form in which an object is replicated.

/// How a key is wrapped by the SMK. This is not a CKM_ constant, because vendors use different numbers for
/// the same format. The order of the variants is the log format: add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WrapAlgorithm {
    /// AES key wrap with padding, RFC 5649: CKM 0x210A on SoftHSM, 0x210B on kryoptic and NSS.
    Rfc5649,
    /// Not wrapped: the plain value, for key types that some member's token cannot unwrap. Only the
    /// encryption of the envelope protects it.
    InEnvelope,
    /// Not exported: the [`ForeignObject::name`] of a key that cannot leave its token. Only in that member's own
    /// slot.
    InToken,
    /// Wrapped for certain tokens, without an SMK: an encoded [`ClonedKey`](crate::domain::ClonedKey).
    Cloned,
    /// RFC 5649 under a locked SMK.
    Locked {
        /// The SMK that wraps it.
        smk: LockedSmkId,
        /// False only for a key that was generated in a token, and never wrapped in another way.
        was_unlocked: bool,
    },
}

impl WrapAlgorithm {
    /// The locked SMK, if one wraps the key.
    pub fn locked_smk(self) -> Option<LockedSmkId> {
        if let Self::Locked { smk, .. } = self { Some(smk) } else { None }
    }
}

/// Whether a private or secret key is under a locked SMK. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum KeyLock {
    /// It has been since a token generated it.
    #[display("locked")]
    Locked,
    /// It is, but its value may have been taken before.
    #[display("was_unlocked")]
    WasUnlocked,
    /// It is not.
    #[display("unlocked")]
    Unlocked(Unlocked),
}

/// Why a key is not under a locked SMK. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Unlocked {
    /// CKA_SENSITIVE is false.
    #[display("it is not sensitive")]
    Readable,
    /// X25519 and X448.
    #[display("keys of its type can only derive")]
    OnlyDerives,
    /// CKA_EXTRACTABLE is true.
    #[display("it is extractable")]
    Extractable,
    /// CKA_DERIVE is true.
    #[display("it may derive")]
    Derives,
    /// Its envelope holds its value.
    #[display("it is replicated by value")]
    ByValue,
    /// It was registered by KMIP, and has no owner.
    #[display("an operator can release it to a client")]
    Releasable,
    /// Nothing prevents it.
    #[display("it was not rewrapped under a locked SMK yet")]
    NotYet,
    /// It is under a locked SMK, but its earlier version is not erased everywhere. From feature level 8.
    #[display("a member has not erased its unlocked version yet")]
    NotErased,
    /// It is under a locked SMK, but C_DigestKey gives a substitute. From feature level 8.
    #[display("tokens digest it, and HMAC uses the digest of a secret this long in its place")]
    Digestible,
}

impl KeyLock {
    /// True if a locked SMK wraps the key, so that only a ceremony copies it.
    pub fn has_locked_smk(self) -> bool {
        matches!(
            self,
            Self::Locked | Self::WasUnlocked | Self::Unlocked(Unlocked::NotErased | Unlocked::Digestible)
        )
    }
}

impl Unlocked {
    /// True if no change of the key's attributes locks it.
    pub fn is_permanent(self) -> bool {
        !matches!(self, Self::Extractable | Self::Derives | Self::NotYet | Self::NotErased)
    }

    /// What in the type or the attributes of a key keeps it from being locked.
    pub fn by_attributes(algorithm: KeyAlgorithm, attributes: &Attributes) -> Option<Self> {
        let is = |attribute, value| attributes.get(&attribute) == Some(&V::Bool(value));
        [
            (is(A::SENSITIVE, false), Self::Readable),
            (algorithm.is_montgomery(), Self::OnlyDerives),
            (is(A::EXTRACTABLE, true), Self::Extractable),
            (is(A::DERIVE, true), Self::Derives),
        ]
        .into_iter()
        .find_map(|(holds, reason)| holds.then_some(reason))
    }
}

/// A key wrapped by the SMK, or its plain value where wrapping is impossible. Wiped when dropped, never
/// printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The format of `bytes`.
    pub algorithm: WrapAlgorithm,
    /// The wrapped key, or the value: the bytes of a secret, an EC scalar, an Ed25519 seed, or PKCS#8 for
    /// all other keys. At most `limits::WRAPPED_KEY_MAX_BYTES`.
    #[serde(with = "crate::codec::bytes")]
    pub bytes: Vec<u8>,
}

impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WrappedKey({:?}, {} bytes)", self.algorithm, self.bytes.len())
    }
}

impl Drop for WrappedKey {
    fn drop(&mut self) {
        self.bytes.zeroize();
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvelopeContent {
    /// The attributes that applications see.
    pub record: AttributeRecord,
    /// The key. None for certificates, data objects, public keys, and keys whose value is in the record.
    pub wrapped: Option<WrappedKey>,
}

impl EnvelopeContent {
    /// The locked SMK, if one wraps its key.
    pub fn locked_smk(&self) -> Option<LockedSmkId> {
        self.wrapped.as_ref()?.algorithm.locked_smk()
    }
}

/// An encrypted [`EnvelopeContent`]: AES-256-GCM, with group, object id, version and generation as associated
/// data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The GCM nonce, chosen at random for each encryption.
    pub nonce: [u8; 12],
    /// Ciphertext and tag.
    #[serde(with = "crate::codec::bytes")]
    pub sealed: Vec<u8>,
}

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Envelope({} bytes)", self.sealed.len())
    }
}

/// Identifies one version of an object's envelope in the store. The envelope under a key never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{object} {version} {generation}")]
pub struct ContentKey {
    pub object: ObjectId,
    pub version: Version,
    /// The generation of the keys that encrypted and wrapped it.
    pub generation: Generation,
}

/// A key or certificate in a member's token that keyraft did not create.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignObject {
    /// Its handle, which is valid until the member is restarted.
    pub handle: u64,
    /// SHA-256 of the attributes that identify it, such as its label and id.
    pub name: Fingerprint,
}

// The life cycle of a key (NIST SP 800-57, KMIP). PKCS#11 has no counterpart, so it is a vendor's attribute.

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

// What identifies a key itself, whatever its id, its attributes, its wrapping and its group are.

/// The fingerprint of an object. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyFingerprint {
    /// It tells nothing that the object's other attributes do not tell.
    Public(Fingerprint),
    /// That of a secret which a person may have chosen. It confirms a correct guess, as any MAC under the secret does.
    ConfirmsGuess(Fingerprint),
    /// There is none.
    Absent(NoFingerprint),
}

impl KeyFingerprint {
    /// The fingerprint itself.
    ///
    /// # Errors
    /// Why there is none.
    pub fn value(&self) -> Result<Fingerprint, &NoFingerprint> {
        match self {
            Self::Public(value) | Self::ConfirmsGuess(value) => Ok(*value),
            Self::Absent(reason) => Err(reason),
        }
    }
}

/// Why an object has no fingerprint. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum NoFingerprint {
    /// Applications keep passwords in data objects.
    #[display("it is a data object")]
    Data,
    /// Trying all values would find it.
    #[display("the secret is so short that a fingerprint would reveal it")]
    ShortSecret,
    /// For example a certificate that has only a URL.
    #[display("it contains neither a public key nor a value")]
    NoValue,
    /// See [`KeyFingerprint::ConfirmsGuess`].
    #[display("it would let this operator test guesses of a secret that it may not read")]
    Withheld,
    /// It was deleted or moved after it was listed.
    #[display("it is no longer in the partition")]
    Gone,
    /// Nothing returns it. It keeps the position of the next variant in the wire format.
    #[display("the group is below feature level 8: upgrade all members")]
    OlderGroup,
    /// The token's error. Another token may succeed.
    #[display("no token has computed it: {_0}")]
    Token(String),
}
