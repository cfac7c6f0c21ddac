//! The attributes of an object that applications may read: its record with the class, with the value only if
//! it may be read, and with the value of a private key split into its PKCS#11 attributes.

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, KeyAlgorithm, ObjectClass,
};
use keyraft_token::{PrivateKey, PublicKey};

/// The readable attributes of a record, including CKA_CLASS. Values are readable for certificates and data
/// objects, and for keys that are extractable and not sensitive (PKCS#11 v3.1, 4.9).
pub fn visible(record: &AttributeRecord) -> AttributeRecord {
    let mut visible_record = record.clone();
    visible_record.attributes.insert(A::CLASS, V::Number(record.class.number()));
    // With the ciphertext, a user of the private key could decapsulate a readable copy of a sensitive secret.
    visible_record.attributes.remove(&A::CIPHERTEXT);
    visible_record.attributes.remove(&A::VALUE_METADATA);
    if has_public_value(record) {
        let public = PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO));
        visible_record.attributes.extend(public.and_then(|key| key.value()));
    }
    if !record.class.is_resident() {
        return visible_record;
    }
    let readable = !record.flag(A::SENSITIVE) && record.flag(A::EXTRACTABLE);
    if !readable {
        // Moved into a record that is wiped when it is dropped.
        let mut hidden = AttributeRecord { class: record.class, algorithm: None, attributes: [].into() };
        hidden.attributes.extend(visible_record.attributes.remove(&A::VALUE).map(|value| (A::VALUE, value)));
        return visible_record;
    }
    if record.class == ObjectClass::PrivateKey {
        split_private_key(&mut visible_record);
    }
    visible_record
}

/// The same for the answer to the request that has created the object.
pub fn visible_to_creator(record: &AttributeRecord) -> AttributeRecord {
    let mut visible_record = visible(record);
    let ciphertext = record.attributes.get(&A::CIPHERTEXT).cloned();
    visible_record.attributes.extend(ciphertext.map(|value| (A::CIPHERTEXT, value)));
    visible_record
}

/// True for a public key with a CKA_VALUE. It is stored only within CKA_PUBLIC_KEY_INFO, because it is long.
pub(super) fn has_public_value(record: &AttributeRecord) -> bool {
    record.class == ObjectClass::PublicKey && record.algorithm.is_some_and(KeyAlgorithm::is_post_quantum)
}

/// Replaces a private key's PKCS#8 by its separate attributes.
fn split_private_key(visible_record: &mut AttributeRecord) {
    let rsa = matches!(visible_record.algorithm, Some(KeyAlgorithm::Rsa { .. }));
    match PrivateKey::parse(visible_record.bytes(A::VALUE)) {
        Some(key) => {
            visible_record.attributes.remove(&A::VALUE);
            visible_record
                .attributes
                .extend(key.attributes().map(|(part, value)| (part, V::Bytes(value.to_vec()))));
        }
        None if rsa => {
            visible_record.attributes.remove(&A::VALUE);
        }
        None => {}
    }
}
