//! The owner of a registered key: the only client that gets its value, in clear or wrapped.
//!
//! It is identified by the key of its first certificate, because a name can be given to another client. A caller without
//! a certificate owns nothing, not even an operator. An operator can release a key, which gives its value to a client.
//! That is safe only for keys whose values came from outside, so no other key may ever look registered.

use crate::key_dates::is_created_by_kmip;
use cryptoki_sys::{CKR_ACTION_PROHIBITED, CKR_ATTRIBUTE_READ_ONLY, CKR_KEY_FUNCTION_NOT_PERMITTED};
use keyraft_core::domain::{
    ApplicationName, AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Fingerprint,
    HmacHash, KeyAlgorithm, ObjectClass, ObjectId, Principal,
};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};

/// The value of CKA_KEYRAFT_OWNER.
pub fn value(client: &ApplicationName, certificate: Fingerprint) -> V {
    V::Bytes(format!("{} {certificate}", Principal::of_application(client)).into_bytes())
}

/// True if the template of an imported key names its caller as the owner.
pub fn is_requested(template: &Attributes) -> bool {
    matches!(template.get(&A::OWNER), Some(V::Bytes(name)) if name.is_empty())
}

/// The new owner, if this change of attributes is a `key release`.
pub fn released_to(change: &Attributes) -> Option<ApplicationName> {
    match change.get(&A::OWNER) {
        Some(V::Bytes(name)) if change.len() == 1 => std::str::from_utf8(name).ok()?.parse().ok(),
        _ => None,
    }
}

/// Refuses a caller with this certificate if the key has another owner.
///
/// # Errors
/// The CKR_ constant `code`.
pub fn check_caller(key: &AttributeRecord, certificate: Option<Fingerprint>, code: u64) -> ApiResult<()> {
    if !key.attributes.contains_key(&A::OWNER) {
        return Ok(());
    }
    let owner = String::from_utf8_lossy(key.bytes(A::OWNER));
    let (name, owner_certificate) = owner.split_once(' ').unwrap_or_default();
    if certificate.is_some_and(|certificate| certificate.to_string() == owner_certificate) {
        return Ok(());
    }
    let text = format!(
        "the key belongs to {name}. A client that was added later under that name is another one. An operator can \
         change the owner with 'keyraft key release KEY --to CLIENT'"
    );
    Err(ApiError::pkcs11(code, text))
}

/// Only the owner may restrict how its key is fetched, because that cannot be undone.
///
/// # Errors
/// ACTION_PROHIBITED.
pub fn check_change(
    key: &AttributeRecord,
    change: &Attributes,
    certificate: Option<Fingerprint>,
) -> ApiResult<()> {
    let restricts = [A::SENSITIVE, A::EXTRACTABLE, A::WRAP_WITH_TRUSTED]
        .iter()
        .any(|flag| change.get(flag).is_some_and(|value| key.attributes.get(flag) != Some(value)));
    if restricts { check_caller(key, certificate, CKR_ACTION_PROHIBITED) } else { Ok(()) }
}

/// Only the owner derives from a secret key, because the result can stand for the key: HMAC uses the digest of a long one.
///
/// # Errors
/// KEY_FUNCTION_NOT_PERMITTED.
pub fn check_derive(base: &AttributeRecord, certificate: Option<Fingerprint>) -> ApiResult<()> {
    if base.class != ObjectClass::SecretKey {
        return Ok(());
    }
    check_caller(base, certificate, CKR_KEY_FUNCTION_NOT_PERMITTED)
}

/// True if a token hashes this sensitive secret for its owner. A hash can be a derived key, so the owner must be able to
/// wrap the secret with a key of its own choice anyway. The hash of a long secret would be an HMAC key in clear.
pub fn has_token_digest(algorithm: Option<KeyAlgorithm>, key: &Attributes) -> bool {
    let is_set = |flag| key.get(&flag) == Some(&V::Bool(true));
    algorithm.is_some_and(|kind| !kind.is_pair() && !kind.equals_its_digest(HmacHash::Sha256))
        && key.contains_key(&A::OWNER)
        && [A::SENSITIVE, A::EXTRACTABLE, A::WRAP_WITH_TRUSTED].map(is_set) == [true, true, false]
}

/// Refuses an unwrapped, derived or encapsulated key that pretends to be registered. Its value was never outside of the
/// tokens, so no operator may release it. A key with an owner is exempt, because a release only changes that owner.
///
/// # Errors
/// ATTRIBUTE_READ_ONLY.
pub fn check_not_registered(attributes: &Attributes) -> ApiResult<()> {
    match attributes.get(&A::KMIP_ATTRIBUTES) {
        Some(V::Bytes(stored)) if is_created_by_kmip(stored) && !attributes.contains_key(&A::OWNER) => {
            let text = format!("{} of this key cannot begin with an Initial Date", A::KMIP_ATTRIBUTES);
            Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text))
        }
        _ => Ok(()),
    }
}

/// True if a release would have to read the value of a key with these attributes.
pub fn is_read_by_release(key: &Attributes) -> bool {
    matches!(key.get(&A::KMIP_ATTRIBUTES), Some(V::Bytes(stored)) if is_created_by_kmip(stored))
        && !key.contains_key(&A::OWNER)
        && !was_generated(key)
}

fn was_generated(key: &Attributes) -> bool {
    [A::LOCAL, A::NEVER_EXTRACTABLE, A::ALWAYS_SENSITIVE]
        .iter()
        .any(|origin| key.get(origin) == Some(&V::Bool(true)))
}

/// The record of a key that an operator has released to `owner`. A key without an owner gets KMIP's defaults, because
/// nothing shows whether its request had asked for more protection. The others keep theirs.
///
/// # Errors
/// The key was not registered, or its owner has made it unextractable.
pub fn release(object: ObjectId, key: &AttributeRecord, owner: V) -> ApiResult<AttributeRecord> {
    let refuse =
        |why| Err(ApiError::new(FailureKind::Refused, format!("object {object} cannot be released: {why}")));
    let mut released = key.clone();
    if released.attributes.insert(A::OWNER, owner).is_some() {
        if !key.flag(A::EXTRACTABLE) {
            return refuse("its owner has set Extractable = false");
        }
        return Ok(released);
    }
    if was_generated(&key.attributes) {
        return refuse("it was generated in a token, and only keys from KMIP's Register are released");
    }
    if !key.class.is_resident() || !is_created_by_kmip(key.bytes(A::KMIP_ATTRIBUTES)) {
        return refuse("it is no secret or private key from KMIP's Register");
    }
    released.attributes.extend([(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))]);
    Ok(released)
}
