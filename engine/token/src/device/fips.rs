//! Recognizes a token in FIPS mode, and keeps what is not approved away from it.

use super::template::Template;
use crate::backend::Session;
use crate::error::Fault;
use crate::{Result, TokenError};
use cryptoki_sys::{
    CKA_VALIDATION_AUTHORITY_TYPE, CKO_VALIDATION, CKR_ATTRIBUTE_TYPE_INVALID, CKR_ATTRIBUTE_VALUE_INVALID,
    CKR_TEMPLATE_INCONSISTENT, CKV_AUTHORITY_TYPE_NIST_CMVP,
};
use keyraft_core::domain::{AttributeType as A, Mechanism, SupportedMechanism, TokenCapabilities, fips};

/// True if the token shows a validation by NIST's CMVP. This object of PKCS#11 v3.2 is the only sign of FIPS mode
/// that does not depend on the vendor.
pub(crate) fn has_fips_validation(session: &Session) -> Result<bool> {
    match session.find(&Template::default().number(A::CLASS, CKO_VALIDATION)) {
        Ok(found) => {
            let authority = |object| session.read_number_if_present(object, A(CKA_VALIDATION_AUTHORITY_TYPE));
            let authorities: Vec<_> = found.into_iter().map(authority).collect::<Result<_, _>>()?;
            Ok(authorities.contains(&Some(CKV_AUTHORITY_TYPE_NIST_CMVP)))
        }
        // Older tokens may reject the class.
        Err(Fault {
            code: CKR_ATTRIBUTE_TYPE_INVALID | CKR_ATTRIBUTE_VALUE_INVALID | CKR_TEMPLATE_INCONSISTENT,
            ..
        }) => Ok(false),
        Err(fault) => Err(fault.into()),
    }
}

/// Checks whether an application's mechanism may be passed to this token for a function (CKF_).
pub(crate) fn check_mechanism(
    profile: &TokenCapabilities,
    mechanism: &Mechanism,
    function: u64,
    data: &[u8],
) -> Result<()> {
    SupportedMechanism::check(mechanism, function)?;
    // A token may be stricter than the table, and omit a mechanism that is approved for legacy use.
    if !profile.fips
        || fips::is_approved_use(mechanism, function, data)
            && profile.lists(Mechanism::standard_number(mechanism.number), function)
    {
        return Ok(());
    }
    Err(TokenError::NotApproved(SupportedMechanism::find(mechanism.number).map_or("it", |row| row.name)))
}
