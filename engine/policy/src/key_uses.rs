//! What the attributes of an object permit. Tokens enforce them inconsistently or not at all, so they are enforced here,
//! before a token is asked, and a call gets the same answer at every member.
//!
//! Each rule takes a [`Permit`], so it can only be asked for a caller whose grant and login were checked. A usage that the
//! key does not have, and a mechanism that keyraft does not know, are refused. The rules for wrapping assume that the caller
//! holds the wrapping key's counterpart, and ask what it could learn with it.

use crate::{ObjectFlags, Permit, key_owner, usages};
use cryptoki_sys::{
    CKM_RSA_AES_KEY_WRAP, CKR_ACTION_PROHIBITED, CKR_ATTRIBUTE_READ_ONLY, CKR_KEY_FUNCTION_NOT_PERMITTED,
    CKR_KEY_HANDLE_INVALID, CKR_KEY_NOT_WRAPPABLE, CKR_KEY_TYPE_INCONSISTENT, CKR_KEY_UNEXTRACTABLE,
    CKR_MECHANISM_INVALID, CKR_UNWRAPPING_KEY_HANDLE_INVALID, CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT,
    CKR_USER_NOT_LOGGED_IN, CKR_WRAPPING_KEY_HANDLE_INVALID, CKR_WRAPPING_KEY_TYPE_INCONSISTENT,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Mechanism, MechanismError,
    ObjectClass, ScopeOperation, SupportedMechanism, UseKind,
};
use keyraft_protocol::{ApiError, ApiResult, Role};

/// The operation that a key is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUsage {
    Sign,
    Verify,
    Encrypt,
    Decrypt,
    SignRecover,
    VerifyRecover,
    Wrap,
    Unwrap,
    Derive,
    Encapsulate,
    Decapsulate,
}

impl From<&UseKind> for KeyUsage {
    fn from(kind: &UseKind) -> Self {
        match kind {
            UseKind::Sign => Self::Sign,
            UseKind::Verify(_) => Self::Verify,
            UseKind::Encrypt => Self::Encrypt,
            UseKind::Decrypt => Self::Decrypt,
            UseKind::SignRecover => Self::SignRecover,
            UseKind::VerifyRecover => Self::VerifyRecover,
        }
    }
}

impl KeyUsage {
    /// The attribute that permits it.
    pub fn flag(self) -> A {
        match self {
            Self::Sign => A::SIGN,
            Self::Verify => A::VERIFY,
            Self::Encrypt => A::ENCRYPT,
            Self::Decrypt => A::DECRYPT,
            Self::SignRecover => A::SIGN_RECOVER,
            Self::VerifyRecover => A::VERIFY_RECOVER,
            Self::Wrap => A::WRAP,
            Self::Unwrap => A::UNWRAP,
            Self::Derive => A::DERIVE,
            Self::Encapsulate => A::ENCAPSULATE,
            Self::Decapsulate => A::DECAPSULATE,
        }
    }

    /// The CKR_ constant for a handle that does not refer to a suitable key.
    pub fn bad_handle(self) -> u64 {
        match self {
            Self::Wrap => CKR_WRAPPING_KEY_HANDLE_INVALID,
            Self::Unwrap => CKR_UNWRAPPING_KEY_HANDLE_INVALID,
            _ => CKR_KEY_HANDLE_INVALID,
        }
    }

    /// The error for a handle that does not refer to an object.
    pub fn unknown(self) -> ApiError {
        ApiError::pkcs11(self.bad_handle(), "there is no such key")
    }
}

/// Only the logged-in user can see a private object, and nobody one outside of its scope.
///
/// # Errors
/// USER_NOT_LOGGED_IN, OBJECT_HANDLE_INVALID.
pub fn may_see(traits: &ObjectFlags, permit: &Permit<'_>) -> ApiResult<()> {
    permit.check_shown(traits)?;
    may_see_private(traits.flags.is_set(A::PRIVATE), permit)
}

/// The same for an object that does not exist yet.
///
/// # Errors
/// USER_NOT_LOGGED_IN.
pub fn may_see_private(private: bool, permit: &Permit<'_>) -> ApiResult<()> {
    if !private || permit.sees_private() {
        return Ok(());
    }
    Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, "a private object needs the user to be logged in"))
}

