//! Templates and searches together with the rules for owners.

use crate::virtual_slot::index::Index;
use crate::virtual_slot::template;
use cryptoki_sys::CKR_ATTRIBUTE_READ_ONLY;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint, KeyAlgorithm,
    ObjectClass, ObjectId, Role, Version,
};
use keyraft_kmip::Tag;
use keyraft_kmip::ttlv::{Value, encode};
use keyraft_policy::key_owner::{check_not_registered, value};

const DB: Fingerprint = Fingerprint([1; 32]);
const OTHER: Fingerprint = Fingerprint([2; 32]);
const USER: Option<Role> = Some(Role::User);

fn owner(certificate: Fingerprint) -> V {
    value(&"db".parse().expect("is a name"), certificate)
}

fn initial_date() -> (A, V) {
    (A::KMIP_ATTRIBUTES, V::Bytes(encode(&[Tag::INITIAL_DATE.with(Value::DateTime(5))]).to_vec()))
}

fn key(attributes: &[(A, V)]) -> AttributeRecord {
    let mut all = template::defaults(ObjectClass::SecretKey, None);
    all.extend(attributes.iter().cloned());
    let algorithm = Some(KeyAlgorithm::Aes { bits: 128 });
    AttributeRecord { class: ObjectClass::SecretKey, algorithm, attributes: all }
}

fn owned() -> AttributeRecord {
    let readable = [(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))];
    key(&[&readable[..], &[(A::OWNER, owner(DB)), (A::VALUE, V::Bytes(vec![9; 16]))]].concat())
}

#[test]
fn no_template_sets_or_removes_the_owner() {
    for forged in [owner(OTHER), V::Bytes(Vec::new())] {
        let forged = Attributes::from([(A::OWNER, forged)]);
        let mut derived = forged.clone();
        derived.insert(A::CLASS, V::Number(ObjectClass::SecretKey.number()));
        for result in [
            template::change(&owned(), &forged, USER).map(drop),
            template::copy(&owned(), &forged, USER).map(drop),
            template::create(&derived).map(drop),
            template::unwrap_or_derive_template(&derived, None, None).map(drop),
        ] {
            assert_eq!(result.map_err(|error| error.ckr()), Err(CKR_ATTRIBUTE_READ_ONLY));
        }
    }
    let copy = template::copy(&owned(), &Attributes::new(), USER).expect("is copied");
    assert_eq!(copy.attributes[&A::OWNER], owner(DB));
}

#[test]
fn search_does_not_confirm_the_value_of_a_key_with_an_owner() {
    let (mut index, mut shared) = (Index::default(), owned());
    shared.attributes.remove(&A::OWNER);
    index.enter(ObjectId(1), Version(1), &owned());
    index.enter(ObjectId(2), Version(1), &shared);
    let found = index.find(&[(A::VALUE, V::Bytes(vec![9; 16]))].into(), true, None, 9, |_| true);
    assert_eq!(found.objects, [ObjectId(2)]);
}

#[test]
fn no_other_key_can_be_made_to_look_registered() {
    let forged = Attributes::from([initial_date()]);
    assert!(template::change(&key(&[]), &forged, USER).is_err());
    assert!(template::copy(&key(&[]), &forged, USER).is_err());
    assert!(check_not_registered(&forged).is_err());
    assert!(template::change(&key(&[initial_date()]), &forged, USER).is_ok());
}
