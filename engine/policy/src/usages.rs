//! Keeps a key that is made from another one from permitting more than its caller could have set on that one.
//!
//! Otherwise every restriction could be lifted by a detour: a copy with another template, a wrap and an unwrap, or a
//! derivation that computes what the key itself may not. Attributes do not show all restrictions: the caller's role, or
//! the protection of the original, may forbid every change. So the functions here get the original with
//! CKA_KEYRAFT_FIXED_PERMISSIONS in that case, and its copies inherit that.

use cryptoki_sys::{
    CKM_AES_CBC_ENCRYPT_DATA, CKM_AES_ECB_ENCRYPT_DATA, CKM_HKDF_DATA, CKM_HKDF_DERIVE,
    CKR_ATTRIBUTE_READ_ONLY, CKR_KEY_FUNCTION_NOT_PERMITTED, CKR_KEY_NOT_WRAPPABLE,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, HmacHash, has_usage, usages_of,
};
use keyraft_protocol::{ApiError, ApiResult};

const WHY_FIXED: &str =
    "it or its original is protected or not modifiable, or this client is only a user of its partition";

/// The record of a key as it is for a caller that may not change it.
pub fn fix_permissions(key: &mut AttributeRecord) {
    if key.class.is_resident() {
        key.attributes.insert(A::FIXED_PERMISSIONS, V::Bool(true));
    }
}

/// A trusted key that has lost a way to undo its wrapping vouches for nothing, because another object may still have it.
pub fn mark_narrowed(original: &AttributeRecord, changed: &mut AttributeRecord) {
    let is_cleared = |usage| original.flag(usage) && !changed.flag(usage);
    if original.flag(A::TRUSTED) && [A::DECRYPT, A::UNWRAP].into_iter().any(is_cleared) {
        fix_permissions(changed);
    }
}

/// Refuses a new value that could permit more, if the key's permissions are fixed.
///
/// # Errors
/// ATTRIBUTE_READ_ONLY.
pub fn check_change(key: &AttributeRecord, attribute: A, value: &V) -> ApiResult<()> {
    let grants = (attribute.is_usage() || attribute == A::TRUSTED) && *value == V::Bool(true)
        || matches!(attribute, A::STATE | A::KMIP_ATTRIBUTES);
    if grants && key.flag(A::FIXED_PERMISSIONS) && key.attributes.get(&attribute) != Some(value) {
        let text = format!("the key cannot get this {attribute}, because {WHY_FIXED}");
        return Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text));
    }
    Ok(())
}

/// Refuses to wrap a key that would lose a restriction when it is unwrapped again. Only the security officer vouches for a key
/// with which that cannot happen. A readable key has nothing to lose, and an owner is entitled to the value.
///
/// # Errors
/// KEY_NOT_WRAPPABLE.
pub fn check_wrap(wrapping: &AttributeRecord, key: &AttributeRecord) -> ApiResult<()> {
    let is_exempt =
        !key.flag(A::FIXED_PERMISSIONS) || is_readable(key) || key.attributes.contains_key(&A::OWNER);
    let Some(key_type) = key.algorithm.map(|kind| kind.key_type()).filter(|_| !is_exempt) else {
        return Ok(());
    };
    // Many groups take CKA_DERIVE from every key.
    let is_withheld =
        |usage: &A| *usage != A::DERIVE && has_usage(key.class, key_type, *usage) && !key.flag(*usage);
    let has_list = |list: &A| !key.bytes(*list).is_empty() || key.has_requirements(*list);
    let lists = [
        A::ALLOWED_MECHANISMS,
        A::WRAP_TEMPLATE,
        A::UNWRAP_TEMPLATE,
        A::DERIVE_TEMPLATE,
        A::DECAPSULATE_TEMPLATE,
    ];
    let restrictions: Vec<A> = usages_of(key.class, key_type)
        .filter(is_withheld)
        .chain(lists.into_iter().filter(has_list))
        .collect();
    let stays = |attribute: &A| {
        let needed =
            key.attributes.get(attribute).filter(|_| lists.contains(attribute)).unwrap_or(&V::Bool(false));
        matches!(wrapping.attributes.get(&A::UNWRAP_TEMPLATE),
            Some(V::Template(required)) if required.get(attribute) == Some(needed))
    };
    let is_safe = wrapping.flag(A::TRUSTED)
        && !wrapping.flag(A::FIXED_PERMISSIONS)
        && !wrapping.flag(A::DECRYPT)
        && (!wrapping.flag(A::UNWRAP)
            || restrictions.iter().chain(&[A::MODIFIABLE, A::EXTRACTABLE]).all(stays));
    let Some(attribute) = restrictions.first().filter(|_| !is_safe) else { return Ok(()) };
    let text = format!(
        "the key is restricted by {attribute}, which unwrapping would lift, and {WHY_FIXED}. Wrap it with a key that \
         got CKA_TRUSTED when it could neither decrypt nor unwrap"
    );
    Err(ApiError::pkcs11(CKR_KEY_NOT_WRAPPABLE, text))
}

/// Checks a derivation, and returns what the new key's template has to contain in addition to the base key's own demands.
///
/// # Errors
/// KEY_FUNCTION_NOT_PERMITTED.
pub fn check_derive(base: &AttributeRecord, mechanism: u64) -> ApiResult<Attributes> {
    let refuse = |text: String| Err(ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text));
    if let (Some(hash), Some(kind)) = (HmacHash::of_derivation(mechanism), base.algorithm)
        && kind.equals_its_digest(hash)
        && !is_readable(base)
    {
        return refuse(format!(
            "the digest of a sensitive key of more than {} bytes would compute that key's HMACs. Use CKM_HKDF_DERIVE, or a \
             hash with a longer block",
            hash.block_bytes()
        ));
    }
    // The derived value is a ciphertext or a MAC. A key that only derives is meant to give those.
    let (computed, others): (A, &[A]) = match mechanism {
        CKM_AES_ECB_ENCRYPT_DATA | CKM_AES_CBC_ENCRYPT_DATA => {
            (A::ENCRYPT, &[A::DECRYPT, A::UNWRAP, A::VERIFY])
        }
        CKM_HKDF_DERIVE | CKM_HKDF_DATA => (A::SIGN, &[A::VERIFY]),
        _ => return Ok(Attributes::new()),
    };
    let is_withheld = !base.flag(computed) && others.iter().any(|usage| base.flag(*usage));
    if !is_withheld || !base.flag(A::FIXED_PERMISSIONS) || is_readable(base) {
        return Ok(Attributes::new());
    }
    if mechanism == CKM_HKDF_DATA {
        let text = format!("the data would be a MAC of a key without {computed}, and {WHY_FIXED}");
        return Err(ApiError { lacks_usage: true, ..ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text) });
    }
    Ok([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))].into())
}

/// True if a key's new record takes a permission away.
pub fn permits_less(old: &AttributeRecord, new: &AttributeRecord) -> bool {
    let is_cleared = |flag: &A| old.flag(*flag) && !new.flag(*flag);
    let is_set = |flag: &A| !old.flag(*flag) && new.flag(*flag);
    old.class.is_resident()
        && (old.class.usages().iter().chain(&[A::EXTRACTABLE, A::COPYABLE]).any(is_cleared)
            || [A::SENSITIVE, A::WRAP_WITH_TRUSTED].iter().any(is_set))
}

fn is_readable(key: &AttributeRecord) -> bool {
    !key.flag(A::SENSITIVE) && key.flag(A::EXTRACTABLE)
}
