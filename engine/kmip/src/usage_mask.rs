//! Cryptographic Usage Mask as the usage attributes of PKCS#11.

use crate::Tag;
use crate::object::Object;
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
pub(crate) fn of(object: &Object) -> Option<i32> {
    let given = object.stored.get(Tag::CRYPTOGRAPHIC_USAGE_MASK).and_then(|mask| mask.integer().ok());
    let Some(key) = object.row.algorithm else { return given };
    let (granted, denied): (Vec<_>, Vec<_>) =
        usages(object.row.class, key).partition(|(usage, ..)| object.flag(*usage));
    let mask = denied.iter().fold(given.unwrap_or(0), |mask, (_, _, bits)| mask & !bits);
    Some(granted.iter().fold(mask, |mask, (_, bit, bits)| if mask & bits == 0 { mask | bit } else { mask }))
}
