//! Who may take a name. Applications select objects by their labels and ids, so a second object with a name can replace
//! the first one without touching it.

use crate::key_dates::is_created_by_kmip;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, EnvelopeContent, KeyAlgorithm, ObjectClass, ObjectId, RingPart,
    RingVersion, ring_usage,
};
use keyraft_protocol::check_value_name;

/// A new version of a ring skips the numbers of deleted ones. With the last number, it would end all rotations.
const SKIPPED_NUMBERS_MAX: u32 = 1000;

/// The name of an object that is a value. KMIP clients find their objects by ids, and give several of them one name.
pub fn value_name(record: &AttributeRecord) -> Option<&str> {
    let is_value = record.class == ObjectClass::Data && record.flag(A::PRIVATE) && !belongs_to_kmip(record);
    str::from_utf8(record.bytes(A::LABEL)).ok().filter(|name| is_value && check_value_name(name).is_ok())
}

/// True if a KMIP client has created the object, or owns it.
pub fn belongs_to_kmip(record: &AttributeRecord) -> bool {
    is_created_by_kmip(record.bytes(A::KMIP_ATTRIBUTES)) || record.attributes.contains_key(&A::OWNER)
}

/// How an object comes by its name. Its attributes cannot tell, because a copy from anywhere keeps CKA_LOCAL.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A token of the group has just generated it.
    Generated,
    /// The same, together with the version of a key ring whose public key or HMAC key it is.
    WithVersion,
    /// It is a copy of this token object.
    CopyOf(ObjectId),
    /// The partition has kept it after its deletion.
    Kept,
    /// It had these attributes before a change.
    Changed(&'a AttributeRecord),
    /// It comes from a backup or another group.
    Transferred,
    /// It is imported, unwrapped, derived or moved.
    Elsewhere,
}

impl Origin<'_> {
    /// The origin of one of the objects that a request creates.
    #[must_use]
    pub fn among(self, record: &AttributeRecord, all: &[EnvelopeContent]) -> Self {
        let is_created = |version| all.iter().any(|new| version_of(&new.record).as_ref() == Some(version));
        match (self, &RingPart::of(record.class, record.algorithm, &record.attributes)) {
            (Self::Generated, Some((version, part))) if *part != RingPart::Key && is_created(version) => {
                Self::WithVersion
            }
            _ => self,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Holder {
    pub object: ObjectId,
    pub class: ObjectClass,
    pub algorithm: Option<KeyAlgorithm>,
    /// Its version, if its label is one of a key ring.
    pub version: Option<RingVersion>,
    /// True if it has the same public key as the object that claims its name.
    pub has_same_public_key: bool,
}

/// Why an object does not get a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// This protected key has it.
    Key(ObjectId),
    /// It would be this version of a protected ring.
    Ring(RingVersion),
}

/// True for the classes whose names protection covers.
pub fn is_key(class: ObjectClass) -> bool {
    class.is_resident() || class == ObjectClass::PublicKey
}

/// An object that is about to have these attributes.
#[derive(Clone, Copy)]
pub struct Claim<'a> {
    pub record: &'a AttributeRecord,
    pub origin: Origin<'a>,
}

