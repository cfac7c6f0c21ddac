//! The versions of a ring as a search has found them, and which of them is used for what. Pure.

use super::{RingError, RingResult, formats, refused};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeType as A, KeyAlgorithm, ObjectId, RingName, RingPart, RingRecord, RingSettings, RingVersion,
    ring_usage,
};
use keyraft_core::limits;
use keyraft_protocol::{Condition, ObjectRow};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// One version of a ring.
#[derive(Clone, Debug)]
pub struct Version {
    pub name: RingVersion,
    pub algorithm: KeyAlgorithm,
    /// Its secret or private key.
    pub key: ObjectRow,
    /// The public key of a pair.
    pub public: Option<ObjectId>,
    /// Its separate HMAC key.
    pub hmac: Option<ObjectId>,
    record: Option<RingRecord>,
}

impl Version {
    /// Without the version's other objects.
    pub(super) fn of(key: ObjectRow) -> Option<Self> {
        let (name, record) =
            (RingVersion::of(key.algorithm, &key.attributes)?, RingRecord::of(&key.attributes));
        Some(Self { name, algorithm: key.algorithm?, key, public: None, hmac: None, record })
    }

    /// None for a version that release 0.3.0 has created.
    pub fn created(&self) -> Option<UnixMillis> {
        self.record?.created
    }

    /// The SubjectPublicKeyInfo of a pair, in DER.
    pub fn public_key(&self) -> Option<&[u8]> {
        self.key.bytes(A::PUBLIC_KEY_INFO)
    }

    /// Whether it may encrypt or sign. False once a later version was deleted.
    pub(super) fn protects(&self) -> bool {
        self.key.is(ring_usage(self.algorithm), true)
    }

    /// What a change of the ring can change in it.
    pub(super) fn identity(&self) -> (&RingVersion, bool, Option<RingRecord>) {
        (&self.name, self.protects(), self.record)
    }

    /// For how long verifiers may still have a JWKS without it. A date that a wrong clock has made delays nothing.
    fn lead_time_left(&self, now: UnixMillis) -> Duration {
        let age = self.record.and_then(|record| record.announced?.age(now));
        limits::JWKS_LEAD_TIME.saturating_sub(age.map_or(Duration::MAX, Duration::from_millis))
    }
}

/// The result of a search. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Listing {
    pub name: RingName,
    /// The oldest first. Two can have the same number. Empty if there is no such ring.
    pub versions: Arc<[Version]>,
    pub settings: RingSettings,
    /// False if the member had no quorum, so that versions may be missing.
    pub is_confirmed: bool,
    /// All objects with the ring's CKA_ID, ascending, and what they are to a version.
    pub(super) objects: Arc<BTreeMap<ObjectId, Option<(RingVersion, RingPart)>>>,
    /// No version with a lower number may be taken for the newest, whatever a member that is behind knows.
    pub(super) lowest_number: u32,
}

impl Listing {
    /// Of the objects that have the ring's CKA_ID.
    pub fn of(name: RingName, rows: Vec<ObjectRow>) -> Self {
        let part_of = |row: &ObjectRow| RingPart::of(row.class, row.algorithm, &row.attributes);
        let objects = BTreeMap::from_iter(rows.iter().map(|row| (row.object, part_of(row))));
        // Anybody can give a public key the label of a version, so it must also have the value.
        let others = BTreeMap::from_iter(rows.iter().filter_map(|row| {
            Some(((part_of(row)?, row.bytes(A::PUBLIC_KEY_INFO).map(<[u8]>::to_vec)), row.object))
        }));
        let mut versions = Vec::from_iter(rows.into_iter().filter_map(Version::of));
        versions.sort_by(|a, b| a.name.cmp(&b.name));
        for version in &mut versions {
            let find = |part, value| others.get(&((version.name.clone(), part), value)).copied();
            let public = find(RingPart::PublicKey, version.public_key().map(<[u8]>::to_vec));
            (version.hmac, version.public) = (find(RingPart::HmacKey, None), public);
        }
        let latest = RingRecord::latest(versions.iter().filter_map(|version| version.record));
        let after = |newest: &Version| newest.name.number.saturating_add((!newest.protects()).into());
        Self {
            name,
            settings: latest.unwrap_or_default().settings,
            is_confirmed: false,
            objects: objects.into(),
            lowest_number: versions.last().map_or(0, after),
            versions: versions.into(),
        }
    }

    /// The newest version, whose type is that of the ring.
    pub fn newest(&self) -> RingResult<&Version> {
        self.versions.last().ok_or_else(|| RingError::Absent(self.name.clone()))
    }

    /// The version that encrypts or signs unless the caller chooses one. It is the newest, unless that is so new in a
    /// published JWKS that verifiers may lack it, and its predecessor may still sign.
    ///
    /// # Errors
    /// A later version was deleted. The ring may have been rotated because this one has leaked.
    pub fn current(&self, now: UnixMillis) -> RingResult<&Version> {
        let mut current = self.newest()?;
        let minimum = self.settings.minimum_for(A::SIGN);
        if current.name.number < self.lowest_number || current.name.number.max(1) < minimum {
            let (name, number) = (&self.name, current.name.number);
            let left = if ring_usage(current.algorithm) == A::SIGN { "verifies" } else { "decrypts" };
            return Err(RingError::NoVersion(format!(
                "the newest version of the key ring '{name}' was deleted, and version {number} only {left}: add a version \
                 with 'keyraft key-ring rotate {name}', or bring the deleted one back with 'keyraft key restore'"
            )));
        }
        for earlier in self.versions.iter().rev().skip(1) {
            let left = current.lead_time_left(now);
            let waits = self.settings.publishes_jwks && !left.is_zero();
            if !waits || !earlier.protects() || earlier.name.number < minimum {
                break;
            }
            // One that was restored can be in the JWKS for a shorter time than its successor.
            if earlier.lead_time_left(now) <= left + limits::CLOCK_TOLERANCE {
                current = earlier;
            }
        }
        Ok(current)
    }

