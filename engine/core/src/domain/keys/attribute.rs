//! Attributes with their PKCS#11 numbers (v3.1 section 4), and the record of an object's attributes. Tokens
//! report many of them incorrectly after an import, so applications see the record instead.

use std::collections::BTreeMap;
use std::fmt;

use cryptoki_sys::*;
use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize};
use zeroize::Zeroizing;

use crate::domain::key_types::KeyAlgorithm;

/// A CKA_ constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttributeType(pub u64);

/// The value of an attribute, by its PKCS#11 type. The order of the variants is the log format: add new ones
/// at the end.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttributeValue {
    /// CK_BBOOL
    Bool(bool),
    /// CK_ULONG
    Number(u64),
    /// Byte array, string, big integer or date.
    Bytes(#[serde(with = "crate::codec::bytes")] Vec<u8>),
    /// CKA_WRAP_TEMPLATE and similar.
    Template(#[serde(deserialize_with = "flat")] BTreeMap<AttributeType, AttributeValue>),
}

/// The values in a template are not templates themselves: nested data from the network must not cause nested
/// calls.
fn flat<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<AttributeType, AttributeValue>, D::Error> {
    #[derive(Deserialize)]
    enum Flat {
        Bool(bool),
        Number(u64),
        Bytes(Vec<u8>),
    }
    let map = BTreeMap::<AttributeType, Flat>::deserialize(from)?;
    let value = |flat| match flat {
        Flat::Bool(value) => AttributeValue::Bool(value),
        Flat::Number(value) => AttributeValue::Number(value),
        Flat::Bytes(value) => AttributeValue::Bytes(value),
    };
    Ok(map.into_iter().map(|(attribute, flat)| (attribute, value(flat))).collect())
}

impl AttributeValue {
    /// Length of the value, bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Bool(_) => 1,
            Self::Number(_) => 8,
            Self::Bytes(bytes) => bytes.len(),
            Self::Template(values) => values.values().map(Self::len).sum(),
        }
    }
}

/// A value can be key material, so only its type and length are printed.
impl fmt::Debug for AttributeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(f, "{value}"),
            Self::Number(value) => write!(f, "{value}"),
            Self::Bytes(bytes) => write!(f, "<{} bytes>", bytes.len()),
            Self::Template(map) => write!(f, "<{} attributes>", map.len()),
        }
    }
}

/// The [`KeyState`](crate::domain::KeyState) of an object.
const CKA_KEYRAFT_STATE: u64 = CKA_VENDOR_DEFINED | 0x4B52_0001;
/// The KMIP attributes of an object that PKCS#11 does not have, in TTLV. It can only be extended, unless the
/// change has CKA_KEYRAFT_KMIP_PREVIOUS.
const CKA_KEYRAFT_KMIP_ATTRIBUTES: u64 = CKA_VENDOR_DEFINED | 0x4B52_0002;
/// The ciphertext of a secret key that C_EncapsulateKey has created. It is stored with the key, so that a repeated
/// request returns the same one, also at another primary. Only the answer to that request contains it.
const CKA_KEYRAFT_CIPHERTEXT: u64 = CKA_VENDOR_DEFINED | 0x4B52_0003;
/// The only client that gets the value of a registered key, as text: its name, and the key of its certificate. An empty
/// value in the template of C_CreateObject stands for the caller.
const CKA_KEYRAFT_OWNER: u64 = CKA_VENDOR_DEFINED | 0x4B52_0004;
/// Only in a change: the CKA_KEYRAFT_KMIP_ATTRIBUTES that it replaces.
const CKA_KEYRAFT_KMIP_PREVIOUS: u64 = CKA_VENDOR_DEFINED | 0x4B52_0005;
/// Only in answers to the KMIP port: KMIP's Digest, in place of a secret value.
const CKA_KEYRAFT_KMIP_DIGEST: u64 = CKA_VENDOR_DEFINED | 0x4B52_0006;
/// True for the copy of a key that its caller may not change, and for copies of that. They never permit more.
const CKA_KEYRAFT_FIXED_PERMISSIONS: u64 = CKA_VENDOR_DEFINED | 0x4B52_0007;
/// Only in a search by the KMIP port: what Locate asks for. Needs feature level 9.
const CKA_KEYRAFT_KMIP_SEARCH: u64 = CKA_VENDOR_DEFINED | 0x4B52_0008;
/// The metadata of a value and of its versions. No application sees it as an attribute. Needs feature level 9.
const CKA_KEYRAFT_VALUE_METADATA: u64 = CKA_VENDOR_DEFINED | 0x4B52_0010;
/// The [`RingRecord`](crate::domain::RingRecord) of a key ring's version.
const CKA_KEYRAFT_RING: u64 = CKA_VENDOR_DEFINED | 0x4B52_0020;
/// Only in a change of such a version, and alone: a [`RingChange`](crate::domain::RingChange).
const CKA_KEYRAFT_RING_CHANGE: u64 = CKA_VENDOR_DEFINED | 0x4B52_0021;
/// Only in a search, which then finds the newest version of each key ring, and the one that has its settings.
const CKA_KEYRAFT_RING_SEARCH: u64 = CKA_VENDOR_DEFINED | 0x4B52_0022;

