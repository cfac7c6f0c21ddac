//! What a key may be used for, and how much: the Cryptographic Usage Mask as the usage attributes of PKCS#11, and the
//! Usage Limits, which count the bytes or objects that a key may still protect.

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::object::Object;
use crate::ttlv::{Item, Value};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectClass, can_have_usage,
};

pub(crate) const UNRESTRICTED: i32 = 0x20_0000;

/// Each usage attribute, with its bit for key pairs and for secret keys, and further bits that ask for it.
const USAGES: [(A, i32, i32, i32); 7] = [
    (A::SIGN, 0x01, 0x80, 0x3000), // Sign, MAC Generate; Certificate Sign, CRL Sign
    (A::VERIFY, 0x02, 0x100, 0),   // Verify, MAC Verify
    (A::ENCRYPT, 0x04, 0x04, 0),
    (A::DECRYPT, 0x08, 0x08, 0),
    (A::WRAP, 0x10, 0x10, 0),
    (A::UNWRAP, 0x20, 0x20, 0),
    (A::DERIVE, 0x800, 0x200, 0), // Key Agreement, Derive Key
];

/// The usages that a key can have, each with the bit that reports it and all bits that ask for it.
fn usages(class: ObjectClass, key: KeyAlgorithm) -> impl Iterator<Item = (A, i32, i32)> {
    let possible =
        USAGES.into_iter().filter(move |(usage, ..)| can_have_usage(class, key.key_type(), *usage));
    possible.map(move |(usage, pair, secret, more)| {
        (
            usage,
            if class == ObjectClass::SecretKey { secret } else { pair },
            pair | secret | more | UNRESTRICTED,
        )
    })
}

/// The usage attributes of a new key.
pub(crate) fn to_attributes(mask: i32, class: ObjectClass, key: KeyAlgorithm) -> Attributes {
    usages(class, key).map(|(usage, _, bits)| (usage, V::Bool(mask & bits != 0))).collect()
}

/// The mask with which an object was created, and what PKCS#11 applications have changed since.
pub(crate) fn mask_of(object: &Object) -> Option<i32> {
    let given = object.stored.get(Tag::CRYPTOGRAPHIC_USAGE_MASK).and_then(|mask| mask.integer().ok());
    let Some(key) = object.row.algorithm else { return given };
    let (granted, denied): (Vec<_>, Vec<_>) =
        usages(object.row.class, key).partition(|(usage, ..)| object.flag(*usage));
    let mask = denied.iter().fold(given.unwrap_or(0), |mask, (_, _, bits)| mask & !bits);
    Some(granted.iter().fold(mask, |mask, (_, bit, bits)| if mask & bits == 0 { mask | bit } else { mask }))
}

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
pub(crate) fn unused_limits(limits: &Item) -> Result<Item> {
    with_count(limits, limits.require(Tag::USAGE_LIMITS_TOTAL)?.long_integer()?)
}

/// Refuses to change an attribute if it is Usage Limits, of which a part is used.
pub(crate) fn check_unused(attribute: &Item) -> Result<()> {
    if attribute.tag == Tag::USAGE_LIMITS && unused_limits(attribute)? != *attribute {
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
