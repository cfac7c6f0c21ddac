use super::*;
use jsonwebtoken::EncodingKey;
use keyraft_core::domain::TokenLife;
use rcgen::KeyPair;
use serde_json::json;

const NOW: u64 = 1_800_000_000;

struct Issuer {
    algorithm: Algorithm,
    key: EncodingKey,
    public: PublicKey,
}

impl Issuer {
    fn new(algorithm: Algorithm) -> Self {
        let (kind, read): (_, fn(&[u8]) -> EncodingKey) = match algorithm {
            Algorithm::ES256 => (&rcgen::PKCS_ECDSA_P256_SHA256, EncodingKey::from_ec_der),
            Algorithm::ES384 => (&rcgen::PKCS_ECDSA_P384_SHA384, EncodingKey::from_ec_der),
            Algorithm::EdDSA => (&rcgen::PKCS_ED25519, EncodingKey::from_ed_der),
            _ => (&rcgen::PKCS_RSA_SHA256, |pkcs8| {
                let key = keyraft_core::key_encoding::PrivateKey::parse(pkcs8).and_then(|key| key.pkcs1());
                EncodingKey::from_rsa_der(&key.expect("is RSA"))
            }),
        };
        let pair = KeyPair::generate_for(kind).expect("is supported");
        let public =
            PublicKey::parse(&rcgen::PublicKeyData::subject_public_key_info(&pair)).expect("is a key");
        Self { algorithm, key: read(&pair.serialize_der()), public }
    }

    fn pem(&self) -> String {
        keyraft_core::text::to_pem("PUBLIC KEY", self.public.spki())
    }

    fn jwks(&self, more: Value) -> String {
        let (text, bytes) = (|bytes: &[u8]| BASE64URL_NOPAD.encode(bytes), self.public.key());
        let (x, y) = bytes[1..].split_at(bytes.len() / 2);
        let jwk = match (self.algorithm, self.public.rsa_numbers()) {
            (_, Some([n, e])) => json!({"kty": "RSA", "n": text(n), "e": text(e)}),
            (Algorithm::EdDSA, _) => json!({"kty": "OKP", "crv": "Ed25519", "x": text(bytes)}),
            _ => json!({"kty": "EC", "crv": format!("P-{}", x.len() * 8), "x": text(x), "y": text(y)}),
        };
        json!({"keys": [{"kty": "future"}, merged(merged(jwk, json!({"kid": "one"})), more)]}).to_string()
    }

    fn sign(&self, header: Value, changes: Value) -> String {
        sign(&self.key, self.algorithm, header, changes)
    }
}

fn merged(mut object: Value, changes: Value) -> Value {
    let fields = object.as_object_mut().expect("is an object");
    fields.extend(changes.as_object().cloned().unwrap_or_default());
    fields.retain(|_, value| !value.is_null());
    object
}

fn sign(key: &EncodingKey, algorithm: Algorithm, header: Value, changes: Value) -> String {
    let claims = json!({
        "iss": "https://ci", "aud": ["other", "keyraft"], "sub": "repo:org/app:ref:main", "exp": NOW + 600, "nbf": NOW,
        "protected": true, "kubernetes.io": {"namespace": "shop"},
    });
    let parts = [merged(json!({"alg": algorithm, "kid": "one"}), header), merged(claims, changes)];
    let signed = parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
    format!("{signed}.{}", jsonwebtoken::crypto::sign(signed.as_bytes(), key, algorithm).expect("signs"))
}

fn verdict(jwt: &str, keys: &str) -> String {
    let binding = JwtBinding {
        issuer: "https://ci".into(),
        audience: "keyraft".into(),
        subject: "repo:org/app:*".into(),
        claims: [("protected", "true"), ("/kubernetes.io/namespace", "shop")]
            .map(|(k, v)| (k.into(), v.into()))
            .into(),
        keys: IssuerKeys::Given(keys.into()),
        life: TokenLife::default(),
    };
    let check = || Jwt::parse(jwt)?.verify(&parse_keys(keys)?)?.check(&binding, UnixMillis(NOW * 1000));
    check().map_or_else(|why| why, |subject| format!("accepts {subject}"))
}

#[track_caller]
fn assert_says(verdict: String, expected: &str) {
    assert!(verdict.contains(expected), "{verdict:?} lacks {expected:?}");
}

