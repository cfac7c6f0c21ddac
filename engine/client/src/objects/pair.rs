//! Which public and private key objects form a pair. Pure. PKCS#11 does not link them, and their value does not decide
//! it, because one key can be imported under several names.

use keyraft_core::domain::{AttributeType as A, ObjectClass};
use keyraft_protocol::ObjectRow;
use std::cmp::Reverse;

/// How well the names of two objects agree. Zero if nothing suggests that they belong together.
fn name_agreement(a: &ObjectRow, b: &ObjectRow) -> u8 {
    let is_equal = |name| a.bytes(name) == b.bytes(name);
    let is_shared = |name| is_equal(name) && a.bytes(name).is_some();
    if is_equal(A::ID) && is_equal(A::LABEL) {
        3
    } else if is_shared(A::ID) {
        2
    } else {
        is_shared(A::LABEL).into()
    }
}

/// The public key of a private key among these objects, or the private key of a public one. Of several with the same
/// value, it is the one with the key's id and label, and then the one that was created next to it.
pub fn other_half<'a>(key: &ObjectRow, rows: &'a [ObjectRow]) -> Option<&'a ObjectRow> {
    let class = match key.class {
        ObjectClass::PrivateKey => ObjectClass::PublicKey,
        ObjectClass::PublicKey => ObjectClass::PrivateKey,
        _ => return None,
    };
    let value = key.bytes(A::PUBLIC_KEY_INFO)?;
    let halves = rows.iter().filter(|row| row.class == class && row.bytes(A::PUBLIC_KEY_INFO) == Some(value));
    halves.min_by_key(|half| {
        // An import creates the private key first.
        let is_public_first = (half.object < key.object) == (class == ObjectClass::PublicKey);
        (Reverse(name_agreement(key, half)), half.object.0.abs_diff(key.object.0), is_public_first)
    })
}

/// The public key that is deleted with a private key: it has the key's id or label, and no other key needs it. `rows`
/// are all objects with the key's CKA_PUBLIC_KEY_INFO.
pub fn own_public_key<'a>(private: &ObjectRow, rows: &'a [ObjectRow]) -> Option<&'a ObjectRow> {
    let named_half = |key: &ObjectRow| other_half(key, rows).filter(|half| name_agreement(key, half) > 0);
    let public = named_half(private)?;
    let mut others = rows.iter().filter(|row| row.class == private.class && row.object != private.object);
    let is_needed = others.any(|other| named_half(other).is_some_and(|half| half.object == public.object));
    (!is_needed).then_some(public)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ObjectClass::{PrivateKey, PublicKey};
    use keyraft_core::domain::{AttributeValue, ObjectId};

    /// Objects with one value, by class, label and id. They are numbered from 0.
    fn rows(objects: &[(ObjectClass, &str, &str)]) -> Vec<ObjectRow> {
        let row = |(&(class, label, id), number): (&(ObjectClass, &str, &str), u64)| ObjectRow {
            object: ObjectId(number),
            class,
            algorithm: None,
            attributes: [(A::LABEL, label), (A::ID, id), (A::PUBLIC_KEY_INFO, "value")]
                .map(|(attribute, text)| (attribute, AttributeValue::Bytes(text.into())))
                .into(),
            warnings: Vec::new(),
        };
        objects.iter().zip(0..).map(row).collect()
    }

    fn number(row: Option<&ObjectRow>) -> Option<u64> {
        row.map(|row| row.object.0)
    }

    #[test]
    fn each_copy_of_a_key_has_its_own_half() {
        for (label, id) in [("b", "2"), ("a", "2"), ("b", "1"), ("a", "1")] {
            let rows = rows(&[
                (PrivateKey, "a", "1"),
                (PublicKey, "a", "1"),
                (PrivateKey, label, id),
                (PublicKey, label, id),
            ]);
            let halves: Vec<_> = rows.iter().map(|row| number(other_half(row, &rows))).collect();
            assert_eq!(halves, [1, 0, 3, 2].map(Some), "{label} {id}");
            assert_eq!([0, 2].map(|key| number(own_public_key(&rows[key], &rows))), [Some(1), Some(3)]);
        }
    }

    #[test]
    fn public_key_of_another_name_or_key_is_used_but_not_deleted() {
        let unrelated = rows(&[(PrivateKey, "a", "1"), (PublicKey, "b", "2")]);
        let shared = rows(&[(PrivateKey, "a", "1"), (PublicKey, "a", "2"), (PrivateKey, "a", "2")]);
        for rows in [unrelated, shared] {
            assert_eq!(number(other_half(&rows[0], &rows)), Some(1));
            assert_eq!(number(own_public_key(&rows[0], &rows)), None);
        }
        let same_id = rows(&[(PublicKey, "a.pub", "1"), (PrivateKey, "a", "1")]);
        assert_eq!(number(own_public_key(&same_id[1], &same_id)), Some(0));
    }
}
