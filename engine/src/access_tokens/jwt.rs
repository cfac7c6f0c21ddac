//! Verifies a JWT against a binding. Pure. Each error is a sentence for the operator, and never contains the JWT.
//!
//! `jsonwebtoken` reads the header and the keys, and verifies the signature. The claims are compared here, because the
//! library reads the machine's clock, and does not say how a claim differs. The key decides which algorithms count, and
//! a key or an address in the header is never looked at.

use crate::context::truncated;
use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm as JwkAlgorithm, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Curve, IssuerKeys, JwtBinding, KeyAddress, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use keyraft_core::text::pem_contents;
use serde_json::Value;

/// The length of a JWT.
const JWT_MAX_BYTES: usize = 16 * 1024;
/// By how much the clocks of an issuer and of the group may differ, seconds.
const LEEWAY_SECONDS: f64 = 60.0;
/// The keys of an issuer. A JWT without a `kid` is tried with each.
const ISSUER_KEYS_MAX: usize = 64;
const KEY_TYPES: &str = "RSA of 2,048 to 8,192 bits, P-256, P-384 or Ed25519";

/// A public key of an issuer.
pub struct IssuerKey {
    id: Option<String>,
    key: DecodingKey,
    algorithms: Vec<Algorithm>,
}

impl IssuerKey {
    /// None for a type that is not supported.
    fn new(public: &PublicKey) -> Option<Self> {
        let bytes = public.key();
        let (key, algorithms) = match public.algorithm() {
            KeyAlgorithm::Rsa { bits: 2048..=8192 } => {
                (DecodingKey::from_rsa_der(bytes), AlgorithmFamily::Rsa.algorithms().to_vec())
            }
            KeyAlgorithm::Ec(Curve::P256) => (DecodingKey::from_ec_der(bytes), vec![Algorithm::ES256]),
            KeyAlgorithm::Ec(Curve::P384) => (DecodingKey::from_ec_der(bytes), vec![Algorithm::ES384]),
            KeyAlgorithm::Ed25519 => (DecodingKey::from_ed_der(bytes), vec![Algorithm::EdDSA]),
            _ => return None,
        };
        Some(Self { id: None, key, algorithms })
    }

    /// None for a key that verifies no JWT here, such as a secret or a key for encryption.
    fn of_jwk(Jwk { common, algorithm }: Jwk) -> Option<Self> {
        let bytes = |text: &str| BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok();
        let public = match algorithm {
            AlgorithmParameters::RSA(key) => PublicKey::from_numbers(&bytes(&key.n)?, &bytes(&key.e)?)?,
            AlgorithmParameters::EllipticCurve(key) => {
                let curve = if key.curve == EllipticCurve::P256 { Curve::P256 } else { Curve::P384 };
                PublicKey::from_point(
                    KeyAlgorithm::Ec(curve),
                    &[vec![4], bytes(&key.x)?, bytes(&key.y)?].concat(),
                )?
            }
            AlgorithmParameters::OctetKeyPair(key) => {
                PublicKey::from_point(KeyAlgorithm::Ed25519, &bytes(&key.x)?)?
            }
            _ => return None,
        };
        let mut key = Self { id: common.key_id, ..Self::new(&public)? };
        key.algorithms.retain(|it| common.key_algorithm.is_none_or(|only| only == JwkAlgorithm::from(*it)));
        let signs = common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature);
        (signs && !key.algorithms.is_empty()).then_some(key)
    }
}

/// Reads a JWKS, without the keys that cannot be used. There may be none, if the issuer has withdrawn all.
pub fn parse_jwks(bytes: &[u8]) -> Result<Vec<IssuerKey>, String> {
    let document: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let listed =
        document["keys"].as_array().ok_or("the keys are neither a JWKS with a list \"keys\" nor PEM")?;
    let keys = listed.iter().filter_map(|jwk| IssuerKey::of_jwk(serde_json::from_value(jwk.clone()).ok()?));
    Ok(keys.take(ISSUER_KEYS_MAX).collect())
}

/// Reads a JWKS or public keys in PEM. There is at least one.
pub fn parse_keys(text: &str) -> Result<Vec<IssuerKey>, String> {
    let keys = if text.contains("-----BEGIN") {
        let blocks = pem_contents(text.as_bytes(), "PUBLIC KEY", ISSUER_KEYS_MAX);
        let read =
            |der: &[u8]| IssuerKey::new(&PublicKey::parse(der).or_else(|| PublicKey::from_pkcs1(der))?);
        blocks
            .map_err(|why| format!("the issuer's keys: {why}"))?
            .iter()
            .filter_map(|der| read(der))
            .collect()
    } else {
        parse_jwks(text.as_bytes())?
    };
    Some(keys)
        .filter(|keys| !keys.is_empty())
        .ok_or_else(|| format!("none of the issuer's keys is {KEY_TYPES}"))
}