/// Checks whether a key may be used for an operation. CKA_START_DATE and CKA_END_DATE are not enforced
/// (PKCS#11 v3.1, 4.8), but KMIP's dates are.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn may_use(traits: &ObjectFlags, usage: KeyUsage, mechanism: u64, permit: &Permit<'_>) -> ApiResult<()> {
    let Some(algorithm) = traits.algorithm.filter(|_| permit.shows(traits)) else {
        return Err(usage.unknown());
    };
    may_see_private(traits.flags.is_set(A::PRIVATE), permit)?;
    let Some(supported) = SupportedMechanism::find(mechanism) else {
        return Err(ApiError::pkcs11(CKR_MECHANISM_INVALID, MechanismError::NotSupported(mechanism)));
    };
    if !supported.takes(algorithm.key_type()) {
        let text = format!("{} does not take a key of type {algorithm}", supported.name);
        let code = match usage {
            KeyUsage::Wrap => CKR_WRAPPING_KEY_TYPE_INCONSISTENT,
            KeyUsage::Unwrap => CKR_UNWRAPPING_KEY_TYPE_INCONSISTENT,
            _ => CKR_KEY_TYPE_INCONSISTENT,
        };
        return Err(ApiError::pkcs11(code, text));
    }
    permit.check_use(traits, usage, supported)?;
    if !traits.flags.is_set(usage.flag()) {
        let text = format!("the key does not have {}", usage.flag());
        return Err(ApiError { lacks_usage: true, ..ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, text) });
    }
    let dates = traits.dates.as_deref().copied().unwrap_or_default();
    dates
        .check_use(traits.state, usage.flag(), permit.now())
        .map_err(|why| ApiError::pkcs11(CKR_KEY_FUNCTION_NOT_PERMITTED, why))?;
    if !traits.allowed.is_empty() && !traits.allowed.contains(&Mechanism::standard_number(mechanism)) {
        return Err(ApiError::pkcs11(
            CKR_MECHANISM_INVALID,
            "CKA_ALLOWED_MECHANISMS does not contain the mechanism",
        ));
    }
    Ok(())
}

/// Checks whether one key may wrap another.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn may_wrap(
    wrapping: &AttributeRecord,
    key: &AttributeRecord,
    mechanism: u64,
    permit: &Permit<'_>,
) -> ApiResult<()> {
    may_use(&ObjectFlags::of(wrapping), KeyUsage::Wrap, mechanism, permit)?;
    check_no_padding_oracle(wrapping, mechanism)?;
    let traits = ObjectFlags::of(key);
    if !permit.shows(&traits) {
        return Err(KeyUsage::Sign.unknown());
    }
    may_see(&traits, permit)?;
    if !matches!(key.class, ObjectClass::PrivateKey | ObjectClass::SecretKey) {
        return Err(ApiError::pkcs11(CKR_KEY_NOT_WRAPPABLE, "only secret and private keys are wrapped"));
    }
    permit.require(&traits, ScopeOperation::Extract, CKR_KEY_NOT_WRAPPABLE)?;
    key_owner::check_caller(key, permit.certificate(), CKR_KEY_NOT_WRAPPABLE)?;
    if !key.flag(A::EXTRACTABLE) {
        return Err(ApiError::pkcs11(CKR_KEY_UNEXTRACTABLE, "the key is not extractable"));
    }
    usages::check_wrap(wrapping, key)?;
    if key.flag(A::WRAP_WITH_TRUSTED) && !wrapping.flag(A::TRUSTED) {
        return Err(ApiError::pkcs11(CKR_KEY_NOT_WRAPPABLE, "only a trusted key may wrap this one"));
    }
    // Users of the private key could unwrap the temporary AES key by OAEP, and with that key escape the private key's
    // CKA_UNWRAP_TEMPLATE. That also holds for an imported public key: its private key may be in any group.
    let may_escape = mechanism == CKM_RSA_AES_KEY_WRAP && key.flag(A::WRAP_WITH_TRUSTED);
    if may_escape && wrapping.bytes(A::ALLOWED_MECHANISMS).is_empty() {
        let text = "a trusted key wraps this key by CKM_RSA_AES_KEY_WRAP only if its \
                    CKA_ALLOWED_MECHANISMS names that mechanism. Allow its private key no other one";
        return Err(ApiError::pkcs11(CKR_KEY_NOT_WRAPPABLE, text));
    }
    if let Some(V::Template(required)) = wrapping.attributes.get(&A::WRAP_TEMPLATE) {
        let class = V::Number(key.class.number());
        let actual = |a: &A| if *a == A::CLASS { Some(&class) } else { key.attributes.get(a) };
        if let Some((attribute, _)) = required.iter().find(|(a, v)| actual(a) != Some(v)) {
            let text =
                format!("{attribute} does not have the value that the wrapping key's template requires");
            return Err(ApiError::pkcs11(CKR_KEY_NOT_WRAPPABLE, text));
        }
    }
    Ok(())
}

