//! How keys name the key ring that they belong to, and carry its settings. docs/reference/formats.md has the formats.
//!
//! The group stores no ring. Each version has a [`RingRecord`] with the settings that the ring had when the version was
//! created or last changed, and the record with the highest revision counts. So a change of the settings is one change of
//! one key. The record also has the ring's identity, because a name can be used again. A key that enters a ring gets both:
//! see [`RingRecord::entering`].

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use derive_more::Display;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::clock::UnixMillis;
use crate::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Curve, KeyAlgorithm, KeyState, ObjectClass,
    can_have_usage, listed,
};
use crate::limits::{RING_NAME_MAX_BYTES, RING_ROTATION_SECONDS, TEXT_MAX_BYTES};
use crate::{codec, duration};

/// The CKA_ID of a ring's keys is this and its name, and their labels begin with that.
pub const RING_ID_PREFIX: &str = "key-ring/";
/// The label of a version's HMAC key is that of the version, and this.
const HMAC_SUFFIX: &str = "/hmac";

/// The types of a fixed size that OpenBao's transit keys and rings have in common, its default first: the name, and the
/// number in its backups.
pub const TRANSIT_TYPES: [(&str, u32, KeyAlgorithm); 9] = [
    ("aes256-gcm96", 0, KeyAlgorithm::Aes { bits: 256 }),
    ("aes128-gcm96", 8, KeyAlgorithm::Aes { bits: 128 }),
    ("ecdsa-p256", 1, KeyAlgorithm::Ec(Curve::P256)),
    ("ecdsa-p384", 6, KeyAlgorithm::Ec(Curve::P384)),
    ("ecdsa-p521", 7, KeyAlgorithm::Ec(Curve::P521)),
    ("ed25519", 2, KeyAlgorithm::Ed25519),
    ("rsa-2048", 3, KeyAlgorithm::Rsa { bits: 2048 }),
    ("rsa-3072", 9, KeyAlgorithm::Rsa { bits: 3072 }),
    ("rsa-4096", 4, KeyAlgorithm::Rsa { bits: 4096 }),
];

/// The type with a name of [`TRANSIT_TYPES`].
pub fn transit_type(name: &str) -> Option<KeyAlgorithm> {
    TRANSIT_TYPES.iter().find(|row| row.0 == name).map(|row| row.2)
}

/// The name of a key ring: letters, digits, `-`, `_` and `.`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(try_from = "String", into = "String")]
pub struct RingName(Arc<str>);

/// The text is not the name of a key ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name of a key ring has 1 to {RING_NAME_MAX_BYTES} of the characters A-Z, a-z, 0-9, '-', '_' and '.', and not only dots"
)]
pub struct BadRingName;

impl FromStr for RingName {
    type Err = BadRingName;

    fn from_str(text: &str) -> Result<Self, BadRingName> {
        let is_valid = text.len() <= RING_NAME_MAX_BYTES
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            && text.bytes().any(|byte| byte != b'.');
        is_valid.then(|| Self(text.into())).ok_or(BadRingName)
    }
}

impl TryFrom<String> for RingName {
    type Error = BadRingName;

    fn try_from(text: String) -> Result<Self, BadRingName> {
        text.parse()
    }
}

impl From<RingName> for String {
    fn from(name: RingName) -> Self {
        name.as_str().into()
    }
}

impl RingName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The CKA_ID of all its keys.
    pub fn id(&self) -> String {
        format!("{RING_ID_PREFIX}{self}")
    }
}

/// A version of a key ring. Later versions of a ring compare as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingVersion {
    pub ring: RingName,
    /// Its number, from 1.
    pub number: u32,
    /// Tells it from a key that got the same number after a restore.
    pub random: u64,
}

/// What an object is to its version. They are deleted in this order, so a deletion that fails leaves a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RingPart {
    /// The separate key for MACs that an AES key or a pair can have.
    HmacKey,
    /// The public key of a pair.
    PublicKey,
    /// The secret or private key, without which the version does not exist.
    Key,
}

