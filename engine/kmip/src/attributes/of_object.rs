//! The KMIP attributes of an object: those that follow from the object itself, and the stored ones.

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, HmacHash, KeyAlgorithm, ObjectClass,
};
use keyraft_core::limits;
use keyraft_policy::key_owner;
use sha2::{Digest, Sha256};

use super::table::{self, Access};
use super::usage;
use crate::Tag;
use crate::attributes::GAP;
use crate::object::key_block::{PKCS1, RAW};
use crate::object::{Object, key_block};
use crate::ttlv::{self, Item, Value};

pub(crate) const DEFAULT_POLICY: &str = "default";

impl Object {
    /// The attributes of all versions, without the link to the other key of a pair.
    pub fn attributes(&self, now: i64) -> Vec<Item> {
        let mut items = self.own_attributes(now);
        let own = items.len();
        // Earlier releases appended a second Revocation Reason, so the last one counts.
        for item in self.stored.fields().iter().rev() {
            let is_shown = match table::access(item.tag) {
                None => item.tag == GAP,
                Some(Access::Multiple) => true,
                Some(_) => item.tag != Tag::NAME && items.iter().all(|known| known.tag != item.tag),
            };
            items.extend(is_shown.then(|| item.clone()));
        }
        items[own..].reverse();
        items
    }

    fn own_attributes(&self, now: i64) -> Vec<Item> {
        const UNINTERPRETED_TEXT: u32 = 1;
        const X509: u32 = 1;
        const SOFTWARE: i32 = 1;
        const UNSPECIFIED: u32 = 1;
        let mut items = vec![self.identifier(), self.object_type()];
        items.extend(self.row.bytes(A::LABEL).map(|label| {
            let kind = self
                .stored
                .get(Tag::NAME_TYPE)
                .cloned()
                .unwrap_or(Tag::NAME_TYPE.enumeration(UNINTERPRETED_TEXT));
            Tag::NAME.structure([Tag::NAME_VALUE.text(&String::from_utf8_lossy(label)), kind])
        }));
        items.extend(self.algorithm_items());
        items.extend(usage::mask_of(self).map(|mask| Tag::CRYPTOGRAPHIC_USAGE_MASK.integer(mask)));
        items.extend([
            Tag::STATE.enumeration(self.state(now) as u32),
            Tag::SENSITIVE.boolean(self.flag(A::SENSITIVE)),
            Tag::EXTRACTABLE.boolean(self.flag(A::EXTRACTABLE) || !self.row.class.is_resident()),
            Tag::ALWAYS_SENSITIVE.boolean(self.flag(A::ALWAYS_SENSITIVE)),
            Tag::NEVER_EXTRACTABLE.boolean(self.flag(A::NEVER_EXTRACTABLE)),
            Tag::OPERATION_POLICY_NAME.text(DEFAULT_POLICY),
            Tag::LEASE_TIME.with(Value::Interval(limits::KMIP_LEASE_SECONDS)),
            Tag::SHORT_UNIQUE_IDENTIFIER.bytes(&self.row.object.0.to_be_bytes()),
            Tag::KEY_FORMAT_TYPE.enumeration(key_block::format_of(self)),
        ]);
        items.extend(self.digest());
        items.extend(self.last_change(now).map(|date| Tag::LAST_CHANGE_DATE.date(date)));
        // A sensitive key is in tokens, which do not say what they are made of.
        items.extend((!self.flag(A::SENSITIVE)).then(|| Tag::PROTECTION_STORAGE_MASK.integer(SOFTWARE)));
        if self.row.class == ObjectClass::Certificate {
            let length = self.row.bytes(A::VALUE).and_then(|der| der.len().try_into().ok());
            items.extend(table::attributes(self.row.bytes(A::VALUE).unwrap_or_default()));
            items.push(Tag::CERTIFICATE_TYPE.enumeration(X509));
            items.extend(length.map(|length| Tag::CERTIFICATE_LENGTH.integer(length)));
        }
        if self.flag(A::LOCAL) {
            items.extend(self.date(Tag::INITIAL_DATE).map(|date| Tag::ORIGINAL_CREATION_DATE.date(date)));
            // Neither do tokens name their generator.
            items.push(Tag::RANDOM_NUMBER_GENERATOR.structure([Tag::RNG_ALGORITHM.enumeration(UNSPECIFIED)]));
        }
        items
    }

