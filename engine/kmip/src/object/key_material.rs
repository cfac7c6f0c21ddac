//! Key Material in each Key Format Type.
//!
//! KMIP carries registered and readable keys in clear, so their parts pass through here as items of a message. This
//! file only rearranges them. It decides nothing about who gets a key.

use super::algorithm;
use crate::Tag;
use crate::failure::{Failure, Reason, Result};
use crate::ttlv::{Item, Value};
use keyraft_core::domain::{KeyAlgorithm, ObjectClass, RSA_EXPONENT};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, bit_length, trim};
use keyraft_custody::key_der;
use keyraft_protocol::SecretBytes;
use keyraft_token::key_math;
use zeroize::Zeroizing;

pub(crate) const RAW: u32 = 0x01;
pub(crate) const OPAQUE: u32 = 0x02;
pub(crate) const PKCS1: u32 = 0x03;
const PKCS8: u32 = 0x04;
const X509: u32 = 0x05;
const SEC1: u32 = 0x06;
// The transparent formats. KMIP 1.3 has replaced those of ECDSA and ECDH by those of EC, which have the same fields.
const SYMMETRIC: u32 = 0x07;
const RSA_PRIVATE: u32 = 0x0A;
const RSA_PUBLIC: u32 = 0x0B;
const ECDSA_PRIVATE: u32 = 0x0E;
const ECDSA_PUBLIC: u32 = 0x0F;
const ECDH_PRIVATE: u32 = 0x10;
const ECDH_PUBLIC: u32 = 0x11;
const EC_PRIVATE: u32 = 0x14;
const EC_PUBLIC: u32 = 0x15;

/// In the order of PKCS#1.
const RSA_FIELDS: [Tag; 8] = [
    Tag::MODULUS,
    Tag::PUBLIC_EXPONENT,
    Tag::PRIVATE_EXPONENT,
    Tag::P,
    Tag::Q,
    Tag::PRIME_EXPONENT_P,
    Tag::PRIME_EXPONENT_Q,
    Tag::CRT_COEFFICIENT,
];

/// The formats of an object, the default first.
pub(crate) fn formats(class: ObjectClass, key: Option<KeyAlgorithm>) -> &'static [u32] {
    use KeyAlgorithm::{Ec, Rsa};
    match (class, key) {
        (ObjectClass::Certificate, _) => &[RAW],
        (ObjectClass::Data, _) => &[OPAQUE, RAW],
        (ObjectClass::SecretKey, _) => &[RAW, OPAQUE, SYMMETRIC],
        (ObjectClass::PrivateKey, Some(Rsa { .. })) => &[PKCS8, PKCS1, RSA_PRIVATE],
        (ObjectClass::PrivateKey, Some(Ec(_))) => &[PKCS8, SEC1, EC_PRIVATE, ECDSA_PRIVATE, ECDH_PRIVATE],
        (ObjectClass::PrivateKey, _) => &[PKCS8],
        (ObjectClass::PublicKey, Some(Rsa { .. })) => &[PKCS1, X509, RSA_PUBLIC],
        (ObjectClass::PublicKey, Some(Ec(_))) => &[X509, EC_PUBLIC, ECDSA_PUBLIC, ECDH_PUBLIC],
        (ObjectClass::PublicKey, _) => &[X509],
    }
}

pub(crate) fn wrong_format(format: u32, possible: &[u32]) -> Failure {
    let names: Vec<_> = possible.iter().map(|format| Tag::KEY_FORMAT_TYPE.value_name(*format)).collect();
    let (name, names) = (Tag::KEY_FORMAT_TYPE.name_of(format), names.join(" or "));
    Reason::KeyFormatTypeNotSupported.because(format!("{name} is not supported for this object: use {names}"))
}

/// The value of a symmetric key or of Secret Data.
pub(crate) fn read_secret(format: u32, material: &Item) -> Result<&[u8]> {
    material.get(Tag::KEY).filter(|_| format == SYMMETRIC).unwrap_or(material).bytes()
}

pub(crate) fn write_secret(format: u32, value: &[u8]) -> Item {
    match format {
        SYMMETRIC => Tag::KEY_MATERIAL.structure([Tag::KEY.bytes(value)]),
        _ => Tag::KEY_MATERIAL.bytes(value),
    }
}

/// None if it is no supported key. DER shows its format itself, which Barbican with `pkcs1_only` mislabels.
pub(crate) fn read_private(format: u32, material: &Item) -> Result<Option<PrivateKey>> {
    Ok(match format {
        PKCS1 | PKCS8 | SEC1 => key_der::read_private(material.bytes()?),
        RSA_PRIVATE => read_rsa_private(material)?,
        EC_PRIVATE | ECDSA_PRIVATE | ECDH_PRIVATE => {
            material.allow_only(&[Tag::RECOMMENDED_CURVE, Tag::D])?;
            let values = vec![Zeroizing::new(read_number(material.require(Tag::D)?)?.to_vec())];
            Some(PrivateKey { algorithm: KeyAlgorithm::Ec(algorithm::curve(material)?), values })
        }
        _ => return Err(wrong_format(format, &[PKCS8])),
    })
}

