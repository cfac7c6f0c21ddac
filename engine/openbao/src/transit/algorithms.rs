//! Translates OpenBao's hashes and signature options into mechanisms, and signatures between their formats.
//!
//! Messages are hashed here, so a token needs only the three plain mechanisms for every hash, and gets few bytes.

use crate::failure::{Failure, Result};
use crate::fields::Fields;
use const_oid::{AssociatedOid, ObjectIdentifier};
use cryptoki_sys::*;
use data_encoding::{BASE64, BASE64URL_NOPAD, Encoding};
use keyraft_client::objects::rings::{Versioned, with_longest_salt};
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_core::domain::{HmacHash, KeyAlgorithm, Mechanism, Parameters, digest_info};
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use std::borrow::Cow;
use zeroize::Zeroizing;

/// A hash function in OpenBao and in PKCS#11.
pub(super) struct Hash {
    pub name: &'static str,
    pub digest: fn(&[u8]) -> Vec<u8>,
    kind: HmacHash,
    oid: ObjectIdentifier,
    number: u64,
    mgf: u64,
}

static HASHES: [Hash; 9] = [
    row::<Sha256>("sha2-256", HmacHash::Sha256, CKM_SHA256, CKG_MGF1_SHA256),
    row::<Sha224>("sha2-224", HmacHash::Sha224, CKM_SHA224, CKG_MGF1_SHA224),
    row::<Sha384>("sha2-384", HmacHash::Sha384, CKM_SHA384, CKG_MGF1_SHA384),
    row::<Sha512>("sha2-512", HmacHash::Sha512, CKM_SHA512, CKG_MGF1_SHA512),
    row::<Sha3_224>("sha3-224", HmacHash::Sha3_224, CKM_SHA3_224, CKG_MGF1_SHA3_224),
    row::<Sha3_256>("sha3-256", HmacHash::Sha3_256, CKM_SHA3_256, CKG_MGF1_SHA3_256),
    row::<Sha3_384>("sha3-384", HmacHash::Sha3_384, CKM_SHA3_384, CKG_MGF1_SHA3_384),
    row::<Sha3_512>("sha3-512", HmacHash::Sha3_512, CKM_SHA3_512, CKG_MGF1_SHA3_512),
    row::<Sha1>("sha1", HmacHash::Sha1, CKM_SHA_1, CKG_MGF1_SHA1),
];

const fn row<D: Digest + AssociatedOid>(name: &'static str, kind: HmacHash, number: u64, mgf: u64) -> Hash {
    Hash { name, digest: |data| D::digest(data).to_vec(), kind, oid: D::OID, number, mgf }
}

impl Hash {
    pub fn named(name: &str) -> Result<&'static Self> {
        HASHES.iter().find(|hash| hash.name == name).ok_or_else(|| {
            let names = HASHES.each_ref().map(|hash| hash.name).join(", ");
            Failure::bad_request(format_args!("the hash algorithm must be one of {names}"))
        })
    }

    pub fn hmac(&self) -> Mechanism {
        Mechanism::plain(self.kind.mechanism())
    }
}

/// The hash in the path, or in the first of these fields that has one.
pub(super) fn hash_name<'a: 'b, 'b>(
    in_path: Option<&'b str>,
    fields: &mut Fields<'a>,
    names: &[&str],
) -> Result<Cow<'b, str>> {
    let mut hash = in_path.map(Cow::Borrowed);
    for name in names {
        let in_field: Option<Cow<'b, str>> = fields.text(name)?;
        hash = hash.or(in_field.filter(|text| !text.is_empty()));
    }
    Ok(hash.unwrap_or(Cow::Borrowed(HASHES[0].name)))
}

#[derive(Clone, Copy)]
enum Salt {
    /// The longest one, and for a verification also that of `Hash`.
    Auto,
    Hash,
    Bytes(u16),
}

#[derive(Clone, Copy)]
enum Padding {
    Pss(Salt),
    Pkcs1,
    /// Only RSA keys refuse it, because clients name paddings for keys of all types.
    Unknown,
}

