//! The checks of a mechanism and a key that are possible before a request is sent. Members check both again.

use crate::rv::{Result, Rv, debug_log};
use crate::slot::object::Object;
use crate::slot::{GroupInfo, Slot};
use cryptoki_sys::{
    CK_RV, CKF_MESSAGE_DECRYPT, CKF_MESSAGE_ENCRYPT, CKF_MESSAGE_SIGN, CKF_MESSAGE_VERIFY, CKF_SIGN,
    CKF_VERIFY, CKR_KEY_FUNCTION_NOT_PERMITTED, CKR_KEY_TYPE_INCONSISTENT, CKR_MECHANISM_INVALID,
};
use keyraft_client::domain::{
    AttributeRecord, AttributeType as A, AttributeValue, Mechanism, ObjectClass, SupportedMechanism,
    input_lengths,
};
use std::sync::Arc;

/// Checks that the slot offers a mechanism with this CKF_ flag and this parameter, and returns its information.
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
    if !is_offered(&group_info) {
        return Err(Rv(CKR_MECHANISM_INVALID));
    }
    let function = match flag {
        // Each message brings its own parameter.
        CKF_MESSAGE_ENCRYPT | CKF_MESSAGE_DECRYPT => return Ok(group_info),
        CKF_MESSAGE_SIGN => CKF_SIGN,
        CKF_MESSAGE_VERIFY => CKF_VERIFY,
        function => function,
    };
    SupportedMechanism::check(mechanism, function).map_err(|error| refusal(error.code(), &error))?;
    Ok(group_info)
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
    let supported = SupportedMechanism::find(mechanism.number);
    let actual = record.attributes.get(&A::KEY_TYPE);
    if let (Some(supported), Some(AttributeValue::Number(actual))) = (supported, actual)
        && !supported.takes(*actual)
    {
        return Err(Rv(CKR_KEY_TYPE_INCONSISTENT));
    }
    if !record.flag(usage) {
        return Err(Rv(CKR_KEY_FUNCTION_NOT_PERMITTED));
    }
    if let Some(AttributeValue::Bytes(allowed)) = record.attributes.get(&A::ALLOWED_MECHANISMS)
        && !allowed.is_empty()
        && !allowed.as_chunks().0.contains(&Mechanism::standard_number(mechanism.number).to_le_bytes())
    {
        return Err(refusal(CKR_MECHANISM_INVALID, &"CKA_ALLOWED_MECHANISMS does not contain the mechanism"));
    }
    let Some(algorithm) = record.algorithm else { return Ok(()) };
    input_lengths::check_parameters(algorithm, mechanism, 0).map_err(|error| refusal(error.code, &error))
}

fn refusal(code: CK_RV, reason: &dyn std::fmt::Display) -> Rv {
    debug_log(reason);
    Rv(code)
}