/// Checks whether a key may unwrap with a mechanism.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn may_unwrap(unwrapping: &AttributeRecord, mechanism: u64, permit: &Permit<'_>) -> ApiResult<()> {
    may_use(&ObjectFlags::of(unwrapping), KeyUsage::Unwrap, mechanism, permit)?;
    check_no_padding_oracle(unwrapping, mechanism)
}

/// Refuses a mechanism that can unwrap a part of a wrapped key, if the users of this key must not read what
/// it has wrapped: a key with CKA_TRUSTED or CKA_UNWRAP_TEMPLATE. Such a mechanism reveals whether the
/// padding of any given bytes is valid, and with enough attempts this reveals their plaintext, even if they
/// were wrapped with another mechanism (a padding oracle). The key cannot wrap with this mechanism either,
/// because it could not unwrap the result.
fn check_no_padding_oracle(key: &AttributeRecord, mechanism: u64) -> ApiResult<()> {
    let Some(supported) =
        SupportedMechanism::find(mechanism).filter(|supported| supported.unwraps_partially())
    else {
        return Ok(());
    };
    if !key.has_requirements(A::UNWRAP_TEMPLATE) && !key.flag(A::TRUSTED) {
        return Ok(());
    }
    let text = format!(
        "a key with CKA_TRUSTED or CKA_UNWRAP_TEMPLATE does not wrap or unwrap by {}, which would \
         reveal what it has wrapped: use a mechanism that authenticates keys, such as CKM_AES_KEY_WRAP",
        supported.name
    );
    Err(ApiError::pkcs11(CKR_MECHANISM_INVALID, text))
}

/// Checks whether an object may be changed, copied or deleted, according to CKA_MODIFIABLE, CKA_COPYABLE or
/// CKA_DESTROYABLE.
///
/// # Errors
/// USER_NOT_LOGGED_IN, ACTION_PROHIBITED.
pub fn may_touch(traits: &ObjectFlags, permission: A, permit: &Permit<'_>) -> ApiResult<()> {
    permit.check_touch(traits, permission)?;
    may_see_private(traits.flags.is_set(A::PRIVATE), permit)?;
    if traits.flags.is_set(permission) {
        return Ok(());
    }
    Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, format!("the object has {permission} = false")))
}

/// Checks whether a token object may get these attributes. A caller that may destroy a key may also revoke it,
/// regardless of CKA_MODIFIABLE.
///
/// # Errors
/// USER_NOT_LOGGED_IN, ACTION_PROHIBITED.
pub fn may_change(old: &AttributeRecord, change: &Attributes, permit: &Permit<'_>) -> ApiResult<()> {
    let is_revocation = change.keys().eq([&A::STATE]) && old.flag(A::DESTROYABLE);
    may_touch(&ObjectFlags::of(old), if is_revocation { A::DESTROYABLE } else { A::MODIFIABLE }, permit)?;
    key_owner::check_change(old, change, permit.certificate())
}

/// Only the security officer may set CKA_TRUSTED=true for a new object.
///
/// # Errors
/// ATTRIBUTE_READ_ONLY.
pub fn check_trusted(template: &Attributes, permit: &Permit<'_>) -> ApiResult<()> {
    if template.get(&A::TRUSTED) == Some(&V::Bool(true)) && permit.role() != Some(Role::SecurityOfficer) {
        return Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, "only the security officer sets CKA_TRUSTED"));
    }
    Ok(())
}