/// Numbers that are missing stay zero. The slot computes them, and checks that all belong together.
fn read_rsa_private(material: &Item) -> Result<Option<PrivateKey>> {
    material.allow_only(&RSA_FIELDS)?;
    let bits = bit_length(read_number(material.require(Tag::MODULUS)?)?);
    let read = |tag| {
        let missing = if tag == Tag::PUBLIC_EXPONENT { &RSA_EXPONENT[..] } else { &[0] };
        Ok(Zeroizing::new(material.optional(tag, read_number)?.unwrap_or(missing).to_vec()))
    };
    let mut values = RSA_FIELDS.into_iter().map(read).collect::<Result<Vec<_>>>()?;
    if let (None, [_, e, d, p, q, ..]) = (material.get(Tag::PRIVATE_EXPONENT), &mut values[..]) {
        *d = key_math::rsa_private_exponent(e, p, q).ok_or_else(|| {
            Reason::InvalidField.because("Key Material needs a Private Exponent, or valid primes P and Q")
        })?;
    }
    Ok(KeyAlgorithm::of_rsa(bits).map(|algorithm| PrivateKey { algorithm, values }))
}

/// `format` is one of the key's [`formats`].
pub(crate) fn write_private(format: u32, key: &PrivateKey, public: Option<&PublicKey>) -> Option<Item> {
    let der = match format {
        PKCS1 => key.pkcs1()?,
        PKCS8 => key_der::pkcs8(key, public)?,
        SEC1 => key_der::sec1(key, public)?,
        RSA_PRIVATE => {
            let fields = RSA_FIELDS.into_iter().zip(&key.values);
            let mut fields: Vec<_> = fields.map(|(tag, number)| write_number(tag, number)).collect();
            // KMIP has the private exponent before the public one.
            fields.get_mut(1..3)?.reverse();
            return Some(Tag::KEY_MATERIAL.structure(fields));
        }
        _ => return with_curve(key.algorithm, write_number(Tag::D, key.values.first()?)),
    };
    Some(Tag::KEY_MATERIAL.bytes(&der))
}

/// Like [`read_private`]. A point shows itself whether it is compressed.
pub(crate) fn read_public(format: u32, material: &Item) -> Result<Option<PublicKey>> {
    Ok(match format {
        PKCS1 | X509 => key_der::read_public(material.bytes()?),
        RSA_PUBLIC => {
            material.allow_only(&[Tag::MODULUS, Tag::PUBLIC_EXPONENT])?;
            let read = |tag| read_number(material.require(tag)?);
            PublicKey::from_numbers(read(Tag::MODULUS)?, read(Tag::PUBLIC_EXPONENT)?)
        }
        EC_PUBLIC | ECDSA_PUBLIC | ECDH_PUBLIC => {
            material.allow_only(&[Tag::RECOMMENDED_CURVE, Tag::Q_STRING])?;
            key_math::point_on(algorithm::curve(material)?, material.require(Tag::Q_STRING)?.bytes()?)
        }
        _ => return Err(wrong_format(format, &[X509])),
    })
}

/// `format` is one of the key's [`formats`].
pub(crate) fn write_public(format: u32, key: &PublicKey) -> Option<Item> {
    match format {
        PKCS1 => Some(Tag::KEY_MATERIAL.bytes(key.key())),
        X509 => Some(Tag::KEY_MATERIAL.bytes(key.spki())),
        RSA_PUBLIC => {
            let fields = RSA_FIELDS.into_iter().zip(key.rsa_numbers()?);
            Some(Tag::KEY_MATERIAL.structure(fields.map(|(tag, number)| write_number(tag, number))))
        }
        _ => with_curve(key.algorithm(), Tag::Q_STRING.bytes(key.key())),
    }
}

fn with_curve(key: KeyAlgorithm, value: Item) -> Option<Item> {
    Some(
        Tag::KEY_MATERIAL
            .structure([Tag::RECOMMENDED_CURVE.enumeration(algorithm::curve_number(key)?), value]),
    )
}

/// No part of a key is negative, so a first bit that is set is not taken for a sign.
fn read_number(item: &Item) -> Result<&[u8]> {
    match &item.value {
        Value::BigInteger(number) => Ok(trim(&number.0)),
        _ => Err(Reason::InvalidField.because(format!("{} must be a Big Integer", item.tag))),
    }
}

fn write_number(tag: Tag, number: &[u8]) -> Item {
    // A multiple of eight bytes, with room for the sign.
    let (number, bytes) = (trim(number), (bit_length(number) as usize / 64 + 1) * 8);
    let padded = Zeroizing::new([&vec![0; bytes - number.len()], number].concat());
    tag.with(Value::BigInteger(SecretBytes(padded)))
}
