//! Classes of objects by their Object Type.

use crate::Tag;
use crate::failure::{Result, unsupported};
use crate::ttlv::Item;
use keyraft_core::domain::ObjectClass;

pub(crate) const OPAQUE_OBJECT: u32 = 8;

/// Each class with its Object Type and the tag of its value.
pub(crate) const OBJECT_TYPES: [(ObjectClass, u32, Tag); 6] = [
    (ObjectClass::Certificate, 1, Tag::CERTIFICATE),
    (ObjectClass::SecretKey, 2, Tag::SYMMETRIC_KEY),
    (ObjectClass::PublicKey, 3, Tag::PUBLIC_KEY),
    (ObjectClass::PrivateKey, 4, Tag::PRIVATE_KEY),
    (ObjectClass::Data, 7, Tag::SECRET_DATA),
    (ObjectClass::Data, OPAQUE_OBJECT, Tag::OPAQUE_OBJECT),
];

/// The Object Type of a class, and the tag of its value.
pub(crate) fn describe(class: ObjectClass) -> (u32, Tag) {
    let found = OBJECT_TYPES.into_iter().find(|(known, ..)| *known == class);
    found.map(|(_, number, tag)| (number, tag)).expect("all classes are listed")
}

pub(crate) fn object_type(class: ObjectClass) -> Item {
    Tag::OBJECT_TYPE.enumeration(describe(class).0)
}

/// The class of an Object Type.
pub(crate) fn class(object_type: &Item) -> Result<ObjectClass> {
    Ok(read(object_type)?.0)
}

/// The same, and the tag of its value.
pub(crate) fn read(object_type: &Item) -> Result<(ObjectClass, Tag)> {
    let number = object_type.enumeration()?;
    let found = OBJECT_TYPES.into_iter().find(|(_, known, _)| *known == number);
    found.map(|(class, _, tag)| (class, tag)).ok_or_else(|| unsupported(Tag::OBJECT_TYPE.name_of(number)))
}
