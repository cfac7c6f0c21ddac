//! JSON Web Keys and sets of them (RFC 7517, RFC 7518, RFC 8037, RFC 9964).

use super::contents::{Content, KeyFile};
use super::keys;
use super::problem::{Problem, Result};
use cryptoki_sys::{CKK_AES, CKK_GENERIC_SECRET};
use keyraft_core::domain::{KeyAlgorithm, MlDsa};
use keyraft_core::key_encoding::PrivateKey;
use keyraft_core::text;
use serde_json::{Deserializer, Value};
use zeroize::{Zeroize, Zeroizing};

/// Every key has this member.
const MARK: &str = "\"kty\"";

/// Reads all keys in a text, wherever they are in its JSON objects.
pub(super) fn read(mut text: &str, file: &mut KeyFile) -> Result<()> {
    let Some(from_last_mark) = text.rfind(MARK).map(|at| text.len() - at) else { return Ok(()) };
    while text.len() >= from_last_mark {
        let is_object = |at: &usize| text[at + 1..].trim_start().starts_with('"');
        let start = text.match_indices('{').map(|(at, _)| at).find(is_object);
        text = &text[start.filter(|at| !text[..*at].contains(MARK)).ok_or(Problem::Damaged("the JWK"))?..];
        let mut values = Deserializer::from_str(text).into_iter();
        read_value(&mut values.next().ok_or(Problem::Damaged("the JWK"))??, file)?;
        text = &text[values.byte_offset()..];
    }
    Ok(())
}

/// The parser has limited the depth.
fn read_value(value: &mut Value, file: &mut KeyFile) -> Result<()> {
    if value.get("kty").is_some() {
        Jwk(value).read(file)?;
    }
    let mut set = value["keys"].as_array().into_iter().flatten();
    if set.any(|key| key.get("kty").is_none()) {
        return Err(Problem::JwkMember("kty"));
    }
    match value {
        Value::Object(members) => members.values_mut().try_for_each(|it| read_value(it, file))?,
        Value::Array(values) => values.iter_mut().try_for_each(|it| read_value(it, file))?,
        Value::String(secret) => secret.zeroize(),
        _ => {}
    }
    Ok(())
}

struct Jwk<'a>(&'a Value);

impl Jwk<'_> {
    fn read(&self, file: &mut KeyFile) -> Result<()> {
        let key = match self.text("kty")? {
            "RSA" => self.rsa()?,
            "EC" | "OKP" => self.on_curve()?,
            "AKP" => self.ml_dsa()?,
            "oct" => self.secret()?,
            other => return Err(keys::unsupported(other)),
        };
        let name = self.text("kid").unwrap_or_default();
        file.add(name, key)?;
        if self.has("x5c") {
            for (index, value) in
                self.0["x5c"].as_array().ok_or(Problem::JwkMember("x5c"))?.iter().enumerate()
            {
                let der = value.as_str().and_then(text::base64).ok_or(Problem::JwkMember("x5c"))?;
                file.add_certificate(if index == 0 { name } else { "" }, &der)?;
            }
        }
        if self.has("use") || self.has("key_ops") {
            file.skip("the \"use\" or \"key_ops\" of a JWK. --only limits what a key may do")?;
        }
        Ok(())
    }

    fn rsa(&self) -> Result<Content> {
        let (n, e) = (self.bytes("n")?, self.bytes("e")?);
        if self.has("oth") {
            return Err(keys::multi_prime());
        }
        if !self.has("d") && !self.has("p") {
            return keys::rsa_public(&n, &e).map(Content::PublicKey);
        }
        let optional = |name| if self.has(name) { self.bytes(name) } else { Ok(Zeroizing::default()) };
        let [p, q, dp, dq, qi] = ["p", "q", "dp", "dq", "qi"].map(optional);
        keys::rsa_private([&n, &e, &self.bytes("d")?, &p?, &q?, &dp?, &dq?, &qi?])
    }

    fn on_curve(&self) -> Result<Content> {
        let name = match self.text("crv")? {
            "P-256" => "prime256v1",
            "P-384" => "secp384r1",
            "P-521" => "secp521r1",
            "P-256K" => "secp256k1",
            "BP-256" => "brainpoolP256r1",
            "BP-384" => "brainpoolP384r1",
            "BP-512" => "brainpoolP512r1",
            other => other,
        };
        let algorithm = keys::named_curve(name)?;
        let public = match (self.text("kty")?, algorithm) {
            ("EC", KeyAlgorithm::Ec(curve)) => keys::point(curve, &self.bytes("x")?, &self.bytes("y")?)?,
            ("EC", _) | (_, KeyAlgorithm::Ec(_)) => return Err(Problem::JwkMember("crv")),
            _ => keys::public(algorithm, &self.bytes("x")?)?,
        };
        if !self.has("d") {
            return Ok(Content::PublicKey(public));
        }
        keys::matching(keys::curve_private(algorithm, &self.bytes("d")?)?, Some(public))
    }

    /// The private key is its seed.
    fn ml_dsa(&self) -> Result<Content> {
        let algorithm = KeyAlgorithm::MlDsa(match self.text("alg")? {
            "ML-DSA-44" => MlDsa::MlDsa44,
            "ML-DSA-65" => MlDsa::MlDsa65,
            "ML-DSA-87" => MlDsa::MlDsa87,
            other => return Err(keys::unsupported(other)),
        });
        let public = keys::public(algorithm, &self.bytes("pub")?)?;
        if !self.has("priv") {
            return Ok(Content::PublicKey(public));
        }
        let key = PrivateKey::post_quantum(algorithm, &self.bytes("priv")?, &[]);
        keys::matching(keys::with_public_key(&key.ok_or(Problem::JwkMember("priv"))?)?, Some(public))
    }

    fn secret(&self) -> Result<Content> {
        let (value, algorithm) = (self.bytes("k")?, self.text("alg").unwrap_or_default());
        let key_type = match algorithm.get(..4) {
            // The key of A128CBC-HS256 is two keys in one.
            _ if algorithm.contains("HS") => Some(CKK_GENERIC_SECRET),
            Some(aes @ ("A128" | "A192" | "A256")) if aes[1..].parse() == Ok(8 * value.len()) => {
                Some(CKK_AES)
            }
            Some("A128" | "A192" | "A256") => {
                return Err(Problem::InvalidKey("its length is not that of its \"alg\""));
            }
            _ => None,
        };
        keys::secret(key_type, &value)
    }

    fn has(&self, name: &str) -> bool {
        !self.0[name].is_null()
    }

    fn text(&self, name: &'static str) -> Result<&str> {
        self.0[name].as_str().ok_or(Problem::JwkMember(name))
    }

    fn bytes(&self, name: &'static str) -> Result<Zeroizing<Vec<u8>>> {
        text::base64(self.text(name)?).filter(|bytes| !bytes.is_empty()).ok_or(Problem::JwkMember(name))
    }
}
