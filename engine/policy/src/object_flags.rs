//! The properties of an object that operations and searches need, small enough to be kept in memory for all objects.
//!
//! They are computed from the authenticated record alone, never from what a token reports. An attribute that is missing
//! or has another type counts as false, so a usage is only permitted if the record says so.

use crate::key_dates::Dates;
use crate::names::value_name;
use crate::scopes::mark_of;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, KeyState, LogIndex,
    ObjectClass,
};
use std::sync::Arc;

/// The boolean attributes. Each is a bit of a mask.
pub const FLAGS: [A; 24] = [
    A::TOKEN,
    A::PRIVATE,
    A::MODIFIABLE,
    A::COPYABLE,
    A::DESTROYABLE,
    A::SENSITIVE,
    A::EXTRACTABLE,
    A::LOCAL,
    A::NEVER_EXTRACTABLE,
    A::ALWAYS_SENSITIVE,
    A::ALWAYS_AUTHENTICATE,
    A::WRAP_WITH_TRUSTED,
    A::TRUSTED,
    A::ENCRYPT,
    A::DECRYPT,
    A::WRAP,
    A::UNWRAP,
    A::SIGN,
    A::SIGN_RECOVER,
    A::VERIFY,
    A::VERIFY_RECOVER,
    A::DERIVE,
    A::ENCAPSULATE,
    A::DECAPSULATE,
];

/// Boolean attributes as two masks over [`FLAGS`]: which ones are present, and which of those are true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    present: u32,
    set: u32,
}

impl Flags {
    /// The boolean attributes of a record or template.
    pub fn of(attributes: &Attributes) -> Self {
        let mut flags = Self::default();
        for (bit, attribute) in FLAGS.iter().enumerate() {
            if let Some(V::Bool(value)) = attributes.get(attribute) {
                flags.present |= 1 << bit;
                flags.set |= u32::from(*value) << bit;
            }
        }
        flags
    }

    /// The value of an attribute, false if it is missing.
    pub fn is_set(self, attribute: A) -> bool {
        FLAGS.iter().position(|flag| *flag == attribute).is_some_and(|bit| self.set >> bit & 1 == 1)
    }

    /// True if all attributes in `required` are present with the same values.
    pub fn satisfy(self, required: Self) -> bool {
        self.present & required.present == required.present && self.set & required.present == required.set
    }
}

/// The properties that operations need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFlags {
    pub class: ObjectClass,
    pub algorithm: Option<KeyAlgorithm>,
    pub flags: Flags,
    /// Where it is in its life cycle.
    pub state: KeyState,
    /// The dates that move it on, if it has any.
    pub dates: Option<Box<Dates>>,
    /// CKA_ALLOWED_MECHANISMS. An empty list allows all.
    pub allowed: Box<[u64]>,
    /// CKA_LABEL. Every use of a key takes a copy of these properties, which shares it.
    pub label: Arc<str>,
    /// True for a data object that is a value.
    pub is_value: bool,
    /// For a session object: the scope under which it was created.
    pub(crate) scope_mark: LogIndex,
}

impl ObjectFlags {
    pub fn of(record: &AttributeRecord) -> Self {
        Self {
            class: record.class,
            label: String::from_utf8_lossy(record.bytes(A::LABEL)).into(),
            is_value: value_name(record).is_some(),
            scope_mark: mark_of(record),
            algorithm: record.algorithm,
            flags: Flags::of(&record.attributes),
            state: KeyState::of(&record.attributes),
            dates: Some(Dates::of(record.bytes(A::KMIP_ATTRIBUTES)))
                .filter(|dates| *dates != Dates::default())
                .map(Box::new),
            allowed: record
                .bytes(A::ALLOWED_MECHANISMS)
                .as_chunks()
                .0
                .iter()
                .map(|number| u64::from_le_bytes(*number))
                .collect(),
        }
    }
}
