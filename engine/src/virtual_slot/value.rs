//! Whether any member's token can use a new key.

use cryptoki_sys::{
    CKM_RSA_PKCS, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS, CKM_RSA_X_509, CKR_CURVE_NOT_SUPPORTED,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, KeyAlgorithm, MechanismInfo, ObjectClass, TokenCapabilities,
};
use keyraft_custody::key_value::invalid;
use keyraft_protocol::{ApiError, ApiResult};

/// Refuses a public key of a size or on a curve that no member's token supports.
///
/// # Errors
/// ATTRIBUTE_VALUE_INVALID or CURVE_NOT_SUPPORTED.
pub fn check_usable<'a>(
    record: &AttributeRecord,
    mut members: impl Iterator<Item = &'a TokenCapabilities>,
) -> ApiResult<()> {
    const RSA: [u64; 4] = [CKM_RSA_PKCS, CKM_RSA_X_509, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS];
    if let Some(key) = record.algorithm.filter(|key| key.is_optional_curve())
        && !members.any(|token| token.supports(key, true).is_ok())
    {
        let text =
            format!("no member's token has keys of type {key}: add a member with {}", key.known_tokens());
        return Err(ApiError::pkcs11(CKR_CURVE_NOT_SUPPORTED, text));
    }
    let (ObjectClass::PublicKey, Some(KeyAlgorithm::Rsa { bits })) = (record.class, record.algorithm) else {
        return Ok(());
    };
    let supports = |info: &MechanismInfo| {
        RSA.contains(&info.number) && (info.min_key..=info.max_key).contains(&u64::from(bits))
    };
    if members.any(|token| token.mechanisms.iter().any(supports)) {
        return Ok(());
    }
    Err(invalid(A::MODULUS, &format!("no member's token uses RSA keys of {bits} bits")))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use cryptoki_sys::CKR_ATTRIBUTE_VALUE_INVALID;
    use keyraft_protocol::FailureKind;

    pub(crate) fn code<T>(result: ApiResult<T>) -> u64 {
        match result.map(|_| ()).expect_err("refused").kind {
            FailureKind::Pkcs11 { code } => code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn rsa_public_key_needs_a_token_for_its_size() {
        let (algorithm, attributes) = (KeyAlgorithm::Rsa { bits: 512 }, [].into());
        let record =
            AttributeRecord { class: ObjectClass::PublicKey, algorithm: Some(algorithm), attributes };
        let mechanism = |number, min_key, max_key| MechanismInfo { number, min_key, max_key, flags: 0 };
        let check = |members: &[&[MechanismInfo]]| {
            let tokens: Vec<_> =
                members.iter().map(|listed| super::super::mechanisms::tests::token(listed, false)).collect();
            check_usable(&record, tokens.iter())
        };
        let (large, other, small) =
            ([mechanism(1, 1024, 4096)], [mechanism(2, 0, 9999)], [mechanism(1, 512, 4096)]);
        assert_eq!(code(check(&[])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(code(check(&[&large, &other])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(check(&[&large, &small]), Ok(()));
    }
}
