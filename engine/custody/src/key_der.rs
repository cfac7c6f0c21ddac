//! Key pairs in DER, as KMIP clients send and fetch them.
//!
//! The input is untrusted, and only decoded here: the virtual slot checks that its parts belong together. The slot has
//! also decided whether a client may fetch a key. Encoded private keys are wiped when they are dropped.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_token::key_math;
use pkcs8::der::{Decode, Encode, asn1::OctetStringRef};
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use sec1::{EcParameters, EcPrivateKey};
use zeroize::Zeroizing;

/// A key in PKCS#8, PKCS#1 or SEC 1.
pub fn read_private(der: &[u8]) -> Option<PrivateKey> {
    PrivateKey::parse(der).or_else(|| PrivateKey::from_pkcs1(der)).or_else(|| read_sec1(der))
}

fn read_sec1(der: &[u8]) -> Option<PrivateKey> {
    let key = EcPrivateKey::from_der(der).ok()?;
    let algorithm = KeyAlgorithm::of_ec_params(&key.parameters?.to_der().ok()?)?;
    Some(PrivateKey { algorithm, values: vec![Zeroizing::new(key.private_key.to_vec())] })
}

/// A key in PKCS#1 or a SubjectPublicKeyInfo, also with a compressed point.
pub fn read_public(der: &[u8]) -> Option<PublicKey> {
    PublicKey::parse(der).or_else(|| PublicKey::from_pkcs1(der)).or_else(|| read_compressed(der))
}

fn read_compressed(spki: &[u8]) -> Option<PublicKey> {
    let info = SubjectPublicKeyInfoRef::from_der(spki).ok()?;
    let KeyAlgorithm::Ec(curve) = KeyAlgorithm::of_identifier(&info.algorithm)? else { return None };
    key_math::point_on(curve, info.subject_public_key.as_bytes()?)
}

/// A key in PKCS#8. An EC key contains its public key, without which some libraries refuse it.
pub fn pkcs8(key: &PrivateKey, public: Option<&PublicKey>) -> Option<Zeroizing<Vec<u8>>> {
    let KeyAlgorithm::Ec(_) = key.algorithm else { return key.pkcs8() };
    let inner = ec_private_key(key, public, None)?;
    let info = PrivateKeyInfoRef::new(key.algorithm.identifier()?, OctetStringRef::new(&inner).ok()?);
    info.to_der().ok().map(Zeroizing::new)
}

/// An EC key in SEC 1, with its curve and its public key.
pub fn sec1(key: &PrivateKey, public: Option<&PublicKey>) -> Option<Zeroizing<Vec<u8>>> {
    let curve = ObjectIdentifier::from_der(&key.algorithm.ec_params()?).ok()?;
    ec_private_key(key, public, Some(EcParameters::NamedCurve(curve)))
}

fn ec_private_key(
    key: &PrivateKey,
    public: Option<&PublicKey>,
    parameters: Option<EcParameters>,
) -> Option<Zeroizing<Vec<u8>>> {
    let (private_key, public_key) = (key.values.first()?, public.map(PublicKey::key));
    EcPrivateKey { private_key, parameters, public_key }.to_der().ok().map(Zeroizing::new)
}
