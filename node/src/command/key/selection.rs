//! Which objects with the same label belong to one key. Pure.

use crate::exit::CommandError;
use keyraft_core::domain::{AttributeType, ObjectClass, ObjectId};
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::virtual_slot::certificate::Fields;
use keyraft_key_file::{self as key_file, Content};
use keyraft_protocol::ObjectRow;

pub(crate) fn ids_of(rows: &[ObjectRow]) -> Vec<ObjectId> {
    rows.iter().map(|row| row.object).collect()
}

pub(crate) fn label_of(row: &ObjectRow) -> &[u8] {
    row.bytes(AttributeType::LABEL).unwrap_or_default()
}

/// True for a single object, and for both keys of a pair.
fn is_object_or_pair(rows: &[ObjectRow]) -> bool {
    match rows {
        [a, b] => is_pair(a, b) || is_pair(b, a),
        _ => rows.len() == 1,
    }
}

/// The same, but the keys of a pair may have certificates.
pub(crate) fn is_one_key(rows: &[ObjectRow]) -> bool {
    let keys: Vec<_> = rows.iter().filter(|row| row.class != ObjectClass::Certificate).cloned().collect();
    let is_asymmetric =
        |row: &ObjectRow| matches!(row.class, ObjectClass::PrivateKey | ObjectClass::PublicKey);
    rows.len() == 1 || is_object_or_pair(&keys) && keys.iter().all(is_asymmetric)
}

/// The same, but only with certificates for this very key.
pub(crate) fn is_key_with_own_certificates(rows: &[ObjectRow]) -> bool {
    is_object_or_pair(rows)
        || is_one_key(rows) && rows.iter().all(|row| public_key_of(row) == public_key_of(&rows[0]))
}

/// True if `key import` stored a certificate together with this private key, which earlier releases never did.
/// Only the public key then lies between their object ids.
pub(crate) fn was_imported_with(certificate: &ObjectRow, key: &ObjectRow) -> bool {
    let is_shared =
        |attribute| key.bytes(attribute).is_some() && key.bytes(attribute) == certificate.bytes(attribute);
    key.class == ObjectClass::PrivateKey
        && certificate.object.0.checked_sub(key.object.0) == Some(2)
        && is_shared(AttributeType::SUBJECT)
        && is_shared(AttributeType::PUBLIC_KEY_INFO)
}

/// The SubjectPublicKeyInfo of a key or a certificate.
pub(crate) fn public_key_of(row: &ObjectRow) -> Option<Vec<u8>> {
    match row.class {
        ObjectClass::Certificate => Some(certified_key(&Fields::of(row.bytes(AttributeType::VALUE)?)?)),
        _ => row.bytes(AttributeType::PUBLIC_KEY_INFO).map(<[u8]>::to_vec),
    }
}

/// A certificate's public key in the form that keys have: without RSA-PSS, explicit curves or compressed points.
pub(crate) fn certified_key(Fields { public_key, .. }: &Fields) -> Vec<u8> {
    let converted = || {
        let mut file =
            key_file::read(public_key, &mut || Err(CommandError::unexpected("it has no password"))).ok()?;
        if let Content::PublicKey(key) = file.items.pop()?.content { Some(key) } else { None }
    };
    PublicKey::parse(public_key)
        .or_else(converted)
        .map_or_else(|| public_key.clone(), |key| key.spki().to_vec())
}

fn is_pair(private: &ObjectRow, public: &ObjectRow) -> bool {
    let [a, b] = [private, public].map(|row| row.bytes(AttributeType::PUBLIC_KEY_INFO).unwrap_or_default());
    (private.class, public.class) == (ObjectClass::PrivateKey, ObjectClass::PublicKey)
        && private.algorithm == public.algorithm
        && (a == b || a.is_empty() || b.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ObjectClass::{Certificate, PrivateKey, PublicKey, SecretKey};
    use keyraft_core::domain::AttributeValue::Bytes;

    #[test]
    fn only_a_pair_and_its_certificates_belong_together() {
        let row = |id, class, key| ObjectRow {
            object: ObjectId(id),
            class,
            algorithm: None,
            attributes: [
                (AttributeType::LABEL, Bytes(vec![b'x'])),
                (AttributeType::PUBLIC_KEY_INFO, Bytes(vec![key])),
            ]
            .into(),
            warnings: Vec::new(),
        };
        let key = [row(1, PublicKey, 1), row(2, PrivateKey, 1), row(3, Certificate, 1)];
        assert!(is_one_key(&key) && is_object_or_pair(&key[..2]) && !is_object_or_pair(&key));
        for other in [row(4, PublicKey, 2), row(4, PrivateKey, 1), row(4, SecretKey, 1)] {
            assert!(!is_one_key(&[key[1].clone(), other.clone()]), "{other:?}");
        }
        assert!(!is_one_key(&[key[2].clone(), row(4, Certificate, 1)]));
    }
}