    /// The versions with a number, at least one, if they may be used as this usage attribute says.
    pub fn numbered(&self, number: u32, usage: A) -> RingResult<&[Version]> {
        let newest = self.newest()?.name.number;
        self.settings.check_use(&self.name, number, usage).map_err(RingError::BelowMinimum)?;
        let from = &self.versions[self.versions.partition_point(|version| version.name.number < number)..];
        match &from[..from.partition_point(|version| version.name.number == number)] {
            [] if number > newest => Err(RingError::NoVersion(format!(
                "the key ring '{}' has no version {number}, and its newest is {newest}",
                self.name
            ))),
            [] => Err(RingError::NoVersion(format!(
                "the key ring '{}' has no version {number}, and its newest is {newest}: 'keyraft key restore' brings a \
                 retired version back while the partition keeps deleted keys",
                self.name
            ))),
            found => Ok(found),
        }
    }

    /// The versions that are not below the minimum for decryption, the oldest first.
    pub fn usable(&self) -> &[Version] {
        let minimum = self.settings.min_decryption_version;
        &self.versions[self.versions.partition_point(|version| version.name.number.max(1) < minimum)..]
    }

    /// See [`jwks`](super::jwks).
    pub fn jwks(&self) -> RingResult<String> {
        let algorithm = self.newest()?.algorithm;
        let keys = self.versions.iter().filter_map(|version| Some((&version.name, version.public_key()?)));
        formats::jwks(keys, self.settings.min_decryption_version).ok_or_else(|| {
            refused(format!(
                "the key ring '{}' is of type {algorithm}, and has no public keys for a JWKS",
                self.name
            ))
        })
    }

    /// Holds as long as the ring has got no other objects.
    pub fn condition(&self) -> Condition {
        Condition {
            unused: [(A::ID, self.name.id().into())].into(),
            except: self.objects.keys().copied().collect(),
        }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.objects == other.objects
            && self.lowest_number == other.lowest_number
            && self.versions.iter().map(Version::identity).eq(other.versions.iter().map(Version::identity))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{AttributeValue as V, Attributes, ObjectClass};

    const MINUTE: u64 = 60_000;

    /// A ring whose versions were announced in these minutes.
    fn ring(minutes: &[u64], settings: RingSettings) -> Listing {
        let name: RingName = "t".parse().expect("is a name");
        let row = |(minute, number): (&u64, u32)| {
            let label = RingVersion { ring: name.clone(), number, random: 7 }.label();
            let announced = Some(UnixMillis(minute * MINUTE));
            let attributes = Attributes::from([
                (A::LABEL, V::Bytes(label.into())),
                (A::ID, V::Bytes(name.id().into())),
                (A::SIGN, V::Bool(true)),
                RingRecord { announced, settings, ..RingRecord::default() }.attribute(),
            ]);
            let (class, algorithm) = (ObjectClass::PrivateKey, Some(KeyAlgorithm::Ed25519));
            ObjectRow { object: ObjectId(number.into()), class, algorithm, attributes, warnings: Vec::new() }
        };
        Listing::of(name.clone(), minutes.iter().zip(1..).map(row).collect())
    }

    #[test]
    fn published_version_signs_after_the_lead_time_unless_no_earlier_one_may() {
        let signer = |minutes: &[u64], settings, minute: u64| {
            ring(minutes, settings).current(UnixMillis(minute * MINUTE)).expect("signs").name.number
        };
        let published = RingSettings { publishes_jwks: true, ..RingSettings::default() };
        assert_eq!([101, 114, 115, 116].map(|now| signer(&[0, 100, 101], published, now)), [1, 1, 2, 3]);
        assert_eq!(signer(&[100], published, 100), 1);
        assert_eq!(signer(&[105, 100], published, 106), 2, "the first one was restored");
        assert_eq!(signer(&[0, 105, 100], published, 106), 1);
        assert_eq!(signer(&[0, 100], RingSettings::default(), 100), 2);
        assert_eq!(signer(&[0, 100], RingSettings { min_encryption_version: 2, ..published }, 100), 2);
        assert_eq!(signer(&[0, 9_000], published, 100), 2, "a wrong clock has dated it");
        assert!(limits::JWKS_LEAD_TIME > limits::JWKS_CACHE_LIFE + 2 * limits::CLOCK_TOLERANCE);
    }

    #[test]
    fn old_and_missing_versions_have_different_errors() {
        let listing = ring(&[0, 1, 2], RingSettings { min_decryption_version: 2, ..RingSettings::default() });
        assert!(matches!(listing.numbered(1, A::VERIFY), Err(RingError::BelowMinimum(_))));
        assert!(matches!(listing.numbered(2, A::VERIFY), Ok([only]) if only.name.number == 2));
        assert!(matches!(listing.numbered(4, A::VERIFY), Err(RingError::NoVersion(_))));
        assert!(matches!(ring(&[], listing.settings).numbered(1, A::VERIFY), Err(RingError::Absent(_))));
        assert_eq!(listing.usable().len(), 2);
    }
}
