//! Changes that replace CKA_KEYRAFT_KMIP_ATTRIBUTES instead of extending it. They name its previous value, so that none
//! overwrites another.

use super::template;
use cryptoki_sys::CKR_ATTRIBUTE_READ_ONLY;
use keyraft_core::domain::{AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyState};
use keyraft_policy::key_dates::{Dates, is_created_by_kmip};
use keyraft_protocol::{ApiError, ApiResult, Role};

/// Like [`template::change`], for a token object. No change turns its life cycle back.
///
/// # Errors
/// An error in the template, or ATTRIBUTE_READ_ONLY if another change came first.
pub fn apply(
    old: &AttributeRecord,
    change: &Attributes,
    role: Option<Role>,
    now: i64,
) -> ApiResult<AttributeRecord> {
    let refuse = |why| Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, why));
    let stored = old.bytes(A::KMIP_ATTRIBUTES);
    let new = match (change.get(&A::KMIP_PREVIOUS), change.get(&A::KMIP_ATTRIBUTES)) {
        (Some(V::Bytes(previous)), Some(next @ V::Bytes(bytes))) => {
            // No key can be made to look registered, or an operator could release it.
            if previous != stored || is_created_by_kmip(bytes) != is_created_by_kmip(stored) {
                return refuse("the change is not based on the object's current attributes");
            }
            if !Dates::keeps_history(stored, bytes) || !keyraft_kmip::keeps_wrapping(stored, bytes) {
                return refuse("the Initial Date, Key Wrapping Data and dates of a compromise are fixed");
            }
            let (mut replaced, mut change) = (old.clone(), change.clone());
            replaced.attributes.insert(A::KMIP_ATTRIBUTES, next.clone());
            change.remove(&A::KMIP_PREVIOUS);
            template::change(&replaced, &change, role)?
        }
        _ => template::change(old, change, role)?,
    };
    let dates = |record: &AttributeRecord| Dates::of(record.bytes(A::KMIP_ATTRIBUTES));
    let state = |record: &AttributeRecord| dates(record).state(KeyState::of(&record.attributes), now);
    if state(&new) < state(old) || !dates(&new).can_follow(&dates(old), old.flag(A::DESTROYABLE), now) {
        return refuse("the date has passed, or it would end the use of a key that may not be destroyed");
    }
    Ok(new)
}
