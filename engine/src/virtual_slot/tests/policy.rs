use super::*;
use crate::virtual_slot::value::tests::code;
use cryptoki_sys::{
    CKM_AES_CBC, CKM_AES_CBC_PAD, CKM_AES_KEY_WRAP, CKR_ACTION_PROHIBITED, CKR_KEY_FUNCTION_NOT_PERMITTED,
    CKR_KEY_HANDLE_INVALID, CKR_KEY_NOT_WRAPPABLE, CKR_KEY_TYPE_INCONSISTENT, CKR_KEY_UNEXTRACTABLE,
    CKR_MECHANISM_INVALID, CKR_USER_NOT_LOGGED_IN,
};
use keyraft_core::domain::{Attributes, KeyAlgorithm};

const USER: CallerContext = CallerContext {
    share: 0,
    may_change: true,
    role: Some(Role::User),
    delegated: false,
    certificate: None,
    partition: PartitionId::DEFAULT,
    now: 0,
};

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
fn operation_needs_its_usage_flag_mechanism_and_login() {
    let may = |record: &AttributeRecord, mechanism, caller| {
        may_use(&ObjectFlags::of(record), KeyUsage::Encrypt, mechanism, caller)
    };
    let key = secret(&[(A::ENCRYPT, V::Bool(true))]);
    assert_eq!(may(&key, CKM_AES_CBC, USER), Ok(()));
    assert_eq!(code(may(&key, CKM_AES_CBC, CallerContext { role: None, ..USER })), CKR_USER_NOT_LOGGED_IN);
    let officer = CallerContext { role: Some(Role::SecurityOfficer), ..USER };
    assert_eq!(code(may(&key, CKM_AES_CBC, officer)), CKR_USER_NOT_LOGGED_IN);
    assert_eq!(code(may(&key, 0x1041, USER)), CKR_KEY_TYPE_INCONSISTENT);
    assert_eq!(code(may(&key, 0x4033, USER)), CKR_MECHANISM_INVALID);
    assert_eq!(code(may(&secret(&[]), CKM_AES_CBC, USER)), CKR_KEY_FUNCTION_NOT_PERMITTED);
    let list = V::Bytes(0x1087u64.to_le_bytes().to_vec());
    let key = secret(&[(A::ENCRYPT, V::Bool(true)), (A::ALLOWED_MECHANISMS, list)]);
    assert_eq!(code(may(&key, CKM_AES_CBC, USER)), CKR_MECHANISM_INVALID);
    assert_eq!(may(&key, 0x1087, USER), Ok(()));
    // Dates are not enforced.
    let past = V::Bytes(b"20000101".to_vec());
    let key = secret(&[(A::ENCRYPT, V::Bool(true)), (A::END_DATE, past)]);
    assert_eq!(may(&key, CKM_AES_CBC, USER), Ok(()));
    let data = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes: Attributes::new() };
    assert_eq!(code(may(&data, CKM_AES_CBC, USER)), CKR_KEY_HANDLE_INVALID);
}

#[test]
fn only_extractable_keys_are_wrapped() {
    fn may(wrapping: &AttributeRecord, key: &AttributeRecord) -> Result<(), ApiError> {
        may_wrap(wrapping, key, CKM_AES_KEY_WRAP, USER)
    }
    let wrapping = secret(&[]);
    let good = secret(&[(A::EXTRACTABLE, V::Bool(true))]);
    assert_eq!(may(&wrapping, &good), Ok(()));
    assert_eq!(code(may(&wrapping, &secret(&[]))), CKR_KEY_UNEXTRACTABLE);
    let only_by_trusted = secret(&[(A::EXTRACTABLE, V::Bool(true)), (A::WRAP_WITH_TRUSTED, V::Bool(true))]);
    assert_eq!(code(may(&wrapping, &only_by_trusted)), CKR_KEY_NOT_WRAPPABLE);
    let trusted = secret(&[(A::TRUSTED, V::Bool(true))]);
    assert_eq!(may(&trusted, &only_by_trusted), Ok(()));
    let with_wrap_template = |label: &[u8]| {
        let template = [(A::LABEL, V::Bytes(label.to_vec()))].into();
        secret(&[(A::WRAP_TEMPLATE, V::Template(template))])
    };
    let labelled = secret(&[(A::EXTRACTABLE, V::Bool(true)), (A::LABEL, V::Bytes(b"x".to_vec()))]);
    assert_eq!(may(&with_wrap_template(b"x"), &labelled), Ok(()));
    assert_eq!(code(may(&with_wrap_template(b"y"), &labelled)), CKR_KEY_NOT_WRAPPABLE);
}

