//! The record of an object.

use crate::domain::attribute::{AttributeType, AttributeValue, Attributes, ObjectClass};
use crate::domain::key_types::KeyAlgorithm;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Everything that an application can learn about an object. It is part of the encrypted envelope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeRecord {
    /// CKA_CLASS.
    pub class: ObjectClass,
    /// Type and size of a key.
    pub algorithm: Option<KeyAlgorithm>,
    /// The attributes that applications see, except CKA_CLASS and CKA_KEY_TYPE. CKA_VALUE is only present for
    /// certificates, data objects, and keys with CKA_SENSITIVE=false and CKA_EXTRACTABLE=true.
    #[serde(deserialize_with = "crate::codec::collect_map")]
    pub attributes: Attributes,
}

impl AttributeRecord {
    /// A boolean attribute, false by default.
    pub fn flag(&self, attribute: AttributeType) -> bool {
        matches!(self.attributes.get(&attribute), Some(AttributeValue::Bool(true)))
    }

    /// True if a template attribute, such as CKA_UNWRAP_TEMPLATE, contains any requirement.
    pub fn has_requirements(&self, template: AttributeType) -> bool {
        matches!(
            self.attributes.get(&template),
            Some(AttributeValue::Template(requirements)) if !requirements.is_empty()
        )
    }

    /// A byte array, empty by default.
    pub fn bytes(&self, attribute: AttributeType) -> &[u8] {
        match self.attributes.get(&attribute) {
            Some(AttributeValue::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    /// Total length of the attribute values, bytes.
    pub fn value_bytes(&self) -> usize {
        self.attributes.values().map(AttributeValue::len).sum()
    }

    /// CKA_LABEL as text. Invalid UTF-8 is replaced.
    pub fn label(&self) -> String {
        String::from_utf8_lossy(self.bytes(AttributeType::LABEL)).into_owned()
    }
}

impl Drop for AttributeRecord {
    fn drop(&mut self) {
        for secret in [AttributeType::VALUE, AttributeType::SEED] {
            if let Some(AttributeValue::Bytes(bytes)) = self.attributes.get_mut(&secret) {
                drop(Zeroizing::new(std::mem::take(bytes)));
            }
        }
    }
}
