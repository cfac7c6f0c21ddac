//! Keys in DER: SubjectPublicKeyInfo (RFC 5280), PKCS#8 (RFC 5958), and the corresponding PKCS#11 attributes.

use pkcs8::PrivateKeyInfoRef;
use sec1::EcPrivateKey;
use spki::SubjectPublicKeyInfoRef;
use spki::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use spki::der::{Decode, Encode, Tag, TagNumber, Tagged};
use zeroize::Zeroizing;

use crate::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, MlKem, RSA_NUMBERS};

/// Removes leading zeros.
pub fn trim(number: &[u8]) -> &[u8] {
    &number[number.iter().position(|byte| *byte != 0).unwrap_or(number.len())..]
}

/// The length of a number, bits.
pub fn bit_length(number: &[u8]) -> u64 {
    let digits = trim(number);
    digits.first().map_or(0, |first| digits.len() as u64 * 8 - u64::from(first.leading_zeros()))
}

/// The numbers in a SEQUENCE of INTEGER.
fn numbers<const N: usize>(der: &[u8]) -> Option<[&[u8]; N]> {
    let numbers: [UintRef<'_>; N] = Vec::from_der(der).ok()?.try_into().ok()?;
    Some(numbers.map(|number| number.as_bytes()))
}

/// The type of an RSA key with this modulus.
fn rsa(modulus: &[u8]) -> Option<KeyAlgorithm> {
    Some(KeyAlgorithm::Rsa { bits: u16::try_from(bit_length(modulus)).ok()? })
}

/// An OCTET STRING, as in CKA_EC_POINT.
pub fn octet_string(bytes: &[u8]) -> Vec<u8> {
    OctetStringRef::new(bytes).and_then(|string| string.to_der()).expect("a point is short enough for DER")
}

/// Gives the values of a search the form in which keys are stored, so that a key is found by the template that created it:
/// a curve by its OID, a point in DER, and a number without leading zeros.
pub fn normalize_search(template: &mut Attributes) {
    // No point in DER is as long as a bare one of another curve.
    let is_bare = |point: &[u8]| KeyAlgorithm::supported().any(|key| key.point_bytes() == Some(point.len()));
    for (attribute, value) in template {
        let V::Bytes(bytes) = value else { continue };
        let stored = match *attribute {
            A::EC_PARAMS => KeyAlgorithm::of_ec_params(bytes).and_then(KeyAlgorithm::ec_params),
            A::EC_POINT => is_bare(bytes).then(|| octet_string(bytes)),
            number => RSA_NUMBERS.contains(&number).then(|| trim(bytes).to_vec()),
        };
        if let Some(stored) = stored {
            *bytes = stored;
        }
    }
}

pub struct PrivateKey {
    pub algorithm: KeyAlgorithm,
    /// The values of its [`KeyAlgorithm::value_attributes`]. A missing CKA_SEED or CKA_VALUE is empty.
    pub values: Vec<Zeroizing<Vec<u8>>>,
}

impl PrivateKey {
    /// Reads PKCS#8. None if it is invalid, or of an unsupported type.
    pub fn parse(pkcs8: &[u8]) -> Option<Self> {
        let info = PrivateKeyInfoRef::try_from(pkcs8).ok()?;
        let key = info.private_key.as_bytes();
        let algorithm = KeyAlgorithm::of_identifier(&info.algorithm)?;
        let value = match algorithm {
            KeyAlgorithm::Rsa { .. } => return Self::from_pkcs1(key),
            KeyAlgorithm::Ec(_) => EcPrivateKey::from_der(key).ok()?.private_key,
            KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 | KeyAlgorithm::X25519 | KeyAlgorithm::X448 => {
                let value = <&OctetStringRef>::from_der(key).ok()?.as_bytes();
                (algorithm.point_bytes() == Some(value.len())).then_some(value)?
            }
            KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) => {
                let (seed, value) = read_seed_and_value(key)?;
                return Self::post_quantum(algorithm, seed, value);
            }
            KeyAlgorithm::SlhDsa(_) => return Self::post_quantum(algorithm, &[], key),
            KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => {
                return None;
            }
        };
        Some(Self { algorithm, values: vec![Zeroizing::new(value.to_vec())] })
    }

    /// A post-quantum key from its CKA_SEED and its CKA_VALUE, of which one may be empty. None if a length is
    /// not that of the parameter set.
    pub fn post_quantum(algorithm: KeyAlgorithm, seed: &[u8], value: &[u8]) -> Option<Self> {
        let set = algorithm.parameter_set()?;
        let is_valid = (seed.is_empty() || Some(seed.len()) == set.seed_bytes)
            && (value.len() == set.private_bytes || value.is_empty() && !seed.is_empty());
        let values = set.seed_bytes.map(|_| seed).into_iter().chain([value]);
        is_valid
            .then(|| Self { algorithm, values: values.map(|part| Zeroizing::new(part.to_vec())).collect() })
    }

    /// The same key without a CKA_VALUE that can be computed from its seed.
    #[must_use]
    pub fn seed_only(mut self) -> Self {
        if let (true, [seed, value]) = (self.algorithm.is_post_quantum(), &mut self.values[..])
            && !seed.is_empty()
        {
            *value = Zeroizing::default();
        }
        self
    }

    /// Reads an RSA key in PKCS#1.
    pub fn from_pkcs1(key: &[u8]) -> Option<Self> {
        let [_version, values @ ..]: [_; 9] = numbers(key)?;
        let values = values.map(|number| Zeroizing::new(number.to_vec())).to_vec();
        Some(Self { algorithm: rsa(&values[0])?, values })
    }

    /// Writes an RSA key in PKCS#1. None for other keys.
    pub fn pkcs1(&self) -> Option<Zeroizing<Vec<u8>>> {
        let pkcs8 = self.pkcs8().filter(|_| matches!(self.algorithm, KeyAlgorithm::Rsa { .. }))?;
        let info = PrivateKeyInfoRef::try_from(pkcs8.as_slice()).ok()?;
        Some(Zeroizing::new(info.private_key.as_bytes().to_vec()))
    }

    /// Writes PKCS#8. None if the number of values is wrong.
    pub fn pkcs8(&self) -> Option<Zeroizing<Vec<u8>>> {
        let key = match (self.algorithm, &self.values[..]) {
            (KeyAlgorithm::Rsa { .. }, numbers) => {
                let version = std::iter::once(&[0][..]);
                let numbers = version.chain(numbers.iter().map(|number| number.as_slice())).map(UintRef::new);
                numbers.collect::<Result<Vec<_>, _>>().ok()?.to_der()
            }
            (KeyAlgorithm::Ec(_), [scalar]) => {
                EcPrivateKey { private_key: scalar, parameters: None, public_key: None }.to_der()
            }
            (algorithm, [seed]) if algorithm.is_rfc8410() => {
                OctetStringRef::new(seed).and_then(|seed| seed.to_der())
            }
            (KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_), [seed, value]) => {
                write_seed_and_value(seed, value)
            }
            (KeyAlgorithm::SlhDsa(_), [value]) => Ok(value.to_vec()),
            _ => return None,
        };
        let key = Zeroizing::new(key.ok()?);
        let info = PrivateKeyInfoRef::new(self.algorithm.identifier()?, OctetStringRef::new(&key).ok()?);
        info.to_der().ok().map(Zeroizing::new)
    }

    /// Its secret attributes in PKCS#11.
    pub fn attributes(&self) -> impl Iterator<Item = (A, &[u8])> {
        self.algorithm
            .value_attributes()
            .iter()
            .copied()
            .zip(self.values.iter().map(|value| value.as_slice()))
            .filter(|(_, value)| !value.is_empty() || !self.algorithm.is_post_quantum())
    }
}

