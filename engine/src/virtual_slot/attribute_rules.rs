//! The attributes of each object class, and the types of their values (PKCS#11 v3.2 section 4).

use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, KeyState, ObjectClass, RSA_NUMBERS, RingRecord,
};
use keyraft_core::limits;
use keyraft_policy::key_dates::is_created_by_kmip;
use keyraft_policy::object_flags::FLAGS;

/// Attributes that applications cannot set.
pub(super) const READ_ONLY: [A; 6] =
    [A::LOCAL, A::ALWAYS_SENSITIVE, A::NEVER_EXTRACTABLE, A::KEY_GEN_MECHANISM, A::UNIQUE_ID, A::OWNER];

const STORAGE: [A; 7] =
    [A::CLASS, A::TOKEN, A::PRIVATE, A::MODIFIABLE, A::COPYABLE, A::DESTROYABLE, A::LABEL];
const VENDOR: [A; 2] = [A::STATE, A::KMIP_ATTRIBUTES];
const KEY: [A; 6] = [A::KEY_TYPE, A::ID, A::START_DATE, A::END_DATE, A::DERIVE, A::ALLOWED_MECHANISMS];
const PUBLIC: [A; 17] = [
    A::ENCAPSULATE,
    A::ENCAPSULATE_TEMPLATE,
    A::PARAMETER_SET,
    A::VALUE,
    A::SUBJECT,
    A::ENCRYPT,
    A::VERIFY,
    A::VERIFY_RECOVER,
    A::WRAP,
    A::TRUSTED,
    A::WRAP_TEMPLATE,
    A::PUBLIC_KEY_INFO,
    A::MODULUS,
    A::MODULUS_BITS,
    A::PUBLIC_EXPONENT,
    A::EC_PARAMS,
    A::EC_POINT,
];
const PRIVATE: [A; 18] = [
    A::DECAPSULATE,
    A::DECAPSULATE_TEMPLATE,
    A::PARAMETER_SET,
    A::SEED,
    A::SUBJECT,
    A::SENSITIVE,
    A::DECRYPT,
    A::SIGN,
    A::SIGN_RECOVER,
    A::UNWRAP,
    A::EXTRACTABLE,
    A::WRAP_WITH_TRUSTED,
    A::UNWRAP_TEMPLATE,
    A::DERIVE_TEMPLATE,
    A::ALWAYS_AUTHENTICATE,
    A::PUBLIC_KEY_INFO,
    A::EC_PARAMS,
    A::VALUE,
];
const SECRET: [A; 16] = [
    A::SENSITIVE,
    A::ENCRYPT,
    A::DECRYPT,
    A::SIGN,
    A::VERIFY,
    A::WRAP,
    A::UNWRAP,
    A::EXTRACTABLE,
    A::WRAP_WITH_TRUSTED,
    A::TRUSTED,
    A::WRAP_TEMPLATE,
    A::UNWRAP_TEMPLATE,
    A::DERIVE_TEMPLATE,
    A::CHECK_VALUE,
    A::VALUE,
    A::VALUE_LEN,
];
const CERTIFICATE: [A; 16] = [
    A::CERTIFICATE_TYPE,
    A::TRUSTED,
    A::CERTIFICATE_CATEGORY,
    A::CHECK_VALUE,
    A::START_DATE,
    A::END_DATE,
    A::PUBLIC_KEY_INFO,
    A::SUBJECT,
    A::ID,
    A::ISSUER,
    A::SERIAL_NUMBER,
    A::VALUE,
    A::URL,
    A::HASH_OF_SUBJECT_PUBLIC_KEY,
    A::HASH_OF_ISSUER_PUBLIC_KEY,
    A::NAME_HASH_ALGORITHM,
];
const DATA: [A; 3] = [A::APPLICATION, A::OBJECT_ID, A::VALUE];

/// Attributes that contain a key's value or define its type. They are not stored as attributes of the plan.
const VALUE_PARTS: [A; 11] = [
    A::CLASS,
    A::KEY_TYPE,
    A::VALUE,
    A::VALUE_LEN,
    A::CHECK_VALUE,
    A::PUBLIC_KEY_INFO,
    A::MODULUS_BITS,
    A::EC_PARAMS,
    A::EC_POINT,
    A::PARAMETER_SET,
    A::SEED,
];

pub(super) fn is_value_part(attribute: A) -> bool {
    VALUE_PARTS.contains(&attribute) || RSA_NUMBERS.contains(&attribute)
}

pub(super) fn has_attribute(class: ObjectClass, attribute: A) -> bool {
    let own = match class {
        ObjectClass::Data => DATA.contains(&attribute),
        ObjectClass::Certificate => CERTIFICATE.contains(&attribute),
        ObjectClass::PublicKey => KEY.contains(&attribute) || PUBLIC.contains(&attribute),
        ObjectClass::PrivateKey => {
            KEY.contains(&attribute) || PRIVATE.contains(&attribute) || RSA_NUMBERS.contains(&attribute)
        }
        ObjectClass::SecretKey => KEY.contains(&attribute) || SECRET.contains(&attribute),
    };
    own || class.is_resident() && attribute == A::RING
        || STORAGE.contains(&attribute)
        || VENDOR.contains(&attribute)
        || READ_ONLY.contains(&attribute)
}

/// True if CKA_KEYRAFT_KMIP_ATTRIBUTES may get this value. It is only extended, so a change that is based on an older
/// version cannot remove what was added since. No key can be made to look registered, or an operator could release it.
pub(super) fn extends_kmip_attributes(old: &[u8], value: &V) -> bool {
    matches!(value, V::Bytes(new) if new.starts_with(old) && is_created_by_kmip(new) == is_created_by_kmip(old)
        && keyraft_kmip::keeps_wrapping(old, new))
}

/// True if a value has the type that PKCS#11 defines for the attribute.
pub(super) fn has_valid_type(attribute: A, value: &V) -> bool {
    match attribute {
        A::CLASS
        | A::KEY_TYPE
        | A::CERTIFICATE_TYPE
        | A::CERTIFICATE_CATEGORY
        | A::NAME_HASH_ALGORITHM
        | A::MODULUS_BITS
        | A::VALUE_LEN
        | A::PARAMETER_SET
        | A::KEY_GEN_MECHANISM => matches!(value, V::Number(_)),
        A::START_DATE | A::END_DATE => {
            matches!(value, V::Bytes(date) if date.is_empty() || date.len() == 8 && date.iter().all(u8::is_ascii_digit))
        }
        A::ALLOWED_MECHANISMS => matches!(value, V::Bytes(list) if list.len() % 8 == 0),
        template if A::TEMPLATES.contains(&template) => {
            matches!(value, V::Template(inner) if inner.len() <= limits::ATTRIBUTES_MAX
                && !inner.values().any(|inner| matches!(inner, V::Template(_))))
        }
        A::STATE => KeyState::of_value(value).is_some(),
        A::RING => RingRecord::of(&[(attribute, value.clone())].into()).is_some(),
        A::LABEL | A::ID => matches!(value, V::Bytes(text) if text.len() <= limits::TEXT_MAX_BYTES),
        flag if FLAGS.contains(&flag) => matches!(value, V::Bool(_)),
        _ => matches!(value, V::Bytes(bytes) if bytes.len() <= limits::ATTRIBUTE_MAX_BYTES),
    }
}