impl RingPart {
    /// None for an object that belongs to no version.
    pub fn of(
        class: ObjectClass,
        algorithm: Option<KeyAlgorithm>,
        attributes: &Attributes,
    ) -> Option<(RingVersion, Self)> {
        let (version, is_hmac_key) = RingVersion::named_by(attributes)?;
        let part = match (algorithm?, is_hmac_key) {
            (KeyAlgorithm::GenericSecret { .. }, true) => Self::HmacKey,
            (_, true) => return None,
            _ if class == ObjectClass::PublicKey => Self::PublicKey,
            // The rings of release 0.3.0 have no records, and ignore the keys of other types.
            (KeyAlgorithm::Aes { .. }, _) => Self::Key,
            _ => attributes.contains_key(&A::RING).then_some(Self::Key)?,
        };
        Some((version, part))
    }
}

impl RingVersion {
    /// The version whose secret or private key an object is.
    pub fn of(algorithm: Option<KeyAlgorithm>, attributes: &Attributes) -> Option<Self> {
        // A public key cannot have a record, so its class need not be known.
        let (version, part) = RingPart::of(algorithm?.resident_class(), algorithm, attributes)?;
        (part == RingPart::Key).then_some(version)
    }

    /// The version that CKA_LABEL and CKA_ID name, and whether they name its HMAC key.
    pub fn named_by(attributes: &Attributes) -> Option<(Self, bool)> {
        let label = str::from_utf8(bytes_of(attributes, A::LABEL)?).ok()?;
        let of_hmac_key = label.strip_suffix(HMAC_SUFFIX);
        let version = Self::of_label(of_hmac_key.unwrap_or(label))?;
        (version.id().as_bytes() == bytes_of(attributes, A::ID)?).then_some((version, of_hmac_key.is_some()))
    }

    /// None unless [`Self::label`] returns exactly this label.
    fn of_label(label: &str) -> Option<Self> {
        let (ring, rest) = label.strip_prefix(RING_ID_PREFIX)?.split_once("/v")?;
        let (number, random) = rest.split_once('-')?;
        let random = u64::from_str_radix(random, 16).ok()?;
        let version = Self { ring: ring.parse().ok()?, number: number.parse().ok()?, random };
        (version.label() == label).then_some(version)
    }

    /// CKA_ID
    pub fn id(&self) -> String {
        self.ring.id()
    }

    /// CKA_LABEL
    pub fn label(&self) -> String {
        format!("{}/v{}-{:016x}", self.id(), self.number, self.random)
    }

    /// The CKA_LABEL of its HMAC key.
    pub fn hmac_label(&self) -> String {
        self.label() + HMAC_SUFFIX
    }
}

/// What only the current version of a ring of this type is used for: CKA_ENCRYPT or CKA_SIGN.
pub fn ring_usage(algorithm: KeyAlgorithm) -> A {
    if matches!(algorithm, KeyAlgorithm::Aes { .. }) { A::ENCRYPT } else { A::SIGN }
}

/// The settings of a key ring. The order of the fields is the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingSettings {
    /// The age of the newest version at which the primary adds another. 0 means never.
    pub rotation_seconds: u64,
    /// The versions below it can be used for nothing. It is at least 1.
    pub min_decryption_version: u32,
    /// The versions below it neither encrypt nor sign.
    pub min_encryption_version: u32,
    /// Whether the ring as a whole may be deleted.
    pub deletion_allowed: bool,
    /// Whether members give its public keys to anybody.
    pub publishes_jwks: bool,
    /// Whether the primary gives each generated version a [`RingPart::HmacKey`]. A ring of HMAC keys needs none.
    pub has_hmac_keys: bool,
}

