//! Which objects with the same label belong to one key. Pure.

use keyraft_core::domain::{AttributeType, ObjectClass, ObjectId};
use keyraft_protocol::ObjectRow;

pub(super) fn ids_of(rows: &[ObjectRow]) -> Vec<ObjectId> {
    rows.iter().map(|row| row.object).collect()
}

pub(super) fn label_of(row: &ObjectRow) -> &[u8] {
    row.bytes(AttributeType::LABEL).unwrap_or_default()
}

/// True for a single object, and for both keys of a pair.
pub(super) fn is_object_or_pair(rows: &[ObjectRow]) -> bool {
    match rows {
        [a, b] => is_pair(a, b) || is_pair(b, a),
        _ => rows.len() == 1,
    }
}

/// The same, but the keys of a pair may have certificates.
pub(super) fn is_one_key(rows: &[ObjectRow]) -> bool {
    let keys: Vec<_> = rows.iter().filter(|row| row.class != ObjectClass::Certificate).cloned().collect();
    let is_asymmetric =
        |row: &ObjectRow| matches!(row.class, ObjectClass::PrivateKey | ObjectClass::PublicKey);
    rows.len() == 1 || is_object_or_pair(&keys) && keys.iter().all(is_asymmetric)
}

/// True if a search for the label of one of them could return the other one instead.
pub(super) fn are_duplicates(a: &ObjectRow, b: &ObjectRow) -> bool {
    a.object != b.object
        && !label_of(a).is_empty()
        && label_of(a) == label_of(b)
        && !is_one_key(&[a.clone(), b.clone()])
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
        assert!(key.iter().all(|part| !are_duplicates(part, &key[1])));
        for other in [row(4, PublicKey, 2), row(4, PrivateKey, 1), row(4, SecretKey, 1)] {
            assert!(are_duplicates(&key[1], &other), "{other:?}");
        }
        assert!(are_duplicates(&key[2], &row(4, Certificate, 1)));
    }
}
