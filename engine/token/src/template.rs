//! Attribute templates for tokens: ordered, with all usage attributes set explicitly, and wiped when dropped.

use super::tag::Tag;
use keyraft_core::domain::{AttributeType, AttributeValue, KeyAlgorithm, ObjectClass, usages_of};
use zeroize::Zeroize;

/// An ordered list of attributes. SoftHSM applies them one by one, so CKA_MODIFIABLE=false must be the last
/// one.
#[derive(Clone, Default)]
pub(super) struct Template(Vec<(AttributeType, AttributeValue)>);

impl Template {
    pub fn flag(mut self, attribute: AttributeType, value: bool) -> Self {
        self.0.push((attribute, AttributeValue::Bool(value)));
        self
    }

    pub fn number(mut self, attribute: AttributeType, value: u64) -> Self {
        self.0.push((attribute, AttributeValue::Number(value)));
        self
    }

    pub fn bytes(mut self, attribute: AttributeType, value: &[u8]) -> Self {
        self.0.push((attribute, AttributeValue::Bytes(value.to_vec())));
        self
    }

    /// Sets CKA_ID and CKA_LABEL.
    pub fn tagged(self, tag: Tag) -> Self {
        self.bytes(AttributeType::ID, tag.text().as_bytes())
            .bytes(AttributeType::LABEL, tag.text().as_bytes())
    }

    pub fn extend(mut self, attributes: impl IntoIterator<Item = (AttributeType, AttributeValue)>) -> Self {
        self.0.extend(attributes);
        self
    }

    pub fn nested(mut self, attribute: AttributeType, flags: &[(AttributeType, bool)]) -> Self {
        let map = flags.iter().map(|(a, v)| (*a, AttributeValue::Bool(*v))).collect();
        self.0.push((attribute, AttributeValue::Template(map)));
        self
    }

    /// Sets all usage attributes of a class: those in `granted` to true, the others to false, because the
    /// defaults of tokens differ. Those for encapsulation are set only if CKA_KEY_TYPE was added before.
    pub fn usages(mut self, class: ObjectClass, granted: impl Fn(AttributeType) -> bool) -> Self {
        let key_type = self.0.iter().find_map(|entry| match entry {
            (AttributeType::KEY_TYPE, AttributeValue::Number(key_type)) => Some(*key_type),
            _ => None,
        });
        for usage in usages_of(class, key_type.unwrap_or_default()) {
            self = self.flag(usage, granted(usage));
        }
        self
    }

    pub fn attributes(&self) -> &[(AttributeType, AttributeValue)] {
        &self.0
    }
}

impl Drop for Template {
    fn drop(&mut self) {
        for (_, value) in &mut self.0 {
            if let AttributeValue::Bytes(bytes) = value {
                bytes.zeroize();
            }
        }
    }
}

/// A private session or token object of this class and type, with explicit SENSITIVE and EXTRACTABLE.
pub(super) fn key(algorithm: KeyAlgorithm, token: bool, sensitive: bool, extractable: bool) -> Template {
    Template::default()
        .number(AttributeType::CLASS, algorithm.resident_class().number())
        .number(AttributeType::KEY_TYPE, algorithm.key_type())
        .flag(AttributeType::TOKEN, token)
        .flag(AttributeType::PRIVATE, true)
        .flag(AttributeType::SENSITIVE, sensitive)
        .flag(AttributeType::EXTRACTABLE, extractable)
}
