use super::{code, permit};
use crate::ObjectFlags;
use crate::key_uses::*;
use cryptoki_sys::*;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectClass, Role,
};
use keyraft_protocol::ApiError;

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
fn operation_needs_its_usage_flag_mechanism_and_login() {
    let may = |record: &AttributeRecord, mechanism, role| {
        may_use(&ObjectFlags::of(record), KeyUsage::Encrypt, mechanism, &permit(role))
    };
    let key = secret(&[(A::ENCRYPT, V::Bool(true))]);
    assert_eq!(may(&key, CKM_AES_CBC, USER), Ok(()));
    assert_eq!(code(may(&key, CKM_AES_CBC, None)), CKR_USER_NOT_LOGGED_IN);
    let officer = Some(Role::SecurityOfficer);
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
        may_wrap(wrapping, key, CKM_AES_KEY_WRAP, &permit(USER))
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
        assert_eq!(code(may_unwrap(&key, CKM_AES_CBC_PAD, &permit(USER))), CKR_MECHANISM_INVALID);
        assert_eq!(
            code(may_wrap(&key, &extractable, CKM_AES_CBC_PAD, &permit(USER))),
            CKR_MECHANISM_INVALID,
            "nothing unwraps it"
        );
        assert_eq!(
            (
                may_unwrap(&key, CKM_AES_KEY_WRAP, &permit(USER)),
                may_wrap(&key, &extractable, CKM_AES_KEY_WRAP, &permit(USER))
            ),
            (Ok(()), Ok(()))
        );
    }
    for key in [unwrapping_key(&[]), unwrapping_key(&[template(&[]), (A::TRUSTED, V::Bool(false))])] {
        assert_eq!(
            (
                may_unwrap(&key, CKM_AES_CBC_PAD, &permit(USER)),
                may_wrap(&key, &extractable, CKM_AES_CBC_PAD, &permit(USER))
            ),
            (Ok(()), Ok(()))
        );
    }
    assert_eq!(
        code(may_unwrap(&secret(&[]), CKM_AES_KEY_WRAP, &permit(USER))),
        CKR_KEY_FUNCTION_NOT_PERMITTED
    );
}

#[test]
fn destroy_and_copy_need_their_attribute_and_a_login() {
    let key = ObjectFlags::of(&secret(&[(A::DESTROYABLE, V::Bool(true))]));
    assert_eq!(may_touch(&key, A::DESTROYABLE, &permit(Some(Role::User))), Ok(()));
    assert_eq!(code(may_touch(&key, A::COPYABLE, &permit(Some(Role::User)))), CKR_ACTION_PROHIBITED);
    assert_eq!(code(may_touch(&key, A::DESTROYABLE, &permit(None))), CKR_USER_NOT_LOGGED_IN);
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
        may_wrap(&public, &key, CKM_RSA_AES_KEY_WRAP, &permit(USER)).is_ok()
    };
    assert_eq!([0, 1, 2, 3].map(wraps), [false, false, false, true]);
}

#[test]
fn only_the_security_officer_trusts_a_new_key() {
    let trusted = Attributes::from([(A::TRUSTED, V::Bool(true))]);
    assert_eq!(code(check_trusted(&trusted, &permit(USER))), CKR_ATTRIBUTE_READ_ONLY);
    assert_eq!(check_trusted(&trusted, &permit(Some(Role::SecurityOfficer))), Ok(()));
}