impl Claim<'_> {
    /// True if the object gets a label or an id that it did not have.
    pub fn takes(&self, name: A) -> bool {
        let is_new = match self.origin {
            // Only its label makes a key with a ring's id a version of that ring.
            Origin::Changed(before) => {
                before.bytes(name) != self.record.bytes(name)
                    || name == A::ID
                        && version_of(self.record).is_some_and(|new| version_of(before) != Some(new))
            }
            _ => true,
        };
        is_new && !self.record.bytes(name).is_empty()
    }

    /// True if an application that asks for the secret `other` by its label could get this object instead. Values and KMIP's
    /// Locate both choose the newest.
    pub fn hides(&self, id: ObjectId, other: &AttributeRecord) -> bool {
        let classes = [self.record.class, other.class];
        let is_secret = self.record.class.is_resident() || self.record.class == ObjectClass::Data;
        let is_copy = matches!(self.origin, Origin::CopyOf(of) if of == id);
        classes == [ObjectClass::Data; 2]
            || is_secret && !is_copy && belongs_to_kmip(other) && other.class != ObjectClass::PublicKey
    }

    /// Decides whether a key may share its label or its id with the protected keys that have it. `newest` is the highest
    /// number among all versions with that name.
    ///
    /// # Errors
    /// What an application could mistake the key for.
    pub fn check(&self, name: A, holders: &[Holder], newest: u32) -> Result<(), Conflict> {
        let original = holders.iter().find(|it| matches!(self.origin, Origin::CopyOf(of) if of == it.object));
        let is_in = |version: &RingVersion| {
            holders.iter().filter_map(|it| it.version.as_ref()).any(|other| other.ring == version.ring)
        };
        let part = RingPart::of(self.record.class, self.record.algorithm, &self.record.attributes);
        match (part.filter(|(version, _)| name == A::ID && is_in(version)), self.origin) {
            (Some(_), Origin::Kept) => return Ok(()),
            (Some((_, RingPart::PublicKey)), Origin::WithVersion) => return Ok(()),
            (Some(_), Origin::WithVersion) if self.is_safe_in_ring() => return Ok(()),
            (Some((version, RingPart::Key)), origin) => {
                let is_as_strong = |it: &Holder| {
                    let key_type = |algorithm: Option<KeyAlgorithm>| algorithm.map(KeyAlgorithm::key_type);
                    key_type(it.algorithm) == key_type(self.record.algorithm)
                        && it.algorithm <= self.record.algorithm
                };
                let is_permitted = match origin {
                    Origin::Generated => {
                        self.is_safe_in_ring()
                            && version.number.saturating_sub(newest) <= SKIPPED_NUMBERS_MAX
                            && holders.iter().any(|it| it.version.is_some() && is_as_strong(it))
                    }
                    _ => original.is_some_and(|it| it.version.as_ref() == Some(&version)),
                };
                return is_permitted.then_some(()).ok_or(Conflict::Ring(version));
            }
            _ => {}
        }
        // Not every token checks that a private key fits the public key that it names.
        let secret = holders.iter().find(|it| it.class.is_resident());
        let is_other_half = holders.iter().any(|it| it.has_same_public_key)
            && (self.record.class == ObjectClass::PublicKey || secret.is_none());
        match secret.or(holders.first()) {
            Some(holder) if original.is_none() && !is_other_half => Err(Conflict::Key(holder.object)),
            _ => Ok(()),
        }
    }

    /// True for a key that does its work in a ring, and that nobody can take out of it.
    fn is_safe_in_ring(&self) -> bool {
        let usages: &[A] = match (self.record.class, usage_in_ring(self.record)) {
            (ObjectClass::PrivateKey, _) => &[A::SIGN],
            (_, A::SIGN) => &[A::SIGN, A::VERIFY],
            _ => &[A::ENCRYPT, A::DECRYPT],
        };
        usages.iter().chain(&[A::PRIVATE]).all(|flag| self.record.flag(*flag))
            && !self.record.flag(A::EXTRACTABLE)
    }
}

/// See [`ring_usage`].
pub fn usage_in_ring(record: &AttributeRecord) -> A {
    record.algorithm.map_or(A::ENCRYPT, ring_usage)
}