/// Checks a binding with its keys and its CA.
pub fn check_binding(binding: &JwtBinding) -> Result<(), String> {
    binding.check()?;
    match &binding.keys {
        IssuerKeys::Given(text) => parse_keys(text).map(drop),
        IssuerKeys::Fetched(KeyAddress { authority: Some(text), .. }) => {
            pem_contents(text.as_bytes(), "CERTIFICATE", 1)
                .map(drop)
                .map_err(|why| format!("the issuer's CA: {why}"))
        }
        IssuerKeys::Fetched(_) => Ok(()),
    }
}

/// A JWT whose signature has not been verified.
pub struct Jwt<'a> {
    signed: &'a str,
    signature: &'a str,
    claims: Value,
}

/// The claims of a JWT that the issuer has signed.
pub struct SignedJwt<'a>(&'a Value);

impl<'a> Jwt<'a> {
    pub fn parse(text: &'a str) -> Result<Self, String> {
        if text.len() > JWT_MAX_BYTES {
            return Err(format!("the JWT has more than {JWT_MAX_BYTES} bytes"));
        }
        // A file with a JWT often ends in a line break.
        let text = text.trim();
        let claims = jsonwebtoken::dangerous::insecure_decode_claims(text).ok().filter(Value::is_object);
        let ((signed, signature), claims) =
            text.rsplit_once('.').zip(claims).ok_or("the text is not a JWT")?;
        Ok(Self { signed, signature, claims })
    }

    /// What it says about itself, for records.
    pub fn claimed(&self, name: &str) -> &str {
        self.claims[name].as_str().unwrap_or_default()
    }

    pub fn verify(&self, keys: &[IssuerKey]) -> Result<SignedJwt<'_>, String> {
        let header = jsonwebtoken::decode_header(format!("{}.", self.signed));
        let header =
            header.map_err(|_| "the JWT has an invalid header, or an algorithm that is not supported")?;
        if header.crit.is_some() {
            return Err("the JWT has critical extensions, which are not supported".into());
        }
        // Keys in PEM have no id.
        let is_named = |key: &&IssuerKey| key.id.is_none() || header.kid.is_none() || key.id == header.kid;
        let named = Vec::from_iter(keys.iter().filter(is_named));
        let suitable = Vec::from_iter(named.iter().filter(|key| key.algorithms.contains(&header.alg)));
        let verifies = |key: &DecodingKey| {
            jsonwebtoken::crypto::verify(self.signature, self.signed.as_bytes(), key, header.alg)
                .unwrap_or(false)
        };
        if named.is_empty() {
            Err(format!(
                "the issuer has no key with the id {:?}",
                truncated(header.kid.as_deref().unwrap_or_default())
            ))
        } else if suitable.is_empty() {
            Err(format!("the JWT has the algorithm {:?}, which is not that of the issuer's key", header.alg))
        } else if suitable.iter().any(|key| verifies(&key.key)) {
            Ok(SignedJwt(&self.claims))
        } else {
            Err("no key of the issuer has made the JWT's signature".into())
        }
    }
}

impl SignedJwt<'_> {
    /// Compares the claims with a binding, and returns the subject.
    pub fn check(&self, binding: &JwtBinding, now: UnixMillis) -> Result<String, String> {
        let (claims, now) = (self.0, (now.0 / 1000) as f64);
        let expect = |name: &str, found: &Value, is_right: bool, expected: &dyn std::fmt::Display| {
            let found = if found.is_null() { "missing".into() } else { truncated(&found.to_string()) };
            if is_right {
                Ok(())
            } else {
                Err(format!("the claim {name} is {found}, and has to be {expected}"))
            }
        };
        let [iss, aud, sub, exp, nbf] = ["iss", "aud", "sub", "exp", "nbf"].map(|name| &claims[name]);
        let quoted = |text: &str| format!("{text:?}");
        expect("iss", iss, iss.as_str() == Some(binding.issuer.as_str()), &quoted(&binding.issuer))?;
        expect("aud", aud, has_value(aud, &binding.audience), &quoted(&binding.audience))?;
        let subject = sub.as_str().unwrap_or_default();
        expect("sub", sub, binding.accepts_subject(subject), &quoted(&binding.subject))?;
        for (name, value) in &binding.claims {
            let found = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
            let found = found.unwrap_or(&Value::Null);
            expect(name, found, has_value(found, value), &quoted(value))?;
        }
        expect("exp", exp, exp.as_f64().is_some_and(|end| now < end + LEEWAY_SECONDS), &"in the future")?;
        let has_begun = nbf.is_null() || nbf.as_f64().is_some_and(|start| start <= now + LEEWAY_SECONDS);
        expect("nbf", nbf, has_begun, &"in the past")?;
        Ok(subject.into())
    }
}

/// True if a claim is this value, or a list with it. Numbers and flags count as their text.
fn has_value(claim: &Value, expected: &str) -> bool {
    let is_equal = |value: &Value| match value {
        Value::String(text) => text == expected,
        Value::Bool(flag) => flag.to_string() == expected,
        Value::Number(number) => number.to_string() == expected,
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    };
    claim.as_array().map_or_else(|| is_equal(claim), |values| values.iter().any(is_equal))
}

#[cfg(test)]
mod tests;
