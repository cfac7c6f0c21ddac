//! The attribute Usage Limits: how many bytes or objects a key may still protect.

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::ttlv::{Item, Value};

const BYTE: u32 = 1;
const OBJECT: u32 = 2;

fn with_count(limits: &Item, count: i64) -> Result<Item> {
    let (total, unit) = (limits.require(Tag::USAGE_LIMITS_TOTAL)?, limits.require(Tag::USAGE_LIMITS_UNIT)?);
    if count < 0 || !matches!(unit.enumeration()?, BYTE | OBJECT) {
        return Err(
            Reason::InvalidAttributeValue.because("Usage Limits must be zero or more bytes or objects")
        );
    }
    let count = Tag::USAGE_LIMITS_COUNT.with(Value::LongInteger(count));
    Ok(Tag::USAGE_LIMITS.structure([total.clone(), count, unit.clone()]))
}

/// The attribute as a client sets it: all of its total is left.
pub(crate) fn unused(limits: &Item) -> Result<Item> {
    with_count(limits, limits.require(Tag::USAGE_LIMITS_TOTAL)?.long_integer()?)
}

/// Refuses to change an attribute if it is Usage Limits, of which a part is used.
pub(crate) fn check_unused(attribute: &Item) -> Result<()> {
    if attribute.tag == Tag::USAGE_LIMITS && unused(attribute)? != *attribute {
        return Err(Reason::AttributeReadOnly.because("Usage Limits cannot be changed once the key was used"));
    }
    Ok(())
}

/// The count that is left after this many units.
pub(crate) fn left_after(limits: &Item, units: i64) -> Result<i64> {
    let count = limits.require(Tag::USAGE_LIMITS_COUNT)?.long_integer()?;
    let exceeded = || {
        Reason::UsageLimitExceeded
            .because(format!("the key's Usage Limits Count is {count}, and this needs {units}"))
    };
    count.checked_sub(units).filter(|left| *left >= 0).ok_or_else(exceeded)
}

/// The attribute after one object of this size was protected.
pub(crate) fn charge(limits: &Item, bytes: usize) -> Result<Item> {
    let counts_bytes = limits.require(Tag::USAGE_LIMITS_UNIT)?.enumeration()? == BYTE;
    let left = left_after(limits, if counts_bytes { bytes.try_into().unwrap_or(i64::MAX) } else { 1 });
    // The cryptographic operations have this reason in all versions.
    with_count(limits, left.map_err(|failure| Reason::PermissionDenied.because(failure.message))?)
}
