use crate::key_owner::*;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint, KeyAlgorithm,
    ObjectClass, ObjectId,
};

const DB: Fingerprint = Fingerprint([1; 32]);
const OTHER: Fingerprint = Fingerprint([2; 32]);
const KEY: ObjectId = ObjectId(7);

fn owner(certificate: Fingerprint) -> V {
    value(&"db".parse().expect("is a name"), certificate)
}

fn initial_date() -> (A, V) {
    (A::KMIP_ATTRIBUTES, V::Bytes(vec![0x42, 0, 0x39, 9, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 5]))
}

fn key(attributes: &[(A, V)]) -> AttributeRecord {
    let mut all = Attributes::from([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))]);
    all.extend(attributes.iter().cloned());
    let algorithm = Some(KeyAlgorithm::Aes { bits: 128 });
    AttributeRecord { class: ObjectClass::SecretKey, algorithm, attributes: all }
}

fn owned() -> AttributeRecord {
    let readable = [(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))];
    key(&[&readable[..], &[(A::OWNER, owner(DB)), (A::VALUE, V::Bytes(vec![9; 16]))]].concat())
}

#[test]
fn only_the_owner_derives_from_its_key_and_restricts_it() {
    for (caller, is_owner) in [(Some(DB), true), (Some(OTHER), false), (None, false)] {
        assert_eq!(check_derive(&owned(), caller).is_ok(), is_owner);
        assert_eq!(check_derive(&key(&[]), caller), Ok(()));
        for (flag, value) in [(A::SENSITIVE, true), (A::EXTRACTABLE, false), (A::WRAP_WITH_TRUSTED, true)] {
            assert_eq!(check_change(&owned(), &[(flag, V::Bool(value))].into(), caller).is_ok(), is_owner);
        }
        assert_eq!(check_change(&owned(), &[(A::LABEL, V::Bytes(vec![1]))].into(), caller), Ok(()));
    }
}

#[test]
fn only_registered_keys_are_released() {
    let flags = |record: &AttributeRecord| {
        let released = release(KEY, record, owner(OTHER)).ok()?;
        assert_eq!(released.attributes[&A::OWNER], owner(OTHER));
        Some([A::SENSITIVE, A::EXTRACTABLE].map(|flag| released.flag(flag)))
    };
    assert_eq!(flags(&key(&[initial_date()])), Some([false, true]));
    assert_eq!(flags(&key(&[])), None, "it was imported in another way");
    for origin in [A::LOCAL, A::NEVER_EXTRACTABLE, A::ALWAYS_SENSITIVE] {
        assert_eq!(flags(&key(&[initial_date(), (origin, V::Bool(true))])), None);
    }
    let protected =
        |extractable| key(&[initial_date(), (A::OWNER, owner(DB)), (A::EXTRACTABLE, V::Bool(extractable))]);
    assert_eq!((flags(&protected(true)), flags(&protected(false))), (Some([true, true]), None));
}
