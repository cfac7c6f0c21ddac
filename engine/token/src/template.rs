//! Attribute templates for tokens: ordered, with all usage attributes set explicitly, and wiped when dropped.

use super::tag::Tag;
use keyraft_core::domain::{AttributeType as A, AttributeValue, KeyAlgorithm, ObjectClass, usages_of};
use zeroize::Zeroize;

/// An ordered list of attributes. SoftHSM applies them one by one, so CKA_MODIFIABLE=false must be the last
/// one.
#[derive(Clone, Default)]
pub(super) struct Template(Vec<(A, AttributeValue)>);

impl Template {
    pub fn flag(mut self, attribute: A, value: bool) -> Self {
        self.0.push((attribute, AttributeValue::Bool(value)));
        self
    }

    pub fn number(mut self, attribute: A, value: u64) -> Self {
        self.0.push((attribute, AttributeValue::Number(value)));
        self
    }

    pub fn bytes(mut self, attribute: A, value: &[u8]) -> Self {
        self.0.push((attribute, AttributeValue::Bytes(value.to_vec())));
        self
    }

    /// Sets CKA_ID and CKA_LABEL.
    pub fn tagged(self, tag: Tag) -> Self {
        self.bytes(A::ID, tag.text().as_bytes()).bytes(A::LABEL, tag.text().as_bytes())
    }

    pub fn extend(mut self, attributes: impl IntoIterator<Item = (A, AttributeValue)>) -> Self {
        self.0.extend(attributes);
        self
    }

    pub fn nested(mut self, attribute: A, flags: &[(A, bool)]) -> Self {
        let map = flags.iter().map(|(a, v)| (*a, AttributeValue::Bool(*v))).collect();
        self.0.push((attribute, AttributeValue::Template(map)));
        self
    }

    /// Sets all usage attributes of a class: those in `granted` to true, the others to false, because the
    /// defaults of tokens differ. Those for encapsulation are set only if CKA_KEY_TYPE was added before.
    pub fn usages(mut self, class: ObjectClass, granted: impl Fn(A) -> bool) -> Self {
        let key_type = self.0.iter().find_map(|entry| match entry {
            (A::KEY_TYPE, AttributeValue::Number(key_type)) => Some(*key_type),
            _ => None,
        });
        for usage in usages_of(class, key_type.unwrap_or_default()) {
            self = self.flag(usage, granted(usage));
        }
        self
    }

    pub fn attributes(&self) -> &[(A, AttributeValue)] {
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
    object(algorithm.resident_class(), algorithm.key_type(), token)
        .flag(A::PRIVATE, true)
        .flag(A::SENSITIVE, sensitive)
        .flag(A::EXTRACTABLE, extractable)
}

/// What the template of every key begins with.
pub(super) fn object(class: ObjectClass, key_type: u64, token: bool) -> Template {
    Template::default().number(A::CLASS, class.number()).number(A::KEY_TYPE, key_type).flag(A::TOKEN, token)
}