/// Marks a seed in the private key of ML-DSA and ML-KEM.
const SEED_TAG: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(0) };

/// Reads the choice between a seed, an expanded key, and both (RFC 9881, section 6). What is missing is empty.
fn read_seed_and_value(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let choice = AnyRef::from_der(der).ok()?;
    match choice.tag() {
        SEED_TAG => Some((choice.value(), &[])),
        Tag::OctetString => Some((&[], choice.value())),
        _ => {
            let [seed, value]: [&OctetStringRef; 2] = Vec::from_der(der).ok()?.try_into().ok()?;
            Some((seed.as_bytes(), value.as_bytes()))
        }
    }
}

fn write_seed_and_value(seed: &[u8], value: &[u8]) -> spki::der::Result<Vec<u8>> {
    match (seed, value) {
        (seed, []) => AnyRef::new(SEED_TAG, seed)?.to_der(),
        ([], value) => OctetStringRef::new(value)?.to_der(),
        (seed, value) => [OctetStringRef::new(seed)?, OctetStringRef::new(value)?].to_der(),
    }
}

// Public keys: SubjectPublicKeyInfo (RFC 5280), and the corresponding PKCS#11 attributes.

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

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
    use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
    use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};

    use super::*;
    use crate::domain::Curve;

    #[test]
    fn keys_are_encoded_as_by_aws_lc() {
        let ec = EcdsaKeyPair::generate(&ECDSA_P384_SHA384_FIXED_SIGNING).unwrap();
        let ed = Ed25519KeyPair::generate().unwrap();
        let rsa = PrivateDecryptingKey::generate(KeySize::Rsa2048).unwrap();
        let spki = |der: PublicKeyX509Der<'_>| der.as_ref().to_vec();
        let rsa_pkcs8: Pkcs8V1Der<'_> = rsa.as_der().unwrap();
        let ec_pkcs8 = ec.to_pkcs8v1().unwrap();
        let ed_pkcs8 = ed.to_pkcs8v1().unwrap();
        for (algorithm, spki, pkcs8) in [
            (KeyAlgorithm::Ec(Curve::P384), spki(ec.public_key().as_der().unwrap()), ec_pkcs8.as_ref()),
            (KeyAlgorithm::Ed25519, spki(ed.public_key().as_der().unwrap()), ed_pkcs8.as_ref()),
            (KeyAlgorithm::Rsa { bits: 2048 }, spki(rsa.public_key().as_der().unwrap()), rsa_pkcs8.as_ref()),
        ] {
            let public = PublicKey::parse(&spki).unwrap();
            assert_eq!((public.algorithm(), public.spki()), (algorithm, &spki[..]));
            let private = PrivateKey::parse(pkcs8).unwrap();
            assert_eq!(private.algorithm, algorithm);
            let again = PrivateKey::parse(&private.pkcs8().unwrap()).unwrap();
            assert!(again.algorithm == algorithm && again.values == private.values);
        }
    }

    #[test]
    fn post_quantum_private_keys_have_a_seed_or_a_value_or_both() {
        let algorithm: KeyAlgorithm = "ml-dsa:44".parse().unwrap();
        let (seed, value): (Vec<u8>, _) = ((0..32).collect(), [7; 2560]);
        // RFC 9881, C.1.1.1.
        let header =
            b"\x30\x34\x02\x01\x00\x30\x0B\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x11\x04\x22\x80\x20";
        let both = PrivateKey::post_quantum(algorithm, &seed, &value).unwrap();
        assert_eq!(*both.seed_only().pkcs8().unwrap(), [&header[..], &seed].concat());
        for (seed, value) in [(&seed[..], &[][..]), (&[], &value), (&seed, &value)] {
            let key = PrivateKey::post_quantum(algorithm, seed, value).unwrap();
            let again = PrivateKey::parse(&key.pkcs8().unwrap()).unwrap();
            assert!(again.algorithm == algorithm && *again.values[0] == seed && *again.values[1] == value);
        }
        for (seed, value) in [(&[][..], &[][..]), (&seed[1..], &value), (&seed, &value[1..])] {
            assert!(PrivateKey::post_quantum(algorithm, seed, value).is_none());
        }
        assert!(PrivateKey::post_quantum("slh-dsa:sha2-128s".parse().unwrap(), &seed, &[7; 64]).is_none());
    }

    #[test]
    fn invalid_der_is_refused() {
        for invalid in [&b""[..], &[0x30], &[0x30, 0x84, 0xFF, 0xFF, 0xFF, 0xFF], &[0x30, 0x03, 2, 1, 0]] {
            assert!(PublicKey::parse(invalid).is_none() && PrivateKey::parse(invalid).is_none());
        }
    }
}