/// How the signatures of a request are made and written.
pub(super) struct SignatureOptions {
    /// None if the input is signed as it is.
    hash: Option<&'static Hash>,
    is_prehashed: bool,
    padding: Padding,
    is_jws: bool,
}

impl SignatureOptions {
    pub fn read(hash_in_path: Option<&str>, fields: &mut Fields<'_>) -> Result<Self> {
        let hash = hash_name(hash_in_path, fields, &["hash_algorithm", "algorithm"])?;
        let is_prehashed = fields.flag("prehashed")?.unwrap_or(false);
        let salt = fields.parsed("salt_length", "auto, hash or a number of bytes", |text| {
            match text.to_ascii_lowercase().as_str() {
                "auto" | "0" => Some(Salt::Auto),
                "hash" | "-1" => Some(Salt::Hash),
                number => number.parse().ok().map(Salt::Bytes),
            }
        })?;
        let padding = match fields.text("signature_algorithm")?.as_deref() {
            None | Some("" | "pss") => Padding::Pss(salt.unwrap_or(Salt::Auto)),
            Some("pkcs1v15") => Padding::Pkcs1,
            Some(_) => Padding::Unknown,
        };
        let is_jws = match fields.text("marshaling_algorithm")?.as_deref() {
            None | Some("asn1") => false,
            Some("jws") => true,
            Some(_) => return Err(Failure::bad_request("'marshaling_algorithm' must be asn1 or jws")),
        };
        let hash = (hash != "none").then(|| Hash::named(&hash)).transpose()?;
        Ok(Self { hash, is_prehashed, padding, is_jws })
    }

    /// Refuses what no item can be signed with. Ed25519 ignores the hash, so it may have none.
    pub fn check(&self, key: KeyAlgorithm) -> Result<()> {
        let is_raw = self.is_prehashed && matches!(self.padding, Padding::Pkcs1);
        match key {
            KeyAlgorithm::Ec(_) | KeyAlgorithm::Rsa { .. } if self.hash.is_none() && !is_raw => {
                Err(Failure::bad_request(
                    "hash_algorithm=none requires both prehashed=true and signature_algorithm=pkcs1v15",
                ))
            }
            _ => key.is_pair().then_some(()).ok_or_else(|| cannot_sign(key)),
        }
    }

    /// The mechanism for a key of this type, and what its token gets.
    pub fn prepare(
        &self,
        key: KeyAlgorithm,
        input: Zeroizing<Vec<u8>>,
        verifies: bool,
    ) -> Result<(Mechanism, Zeroizing<Vec<u8>>)> {
        if !matches!(key, KeyAlgorithm::Ec(_) | KeyAlgorithm::Rsa { .. }) {
            let named = NamedMechanism::default_for(key, Purpose::Sign).ok_or_else(|| cannot_sign(key))?;
            return Ok((named.mechanism(&[], &[]), input));
        }
        let digest = match self.hash {
            Some(hash) if !self.is_prehashed => Zeroizing::new((hash.digest)(&input)),
            _ if input.is_empty() => return Err(Failure::bad_request("a prehashed input cannot be empty")),
            _ => input,
        };
        match (key, self.hash, self.padding) {
            (KeyAlgorithm::Ec(_), ..) => Ok((Mechanism::plain(CKM_ECDSA), digest)),
            (_, None, _) => Ok((Mechanism::plain(CKM_RSA_PKCS), digest)),
            (_, _, Padding::Unknown) => {
                Err(Failure::bad_request("'signature_algorithm' must be pss or pkcs1v15"))
            }
            (_, Some(hash), _) if digest.len() != usize::from(hash.kind.bytes()) => {
                let (name, bytes) = (hash.name, hash.kind.bytes());
                Err(Failure::bad_request(format_args!(
                    "an input that is prehashed with {name} has {bytes} bytes"
                )))
            }
            (_, Some(hash), Padding::Pkcs1) => {
                Ok((Mechanism::plain(CKM_RSA_PKCS), digest_info(hash.oid, &digest).into()))
            }
            (_, Some(hash), Padding::Pss(salt)) => {
                let salt_bytes =
                    u64::from(if let Salt::Bytes(bytes) = salt { bytes } else { hash.kind.bytes() });
                let parameters = Parameters::Pss { hash: hash.number, mgf: hash.mgf, salt_bytes };
                let pss = Mechanism { number: CKM_RSA_PKCS_PSS, parameters };
                // A ring tries the longest salt by itself when it verifies.
                let longest =
                    with_longest_salt(&pss, key).filter(|_| matches!(salt, Salt::Auto) && !verifies);
                Ok((longest.unwrap_or(pss), digest))
            }
        }
    }

