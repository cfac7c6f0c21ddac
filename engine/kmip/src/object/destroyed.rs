//! The attributes that remain of a destroyed object.

use crate::Tag;
use crate::message::Version;
use crate::object::{OPAQUE_OBJECT, Object, identifier_item, object_type};
use crate::ttlv::Item;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{AttributeRecord, KeyState, ObjectId, Tombstone};

/// The tombstone of an object that is destroyed at this time.
pub fn tombstone(record: &AttributeRecord, at: UnixMillis) -> Tombstone {
    Tombstone {
        class: record.class,
        is_opaque: Object::of_record(record).object_type() == Tag::OBJECT_TYPE.enumeration(OPAQUE_OBJECT),
        was_compromised: KeyState::of(&record.attributes) == KeyState::Compromised,
        at,
    }
}

/// True if a request for the attributes with these names is answered for a destroyed object. A client may take a success
/// as the sign that its key exists, so the answer has to show the destruction. Before KMIP 2.1, it has to be asked for.
pub(crate) fn is_answered(names: &[String], version: Version) -> bool {
    names.is_empty() && version > Version::V2_0
        || [Tag::STATE, Tag::DESTROY_DATE].iter().any(|tag| names.contains(&tag.to_string()))
}

pub(crate) fn attributes(id: ObjectId, tombstone: Tombstone) -> Vec<Item> {
    const DESTROYED: u32 = 5;
    const DESTROYED_COMPROMISED: u32 = 6;
    let Tombstone { class, is_opaque, was_compromised, at } = tombstone;
    let date = (at.0 / 1000).cast_signed();
    vec![
        identifier_item(Tag::UNIQUE_IDENTIFIER, id),
        if is_opaque { Tag::OBJECT_TYPE.enumeration(OPAQUE_OBJECT) } else { object_type(class) },
        Tag::STATE.enumeration(if was_compromised { DESTROYED_COMPROMISED } else { DESTROYED }),
        Tag::DESTROY_DATE.date(date),
        Tag::LAST_CHANGE_DATE.date(date),
    ]
}
