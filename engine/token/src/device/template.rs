//! Attribute templates for tokens: ordered, with all usage attributes set explicitly, and wiped when dropped.
//!
//! A usage that a template leaves out gets the vendor's default, which is often true. A wrapping key could then also
//! decrypt, and reveal what it has wrapped.

use super::tag::Tag;
use cryptoki_sys::CKK_GENERIC_SECRET;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue, HmacHash, KeyAlgorithm, ObjectClass, usages_of,
};
use keyraft_core::key_encoding::PublicKey;
use zeroize::Zeroize;

/// An ordered list of attributes. SoftHSM applies them one by one, so CKA_MODIFIABLE=false must be the last
/// one.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Template {
    list: Vec<(A, AttributeValue)>,
    /// The bytes of a secret, for tokens that do not unwrap without CKA_VALUE_LEN.
    pub length: Option<u64>,
    /// The public key of an EC key, for tokens that do not compute it.
    pub point: Option<Vec<u8>>,
    /// Attributes that no dialect omits.
    pub required: Vec<A>,
}

impl Template {
    pub fn set(mut self, attribute: A, value: AttributeValue) -> Self {
        match self.list.iter().position(|(other, _)| [attribute, A::MODIFIABLE].contains(other)) {
            Some(at) if self.list[at].0 == attribute => self.list[at].1 = value,
            at => self.list.insert(at.unwrap_or(self.list.len()), (attribute, value)),
        }
        self
    }

    /// Adds an attribute once more, which no valid template does.
    pub fn repeated(mut self, attribute: A, value: bool) -> Self {
        let at = self.list.iter().position(|(other, _)| *other == attribute).map_or(0, |at| at + 1);
        self.list.insert(at, (attribute, AttributeValue::Bool(value)));
        self
    }

    pub fn with_point(mut self, public: Option<&PublicKey>) -> Self {
        self.point = public.map(|public| public.key().to_vec());
        self
    }

    pub fn without(mut self, attribute: A) -> Self {
        self.list.retain(|(other, _)| *other != attribute);
        self
    }

    pub fn flag(self, attribute: A, value: bool) -> Self {
        self.set(attribute, AttributeValue::Bool(value))
    }

    pub fn number(self, attribute: A, value: u64) -> Self {
        self.set(attribute, AttributeValue::Number(value))
    }

    pub fn bytes(self, attribute: A, value: &[u8]) -> Self {
        self.set(attribute, AttributeValue::Bytes(value.to_vec()))
    }

    /// The strictest protection: the object is neither copied nor changed.
    pub fn read_only(self) -> Self {
        self.flag(A::COPYABLE, false).flag(A::MODIFIABLE, false)
    }

    fn get(&self, attribute: A) -> Option<&AttributeValue> {
        self.list.iter().find(|(other, _)| *other == attribute).map(|(_, value)| value)
    }

    pub fn get_flag(&self, attribute: A) -> Option<bool> {
        if let AttributeValue::Bool(flag) = self.get(attribute)? { Some(*flag) } else { None }
    }

    pub fn get_number(&self, attribute: A) -> Option<u64> {
        if let AttributeValue::Number(number) = self.get(attribute)? { Some(*number) } else { None }
    }

    pub fn get_bytes(&self, attribute: A) -> Option<&[u8]> {
        if let AttributeValue::Bytes(bytes) = self.get(attribute)? { Some(bytes) } else { None }
    }

    pub fn is_readable(&self) -> bool {
        self.get_flag(A::SENSITIVE) == Some(false)
    }

    /// Sets CKA_ID and CKA_LABEL.
    pub fn tagged(self, tag: Tag) -> Self {
        let text = tag.text();
        self.bytes(A::ID, text.as_bytes()).bytes(A::LABEL, text.as_bytes())
    }

    pub fn extend(self, attributes: impl IntoIterator<Item = (A, AttributeValue)>) -> Self {
        attributes.into_iter().fold(self, |template, (attribute, value)| template.set(attribute, value))
    }

    pub fn nested(self, attribute: A, flags: &[(A, bool)]) -> Self {
        let map = flags.iter().map(|(a, v)| (*a, AttributeValue::Bool(*v))).collect();
        self.set(attribute, AttributeValue::Template(map))
    }

    /// Sets all usage attributes of a class: those in `granted` to true, the others to false, because the
    /// defaults of tokens differ. Those for encapsulation are set only if CKA_KEY_TYPE was added before.
    pub fn usages(mut self, class: ObjectClass, granted: impl Fn(A) -> bool) -> Self {
        for usage in usages_of(class, self.get_number(A::KEY_TYPE).unwrap_or_default()) {
            self = self.flag(usage, granted(usage));
        }
        self
    }

    pub fn attributes(&self) -> &[(A, AttributeValue)] {
        &self.list
    }
}

impl Drop for Template {
    fn drop(&mut self) {
        for (_, value) in &mut self.list {
            if let AttributeValue::Bytes(bytes) = value {
                bytes.zeroize();
            }
        }
    }
}

/// A private session or token object of this class and type, with explicit SENSITIVE and EXTRACTABLE.
pub(crate) fn key(algorithm: KeyAlgorithm, token: bool, sensitive: bool, extractable: bool) -> Template {
    let mut template = object(algorithm.resident_class(), algorithm.key_type(), token);
    template.length = algorithm.secret_bytes().map(u64::from);
    template.flag(A::PRIVATE, true).flag(A::SENSITIVE, sensitive).flag(A::EXTRACTABLE, extractable)
}

/// What the template of every key begins with. Few tokens unwrap the HMAC key types, so those are generic secrets.
pub(crate) fn object(class: ObjectClass, key_type: u64, token: bool) -> Template {
    let key_type = HmacHash::of_type(key_type).map_or(key_type, |_| CKK_GENERIC_SECRET);
    Template::default().number(A::CLASS, class.number()).number(A::KEY_TYPE, key_type).flag(A::TOKEN, token)
}