macro_rules! attributes {
    ($($name:ident = $number:ident;)*) => {
        impl AttributeType {
            $(
                #[doc = stringify!($number)]
                pub const $name: Self = Self($number);
            )*
        }

        impl fmt::Display for AttributeType {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0 {
                    $($number => f.write_str(stringify!($number)),)*
                    other => write!(f, "CKA_0x{other:08X}"),
                }
            }
        }
    };
}

attributes! {
    CLASS = CKA_CLASS;
    TOKEN = CKA_TOKEN;
    PRIVATE = CKA_PRIVATE;
    LABEL = CKA_LABEL;
    STATE = CKA_KEYRAFT_STATE;
    KMIP_ATTRIBUTES = CKA_KEYRAFT_KMIP_ATTRIBUTES;
    KMIP_PREVIOUS = CKA_KEYRAFT_KMIP_PREVIOUS;
    KMIP_DIGEST = CKA_KEYRAFT_KMIP_DIGEST;
    KMIP_SEARCH = CKA_KEYRAFT_KMIP_SEARCH;
    VALUE_METADATA = CKA_KEYRAFT_VALUE_METADATA;
    RING = CKA_KEYRAFT_RING;
    RING_CHANGE = CKA_KEYRAFT_RING_CHANGE;
    RING_SEARCH = CKA_KEYRAFT_RING_SEARCH;
    APPLICATION = CKA_APPLICATION;
    VALUE = CKA_VALUE;
    OBJECT_ID = CKA_OBJECT_ID;
    CERTIFICATE_TYPE = CKA_CERTIFICATE_TYPE;
    ISSUER = CKA_ISSUER;
    SERIAL_NUMBER = CKA_SERIAL_NUMBER;
    TRUSTED = CKA_TRUSTED;
    CERTIFICATE_CATEGORY = CKA_CERTIFICATE_CATEGORY;
    URL = CKA_URL;
    HASH_OF_SUBJECT_PUBLIC_KEY = CKA_HASH_OF_SUBJECT_PUBLIC_KEY;
    HASH_OF_ISSUER_PUBLIC_KEY = CKA_HASH_OF_ISSUER_PUBLIC_KEY;
    NAME_HASH_ALGORITHM = CKA_NAME_HASH_ALGORITHM;
    CHECK_VALUE = CKA_CHECK_VALUE;
    KEY_TYPE = CKA_KEY_TYPE;
    SUBJECT = CKA_SUBJECT;
    ID = CKA_ID;
    SENSITIVE = CKA_SENSITIVE;
    ENCRYPT = CKA_ENCRYPT;
    DECRYPT = CKA_DECRYPT;
    WRAP = CKA_WRAP;
    UNWRAP = CKA_UNWRAP;
    SIGN = CKA_SIGN;
    SIGN_RECOVER = CKA_SIGN_RECOVER;
    VERIFY = CKA_VERIFY;
    VERIFY_RECOVER = CKA_VERIFY_RECOVER;
    DERIVE = CKA_DERIVE;
    START_DATE = CKA_START_DATE;
    END_DATE = CKA_END_DATE;
    MODULUS = CKA_MODULUS;
    MODULUS_BITS = CKA_MODULUS_BITS;
    PUBLIC_EXPONENT = CKA_PUBLIC_EXPONENT;
    PRIVATE_EXPONENT = CKA_PRIVATE_EXPONENT;
    PRIME_1 = CKA_PRIME_1;
    PRIME_2 = CKA_PRIME_2;
    EXPONENT_1 = CKA_EXPONENT_1;
    EXPONENT_2 = CKA_EXPONENT_2;
    COEFFICIENT = CKA_COEFFICIENT;
    PUBLIC_KEY_INFO = CKA_PUBLIC_KEY_INFO;
    VALUE_LEN = CKA_VALUE_LEN;
    EXTRACTABLE = CKA_EXTRACTABLE;
    LOCAL = CKA_LOCAL;
    NEVER_EXTRACTABLE = CKA_NEVER_EXTRACTABLE;
    ALWAYS_SENSITIVE = CKA_ALWAYS_SENSITIVE;
    KEY_GEN_MECHANISM = CKA_KEY_GEN_MECHANISM;
    MODIFIABLE = CKA_MODIFIABLE;
    COPYABLE = CKA_COPYABLE;
    DESTROYABLE = CKA_DESTROYABLE;
    EC_PARAMS = CKA_EC_PARAMS;
    EC_POINT = CKA_EC_POINT;
    ALWAYS_AUTHENTICATE = CKA_ALWAYS_AUTHENTICATE;
    WRAP_WITH_TRUSTED = CKA_WRAP_WITH_TRUSTED;
    UNIQUE_ID = CKA_UNIQUE_ID;
    WRAP_TEMPLATE = CKA_WRAP_TEMPLATE;
    UNWRAP_TEMPLATE = CKA_UNWRAP_TEMPLATE;
    DERIVE_TEMPLATE = CKA_DERIVE_TEMPLATE;
    ALLOWED_MECHANISMS = CKA_ALLOWED_MECHANISMS;
    PARAMETER_SET = CKA_PARAMETER_SET;
    SEED = CKA_SEED;
    ENCAPSULATE = CKA_ENCAPSULATE;
    DECAPSULATE = CKA_DECAPSULATE;
    ENCAPSULATE_TEMPLATE = CKA_ENCAPSULATE_TEMPLATE;
    DECAPSULATE_TEMPLATE = CKA_DECAPSULATE_TEMPLATE;
    CIPHERTEXT = CKA_KEYRAFT_CIPHERTEXT;
    OWNER = CKA_KEYRAFT_OWNER;
    FIXED_PERMISSIONS = CKA_KEYRAFT_FIXED_PERMISSIONS;
}