    fn encoding(&self) -> Encoding {
        if self.is_jws { BASE64URL_NOPAD } else { BASE64 }
    }

    /// The text of a token's signature.
    pub fn write(&self, key: KeyAlgorithm, mut signature: Versioned) -> String {
        if matches!(key, KeyAlgorithm::Ec(_)) && !self.is_jws {
            signature.bytes = ecdsa::to_der(&signature.bytes);
        }
        signature.text_with(&self.encoding())
    }

    pub fn parse(&self, text: &str) -> Result<Versioned> {
        Versioned::parse_with(text.as_bytes(), &self.encoding()).map_err(|why| invalid("signature", why))
    }

    /// A signature as a token verifies it.
    pub fn unmarshal(&self, key: KeyAlgorithm, signature: Vec<u8>) -> Result<Vec<u8>> {
        match key {
            KeyAlgorithm::Ec(curve) if !self.is_jws => ecdsa::from_der(&signature, curve)
                .ok_or_else(|| invalid("signature", "it is not DER for this curve")),
            _ => Ok(signature),
        }
    }
}

pub(super) fn invalid(what: &str, why: &str) -> Failure {
    Failure::bad_request(format_args!("invalid {what}: {why}"))
}

fn cannot_sign(key: KeyAlgorithm) -> Failure {
    Failure::bad_request(format_args!("key type {} does not support signing", super::keys::type_name(key)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Curve;

    const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

    /// The mechanism, and the length of its input.
    fn prepare(key: KeyAlgorithm, options: &str, input_bytes: usize) -> Option<(Mechanism, usize)> {
        let options = SignatureOptions::read(None, &mut Fields::of_query(options)).ok()?;
        options.check(key).ok()?;
        let (mechanism, input) = options.prepare(key, vec![1; input_bytes].into(), false).ok()?;
        Some((mechanism, input.len()))
    }

    #[test]
    fn rsa_has_the_longest_salt_unless_another_is_named() {
        for (options, expected) in
            [("", 222), ("salt_length=0", 222), ("salt_length=hash", 32), ("salt_length=20", 20)]
        {
            let parameters = prepare(RSA, options, 5).unwrap().0.parameters;
            assert!(
                matches!(parameters, Parameters::Pss { salt_bytes, .. } if salt_bytes == expected),
                "{options}"
            );
        }
        assert_eq!(
            prepare(RSA, "signature_algorithm=pkcs1v15", 5),
            Some((Mechanism::plain(CKM_RSA_PKCS), 51))
        );
        for wrong in ["salt_length=-2", "signature_algorithm=x", "prehashed=true", "hash_algorithm=none"] {
            assert_eq!(prepare(RSA, wrong, 5), None, "{wrong}");
        }
    }

    #[test]
    fn other_keys_ignore_the_options_of_rsa() {
        let p521 = KeyAlgorithm::Ec(Curve::P521);
        assert_eq!(prepare(p521, "signature_algorithm=x", 5), Some((Mechanism::plain(CKM_ECDSA), 32)));
        assert_eq!(prepare(p521, "algorithm=none&prehashed=true", 5), None);
        assert_eq!(prepare(p521, "algorithm=sha3-384", 5).unwrap().1, 48);
        assert_eq!(prepare(p521, "algorithm=x&hash_algorithm=sha1", 5).unwrap().1, 20);
        assert_eq!(
            prepare(KeyAlgorithm::Ed25519, "salt_length=1&hash_algorithm=none", 5),
            Some((Mechanism::plain(CKM_EDDSA), 5))
        );
    }
}