/// Its padding would reveal what the key has wrapped to a caller with enough attempts.
#[test]
fn trusted_or_template_key_does_not_unwrap_with_cbc_pad() {
    let unwrapping_key = |more: &[(A, V)]| secret(&[&[(A::UNWRAP, V::Bool(true))], more].concat());
    let extractable = secret(&[(A::EXTRACTABLE, V::Bool(true))]);
    let template = |inner: &[(A, V)]| (A::UNWRAP_TEMPLATE, V::Template(inner.iter().cloned().collect()));
    let restricted_keys = [
        unwrapping_key(&[(A::TRUSTED, V::Bool(true))]),
        unwrapping_key(&[template(&[(A::SENSITIVE, V::Bool(true))])]),
    ];
    for key in restricted_keys {
        assert_eq!(code(may_unwrap(&key, CKM_AES_CBC_PAD, USER)), CKR_MECHANISM_INVALID);
        assert_eq!(
            code(may_wrap(&key, &extractable, CKM_AES_CBC_PAD, USER)),
            CKR_MECHANISM_INVALID,
            "nothing unwraps it"
        );
        assert_eq!(
            (may_unwrap(&key, CKM_AES_KEY_WRAP, USER), may_wrap(&key, &extractable, CKM_AES_KEY_WRAP, USER)),
            (Ok(()), Ok(()))
        );
    }
    for key in [unwrapping_key(&[]), unwrapping_key(&[template(&[]), (A::TRUSTED, V::Bool(false))])] {
        assert_eq!(
            (may_unwrap(&key, CKM_AES_CBC_PAD, USER), may_wrap(&key, &extractable, CKM_AES_CBC_PAD, USER)),
            (Ok(()), Ok(()))
        );
    }
    assert_eq!(code(may_unwrap(&secret(&[]), CKM_AES_KEY_WRAP, USER)), CKR_KEY_FUNCTION_NOT_PERMITTED);
}

#[test]
fn destroy_and_copy_need_their_attribute_and_a_login() {
    let key = ObjectFlags::of(&secret(&[(A::DESTROYABLE, V::Bool(true))]));
    assert_eq!(may_touch(&key, A::DESTROYABLE, Some(Role::User)), Ok(()));
    assert_eq!(code(may_touch(&key, A::COPYABLE, Some(Role::User))), CKR_ACTION_PROHIBITED);
    assert_eq!(code(may_touch(&key, A::DESTROYABLE, None)), CKR_USER_NOT_LOGGED_IN);
}

#[test]
fn state_limits_the_uses_and_never_goes_back() {
    use crate::virtual_slot::template::{change, copy};
    use keyraft_core::domain::KeyState::{Active, Compromised, Deactivated, PreActive};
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
            usages.map(|(usage, _)| may_use(&ObjectFlags::of(&key), usage, CKM_AES_CBC, USER).is_ok());
        assert_eq!(permitted, expected, "{state}");
        let active = Attributes::from([(A::STATE, Active.value())]);
        let changed = [change(&key, &active, USER.role).is_ok(), copy(&key, &active, USER.role).is_ok()];
        assert_eq!(changed, [state <= Active; 2], "{state}");
        key.attributes.insert(A::DESTROYABLE, V::Bool(false));
        let revoked = change(&key, &Attributes::from([(A::STATE, Compromised.value())]), USER.role);
        assert_eq!(revoked.is_ok(), state == Compromised, "{state}");
    }
}

