//! Converts attributes between C and Rust.

use crate::rv::{Result, Rv};
use cryptoki_sys::{CKA_JAVA_MIDP_SECURITY_DOMAIN, CKR_ATTRIBUTE_VALUE_INVALID};
use keyraft_client::domain::{AttributeRecord, AttributeType as A, AttributeValue, Attributes};
use zeroize::Zeroizing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    /// CK_BBOOL
    Flag,
    /// CK_ULONG
    Number,
    /// CK_ATTRIBUTE[]
    Template,
    /// Any other value, as a byte array.
    Bytes,
}

/// The type of an attribute's value (PKCS#11 v3.2 section 4). Unknown attributes are sent as byte arrays, and
/// members refuse them.
pub(crate) fn value_type(attribute: A) -> ValueType {
    match attribute {
        A::TOKEN
        | A::PRIVATE
        | A::TRUSTED
        | A::SENSITIVE
        | A::ENCRYPT
        | A::DECRYPT
        | A::WRAP
        | A::UNWRAP
        | A::SIGN
        | A::SIGN_RECOVER
        | A::VERIFY
        | A::VERIFY_RECOVER
        | A::DERIVE
        | A::ENCAPSULATE
        | A::DECAPSULATE
        | A::EXTRACTABLE
        | A::LOCAL
        | A::NEVER_EXTRACTABLE
        | A::ALWAYS_SENSITIVE
        | A::MODIFIABLE
        | A::COPYABLE
        | A::DESTROYABLE
        | A::ALWAYS_AUTHENTICATE
        | A::WRAP_WITH_TRUSTED => ValueType::Flag,
        A::CLASS
        | A::CERTIFICATE_TYPE
        | A::KEY_TYPE
        | A::MODULUS_BITS
        | A::VALUE_LEN
        | A::PARAMETER_SET
        | A::KEY_GEN_MECHANISM => ValueType::Number,
        A::CERTIFICATE_CATEGORY | A::NAME_HASH_ALGORITHM | A(CKA_JAVA_MIDP_SECURITY_DOMAIN) => {
            ValueType::Number
        }
        _ if A::TEMPLATES.contains(&attribute) => ValueType::Template,
        _ => ValueType::Bytes,
    }
}

/// Converts a value from C. Templates are converted by the caller.
pub(crate) fn value(attribute: A, bytes: &[u8]) -> Result<AttributeValue> {
    const INVALID: Rv = Rv(CKR_ATTRIBUTE_VALUE_INVALID);
    match value_type(attribute) {
        ValueType::Flag => match bytes {
            [byte] => Ok(AttributeValue::Bool(*byte != 0)),
            _ => Err(INVALID),
        },
        ValueType::Number => {
            let number = bytes.try_into().map_err(|_| INVALID)?;
            Ok(AttributeValue::Number(u64::from_ne_bytes(number)))
        }
        ValueType::Bytes => Ok(AttributeValue::Bytes(bytes.to_vec())),
        ValueType::Template => Err(INVALID),
    }
}

/// Why an attribute cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// The attribute is part of a key's value, which may not be read.
    Sensitive,
    /// The object has no such attribute.
    Unknown,
}

/// Reads one attribute of a record for a C caller.
pub(crate) fn read(
    record: &AttributeRecord,
    attribute: A,
) -> std::result::Result<AttributeValue, Unreadable> {
    if attribute == A::CLASS {
        return Ok(AttributeValue::Number(record.class.number()));
    }
    if let Some(value) = record.attributes.get(&attribute) {
        return Ok(value.clone());
    }
    Err(if is_hidden(record, attribute) { Unreadable::Sensitive } else { Unreadable::Unknown })
}

/// True if an attribute is missing from a record because it is a secret part of the key.
fn is_hidden(record: &AttributeRecord, attribute: A) -> bool {
    if !record.class.is_resident() || !attribute.is_secret_part() {
        return false;
    }
    // A readable key shows its seed, unless it was imported without one.
    let may_hide_seed = record.algorithm.is_some_and(|key| key.value_attributes().contains(&A::SEED))
        && !record.attributes.contains_key(&A::VALUE);
    attribute != A::SEED || may_hide_seed
}

