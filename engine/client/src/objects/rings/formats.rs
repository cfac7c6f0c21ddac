//! How ciphertexts, signatures and public keys name their version. Pure. docs/reference/formats.md has the formats.

use super::{RingError, RingResult};
use crate::objects::jose::Jwk;
use data_encoding::{BASE64, Encoding};
use keyraft_core::domain::RingVersion;
use std::fmt;

/// The first bytes of a ciphertext. The last of them is the number of the format.
const FORMAT: [u8; 4] = *b"KRC\x01";
/// The format, the version's number, and its random part.
pub const HEADER_BYTES: usize = 16;
/// The nonce and the tag of AES-GCM.
pub(super) const GCM_OVERHEAD_BYTES: usize = 12 + 16;
const TEXT_PREFIX: &str = "vault:v";

pub(super) fn header(version: &RingVersion) -> Vec<u8> {
    [&FORMAT[..], &version.number.to_be_bytes(), &version.random.to_be_bytes()].concat()
}

/// The number and the random part of the version in the header of a ciphertext.
pub fn parse_header(ciphertext: &[u8]) -> RingResult<(u32, u64)> {
    let parse = || {
        let (number, rest) = ciphertext.strip_prefix(&FORMAT)?.split_first_chunk()?;
        let (random, rest) = rest.split_first_chunk()?;
        (rest.len() >= GCM_OVERHEAD_BYTES)
            .then_some((u32::from_be_bytes(*number), u64::from_be_bytes(*random)))
    };
    let why = "it is too short, or is in no format of key rings that this release knows";
    parse().ok_or_else(|| RingError::InvalidCiphertext(why.into()))
}

/// A ciphertext, a signature or a MAC with the number of its version. Its text is `vault:vN:` and base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    pub number: u32,
    pub bytes: Vec<u8>,
}

impl Versioned {
    /// True if these bytes begin like the text, so that they are in no other format.
    pub fn is_text(bytes: &[u8]) -> bool {
        bytes.trim_ascii_start().starts_with(TEXT_PREFIX.as_bytes())
    }

    /// Blanks around the text are ignored. The error says what is wrong with "it".
    pub fn parse(text: &[u8]) -> Result<Self, &'static str> {
        Self::parse_with(text, &BASE64)
    }

    /// The same with another encoding of the bytes, as JWS has.
    pub fn parse_with(text: &[u8], encoding: &Encoding) -> Result<Self, &'static str> {
        let rest = str::from_utf8(text.trim_ascii()).ok().and_then(|text| text.strip_prefix(TEXT_PREFIX));
        let (number, encoded) =
            rest.and_then(|rest| rest.split_once(':')).ok_or("it does not begin with 'vault:vN:'")?;
        Ok(Self {
            number: number.parse().map_err(|_| "its version is not a number")?,
            bytes: encoding.decode(encoded.as_bytes()).map_err(|_| "it is not base64 after its version")?,
        })
    }

    pub fn text_with(&self, encoding: &Encoding) -> String {
        let mut text = format!("{TEXT_PREFIX}{}:", self.number);
        encoding.encode_append(&self.bytes, &mut text);
        text
    }
}

impl fmt::Display for Versioned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text_with(&BASE64))
    }
}

/// The `kid` of a version. A signer that knows only the number can write it into a JWT.
pub fn key_id(version: &RingVersion) -> String {
    format!("{}:v{}", version.ring, version.number)
}

/// The JSON Web Key Set (RFC 7517) of versions with their SubjectPublicKeyInfo, which are given the oldest first. It has the
/// newest first, and none below the minimum. None if it would be empty, as for the types that JOSE lacks.
pub fn jwks<'a>(
    versions: impl DoubleEndedIterator<Item = (&'a RingVersion, &'a [u8])>,
    min_decryption_version: u32,
) -> Option<String> {
    let listed = versions.rev().take_while(|(version, _)| version.number >= min_decryption_version);
    let keys =
        Vec::from_iter(listed.filter_map(|(version, spki)| Jwk::for_signatures(spki, key_id(version))));
    (!keys.is_empty()).then(|| format!(r#"{{"keys":[{}]}}"#, keys.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::KeyAlgorithm;
    use keyraft_core::key_encoding::PublicKey;

    #[test]
    fn text_has_a_number_and_padded_base64() {
        let parsed = Versioned::parse(b"vault:v12:AQI=\n").expect("is valid");
        assert_eq!(
            (parsed.number, &parsed.bytes[..], &*parsed.to_string()),
            (12, &[1, 2][..], "vault:v12:AQI=")
        );
        for wrong in [
            "",
            "vault:v1",
            "vault:v:AQI=",
            "vault:v-1:AQI=",
            "vault:v4294967296:",
            "vault:v1:AQI",
            "v1:AQI=",
        ] {
            assert!(Versioned::parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn jwks_has_the_versions_from_the_minimum_on() {
        let public = PublicKey::from_point(KeyAlgorithm::Ed25519, &[0; 32]).expect("has the length");
        let versions =
            [1, 2, 3].map(|number| RingVersion { ring: "t".parse().expect("is a name"), number, random: 7 });
        let from = |minimum| jwks(versions.iter().map(|version| (version, public.spki())), minimum);
        let x = "A".repeat(43);
        let key = |n| {
            format!(r#"{{"alg":"EdDSA","crv":"Ed25519","kid":"t:v{n}","kty":"OKP","use":"sig","x":"{x}"}}"#)
        };
        assert_eq!(from(2), Some(format!(r#"{{"keys":[{},{}]}}"#, key(3), key(2))));
        assert_eq!(from(4), None);
    }
}
