//! Templates and changes together with the rules of [`keyraft_policy`].

use cryptoki_sys::CKM_AES_CBC;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, MemberId,
    ObjectClass, PartitionId, Role,
};
use keyraft_policy::key_uses::{KeyUsage, may_use};
use keyraft_policy::{Action, Caller, Facts, ObjectFlags, authorize, usages};
use keyraft_state::State;

const USER: Option<Role> = Some(Role::User);

fn secret(attributes: &[(A, V)]) -> AttributeRecord {
    let mut all = Attributes::from([(A::PRIVATE, V::Bool(true)), (A::WRAP, V::Bool(true))]);
    all.extend(attributes.iter().cloned());
    AttributeRecord {
        class: ObjectClass::SecretKey,
        algorithm: Some(KeyAlgorithm::Aes { bits: 256 }),
        attributes: all,
    }
}

#[test]
fn state_limits_the_uses_and_never_goes_back() {
    use crate::virtual_slot::template::{change, copy};
    use keyraft_core::domain::KeyState::{Active, Compromised, Deactivated, PreActive};
    let facts = Facts { member: MemberId(1), now: 0, is_delegated: false, verify_ticket: &|_, _| Ok(()) };
    let permit =
        authorize(&State::default(), &Caller::AnyOperator, Action::Manage(PartitionId::DEFAULT), &facts)
            .expect("is an operator");
    let usages = [(KeyUsage::Encrypt, A::ENCRYPT), (KeyUsage::Decrypt, A::DECRYPT)];
    for (state, expected) in [
        (PreActive, [false, false]),
        (Active, [true, true]),
        (Deactivated, [false, true]),
        (Compromised, [false, true]),
    ] {
        let mut key = secret(&[(A::STATE, state.value()), (A::MODIFIABLE, V::Bool(true))]);
        key.attributes.extend(usages.map(|(_, flag)| (flag, V::Bool(true))));
        let permitted =
            usages.map(|(usage, _)| may_use(&ObjectFlags::of(&key), usage, CKM_AES_CBC, &permit).is_ok());
        assert_eq!(permitted, expected, "{state}");
        let active = Attributes::from([(A::STATE, Active.value())]);
        let changed = [change(&key, &active, USER).is_ok(), copy(&key, &active, USER).is_ok()];
        assert_eq!(changed, [state <= Active; 2], "{state}");
        key.attributes.insert(A::DESTROYABLE, V::Bool(false));
        let revoked = change(&key, &Attributes::from([(A::STATE, Compromised.value())]), USER);
        assert_eq!(revoked.is_ok(), state == Compromised, "{state}");
    }
}

#[test]
fn kmip_attributes_can_only_be_extended() {
    let key = secret(&[(A::KMIP_ATTRIBUTES, V::Bytes(vec![1, 2]))]);
    let set = |bytes: &[u8]| {
        let template = Attributes::from([(A::KMIP_ATTRIBUTES, V::Bytes(bytes.to_vec()))]);
        crate::virtual_slot::template::change(&key, &template, USER).is_ok()
    };
    assert_eq!([set(&[1, 2, 3]), set(&[1, 3]), set(&[])], [true, false, false]);
}

#[test]
fn kmip_attributes_are_replaced_only_by_who_knows_them() {
    use keyraft_kmip::{Tag, ttlv};
    let stored = |tag: Tag, date| V::Bytes(ttlv::encode(&[tag.date(date)]).to_vec());
    let [old, later] = [10, 20].map(|date| stored(Tag::DEACTIVATION_DATE, date));
    let key = secret(&[(A::KMIP_ATTRIBUTES, old.clone()), (A::DESTROYABLE, V::Bool(true))]);
    let replace = |previous: &V, next: &V, now| {
        let change = [(A::KMIP_PREVIOUS, previous.clone()), (A::KMIP_ATTRIBUTES, next.clone())].into();
        crate::virtual_slot::kmip_change::apply(&key, &change, USER, now).is_ok()
    };
    assert!(replace(&old, &later, 9));
    assert!(!replace(&old, &later, 10), "the key is deactivated");
    assert!(!replace(&later, &later, 9));
    assert!(!replace(&old, &stored(Tag::INITIAL_DATE, 1), 9), "it would look registered");
    for tag in [Tag::INITIAL_DATE, Tag::COMPROMISE_DATE, Tag::COMPROMISE_OCCURRENCE_DATE] {
        let key = secret(&[(A::KMIP_ATTRIBUTES, stored(tag, 1))]);
        let set = |date| {
            let change = [(A::KMIP_PREVIOUS, stored(tag, 1)), (A::KMIP_ATTRIBUTES, stored(tag, date))].into();
            crate::virtual_slot::kmip_change::apply(&key, &change, USER, 9).is_ok()
        };
        assert_eq!([1, 2].map(set), [true, false], "{tag}");
    }
}

#[test]
fn restricted_key_is_wrapped_only_by_a_key_that_was_trusted_without_a_way_back() {
    use crate::virtual_slot::template;
    let set = |flags: &[A]| Vec::from_iter(flags.iter().map(|flag| (*flag, V::Bool(true))));
    let mut whole = secret(&set(&[A::SENSITIVE, A::EXTRACTABLE, A::FIXED_PERMISSIONS]));
    let encrypting = whole.clone();
    whole.attributes.extend(set(ObjectClass::SecretKey.usages()));
    let mut listed = whole.clone();
    listed.attributes.insert(A::ALLOWED_MECHANISMS, V::Bytes(CKM_AES_CBC.to_le_bytes().into()));
    let permitted =
        |by: &AttributeRecord| [&whole, &encrypting, &listed].map(|key| usages::check_wrap(by, key).is_ok());

    assert_eq!(permitted(&secret(&set(&[A::TRUSTED]))), [true; 3]);
    let unwrapping = secret(&set(&[A::TRUSTED, A::UNWRAP, A::MODIFIABLE]));
    let cleared = [(A::UNWRAP, V::Bool(false))].into();
    let narrowed = [template::copy, template::change].map(|way| way(&unwrapping, &cleared, USER).unwrap());
    for by in [secret(&[]), secret(&set(&[A::TRUSTED, A::DECRYPT])), unwrapping].iter().chain(&narrowed) {
        assert_eq!(permitted(by), [true, false, false], "{by:?}");
    }
}