impl AttributeType {
    /// The attributes whose value is a template.
    pub const TEMPLATES: [Self; 5] = [
        Self::WRAP_TEMPLATE,
        Self::UNWRAP_TEMPLATE,
        Self::DERIVE_TEMPLATE,
        Self::ENCAPSULATE_TEMPLATE,
        Self::DECAPSULATE_TEMPLATE,
    ];

    /// True for attributes that contain a secret part of a secret or private key.
    pub fn is_secret_part(self) -> bool {
        matches!(
            self,
            Self::VALUE
                | Self::SEED
                | Self::PRIVATE_EXPONENT
                | Self::PRIME_1
                | Self::PRIME_2
                | Self::EXPONENT_1
                | Self::EXPONENT_2
                | Self::COEFFICIENT
        )
    }

    /// True for attributes that permit a use of a key.
    pub fn is_usage(self) -> bool {
        use ObjectClass as C;
        [C::SecretKey, C::PrivateKey, C::PublicKey].iter().any(|class| class.usages().contains(&self))
    }
}

/// The CKO_ constants that a group supports. The order of the variants is the log format: add new ones at the
/// end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub enum ObjectClass {
    /// CKO_DATA
    #[display("data")]
    Data,
    /// CKO_CERTIFICATE
    #[display("certificate")]
    Certificate,
    /// CKO_PUBLIC_KEY
    #[display("public")]
    PublicKey,
    /// CKO_PRIVATE_KEY
    #[display("private")]
    PrivateKey,
    /// CKO_SECRET_KEY
    #[display("secret")]
    SecretKey,
}

impl ObjectClass {
    /// The CKO_ constant.
    pub fn number(self) -> u64 {
        match self {
            Self::Data => CKO_DATA,
            Self::Certificate => CKO_CERTIFICATE,
            Self::PublicKey => CKO_PUBLIC_KEY,
            Self::PrivateKey => CKO_PRIVATE_KEY,
            Self::SecretKey => CKO_SECRET_KEY,
        }
    }

