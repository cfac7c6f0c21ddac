//! Public keys: SubjectPublicKeyInfo (RFC 5280), and the corresponding PKCS#11 attributes.

use super::{numbers, octet_string, rsa, trim};
use crate::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, MlKem};
use spki::SubjectPublicKeyInfoRef;
use spki::der::asn1::{BitStringRef, OctetStringRef, UintRef};
use spki::der::{Decode, Encode};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    algorithm: KeyAlgorithm,
    key: Vec<u8>,
    spki: Vec<u8>,
}

impl PublicKey {
    fn new(algorithm: KeyAlgorithm, key: Vec<u8>) -> Option<Self> {
        let subject_public_key = BitStringRef::from_bytes(&key).ok()?;
        let info = SubjectPublicKeyInfoRef { algorithm: algorithm.identifier()?, subject_public_key };
        Some(Self { spki: info.to_der().ok()?, algorithm, key })
    }

    /// An RSA key. None if a number is zero.
    pub fn from_numbers(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let (modulus, exponent) = (trim(modulus), trim(exponent));
        if modulus.is_empty() || exponent.is_empty() {
            return None;
        }
        let numbers = [UintRef::new(modulus).ok()?, UintRef::new(exponent).ok()?];
        Self::new(rsa(modulus)?, numbers.to_der().ok()?)
    }

    /// Reads an RSA key in PKCS#1.
    pub fn from_pkcs1(key: &[u8]) -> Option<Self> {
        let [modulus, exponent] = numbers(key)?;
        Self::from_numbers(modulus, exponent)
    }

    /// A key on a curve. None unless the point is uncompressed and has the right length.
    pub fn from_point(algorithm: KeyAlgorithm, point: &[u8]) -> Option<Self> {
        const UNCOMPRESSED: u8 = 4;
        let compressed = matches!(algorithm, KeyAlgorithm::Ec(_)) && point.first() != Some(&UNCOMPRESSED);
        if compressed || algorithm.point_bytes() != Some(point.len()) {
            return None;
        }
        Self::new(algorithm, point.to_vec())
    }

    /// A post-quantum key from its CKA_VALUE. None unless it is valid for the parameter set.
    pub fn from_value(algorithm: KeyAlgorithm, value: &[u8]) -> Option<Self> {
        let is_valid = value.len() == algorithm.parameter_set()?.public_bytes
            && (!matches!(algorithm, KeyAlgorithm::MlKem(_)) || MlKem::passes_modulus_check(value));
        is_valid.then(|| Self::new(algorithm, value.to_vec()))?
    }

    /// Reads a SubjectPublicKeyInfo. None if it is invalid, or of an unsupported type.
    pub fn parse(spki: &[u8]) -> Option<Self> {
        let info = SubjectPublicKeyInfoRef::from_der(spki).ok()?;
        let key = info.subject_public_key.as_bytes()?;
        match KeyAlgorithm::of_identifier(&info.algorithm)? {
            KeyAlgorithm::Rsa { .. } => Self::from_pkcs1(key),
            algorithm if algorithm.is_post_quantum() => Self::from_value(algorithm, key),
            algorithm => Self::from_point(algorithm, key),
        }
    }

    /// Reads the attributes of a public key. None if they are no key of this type. Only the size of an RSA key
    /// may be another one. CKA_EC_POINT may be with or without the DER OCTET STRING around the point.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn from_attributes<B: AsRef<[u8]>, E>(
        algorithm: KeyAlgorithm,
        read: impl Fn(A) -> Result<B, E>,
    ) -> Result<Option<Self>, E> {
        if algorithm.is_post_quantum() {
            return Ok(Self::from_value(algorithm, read(A::VALUE)?.as_ref()));
        }
        let Some(length) = algorithm.point_bytes() else {
            let (modulus, exponent) = (read(A::MODULUS)?, read(A::PUBLIC_EXPONENT)?);
            return Ok(Self::from_numbers(modulus.as_ref(), exponent.as_ref()));
        };
        let point = read(A::EC_POINT)?;
        let point = point.as_ref();
        if point.len() == length {
            return Ok(Self::from_point(algorithm, point));
        }
        let inner = <&OctetStringRef>::from_der(point).ok();
        Ok(inner.and_then(|point| Self::from_point(algorithm, point.as_bytes())))
    }

    pub fn algorithm(&self) -> KeyAlgorithm {
        self.algorithm
    }

    /// The key in the SubjectPublicKeyInfo: the numbers of an RSA key in DER, a point, or the CKA_VALUE of a
    /// post-quantum key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Its SubjectPublicKeyInfo.
    pub fn spki(&self) -> &[u8] {
        &self.spki
    }

    /// The modulus and the exponent of an RSA key.
    pub fn rsa_numbers(&self) -> Option<[&[u8]; 2]> {
        matches!(self.algorithm, KeyAlgorithm::Rsa { .. }).then(|| numbers(&self.key))?
    }

    /// Its PKCS#11 attributes. They are also stored with the private key, so CKA_VALUE is not among them: see
    /// [`PublicKey::value`].
    pub fn attributes(&self) -> Attributes {
        let mut attributes = Attributes::from([(A::PUBLIC_KEY_INFO, V::Bytes(self.spki.clone()))]);
        let mut add = |attribute, value: &[u8]| attributes.insert(attribute, V::Bytes(value.to_vec()));
        if let Some([modulus, exponent]) = self.rsa_numbers() {
            add(A::MODULUS, modulus);
            add(A::PUBLIC_EXPONENT, exponent);
        }
        if let Some(params) = self.algorithm.ec_params() {
            add(A::EC_PARAMS, &params);
            add(A::EC_POINT, &octet_string(&self.key));
        }
        if self.algorithm.is_post_quantum() {
            attributes.extend(self.algorithm.size_attributes());
        }
        attributes
    }

    /// CKA_VALUE, which only post-quantum public keys have.
    pub fn value(&self) -> Option<(A, V)> {
        self.algorithm.is_post_quantum().then(|| (A::VALUE, V::Bytes(self.key.clone())))
    }
}