/// The version of a key ring that an object is.
pub fn version_of(record: &AttributeRecord) -> Option<RingVersion> {
    RingVersion::of(record.algorithm, &record.attributes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ObjectClass::{Data, PrivateKey, PublicKey, SecretKey};
    use keyraft_core::domain::AttributeValue as V;

    fn record(class: ObjectClass, label: &[u8], more: (A, V)) -> AttributeRecord {
        let id = (A::ID, V::Bytes(b"key-ring/r".into()));
        let attributes = [(A::PRIVATE, V::Bool(true)), (A::LABEL, V::Bytes(label.into())), id, more].into();
        AttributeRecord { class, algorithm: Some(KeyAlgorithm::Aes { bits: 256 }), attributes }
    }

    fn version(number: u32, is_extractable: bool) -> AttributeRecord {
        let label = format!("key-ring/r/v{number}-0000000000000000");
        let mut key = record(SecretKey, label.as_bytes(), (A::EXTRACTABLE, V::Bool(is_extractable)));
        key.attributes.extend([A::ENCRYPT, A::DECRYPT].map(|usage| (usage, V::Bool(true))));
        key
    }

    fn holder(id: u64, class: ObjectClass, has_same_public_key: bool) -> Holder {
        let algorithm = Some(KeyAlgorithm::Aes { bits: 256 });
        Holder { object: ObjectId(id), class, algorithm, version: None, has_same_public_key }
    }

    #[test]
    fn only_private_data_objects_with_a_name_that_are_not_from_kmip_are_values() {
        let is_value = |label: &[u8], more| value_name(&record(Data, label, more)).is_some();
        let token = || (A::TOKEN, V::Bool(true));
        let date = |tag| (A::KMIP_ATTRIBUTES, V::Bytes([[0x42, 0, tag, 9, 0, 0, 0, 8], [0; 8]].concat()));
        assert!(is_value(b"db/password", token()));
        assert!(!is_value(b"", token()) && !is_value(b"\xff", token()) && !is_value(&[b'a'; 257], token()));
        assert!(
            !is_value(b"a", (A::PRIVATE, V::Bool(false))) && !is_value(b"a", (A::OWNER, V::Bytes(vec![1])))
        );
        // A value that a KMIP client has only activated has no Initial Date.
        assert!(!is_value(b"a", date(0x39)) && is_value(b"a", date(0x01)));
    }

    #[test]
    fn only_a_copy_and_the_other_half_share_the_name_of_a_protected_key() {
        let check = |class, origin, holders: &[Holder]| {
            Claim { record: &record(class, b"root", (A::TOKEN, V::Bool(true))), origin }.check(
                A::LABEL,
                holders,
                0,
            )
        };
        let pair = |is_same| [holder(1, PublicKey, is_same), holder(2, PrivateKey, is_same)];
        let refused = Err(Conflict::Key(ObjectId(2)));
        for origin in [Origin::Generated, Origin::CopyOf(ObjectId(3)), Origin::Kept, Origin::Elsewhere] {
            for class in [SecretKey, PrivateKey, PublicKey] {
                assert_eq!(check(class, origin, &pair(false)), refused);
                assert_eq!(check(class, origin, &[]), Ok(()));
            }
            assert_eq!(check(PublicKey, origin, &pair(true)), Ok(()));
            assert_eq!(check(PrivateKey, origin, &pair(true)), refused);
            assert_eq!(check(PrivateKey, origin, &pair(true)[..1]), Ok(()));
            assert_eq!(check(PrivateKey, origin, &pair(false)[..1]), Err(Conflict::Key(ObjectId(1))));
        }
        assert_eq!(check(PrivateKey, Origin::CopyOf(ObjectId(2)), &pair(true)), Ok(()));
    }

    #[test]
    fn protected_ring_gains_only_generated_and_kept_versions() {
        let ring = [Holder { version: version_of(&version(1, false)), ..holder(1, SecretKey, false) }];
        let gains = |record, origin| Claim { record: &record, origin }.check(A::ID, &ring, 1).is_ok();
        let (copy, plain) = (Origin::CopyOf(ObjectId(1)), record(SecretKey, b"x", (A::TOKEN, V::Bool(true))));
        assert!(gains(version(2, false), Origin::Generated) && gains(version(2, true), Origin::Kept));
        assert!(gains(version(1, false), copy) && gains(plain.clone(), copy));
        assert!(!gains(version(2, true), Origin::Generated) && !gains(plain.clone(), Origin::Generated));
        assert!(!gains(version(2, false), copy) && !gains(version(2, false), Origin::Elsewhere));
        assert!(!gains(version(u32::MAX, false), Origin::Generated));
        for flag in [A::DECRYPT, A::PRIVATE] {
            let mut lacking = version(2, false);
            lacking.attributes.remove(&flag);
            assert!(!gains(lacking, Origin::Generated));
        }
        let mut shorter = version(2, false);
        shorter.algorithm = Some(KeyAlgorithm::Aes { bits: 128 });
        assert!(!gains(shorter, Origin::Generated));
        let renamed = Claim { record: &version(2, false), origin: Origin::Changed(&plain) };
        assert!(renamed.takes(A::ID) && renamed.check(A::ID, &ring, 1).is_err());
    }

    #[test]
    fn protected_ring_gains_other_parts_only_with_their_version() {
        let key = |class, algorithm, suffix: &str, is_extractable| {
            let label = format!("key-ring/r/v2-0000000000000000{suffix}");
            let mut key = record(class, label.as_bytes(), (A::EXTRACTABLE, V::Bool(is_extractable)));
            key.attributes.extend([A::SIGN, A::VERIFY].map(|usage| (usage, V::Bool(true))));
            key.attributes.extend(
                (class == PrivateKey).then(|| keyraft_core::domain::RingRecord::default().attribute()),
            );
            key.algorithm = Some(algorithm);
            EnvelopeContent { record: key, wrapped: None }
        };
        let (signs, macs) = (KeyAlgorithm::Ed25519, KeyAlgorithm::GenericSecret { bytes: 32 });
        let ring = [Holder {
            version: version_of(&version(1, false)),
            algorithm: Some(signs),
            ..holder(1, PrivateKey, false)
        }];
        let gains = |all: &[EnvelopeContent], origin: Origin<'_>| {
            let claim = |record| Claim { record, origin: origin.among(record, all) }.check(A::ID, &ring, 1);
            all.iter().all(|new| claim(&new.record).is_ok())
        };
        let all = [
            key(PrivateKey, signs, "", false),
            key(PublicKey, signs, "", false),
            key(SecretKey, macs, "/hmac", false),
        ];
        assert!(
            gains(&all, Origin::Generated)
                && gains(&all[1..], Origin::Kept)
                && !gains(&all, Origin::Elsewhere)
        );
        assert!(!gains(&all[1..2], Origin::Generated) && !gains(&all[2..], Origin::Generated));
        assert!(!gains(&[all[0].clone(), key(SecretKey, macs, "/hmac", true)], Origin::Generated));
        assert!(!gains(&[key(PrivateKey, KeyAlgorithm::Ed448, "", true)], Origin::Generated));
        assert!(!gains(&[key(PrivateKey, KeyAlgorithm::Rsa { bits: 4096 }, "", false)], Origin::Generated));
    }

    #[test]
    fn names_that_stay_and_empty_ones_are_not_taken() {
        let (before, after) = (version(2, true), version(2, false));
        let changed = Claim { record: &after, origin: Origin::Changed(&before) };
        assert!(!changed.takes(A::LABEL) && !changed.takes(A::ID));
        let unnamed = record(SecretKey, b"", (A::TOKEN, V::Bool(true)));
        let new = Claim { record: &unnamed, origin: Origin::Generated };
        assert!(!new.takes(A::LABEL) && new.takes(A::ID));
    }
}
