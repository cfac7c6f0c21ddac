//! The checks of a mechanism and a key that are possible before a request is sent. Members check both again.

use crate::mechanism;
use crate::object::Object;
use crate::rv::{Result, Rv};
use crate::slot::{GroupInfo, Slot};
use cryptoki_sys::{CKR_KEY_FUNCTION_NOT_PERMITTED, CKR_KEY_TYPE_INCONSISTENT, CKR_MECHANISM_INVALID};
use keyraft_client::domain::{AttributeRecord, AttributeType as A, AttributeValue, Mechanism, ObjectClass};
use std::sync::Arc;

/// Checks that the slot offers a mechanism with this CKF_ flag, and returns the information that says so.
/// Members of an older release may be unable to decode a request with any other mechanism.
pub(crate) fn offered_mechanism(slot: &Slot, mechanism: &Mechanism, flag: u64) -> Result<Arc<GroupInfo>> {
    let is_offered = |group_info: &GroupInfo| {
        group_info.mechanism(mechanism.number).is_some_and(|info| info.flags & flag != 0)
    };
    let mut group_info = slot.group_info()?;
    if !is_offered(&group_info) {
        // The group may support the mechanism by now, because its members can change.
        group_info = slot.refresh_group_info()?;
    }
    if is_offered(&group_info) { Ok(group_info) } else { Err(Rv(CKR_MECHANISM_INVALID)) }
}

/// Checks that a key is a secret key or of this class, has this usage, and fits the mechanism. Returns its
/// record. A cached record is enough to accept a key, but not to refuse it.
pub(crate) fn usable_key(
    slot: &Slot,
    key: &Object,
    class: ObjectClass,
    usage: A,
    mechanism: &Mechanism,
) -> Result<Arc<AttributeRecord>> {
    let cached = match key {
        Object::Replicated(id) => slot.attribute_cache.get(*id),
        Object::Session(_) => None,
    };
    if let Some(record) = cached.filter(|record| check_key(record, class, usage, mechanism).is_ok()) {
        return Ok(record);
    }
    let record = slot.record(key).map_err(Rv::as_key_handle_error)?;
    check_key(&record, class, usage, mechanism)?;
    Ok(record)
}

fn check_key(record: &AttributeRecord, class: ObjectClass, usage: A, mechanism: &Mechanism) -> Result<()> {
    if record.class != ObjectClass::SecretKey && record.class != class {
        return Err(Rv(CKR_KEY_TYPE_INCONSISTENT));
    }
    let expected = mechanism::key_type(mechanism.number);
    let actual = record.attributes.get(&A::KEY_TYPE);
    if let (Some(expected), Some(AttributeValue::Number(actual))) = (expected, actual)
        && expected != *actual
    {
        return Err(Rv(CKR_KEY_TYPE_INCONSISTENT));
    }
    if !record.flag(usage) {
        return Err(Rv(CKR_KEY_FUNCTION_NOT_PERMITTED));
    }
    Ok(())
}