impl Default for RingSettings {
    fn default() -> Self {
        Self {
            rotation_seconds: 0,
            min_decryption_version: 1,
            min_encryption_version: 0,
            deletion_allowed: false,
            publishes_jwks: false,
            has_hmac_keys: false,
        }
    }
}

impl RingSettings {
    /// The lowest version that may be used as this usage attribute says.
    pub fn minimum_for(&self, usage: A) -> u32 {
        let to_protect = if KeyState::Deactivated.permits(usage) { 0 } else { self.min_encryption_version };
        self.min_decryption_version.max(to_protect)
    }

    /// True if a new version of this type gets a separate HMAC key.
    pub fn gives_hmac_key(&self, algorithm: KeyAlgorithm) -> bool {
        self.has_hmac_keys && (algorithm.is_pair() || ring_usage(algorithm) == A::ENCRYPT)
    }

    /// Refuses a use of a version that is below the minimum for it.
    pub fn check_use(&self, ring: &RingName, number: u32, usage: A) -> Result<(), String> {
        let minimum = self.minimum_for(usage);
        if number.max(1) >= minimum {
            return Ok(());
        }
        let setting = if minimum == self.min_decryption_version { "decryption" } else { "encryption" };
        Err(format!(
            "version {number} of the key ring '{ring}' is too old, because its min_{setting}_version is {minimum}: use a \
             later version, or lower that setting with 'keyraft key-ring set'"
        ))
    }

    /// Refuses what no ring of this type can have.
    pub fn check(&self, algorithm: KeyAlgorithm) -> Result<(), String> {
        let Self { min_decryption_version: decrypts, min_encryption_version: encrypts, .. } = *self;
        if !can_have_usage(algorithm.resident_class(), algorithm.key_type(), ring_usage(algorithm)) {
            return Err(format!(
                "a key ring has AES keys, HMAC keys or pairs that sign, and not {algorithm}"
            ));
        }
        if self.rotation_seconds != 0 && !RING_ROTATION_SECONDS.contains(&self.rotation_seconds) {
            let [min, max] = [RING_ROTATION_SECONDS.start(), RING_ROTATION_SECONDS.end()];
            let (min, max) = (duration::format_seconds(*min), duration::format_seconds(*max));
            return Err(format!("the period of rotation is {min} to {max}, or 0 for none"));
        }
        if self.publishes_jwks && !algorithm.is_pair() {
            return Err(format!("a key ring of type {algorithm} has no public keys, so it has no JWKS"));
        }
        if encrypts != 0 && encrypts < decrypts {
            return Err(format!(
                "min_encryption_version {encrypts} would be below min_decryption_version {decrypts}: raise it, or set it to 0"
            ));
        }
        Ok(())
    }
}

/// The value of CKA_KEYRAFT_RING_CHANGE. What is None stays. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingChange {
    pub rotation_seconds: Option<u64>,
    pub min_decryption_version: Option<u32>,
    pub min_encryption_version: Option<u32>,
    pub deletion_allowed: Option<bool>,
    pub publishes_jwks: Option<bool>,
    pub has_hmac_keys: Option<bool>,
}

impl RingChange {
    /// None unless a change has this attribute and no other.
    pub fn of(change: &Attributes) -> Option<Self> {
        decode(change, A::RING_CHANGE).filter(|_| change.len() == 1)
    }

    pub fn attribute(&self) -> (A, V) {
        (A::RING_CHANGE, encode(self))
    }

