//! What a member's index keeps of an object's KMIP attributes. Both parts only select the objects that Locate then reads
//! and compares, so they may admit too many objects, but never too few.
//!
//! Texts and structures become *terms*, which the index looks up by their hashes. The other attributes are ranges, masks,
//! or depend on the time or the client. They are compared in an *outline*: the record without its long attributes.

use crate::attributes::{certificate_names, table};
use crate::object::Object;
use crate::ttlv::{self, Item, Value};
use crate::{Tag, add_digest};
use keyraft_core::domain::{AttributeRecord, AttributeType as A, AttributeValue as V, ObjectClass};
use keyraft_policy::key_values::has_secret_value;
use keyraft_policy::object_flags::{FLAGS, ObjectFlags};
use zeroize::Zeroizing;

/// One field of an attribute, together with the attribute's tag.
pub type Term = Zeroizing<Vec<u8>>;

/// What an outline needs beyond the flags and the label that the index has of every object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexEntry {
    stored: Box<[u8]>,
    owner: Box<[u8]>,
}

impl IndexEntry {
    /// The entry and the terms for the readable attributes of an object. Objects that KMIP has never touched get none, so
    /// that they cost neither time nor memory.
    pub fn of(record: &AttributeRecord) -> Option<(Self, Vec<Term>)> {
        let (stored, owner) = (record.bytes(A::KMIP_ATTRIBUTES), record.bytes(A::OWNER));
        if stored.is_empty() && owner.is_empty() && record.class != ObjectClass::Certificate {
            return None;
        }
        let mut record = record.clone();
        if has_secret_value(&record) {
            add_digest(&mut record);
        }
        let attributes = Object::of_record(&record).attributes(0);
        let terms = attributes.iter().filter(|item| has_terms(item.tag)).flat_map(terms_of).collect();
        let stored = match ttlv::decode(stored) {
            Ok(mut items) => {
                items.retain(|item| {
                    item.tag == Tag::NAME_TYPE || table::access(item.tag).is_some() && !has_terms(item.tag)
                });
                ttlv::encode(&items).as_slice().into()
            }
            // The dates before the rubbish still decide the State.
            Err(_) => stored.into(),
        };
        Some((Self { stored, owner: owner.into() }, terms))
    }

    pub fn outline(&self, traits: &ObjectFlags, label: &str) -> AttributeRecord {
        let flags =
            FLAGS.into_iter().filter(|flag| traits.flags.is_set(*flag)).map(|flag| (flag, V::Bool(true)));
        let texts = [(A::KMIP_ATTRIBUTES, &*self.stored), (A::OWNER, &*self.owner)];
        let texts =
            texts.into_iter().filter(|(_, bytes)| !bytes.is_empty()).chain([(A::LABEL, label.as_bytes())]);
        let texts = texts.map(|(attribute, bytes)| (attribute, V::Bytes(bytes.into())));
        let attributes = flags.chain(texts).chain([(A::STATE, traits.state.value())]).collect();
        AttributeRecord { class: traits.class, algorithm: traits.algorithm, attributes }
    }
}

/// True for the attributes that outlines lack.
pub(crate) fn has_terms(tag: Tag) -> bool {
    const TAGS: [Tag; 14] = [
        Tag::ALTERNATIVE_NAME,
        Tag::APPLICATION_SPECIFIC_INFORMATION,
        Tag::ATTRIBUTE,
        Tag::CERTIFICATE_LENGTH,
        Tag::COMMENT,
        Tag::CONTACT_INFORMATION,
        Tag::CRYPTOGRAPHIC_PARAMETERS,
        Tag::DESCRIPTION,
        Tag::DIGEST,
        Tag::LINK,
        Tag::NIST_KEY_TYPE,
        Tag::OBJECT_GROUP,
        Tag::PKCS12_FRIENDLY_NAME,
        Tag::REVOCATION_REASON,
    ];
    TAGS.contains(&tag) || certificate_names::is_part(tag)
}

/// An attribute that contains another one has all of its terms.
pub(crate) fn terms_of(attribute: &Item) -> Vec<Term> {
    let (mut terms, mut open) = (Vec::new(), vec![attribute]);
    while let Some(item) = open.pop() {
        match (&item.value, item.tag) {
            (Value::Structure(fields), _) => open.extend(fields),
            // These match without being equal.
            (_, Tag::CRYPTOGRAPHIC_USAGE_MASK | Tag::USAGE_LIMITS_TOTAL | Tag::USAGE_LIMITS_COUNT) => {}
            _ => terms.push(ttlv::encode(&[attribute.tag.structure([item.clone()])])),
        }
    }
    terms
}