#[test]
fn kmip_attributes_can_only_be_extended() {
    let key = secret(&[(A::KMIP_ATTRIBUTES, V::Bytes(vec![1, 2]))]);
    let set = |bytes: &[u8]| {
        let template = Attributes::from([(A::KMIP_ATTRIBUTES, V::Bytes(bytes.to_vec()))]);
        crate::virtual_slot::template::change(&key, &template, USER.role).is_ok()
    };
    assert_eq!([set(&[1, 2, 3]), set(&[1, 3]), set(&[])], [true, false, false]);
}

#[test]
fn kmip_attributes_are_replaced_only_by_who_knows_them() {
    use keyraft_core::domain::{Feature, FeatureLevel};
    use keyraft_kmip::{Tag, ttlv};
    let stored = |tag: Tag, date| V::Bytes(ttlv::encode(&[tag.date(date)]).to_vec());
    let [old, later] = [10, 20].map(|date| stored(Tag::DEACTIVATION_DATE, date));
    let key = secret(&[(A::KMIP_ATTRIBUTES, old.clone()), (A::DESTROYABLE, V::Bool(true))]);
    let replace = |previous: &V, next: &V, level, now| {
        let change = [(A::KMIP_PREVIOUS, previous.clone()), (A::KMIP_ATTRIBUTES, next.clone())].into();
        crate::virtual_slot::kmip_change::apply(
            &key,
            &change,
            USER.role,
            FeatureLevel(level).supports(Feature::KmipAttributes),
            now,
        )
        .is_ok()
    };
    assert!(replace(&old, &later, 6, 9));
    assert!(!replace(&old, &later, 6, 10), "the key is deactivated");
    assert!(!replace(&old, &later, 5, 9) && !replace(&later, &later, 6, 9));
    assert!(!replace(&old, &stored(Tag::INITIAL_DATE, 1), 6, 9), "it would look registered");
    for tag in [Tag::INITIAL_DATE, Tag::COMPROMISE_DATE, Tag::COMPROMISE_OCCURRENCE_DATE] {
        let key = secret(&[(A::KMIP_ATTRIBUTES, stored(tag, 1))]);
        let set = |date| {
            let change = [(A::KMIP_PREVIOUS, stored(tag, 1)), (A::KMIP_ATTRIBUTES, stored(tag, date))].into();
            crate::virtual_slot::kmip_change::apply(&key, &change, USER.role, true, 9).is_ok()
        };
        assert_eq!([1, 2].map(set), [true, false], "{tag}");
    }
}

#[test]
fn trusted_public_key_has_to_name_rsa_aes_key_wrap() {
    let (trusted, local) = ((A::TRUSTED, V::Bool(true)), (A::LOCAL, V::Bool(true)));
    let named = (A::ALLOWED_MECHANISMS, V::Bytes(CKM_RSA_AES_KEY_WRAP.to_le_bytes().into()));
    let attributes = [trusted, local, named];
    let key = secret(&[(A::EXTRACTABLE, V::Bool(true)), (A::WRAP_WITH_TRUSTED, V::Bool(true))]);
    let wraps = |count: usize| {
        let mut public = secret(&attributes[..count]);
        (public.class, public.algorithm) = (ObjectClass::PublicKey, Some(KeyAlgorithm::Rsa { bits: 2048 }));
        may_wrap(&public, &key, CKM_RSA_AES_KEY_WRAP, USER).is_ok()
    };
    assert_eq!([0, 1, 2, 3].map(wraps), [false, false, false, true]);
}

#[test]
fn restricted_key_is_wrapped_only_by_a_key_that_was_trusted_without_a_way_back() {
    use crate::virtual_slot::{template, usages};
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
    let narrowed =
        [template::copy, template::change].map(|way| way(&unwrapping, &cleared, USER.role).unwrap());
    for by in [secret(&[]), secret(&set(&[A::TRUSTED, A::DECRYPT])), unwrapping].iter().chain(&narrowed) {
        assert_eq!(permitted(by), [true, false, false], "{by:?}");
    }
}