    /// The class of a CKO_ constant, if a group supports it.
    pub fn of_number(number: u64) -> Option<Self> {
        [Self::Data, Self::Certificate, Self::PublicKey, Self::PrivateKey, Self::SecretKey]
            .into_iter()
            .find(|class| class.number() == number)
    }

    /// The usage attributes that objects of this class can have. See also [`usages_of`](crate::domain::usages_of).
    pub fn usages(self) -> &'static [AttributeType] {
        use AttributeType as A;
        match self {
            Self::SecretKey => &[A::ENCRYPT, A::DECRYPT, A::SIGN, A::VERIFY, A::WRAP, A::UNWRAP, A::DERIVE],
            Self::PrivateKey => &[A::DECRYPT, A::SIGN, A::SIGN_RECOVER, A::UNWRAP, A::DERIVE, A::DECAPSULATE],
            Self::PublicKey => {
                &[A::ENCRYPT, A::VERIFY, A::VERIFY_RECOVER, A::WRAP, A::DERIVE, A::ENCAPSULATE]
            }
            Self::Data | Self::Certificate => &[],
        }
    }

    /// True if objects of this class are imported into tokens. The others exist only as a record.
    pub fn is_resident(self) -> bool {
        matches!(self, Self::PrivateKey | Self::SecretKey)
    }
}

/// Attributes by type.
pub type Attributes = BTreeMap<AttributeType, AttributeValue>;

// The record of an object.

/// Everything that an application can learn about an object. It is part of the encrypted envelope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeRecord {
    /// CKA_CLASS.
    pub class: ObjectClass,
    /// Type and size of a key.
    pub algorithm: Option<KeyAlgorithm>,
    /// The attributes that applications see, except CKA_CLASS and CKA_KEY_TYPE. CKA_VALUE is only present for
    /// certificates, data objects, and keys with CKA_SENSITIVE=false and CKA_EXTRACTABLE=true.
    #[serde(deserialize_with = "crate::codec::collect_map")]
    pub attributes: Attributes,
}

impl AttributeRecord {
    /// A boolean attribute, false by default.
    pub fn flag(&self, attribute: AttributeType) -> bool {
        matches!(self.attributes.get(&attribute), Some(AttributeValue::Bool(true)))
    }

    /// True if a template attribute, such as CKA_UNWRAP_TEMPLATE, contains any requirement.
    pub fn has_requirements(&self, template: AttributeType) -> bool {
        matches!(
            self.attributes.get(&template),
            Some(AttributeValue::Template(requirements)) if !requirements.is_empty()
        )
    }

    /// A byte array, empty by default.
    pub fn bytes(&self, attribute: AttributeType) -> &[u8] {
        match self.attributes.get(&attribute) {
            Some(AttributeValue::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    /// Total length of the attribute values, bytes.
    pub fn value_bytes(&self) -> usize {
        self.attributes.values().map(AttributeValue::len).sum()
    }

    /// CKA_LABEL as text. Invalid UTF-8 is replaced.
    pub fn label(&self) -> String {
        String::from_utf8_lossy(self.bytes(AttributeType::LABEL)).into_owned()
    }
}

impl Drop for AttributeRecord {
    fn drop(&mut self) {
        for secret in [AttributeType::VALUE, AttributeType::SEED] {
            if let Some(AttributeValue::Bytes(bytes)) = self.attributes.get_mut(&secret) {
                drop(Zeroizing::new(std::mem::take(bytes)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn templates_nest_only_one_level() {
        let leaf = Attributes::from([(AttributeType::SENSITIVE, AttributeValue::Bool(true))]);
        let once = AttributeValue::Template(leaf);
        let bytes = codec::encode(&once).expect("encodes");
        assert_eq!(codec::decode::<AttributeValue>(&bytes, 1024), Ok(once.clone()));
        let twice = AttributeValue::Template(Attributes::from([(AttributeType::UNWRAP_TEMPLATE, once)]));
        let bytes = codec::encode(&twice).expect("encodes");
        assert!(codec::decode::<AttributeValue>(&bytes, 1024).is_err());
    }
}
