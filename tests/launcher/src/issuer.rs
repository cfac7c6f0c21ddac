//! An issuer of JWTs, whose Ed25519 key follows from a number.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use data_encoding::BASE64URL_NOPAD;

/// The options of `client bind-jwt` that match [`Issuer::jwt`] for the subject `job`.
pub const BINDING: &str = "--issuer https://ci.test --audience keyraft --subject job";

/// The number is also the id of its key.
#[derive(Clone, Copy, Debug)]
pub struct Issuer(pub u8);

impl Issuer {
    fn key(self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.0; 32]).expect("any 32 bytes are a key")
    }

    /// Its public key as a JWKS.
    pub fn jwks(self) -> String {
        let (id, x) = (self.0, BASE64URL_NOPAD.encode(self.key().public_key().as_ref()));
        format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"{id}","x":"{x}"}}]}}"#)
    }

    /// A JWT that expires in the year 2096.
    pub fn jwt(self, subject: &str) -> String {
        let header = format!(r#"{{"alg":"EdDSA","kid":"{}"}}"#, self.0);
        let claims =
            format!(r#"{{"iss":"https://ci.test","aud":"keyraft","sub":"{subject}","exp":4000000000}}"#);
        let signed = [header, claims].map(|part| BASE64URL_NOPAD.encode(part.as_bytes())).join(".");
        format!("{signed}.{}", BASE64URL_NOPAD.encode(self.key().sign(signed.as_bytes()).as_ref()))
    }
}