    /// The State also changes when a date has come.
    pub fn last_change(&self, now: i64) -> Option<i64> {
        let recorded =
            [Tag::LAST_CHANGE_DATE, Tag::INITIAL_DATE, Tag::COMPROMISE_DATE].map(|tag| self.date(tag));
        let planned = [Tag::ACTIVATION_DATE, Tag::DEACTIVATION_DATE]
            .map(|tag| self.date(tag).filter(|date| *date <= now));
        recorded.into_iter().chain(planned).max()?
    }
}

// The Digest attribute. It is computed from an object's value, so only a client that may have the value gets it.

const SHA_256: u32 = 6;

/// Adds the Digest to the record of an object whose secret value is about to be removed from an answer.
pub fn add_digest(record: &mut AttributeRecord) {
    record.attributes.extend(Object::of_record(record).compute_digest().map(digest_attribute));
}

/// Adds the Digest to the record of a sensitive secret, whose SHA-256 hash a token has computed.
pub fn add_token_digest(record: &mut AttributeRecord, hash: &[u8]) {
    record.attributes.extend([digest_attribute(digest_item(hash, RAW))]);
}

fn digest_attribute(digest: Item) -> (A, V) {
    (A::KMIP_DIGEST, V::Bytes(ttlv::encode(&[digest]).to_vec()))
}

/// What every Digest contains.
pub(crate) fn any_digest() -> Item {
    Tag::DIGEST.structure([Tag::HASHING_ALGORITHM.enumeration(SHA_256)])
}

fn digest_item(hash: &[u8], format: u32) -> Item {
    let algorithm = Tag::HASHING_ALGORITHM.enumeration(SHA_256);
    Tag::DIGEST.structure([
        algorithm,
        Tag::DIGEST_VALUE.bytes(hash),
        Tag::KEY_FORMAT_TYPE.enumeration(format),
    ])
}

impl Object {
    /// True if its Digest computes its MACs. This client may have it, but only as the value itself: with an audit record.
    fn has_secret_digest(&self) -> bool {
        let is = |attribute, value| self.row.attributes.get(&attribute) == Some(&V::Bool(value));
        self.row.algorithm.is_some_and(|kind| kind.equals_its_digest(HmacHash::Sha256))
            && is(A::SENSITIVE, false)
            && is(A::EXTRACTABLE, true)
    }

    pub fn has_token_digest(&self) -> bool {
        key_owner::has_token_digest(self.row.algorithm, &self.row.attributes)
    }

    /// None if this client cannot get the value. Empty if the object has to be fetched for it.
    pub(crate) fn digest(&self) -> Option<Item> {
        let is_fetched = self.has_secret_digest() || self.has_token_digest();
        if is_fetched { Some(Tag::DIGEST.structure([])) } else { self.known_digest() }
    }

    /// The Digest that the slot has added, or that of the value that it has sent.
    pub fn known_digest(&self) -> Option<Item> {
        match self.row.bytes(A::KMIP_DIGEST) {
            Some(added) => ttlv::decode(added).ok()?.pop(),
            None if self.row.class.is_resident() && self.row.bytes(A::VALUE).is_none() => None,
            None => self.compute_digest(),
        }
    }

    fn compute_digest(&self) -> Option<Item> {
        let format = match (self.row.algorithm, self.stored.get(Tag::KEY_FORMAT_TYPE)) {
            (Some(KeyAlgorithm::Rsa { .. }), None) => PKCS1,
            _ => key_block::format_of(self),
        };
        let value = key_block::write(self, Some(format)).ok()?;
        let material = match value.get(Tag::KEY_BLOCK) {
            Some(block) => block.get(Tag::KEY_VALUE)?.get(Tag::KEY_MATERIAL)?,
            None => value.get(Tag::CERTIFICATE_VALUE).or(value.get(Tag::OPAQUE_DATA_VALUE))?,
        };
        let digest = match material.bytes() {
            Ok(bytes) => Sha256::digest(bytes),
            Err(_) => Sha256::digest(ttlv::encode(std::slice::from_ref(material))),
        };
        Some(digest_item(&digest, format))
    }
}
