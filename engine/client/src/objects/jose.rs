//! How JOSE names algorithms, and writes public keys: RFC 7518, with RFC 8037 for Edwards and Montgomery curves, RFC 8812
//! for secp256k1, and RFC 9964 for ML-DSA. Pure.

use data_encoding::BASE64URL_NOPAD;
use keyraft_core::domain::{Curve, Fingerprint, HmacHash, KeyAlgorithm, MlDsa};
use keyraft_core::key_encoding::PublicKey;
use std::collections::BTreeMap;

/// The name of the usual mechanism of a key type. JOSE forbids RSA keys below 2048 bits, and secrets that are shorter
/// than their hash.
pub fn jose_name(key: KeyAlgorithm) -> Option<&'static str> {
    Some(match key {
        KeyAlgorithm::Ec(Curve::P256) => "ES256",
        KeyAlgorithm::Ec(Curve::P384) => "ES384",
        KeyAlgorithm::Ec(Curve::P521) => "ES512",
        KeyAlgorithm::Ec(Curve::Secp256k1) => "ES256K",
        KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 => "EdDSA",
        KeyAlgorithm::Rsa { bits: 2048.. } => "PS256",
        KeyAlgorithm::GenericSecret { bytes: 32.. }
        | KeyAlgorithm::Hmac { hash: HmacHash::Sha256, bytes: 32.. } => "HS256",
        KeyAlgorithm::Hmac { hash: HmacHash::Sha384, bytes: 48.. } => "HS384",
        KeyAlgorithm::Hmac { hash: HmacHash::Sha512, bytes: 64.. } => "HS512",
        KeyAlgorithm::MlDsa(MlDsa::MlDsa44) => "ML-DSA-44",
        KeyAlgorithm::MlDsa(MlDsa::MlDsa65) => "ML-DSA-65",
        KeyAlgorithm::MlDsa(MlDsa::MlDsa87) => "ML-DSA-87",
        _ => return None,
    })
}

/// The required members of a public JWK, in the order of a thumbprint. No value has a character that JSON escapes.
pub struct Jwk(BTreeMap<&'static str, String>);

impl Jwk {
    /// None if JOSE has no form for this SubjectPublicKeyInfo.
    pub fn of(spki: &[u8]) -> Option<Self> {
        let public = PublicKey::parse(spki)?;
        let (key, encode) = (public.key(), |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes));
        let octets = |curve: &str| [("kty", "OKP".into()), ("crv", curve.into()), ("x", encode(key))].into();
        let point = |curve: &str| {
            // The first byte says that the point is not compressed.
            let (x, y) = key[1..].split_at(key.len() / 2);
            [("kty", "EC".into()), ("crv", curve.into()), ("x", encode(x)), ("y", encode(y))].into()
        };
        Some(Self(match public.algorithm() {
            KeyAlgorithm::Ec(Curve::P256) => point("P-256"),
            KeyAlgorithm::Ec(Curve::P384) => point("P-384"),
            KeyAlgorithm::Ec(Curve::P521) => point("P-521"),
            KeyAlgorithm::Ec(Curve::Secp256k1) => point("secp256k1"),
            KeyAlgorithm::Ed25519 => octets("Ed25519"),
            KeyAlgorithm::Ed448 => octets("Ed448"),
            KeyAlgorithm::X25519 => octets("X25519"),
            KeyAlgorithm::X448 => octets("X448"),
            KeyAlgorithm::Rsa { .. } => {
                let [modulus, exponent] = public.rsa_numbers()?;
                [("kty", "RSA".into()), ("n", encode(modulus)), ("e", encode(exponent))].into()
            }
            ml_dsa @ KeyAlgorithm::MlDsa(_) => {
                [("kty", "AKP".into()), ("alg", jose_name(ml_dsa)?.into()), ("pub", encode(key))].into()
            }
            _ => return None,
        }))
    }

    /// RFC 7638, with SHA-256.
    pub fn thumbprint(&self) -> String {
        BASE64URL_NOPAD.encode(&Fingerprint::of(self.json().as_bytes()).0)
    }

    pub fn json_with_key_id(mut self) -> String {
        self.0.insert("kid", self.thumbprint());
        self.json()
    }

    /// The text of a key in a JWKS. None if JOSE has no signatures with it.
    pub(super) fn for_signatures(spki: &[u8], key_id: String) -> Option<String> {
        let (mut jwk, algorithm) = (Self::of(spki)?, jose_name(PublicKey::parse(spki)?.algorithm())?);
        jwk.0.extend([("kid", key_id), ("use", "sig".into())]);
        // An RSA key signs with either padding and any hash, and verifiers would refuse all but the one that is named.
        if jwk.0["kty"] != "RSA" {
            jwk.0.insert("alg", algorithm.into());
        }
        Some(jwk.json())
    }

    fn json(&self) -> String {
        let members = self.0.iter().map(|(name, value)| format!(r#""{name}":"{value}""#));
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    }
}