/// Converts a value to C. Templates are converted by the caller.
pub(crate) fn bytes(value: &AttributeValue) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(match value {
        AttributeValue::Bool(flag) => vec![u8::from(*flag)],
        AttributeValue::Number(number) => number.to_ne_bytes().to_vec(),
        AttributeValue::Bytes(bytes) => bytes.clone(),
        AttributeValue::Template(_) => Vec::new(),
    })
}

/// True if a record has every attribute of a template.
pub(crate) fn matches(record: &AttributeRecord, template: &Attributes) -> bool {
    template.iter().all(|(attribute, value)| read(record, *attribute).as_ref() == Ok(value))
}

pub(crate) fn flag(template: &Attributes, attribute: A) -> Option<bool> {
    match template.get(&attribute) {
        Some(AttributeValue::Bool(flag)) => Some(*flag),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::domain::ObjectClass;

    #[test]
    fn attribute_values_must_have_the_length_of_their_type() {
        assert_eq!(value(A::TOKEN, &[1]), Ok(AttributeValue::Bool(true)));
        assert_eq!(value(A::CLASS, &3u64.to_ne_bytes()), Ok(AttributeValue::Number(3)));
        assert_eq!(value(A::LABEL, b"x"), Ok(AttributeValue::Bytes(b"x".to_vec())));
        for (attribute, bytes) in [(A::TOKEN, &[][..]), (A::TOKEN, &[0, 0]), (A::CLASS, &[1])] {
            assert_eq!(value(attribute, bytes), Err(Rv(CKR_ATTRIBUTE_VALUE_INVALID)), "{attribute}");
        }
    }

    #[test]
    fn attributes_of_post_quantum_keys_have_their_types() {
        assert_eq!(value_type(A::PARAMETER_SET), ValueType::Number);
        assert_eq!(value_type(A::SEED), ValueType::Bytes);
        assert_eq!([A::ENCAPSULATE, A::DECAPSULATE].map(value_type), [ValueType::Flag; 2]);
        let templates = [A::ENCAPSULATE_TEMPLATE, A::DECAPSULATE_TEMPLATE];
        assert_eq!(templates.map(value_type), [ValueType::Template; 2]);
    }

    #[test]
    fn seed_is_sensitive_only_where_a_key_may_hide_one() {
        use ObjectClass::{PrivateKey, PublicKey, SecretKey};
        let shown = || AttributeValue::Bytes(vec![7]);
        for (class, key, readable, expected) in [
            (PrivateKey, "ml-dsa:44", &[][..], Err(Unreadable::Sensitive)),
            (PrivateKey, "ml-kem:768", &[], Err(Unreadable::Sensitive)),
            (PrivateKey, "ml-dsa:44", &[A::VALUE, A::SEED], Ok(shown())),
            (PrivateKey, "ml-dsa:44", &[A::VALUE], Err(Unreadable::Unknown)),
            (PublicKey, "ml-dsa:44", &[], Err(Unreadable::Unknown)),
            (PrivateKey, "slh-dsa:sha2-128s", &[], Err(Unreadable::Unknown)),
            (SecretKey, "aes:256", &[], Err(Unreadable::Unknown)),
        ] {
            let algorithm = Some(key.parse().expect("is a key type"));
            let attributes = readable.iter().map(|attribute| (*attribute, shown())).collect();
            let record = AttributeRecord { class, algorithm, attributes };
            assert_eq!(read(&record, A::SEED), expected, "{class:?} {key} {readable:?}");
        }
    }

    #[test]
    fn secret_attributes_are_sensitive_and_others_unknown() {
        let record = AttributeRecord {
            class: ObjectClass::SecretKey,
            algorithm: None,
            attributes: [(A::LABEL, AttributeValue::Bytes(b"k".to_vec()))].into(),
        };
        assert_eq!(read(&record, A::VALUE), Err(Unreadable::Sensitive));
        assert_eq!(read(&record, A(0x125)), Err(Unreadable::Sensitive));
        assert_eq!(read(&record, A::SUBJECT), Err(Unreadable::Unknown));
        assert_eq!(read(&record, A::CLASS), Ok(AttributeValue::Number(4)));
        let template = |label: &[u8]| Attributes::from([(A::LABEL, AttributeValue::Bytes(label.to_vec()))]);
        assert!(matches(&record, &template(b"k")) && !matches(&record, &template(b"j")));
    }
}
