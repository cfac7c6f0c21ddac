//! Ed25519, the key pairs that applications get from a simulated token. Its signatures need no random numbers, so
//! every run of a seed produces the same bytes. Private keys are in PKCS#8. Errors are CKR_ constants.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use cryptoki_sys::{
    CK_RV, CKM_EDDSA, CKR_ATTRIBUTE_VALUE_INVALID, CKR_CURVE_NOT_SUPPORTED, CKR_MECHANISM_INVALID,
    CKR_SIGNATURE_INVALID,
};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use zeroize::Zeroizing;

pub(super) const SEED_BYTES: usize = 32;

/// Refuses the attributes of a key on another curve.
pub(super) fn check_curve(attributes: &Attributes) -> Result<(), CK_RV> {
    let is_ed25519 =
        attributes.get(&A::EC_PARAMS).cloned() == KeyAlgorithm::Ed25519.ec_params().map(V::Bytes);
    if is_ed25519 { Ok(()) } else { Err(CKR_CURVE_NOT_SUPPORTED) }
}

/// The private key with this CKA_VALUE.
pub(super) fn from_seed(seed: Zeroizing<Vec<u8>>) -> Result<Zeroizing<Vec<u8>>, CK_RV> {
    PrivateKey { algorithm: KeyAlgorithm::Ed25519, values: vec![seed] }
        .pkcs8()
        .ok_or(CKR_ATTRIBUTE_VALUE_INVALID)
}

/// The CKA_VALUE of a private key.
pub(super) fn seed(pkcs8: &[u8]) -> Result<Zeroizing<Vec<u8>>, CK_RV> {
    let key = PrivateKey::parse(pkcs8).filter(|key| key.algorithm == KeyAlgorithm::Ed25519);
    key.and_then(|mut key| key.values.pop()).ok_or(CKR_CURVE_NOT_SUPPORTED)
}

fn pair(pkcs8: &[u8]) -> Result<Ed25519KeyPair, CK_RV> {
    Ed25519KeyPair::from_seed_unchecked(&seed(pkcs8)?).map_err(|_| CKR_ATTRIBUTE_VALUE_INVALID)
}

/// CKA_EC_PARAMS and CKA_EC_POINT of a private key.
pub(super) fn public_attributes(pkcs8: &[u8]) -> Result<Attributes, CK_RV> {
    let public = PublicKey::from_point(KeyAlgorithm::Ed25519, pair(pkcs8)?.public_key().as_ref());
    let mut attributes = public.ok_or(CKR_ATTRIBUTE_VALUE_INVALID)?.attributes();
    attributes.remove(&A::PUBLIC_KEY_INFO);
    Ok(attributes)
}

fn check_mechanism(mechanism: &Mechanism) -> Result<(), CK_RV> {
    if *mechanism == Mechanism::plain(CKM_EDDSA) { Ok(()) } else { Err(CKR_MECHANISM_INVALID) }
}

pub(super) fn sign(mechanism: &Mechanism, pkcs8: &[u8], data: &[u8]) -> Result<Vec<u8>, CK_RV> {
    check_mechanism(mechanism)?;
    Ok(pair(pkcs8)?.sign(data).as_ref().to_vec())
}

/// Verifies with the CKA_EC_POINT of a public key.
pub(super) fn verify(
    mechanism: &Mechanism,
    point: &[u8],
    data: &[u8],
    signature: &[u8],
) -> Result<(), CK_RV> {
    check_mechanism(mechanism)?;
    let public = PublicKey::from_attributes(KeyAlgorithm::Ed25519, |_| Ok::<_, CK_RV>(point))?;
    let public = public.ok_or(CKR_ATTRIBUTE_VALUE_INVALID)?;
    UnparsedPublicKey::new(&ED25519, public.key()).verify(data, signature).map_err(|_| CKR_SIGNATURE_INVALID)
}
