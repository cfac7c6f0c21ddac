//! The Digest attribute. It is computed from an object's value, so only a client that may have the value gets it.

use crate::Tag;
use crate::object::key_material::{PKCS1, RAW};
use crate::object::{Object, key_block};
use crate::ttlv::{self, Item};
use keyraft_core::domain::HmacHash;
use keyraft_core::domain::{AttributeRecord, AttributeType as A, AttributeValue as V, KeyAlgorithm};
use keyraft_policy::key_owner;
use sha2::{Digest, Sha256};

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
