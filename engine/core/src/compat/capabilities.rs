//! How the capabilities of a token are encoded. They keep the released form whenever they fit it. It has no fields for
//! refused OAEP parameters and upcoming key types, so these are invented mechanisms at the end of the list. All releases
//! decode the list, and ignore the numbers that they do not support.

use super::features::{Feature, FeatureLevel};
use crate::codec::numbered;
use crate::domain::mechanism::FIRST_RESERVED_MECHANISM;
use crate::domain::{
    KeyAlgorithm, MechanismInfo, OaepFeature, RSA_MAX_BITS, Residency, SupportedMechanism, TokenCapabilities,
    TokenIdentity, WrapAlgorithm,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;

// `TokenCapabilities::at_level` has to reset a new field for the levels that lack it.
crate::numbered_fields!(stored TokenCapabilities {} optional {
    1 => identity, 2 => wrap_formats, 3 => supported_key_types, 4 => supported_in_memory, 5 => exact_lengths,
    6 => unwrap_template, 7 => residency, 8 => fips, 9 => mechanisms, 10 => refused_oaep,
    11 => upcoming_key_types, 12 => upcoming_in_memory, 13 => machine_secrets,
});

/// Has a bit for each of [`key_type_bits`]: in `min_key` if the token unwraps the type, and in `max_key` if it imports
/// it by value.
const UPCOMING_KEY_TYPES: u64 = FIRST_RESERVED_MECHANISM;
/// Its flags have a bit for each of [`oaep_bits`].
const REFUSED_OAEP: u64 = FIRST_RESERVED_MECHANISM + 1;

fn key_type_bits() -> impl Iterator<Item = KeyAlgorithm> {
    KeyAlgorithm::optional_curves().chain([KeyAlgorithm::Rsa { bits: RSA_MAX_BITS }])
}

fn oaep_bits() -> impl Iterator<Item = OaepFeature> {
    use OaepFeature::*;
    [Sha1, Sha224, Sha256, Sha384, Sha512, OtherMgf, Label].into_iter()
}

fn to_bits<T: Ord>(all: impl Iterator<Item = T>, set: &BTreeSet<T>) -> u64 {
    all.enumerate().filter(|(_, item)| set.contains(item)).map(|(at, _)| 1 << at).sum()
}

fn from_bits<T: Ord>(all: impl Iterator<Item = T>, bits: u64) -> BTreeSet<T> {
    all.enumerate().filter(|(at, _)| bits >> at & 1 == 1).map(|(_, item)| item).collect()
}

fn oaep_entry(refused: &BTreeSet<OaepFeature>) -> MechanismInfo {
    MechanismInfo { number: REFUSED_OAEP, min_key: 0, max_key: 0, flags: to_bits(oaep_bits(), refused) }
}

fn key_types_entry(sets: [&BTreeSet<KeyAlgorithm>; 2]) -> Option<MechanismInfo> {
    let [min_key, max_key] = sets.map(|set| to_bits(key_type_bits(), set));
    (min_key | max_key != 0).then_some(MechanismInfo {
        number: UPCOMING_KEY_TYPES,
        min_key,
        max_key,
        flags: 0,
    })
}

/// The released fields before `fips`.
type Head = (TokenIdentity, BTreeSet<WrapAlgorithm>, [BTreeSet<KeyAlgorithm>; 2], [bool; 2], Residency);

/// `fips` and the mechanisms. A third value of that flag follows an empty head, and announces numbered fields.
#[derive(Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "it lives only while a value is encoded or decoded")]
enum Tail {
    NotFips(Vec<MechanismInfo>),
    Fips(Vec<MechanismInfo>),
    Numbered(#[serde(with = "numbered")] TokenCapabilities),
}

fn decoded((head, tail): (Head, Tail)) -> TokenCapabilities {
    let (
        identity,
        wrap_formats,
        [supported_key_types, supported_in_memory],
        [exact_lengths, unwrap_template],
        residency,
    ) = head;
    let (fips, mechanisms) = match tail {
        Tail::NotFips(mechanisms) => (false, mechanisms),
        Tail::Fips(mechanisms) => (true, mechanisms),
        Tail::Numbered(token) => return token,
    };
    let mut token = TokenCapabilities {
        identity,
        wrap_formats,
        supported_key_types,
        supported_in_memory,
        exact_lengths,
        unwrap_template,
        residency,
        fips,
        mechanisms,
        ..TokenCapabilities::default()
    };
    // An entry is taken only if it would be written exactly like this again, because the history's digest hashes the bytes.
    let refused = token.mechanisms.last().map(|last| from_bits(oaep_bits(), last.flags));
    token.refused_oaep =
        refused.filter(|refused| token.mechanisms.pop_if(|last| *last == oaep_entry(refused)).is_some());
    if let Some(last) = token.mechanisms.last().copied() {
        let sets = [last.min_key, last.max_key].map(|bits| from_bits(key_type_bits(), bits));
        if key_types_entry(sets.each_ref()) == Some(last) {
            token.mechanisms.pop();
            [token.upcoming_key_types, token.upcoming_in_memory] = sets;
        }
    }
    token
}

impl TokenCapabilities {
    /// The mechanisms, with the invented ones. All releases limit the length of this list.
    pub fn released_mechanisms(&self) -> impl Iterator<Item = MechanismInfo> {
        let key_types = key_types_entry([&self.upcoming_key_types, &self.upcoming_in_memory]);
        self.mechanisms.iter().copied().chain(key_types).chain(self.refused_oaep.as_ref().map(oaep_entry))
    }

    /// As much as the released form holds.
    fn released(&self) -> (Head, Tail) {
        let key_types = [self.supported_key_types.clone(), self.supported_in_memory.clone()];
        let flags = [self.exact_lengths, self.unwrap_template];
        let tail = if self.fips { Tail::Fips } else { Tail::NotFips };
        let head = (self.identity.clone(), self.wrap_formats.clone(), key_types, flags, self.residency);
        (head, tail(self.released_mechanisms().collect()))
    }

    fn fits_released_form(&self) -> bool {
        decoded(self.released()) == *self
    }

    /// What members need to decode these capabilities.
    pub fn feature(&self) -> Feature {
        if self.machine_secrets == Default::default() { Feature::Base } else { Feature::SecretReports }
    }

    /// Without what members at this level cannot decode.
    #[must_use]
    pub fn at_level(&self, level: FeatureLevel) -> Self {
        let mut token = self.clone();
        if !level.supports(Feature::SecretReports) {
            token.machine_secrets = Default::default();
        }
        token
    }

    /// True if the support of this type is unknown until the member announces itself again. Release 0.3.0 joins a group
    /// without announcing its post-quantum types.
    pub fn has_not_announced(&self, algorithm: KeyAlgorithm) -> bool {
        // An importing member lists no generator, so any mechanism of the type counts.
        let mut listed = self.mechanisms.iter().filter_map(|info| SupportedMechanism::find(info.number));
        algorithm.is_post_quantum()
            && self.supported_key_types.iter().chain(&self.supported_in_memory).all(is_in_every_record)
            && listed.any(|row| row.key_type == algorithm.key_type())
    }
}

/// True for the types that no release leaves out of a token's capabilities.
fn is_in_every_record(key: &KeyAlgorithm) -> bool {
    match *key {
        KeyAlgorithm::Ec(curve) => curve.is_nist(),
        KeyAlgorithm::Rsa { bits } => matches!(bits, 1024 | 2048 | 3072 | 4096),
        KeyAlgorithm::GenericSecret { bytes } => bytes <= 1024,
        other => matches!(other, KeyAlgorithm::Aes { .. } | KeyAlgorithm::Ed25519),
    }
}

impl Serialize for TokenCapabilities {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let numbered = || (Head::default(), Tail::Numbered(self.clone()));
        let form = if self.fits_released_form() { self.released() } else { numbered() };
        form.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TokenCapabilities {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Deserialize::deserialize(deserializer).map(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use crate::domain::OaepFeature::{Label, OtherMgf, Sha256};

    /// A token without key types, up to its list of mechanisms.
    const HEAD: [u8; 13] = [1, 0, 0, 0, 0, 1, 0, 0, 0, 1, 1, 0, 0];
    const REFUSES: [u8; 12] = [253, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0b110_0100];
    const KEY_TYPES: [u8; 12] = [253, 254, 255, 255, 255, 255, 255, 255, 255, 0b1000_0001, 0b10_0000, 0];

    fn read(bytes: &[u8]) -> TokenCapabilities {
        decode(bytes, bytes.len()).expect("decodes")
    }

    fn untested() -> TokenCapabilities {
        read(&[&HEAD[..], &[0]].concat())
    }

    fn assert_bytes(token: &TokenCapabilities, mechanisms: &[[u8; 12]]) {
        let bytes = [&HEAD[..], &[mechanisms.len() as u8], mechanisms.as_flattened()].concat();
        assert_eq!(encode(token).expect("encodes"), bytes);
        assert_eq!(read(&bytes), *token);
    }

    #[test]
    fn refused_oaep_parameters_are_the_flags_of_an_invented_mechanism() {
        let mut token = untested();
        assert!(!token.has_tested_parameters());
        token.record_parameters(&[Sha256, OtherMgf, Label], false);
        assert_bytes(&token, &[REFUSES]);
        token.record_parameters(&[], false);
        assert_bytes(&token, &[[253, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0]]);
    }

    #[test]
    fn upcoming_key_types_are_the_key_sizes_of_an_invented_mechanism() {
        let (mut token, mut older) = (untested(), untested());
        let unwrapped = ["ec:secp256k1", "rsa:8192"].map(|name| name.parse::<KeyAlgorithm>().expect(name));
        older.upcoming_key_types.extend(unwrapped);
        older.upcoming_in_memory.insert(KeyAlgorithm::X25519);
        assert_bytes(&older, &[KEY_TYPES]);
        older.record_parameters(&[Sha256, OtherMgf, Label], false);
        assert_bytes(&older, &[KEY_TYPES, REFUSES]);
        token.supported_key_types.extend(unwrapped);
        token.supported_in_memory.insert(KeyAlgorithm::X25519);
        for key in KeyAlgorithm::supported().chain(unwrapped) {
            assert_eq!(older.supports(key, false), token.supports(key, false), "{key}");
        }
    }

    #[test]
    fn secrets_of_a_machine_are_reported_from_level_9_on() {
        use crate::domain::{Fingerprint, MachineSecrets, Role};
        let machine_secrets = MachineSecrets {
            recovery_keys: [Fingerprint([7; 32])].into(),
            pins: [Role::User].into(),
            join_secret: Some([8; 4]),
        };
        let token = TokenCapabilities { machine_secrets, ..Default::default() };
        let bytes =
            [&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 1, 13, 1][..], &[7; 32], &[1, 0, 1, 8, 8, 8, 8]].concat();
        assert_eq!(encode(&token).expect("encodes"), bytes);
        assert_eq!(token.at_level(Feature::Base.level()), TokenCapabilities::default());
        assert_eq!((token.feature(), read(&bytes)), (Feature::SecretReports, token));
    }

    #[test]
    fn entry_with_unknown_bits_is_passed_on_unchanged() {
        let mut token = untested();
        token.mechanisms.push(MechanismInfo { number: REFUSED_OAEP, min_key: 0, max_key: 0, flags: 0x80 });
        assert_bytes(&token, &[[253, 255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0x80]]);
    }

    #[test]
    fn capabilities_that_do_not_fit_the_released_form_have_numbered_fields() {
        let token =
            TokenCapabilities { upcoming_key_types: [KeyAlgorithm::Ed25519].into(), ..Default::default() };
        let mut bytes = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 1, 11, 1, 4];
        assert_eq!(encode(&token).expect("encodes"), bytes);
        assert_eq!((token.feature(), read(&bytes)), (Feature::Base, token));
        bytes[13] = 250;
        let error = decode::<TokenCapabilities>(&bytes, 99).expect_err("is refused").to_string();
        assert!(error.contains("field 250 of TokenCapabilities is from a newer release"), "{error}");
    }
}