    /// The settings afterwards, for a ring whose newest version has this type and number.
    ///
    /// # Errors
    /// Why the ring cannot have them.
    pub fn apply(
        &self,
        old: RingSettings,
        algorithm: KeyAlgorithm,
        newest: u32,
    ) -> Result<RingSettings, String> {
        if let Some(minimum) =
            self.min_decryption_version.max(self.min_encryption_version).filter(|it| *it > newest)
        {
            return Err(format!(
                "the minimum {minimum} would be above the newest version, {newest}: rotate first"
            ));
        }
        let new = RingSettings {
            rotation_seconds: self.rotation_seconds.unwrap_or(old.rotation_seconds),
            min_decryption_version: self.min_decryption_version.unwrap_or(old.min_decryption_version).max(1),
            min_encryption_version: self.min_encryption_version.unwrap_or(old.min_encryption_version),
            deletion_allowed: self.deletion_allowed.unwrap_or(old.deletion_allowed),
            publishes_jwks: self.publishes_jwks.unwrap_or(old.publishes_jwks),
            has_hmac_keys: self.has_hmac_keys.unwrap_or(old.has_hmac_keys),
        };
        new.check(algorithm).map(|()| new)
    }

    /// The same without what these settings have already.
    #[must_use]
    pub fn beyond(self, old: RingSettings) -> Self {
        Self {
            rotation_seconds: self.rotation_seconds.filter(|new| *new != old.rotation_seconds),
            min_decryption_version: self
                .min_decryption_version
                .filter(|new| *new.max(&1) != old.min_decryption_version),
            min_encryption_version: self
                .min_encryption_version
                .filter(|new| *new != old.min_encryption_version),
            deletion_allowed: self.deletion_allowed.filter(|new| *new != old.deletion_allowed),
            publishes_jwks: self.publishes_jwks.filter(|new| *new != old.publishes_jwks),
            has_hmac_keys: self.has_hmac_keys.filter(|new| *new != old.has_hmac_keys),
        }
    }

    /// True if it names no setting.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// True if it can take away something that a member would go on doing while it is cut off.
    pub fn may_restrict(&self) -> bool {
        self.min_decryption_version.max(self.min_encryption_version) > Some(1)
            || self.publishes_jwks == Some(false)
    }
}

/// By the names that the file of `apply` has.
impl fmt::Display for RingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = [
            ("rotate_every", self.rotation_seconds.map(format_rotation)),
            ("min_decryption_version", self.min_decryption_version.map(|it| it.to_string())),
            ("min_encryption_version", self.min_encryption_version.map(|it| it.to_string())),
            ("deletion_allowed", self.deletion_allowed.map(|it| it.to_string())),
            ("publish_jwks", self.publishes_jwks.map(|it| it.to_string())),
            ("hmac_keys", self.has_hmac_keys.map(|it| it.to_string())),
        ];
        f.write_str(&listed(
            settings.into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value?))),
        ))
    }
}

/// A period of rotation as people write it.
pub fn format_rotation(seconds: u64) -> String {
    if seconds == 0 { "never".into() } else { duration::format_seconds(seconds) }
}

/// The value of CKA_KEYRAFT_RING. The order of the fields is the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingRecord {
    /// Tells the ring from others with its name. It is the random part of the version that began the ring, and None if
    /// that version had no record.
    pub identity: Option<u64>,
    /// When the version was created. None if it is older than its record.
    pub created: Option<UnixMillis>,
    /// When it entered the ring, if the JWKS was published then. Verifiers have to learn of it before it signs.
    pub announced: Option<UnixMillis>,
    /// Counts the changes of the settings.
    pub revision: u32,
    pub settings: RingSettings,
    /// True if the settings came with a version that was restored, or copied from another group, and the ring was neither
    /// rotated nor configured since.
    pub is_transferred: bool,
}

impl RingRecord {
    /// What becomes of a key's own record when it enters a ring that has `latest`, or begins one. Only the first version
    /// chooses the identity and the settings. But the versions of a ring can be transferred in any order, and the later
    /// settings then count.
    #[must_use]
    pub fn entering(
        self,
        version: &RingVersion,
        latest: Option<Self>,
        is_transferred: bool,
        now: UnixMillis,
    ) -> Self {
        let identity = match latest {
            Some(ring) => ring.identity,
            // The other versions of its ring may follow, so it gets no identity that they lack.
            None if is_transferred => self.identity,
            None => self.identity.or(Some(version.random)),
        };
        let is_transferred = is_transferred && latest.is_none_or(|ring| ring.is_transferred);
        let kept = latest.filter(|ring| !is_transferred || ring.revision >= self.revision);
        let own = if is_transferred { self } else { Self { revision: 0, ..self } };
        let announced = latest.is_some_and(|ring| ring.settings.publishes_jwks).then_some(now);
        Self { identity, created: self.created, announced, is_transferred, ..kept.unwrap_or(own) }
    }

