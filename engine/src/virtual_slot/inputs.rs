//! Checks an application's mechanism, and the lengths of its inputs, before a token sees them. The key was checked
//! by [`keyraft_policy::key_uses`].

use cryptoki_sys::{
    CKF_DERIVE, CKF_UNWRAP, CKF_WRAP, CKM_RSA_AES_KEY_WRAP, CKR_KEY_HANDLE_INVALID, CKR_KEY_SIZE_RANGE,
};
use keyraft_core::domain::input_lengths::{self, LengthError};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, SupportedMechanism, TokenCapabilities, UseKind};
use keyraft_protocol::{ApiError, ApiResult};

/// Checks the mechanism for a function (CKF_), and then the lengths for the type of the key.
fn check(
    key: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    function: u64,
    lengths: impl FnOnce(KeyAlgorithm) -> Result<(), LengthError>,
) -> ApiResult<()> {
    SupportedMechanism::check(mechanism, function).map_err(|error| ApiError::pkcs11(error.code(), error))?;
    lengths(key_type(key)?).map_err(|error| ApiError::pkcs11(error.code, error))
}

fn key_type(key: Option<KeyAlgorithm>) -> ApiResult<KeyAlgorithm> {
    key.ok_or_else(|| ApiError::pkcs11(CKR_KEY_HANDLE_INVALID, "the object is not a key"))
}

/// C_Sign, C_Encrypt and the similar functions.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_use(
    key: Option<KeyAlgorithm>,
    kind: &UseKind,
    mechanism: &Mechanism,
    data: &[u8],
) -> ApiResult<()> {
    check(key, mechanism, kind.function(), |key| input_lengths::check_use(key, kind, mechanism, data.len()))
}

/// C_WrapKey by a token with these capabilities.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_wrap(
    wrapping: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    key: Option<KeyAlgorithm>,
    token: &TokenCapabilities,
) -> ApiResult<()> {
    let key = key_type(key)?;
    check(wrapping, mechanism, CKF_WRAP, |wrapping| input_lengths::check_wrap(wrapping, mechanism, key))?;
    let is_odd = key.representative() == KeyAlgorithm::ODD_SECRET;
    if (mechanism.is_rfc5649() || mechanism.number == CKM_RSA_AES_KEY_WRAP) && is_odd && !token.exact_lengths
    {
        let text = format!(
            "this token would append zeros to a key of type {key}, and unwrap another key: wrap it with RSA-OAEP"
        );
        return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text).token_limit());
    }
    Ok(())
}

/// C_UnwrapKey.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_unwrap(key: Option<KeyAlgorithm>, mechanism: &Mechanism, wrapped: &[u8]) -> ApiResult<()> {
    check(key, mechanism, CKF_UNWRAP, |key| input_lengths::check_unwrap(key, mechanism, wrapped.len()))
}

/// C_DeriveKey, with the CKA_VALUE_LEN of its template.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_derive(
    base: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    value_len: Option<u64>,
) -> ApiResult<()> {
    check(base, mechanism, CKF_DERIVE, |base| input_lengths::check_derive(base, mechanism, value_len))
}
