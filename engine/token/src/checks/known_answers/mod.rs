//! Private keys in the standard encoding, as OpenSSL wrote them. They are public, and only ever test a token.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use spki::der::{Reader, SliceReader};

/// PKCS#8, concatenated. Each EC scalar begins with a zero byte, which a token has to keep. Each post-quantum key
/// is followed by its SubjectPublicKeyInfo.
static KEYS: &[u8] = include_bytes!("keys.der");

/// The size of the RSA key among them.
pub(crate) const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

/// Secrets are the first bytes of this.
pub(crate) const SECRET: &[u8; 32] = b"keyraft tests tokens with this..";

/// The fixed value of a type: the bytes of a secret, or PKCS#8.
pub(crate) fn fixed_value(algorithm: KeyAlgorithm) -> &'static [u8] {
    match algorithm.secret_bytes() {
        Some(length) => &SECRET[..length.into()],
        None => private_key(algorithm).unwrap_or_default(),
    }
}

/// The key of a type. There is one for each type of pair that the probe tests.
pub(crate) fn private_key(algorithm: KeyAlgorithm) -> Option<&'static [u8]> {
    all()?.find(|pkcs8| PrivateKey::parse(pkcs8).is_some_and(|key| key.algorithm == algorithm))
}

/// The public key of a post-quantum one.
pub(crate) fn public_key(algorithm: KeyAlgorithm) -> Option<PublicKey> {
    all()?.filter_map(PublicKey::parse).find(|key| key.algorithm() == algorithm)
}

fn all() -> Option<impl Iterator<Item = &'static [u8]>> {
    let mut all = SliceReader::new(KEYS).ok()?;
    Some(std::iter::from_fn(move || all.tlv_bytes().ok()))
}