#[test]
fn each_type_of_key_verifies_in_both_forms_and_only_its_own_signatures() {
    for algorithm in
        [Algorithm::RS256, Algorithm::PS384, Algorithm::ES256, Algorithm::ES384, Algorithm::EdDSA]
    {
        let (issuer, stranger) = (Issuer::new(algorithm), Issuer::new(algorithm));
        for keys in [issuer.pem(), issuer.jwks(json!({"use": "sig", "alg": algorithm}))] {
            assert_says(
                verdict(&(issuer.sign(json!({}), json!({})) + "\n"), &keys),
                "accepts repo:org/app:ref:main",
            );
            let own_key =
                serde_json::from_str::<Value>(&stranger.jwks(json!({}))).expect("is JSON")["keys"][1].take();
            let forged = stranger.sign(json!({"jwk": own_key, "jku": "https://127.0.0.1:1/keys"}), json!({}));
            assert_says(verdict(&forged, &keys), "no key of the issuer has made");
        }
    }
}

#[test]
fn each_wrong_claim_is_named() {
    let issuer = Issuer::new(Algorithm::ES256);
    for (changes, expected) in [
        (json!({"aud": "keyraft", "nbf": null, "protected": "true"}), "accepts"),
        (json!({"exp": NOW - 59, "nbf": NOW + 60}), "accepts"),
        (json!({"iss": "https://ci/"}), r#"the claim iss is "https://ci/", and has to be "https://ci""#),
        (json!({"iss": ["https://ci"]}), "the claim iss is ["),
        (json!({"iss": null}), "the claim iss is missing"),
        (json!({"aud": ["other"]}), r#"the claim aud is ["other"], and has to be "keyraft""#),
        (json!({"aud": []}), "the claim aud is []"),
        (json!({"aud": null}), "the claim aud is missing"),
        (json!({"sub": "repo:org/app-2:ref:main"}), "the claim sub is"),
        (json!({"sub": null}), "the claim sub is missing"),
        (json!({"protected": false}), "the claim protected is false"),
        (
            json!({"kubernetes.io": {"namespace": "other"}}),
            r#"the claim /kubernetes.io/namespace is "other""#,
        ),
        (json!({"kubernetes.io": null}), "the claim /kubernetes.io/namespace is missing"),
        (json!({"exp": NOW - 60}), "has to be in the future"),
        (json!({"exp": "never"}), "has to be in the future"),
        (json!({"exp": null}), "the claim exp is missing"),
        (json!({"nbf": NOW + 61}), "has to be in the past"),
        (json!({"nbf": "now"}), "has to be in the past"),
        (json!({"padding": "x".repeat(JWT_MAX_BYTES)}), "more than 16384 bytes"),
    ] {
        assert_says(verdict(&issuer.sign(json!({}), changes), &issuer.pem()), expected);
    }
}

#[test]
fn only_the_key_decides_the_algorithm() {
    let issuer = Issuer::new(Algorithm::RS256);
    let (pem, jwks) = (issuer.pem(), issuer.jwks(json!({"alg": "RS256"})));
    let none = issuer.sign(json!({"alg": "none"}), json!({}));
    let unsigned = format!("{}.", none.rsplit_once('.').expect("has parts").0);
    let mac = |secret: &[u8]| {
        sign(&EncodingKey::from_secret(secret).expect("is a secret"), Algorithm::HS256, json!({}), json!({}))
    };
    for (jwt, expected) in [
        (none, "not supported"),
        (unsigned, "not supported"),
        (mac(pem.as_bytes()), "the algorithm HS256"),
        (mac(issuer.public.key()), "the algorithm HS256"),
        (sign(&issuer.key, Algorithm::PS256, json!({}), json!({})), "the algorithm PS256"),
        (issuer.sign(json!({"alg": "ES256"}), json!({})), "the algorithm ES256"),
        (issuer.sign(json!({"kid": "two"}), json!({})), r#"no key with the id "two""#),
        (issuer.sign(json!({"crit": ["exp"]}), json!({})), "critical extensions"),
        (issuer.sign(json!({"kid": null}), json!({})), "accepts"),
        ("a.b".into(), "not a JWT"),
    ] {
        assert_says(verdict(&jwt, &jwks), expected);
    }
    let secret = json!({"keys": [{"kty": "oct", "k": BASE64URL_NOPAD.encode(b"secret")}]}).to_string();
    for keys in [secret, issuer.jwks(json!({"use": "enc"})), issuer.jwks(json!({"n": "AQAB"}))] {
        assert_says(verdict(&mac(b"secret"), &keys), "none of the issuer's keys");
    }
}