    /// The identity of the ring in which a key is or was a version.
    pub fn identity_of(attributes: &Attributes) -> Option<u64> {
        Self::of(attributes)?.identity
    }

    /// That of a key, or in a template.
    pub fn of(attributes: &Attributes) -> Option<Self> {
        decode(attributes, A::RING)
    }

    pub fn attribute(&self) -> (A, V) {
        (A::RING, encode(self))
    }

    /// The one that counts among the records of a ring's versions, which are given the oldest first.
    pub fn latest(all: impl Iterator<Item = Self>) -> Option<Self> {
        all.max_by_key(|record| record.revision)
    }
}

fn bytes_of(attributes: &Attributes, attribute: A) -> Option<&[u8]> {
    if let V::Bytes(bytes) = attributes.get(&attribute)? { Some(bytes) } else { None }
}

fn decode<T: DeserializeOwned>(attributes: &Attributes, attribute: A) -> Option<T> {
    codec::decode(bytes_of(attributes, attribute)?, TEXT_MAX_BYTES).ok()
}

fn encode(value: &impl Serialize) -> V {
    V::Bytes(codec::encode(value).expect("a few numbers can be encoded"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
    const NOW: UnixMillis = UnixMillis(9);

    fn version() -> RingVersion {
        RingVersion { ring: "r".parse().expect("is a name"), number: 2, random: 7 }
    }

    #[test]
    fn names_are_no_paths_and_fit_into_labels() {
        let longest = "x".repeat(RING_NAME_MAX_BYTES);
        for valid in ["a", "Shop_orders.v2-eu", ".a", &longest] {
            let version = RingVersion { ring: valid.parse().expect(valid), number: u32::MAX, random: 7 };
            assert_eq!(RingVersion::of_label(&version.label()).as_ref(), Some(&version));
            assert!(version.hmac_label().len() <= TEXT_MAX_BYTES);
        }
        for invalid in ["", ".", "..", "a/b", "a b", "ä", "a%2Fb", &format!("{longest}x")] {
            assert_eq!(invalid.parse::<RingName>(), Err(BadRingName), "{invalid}");
        }
    }

    #[test]
    fn only_aes_keys_are_versions_without_a_record() {
        let part = |class, algorithm, suffix: &str, has_record: bool| {
            let names =
                [(A::LABEL, format!("key-ring/r/v1-0000000000000007{suffix}")), (A::ID, "key-ring/r".into())];
            let mut attributes = Attributes::from(names.map(|(name, text)| (name, V::Bytes(text.into()))));
            attributes.extend(has_record.then(|| RingRecord::default().attribute()));
            RingPart::of(class, Some(algorithm), &attributes).map(|(_, part)| part)
        };
        let (secret, hmac) = (ObjectClass::SecretKey, KeyAlgorithm::GenericSecret { bytes: 32 });
        assert_eq!(part(secret, AES, "", false), Some(RingPart::Key));
        assert_eq!(
            [false, true].map(|has_record| part(secret, hmac, "", has_record)),
            [None, Some(RingPart::Key)]
        );
        assert_eq!([hmac, AES].map(|key| part(secret, key, "/hmac", false)), [Some(RingPart::HmacKey), None]);
        assert_eq!(part(ObjectClass::PublicKey, KeyAlgorithm::Ed25519, "", false), Some(RingPart::PublicKey));
    }

    #[test]
    fn minimums_stay_in_order_and_below_the_newest_version() {
        let change = |decrypts, encrypts| RingChange {
            min_decryption_version: decrypts,
            min_encryption_version: encrypts,
            ..RingChange::default()
        };
        let set = change(Some(2), Some(3)).apply(RingSettings::default(), AES, 3).expect("is valid");
        assert_eq!(
            [A::DECRYPT, A::VERIFY, A::ENCRYPT, A::SIGN].map(|usage| set.minimum_for(usage)),
            [2, 2, 3, 3]
        );
        for wrong in [change(Some(4), None), change(None, Some(5)), change(None, Some(1))] {
            assert!(wrong.apply(set, AES, 4).is_err(), "{wrong}");
        }
        assert_eq!(change(Some(0), Some(0)).apply(set, AES, 3), Ok(RingSettings::default()));
        assert_eq!(change(None, None).apply(set, AES, 1), Ok(set), "the newest versions were deleted");
        assert_eq!(change(Some(2), Some(4)).beyond(set), change(None, Some(4)));
    }

    #[test]
    fn entering_key_brings_settings_only_to_a_new_ring_or_to_one_that_is_being_transferred() {
        let record = |revision, min_decryption_version, is_transferred| {
            let settings = RingSettings { min_decryption_version, ..RingSettings::default() };
            RingRecord { identity: Some(1), revision, settings, is_transferred, ..RingRecord::default() }
        };
        let key = record(5, 1, false);
        for (ring, is_transferred, expected) in [
            (None, false, record(0, 1, false)),
            (None, true, record(5, 1, true)),
            (Some(record(2, 3, false)), false, record(2, 3, false)),
            (Some(record(2, 3, false)), true, record(2, 3, false)),
            (Some(record(2, 3, true)), false, record(2, 3, false)),
            (Some(record(2, 3, true)), true, record(5, 1, true)),
            (Some(record(5, 3, true)), true, record(5, 3, true)),
        ] {
            assert_eq!(
                key.entering(&version(), ring, is_transferred, NOW),
                expected,
                "{ring:?} {is_transferred}"
            );
        }
    }

    #[test]
    fn only_the_key_that_begins_a_ring_chooses_its_identity() {
        let record = |identity| RingRecord { identity, ..RingRecord::default() };
        for (own, ring, is_transferred, expected) in [
            (None, None, false, Some(7)),
            (None, None, true, None),
            (Some(1), None, false, Some(1)),
            (Some(1), None, true, Some(1)),
            (None, Some(Some(2)), false, Some(2)),
            (Some(1), Some(Some(2)), false, Some(2)),
            (Some(1), Some(None), false, None),
        ] {
            let entered = record(own).entering(&version(), ring.map(record), is_transferred, NOW);
            assert_eq!(entered.identity, expected, "{own:?} {ring:?} {is_transferred}");
        }
    }

    #[test]
    fn key_of_any_age_is_announced_when_it_enters_a_published_ring() {
        let settings = RingSettings { publishes_jwks: true, ..RingSettings::default() };
        let long_ago = Some(UnixMillis(1));
        let old = RingRecord { created: long_ago, announced: long_ago, settings, ..RingRecord::default() };
        for is_transferred in [false, true] {
            let announced = |ring| old.entering(&version(), ring, is_transferred, NOW).announced;
            assert_eq!(
                [Some(old), Some(RingRecord::default()), None].map(announced),
                [Some(NOW), None, None]
            );
        }
    }

    #[test]
    fn settings_fit_the_type() {
        let with = |rotation_seconds, publishes_jwks| RingSettings {
            rotation_seconds,
            publishes_jwks,
            ..Default::default()
        };
        assert_eq!(with(3600, true).check(KeyAlgorithm::Ed25519), Ok(()));
        assert!(with(3599, false).check(AES).is_err() && with(u64::MAX, false).check(AES).is_err());
        assert!(with(0, true).check(AES).is_err() && with(0, false).check(KeyAlgorithm::X25519).is_err());
    }
}
