//! The values of objects, as Register receives them and Get returns them.
//!
//! A value that the client may not read never gets here, because the virtual slot has left it out. The checks of Get
//! only choose the error message.

use cryptoki_sys::CKK_GENERIC_SECRET;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, ObjectClass, RSA_EXPONENT};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, bit_length, trim};
use keyraft_core::limits;
use keyraft_custody::key_der;
use keyraft_protocol::SecretBytes;
use keyraft_token::key_math;
use zeroize::Zeroizing;

use super::algorithm;
use crate::Tag;
use crate::failure::{Failure, Reason, Result, unsupported};
use crate::object::{Object, describe};
use crate::ttlv::{Item, Value, secret};

const X509_CERTIFICATE: u32 = 1;
pub(crate) const FIELDS: [Tag; 6] = [
    Tag::KEY_FORMAT_TYPE,
    Tag::KEY_COMPRESSION_TYPE,
    Tag::KEY_VALUE,
    Tag::CRYPTOGRAPHIC_ALGORITHM,
    Tag::CRYPTOGRAPHIC_LENGTH,
    Tag::KEY_WRAPPING_DATA,
];

/// Reads the object in the payload of Register. `number` is the Cryptographic Algorithm, which a secret key needs.
pub(crate) fn read(class: ObjectClass, value: &Item, number: Option<u32>) -> Result<NewObject> {
    if class == ObjectClass::Certificate {
        if value.require(Tag::CERTIFICATE_TYPE)?.enumeration()? != X509_CERTIFICATE {
            return Err(unsupported("a certificate that is not X.509"));
        }
        return Ok(NewObject::Certificate(storable(value.require(Tag::CERTIFICATE_VALUE)?)?.to_vec()));
    }
    if value.tag == Tag::OPAQUE_OBJECT {
        value.allow_only(&[Tag::OPAQUE_DATA_TYPE, Tag::OPAQUE_DATA_VALUE])?;
        value.require(Tag::OPAQUE_DATA_TYPE)?.enumeration()?;
        return Ok(NewObject::Data(secret(storable(value.require(Tag::OPAQUE_DATA_VALUE)?)?)));
    }
    let block = value.require(Tag::KEY_BLOCK)?;
    block.allow_only(&FIELDS)?;
    let format = block.require(Tag::KEY_FORMAT_TYPE)?.enumeration()?;
    let key_value = block.require(Tag::KEY_VALUE)?;
    key_value.allow_only(&[Tag::KEY_MATERIAL, Tag::ATTRIBUTE, Tag::ATTRIBUTES])?;
    let object = read_material(class, format, key_value.require(Tag::KEY_MATERIAL)?, number)?;
    let object = object.filter(|object| object.class() == class).ok_or_else(|| {
        let format = Tag::KEY_FORMAT_TYPE.name_of(format);
        Reason::InvalidField
            .because(format!("Key Material is no {} of a supported type in {format}", value.tag))
    })?;
    check_format(format, formats(class, object.algorithm()))?;
    match (object.algorithm(), block.optional(Tag::CRYPTOGRAPHIC_LENGTH, Item::count)?) {
        (Some(key), Some(length)) if format != OPAQUE && !algorithm::has_length(key, length) => {
            let bits = algorithm::bits(key).unwrap_or_default();
            Err(Reason::InvalidField
                .because(format!("the key has {bits} bits, not Cryptographic Length {length}")))
        }
        _ => Ok(object),
    }
}

fn read_material(
    class: ObjectClass,
    format: u32,
    material: &Item,
    number: Option<u32>,
) -> Result<Option<NewObject>> {
    Ok(match class {
        ObjectClass::PrivateKey => read_private(format, material)?
            .and_then(|key| Some(NewObject::Key(key.algorithm, SecretBytes(key.pkcs8()?)))),
        ObjectClass::PublicKey => read_public(format, material)?
            .map(|key| NewObject::PublicKey(key.algorithm(), key.spki().to_vec())),
        _ if !formats(class, None).contains(&format) => {
            return Err(wrong_format(format, formats(class, None)));
        }
        ObjectClass::SecretKey => {
            let number =
                number.ok_or_else(|| Reason::MissingData.because("the key lacks Cryptographic Algorithm"))?;
            let bytes = read_secret(format, material)?;
            // Only the client knows what an opaque key contains: Rook's AES-256 keys have 128 bytes.
            let opaque =
                KeyAlgorithm::of_secret(CKK_GENERIC_SECRET, bytes.len() as u64).filter(|_| format == OPAQUE);
            let key =
                algorithm::of_length(number, 8 * bytes.len()).or_else(|failure| opaque.ok_or(failure))?;
            Some(NewObject::Key(key, secret(bytes)))
        }
        ObjectClass::Data | ObjectClass::Certificate => Some(NewObject::Data(secret(storable(material)?))),
    })
}

fn storable(value: &Item) -> Result<&[u8]> {
    let (bytes, max) = (value.bytes()?, limits::ATTRIBUTE_MAX_BYTES);
    if bytes.len() > max {
        let text = format!("{} has {} bytes, and at most {max} can be stored", value.tag, bytes.len());
        return Err(Reason::InvalidField.because(text));
    }
    Ok(bytes)
}

fn check_format(format: u32, possible: &[u32]) -> Result<()> {
    if possible.contains(&format) { Ok(()) } else { Err(wrong_format(format, possible)) }
}

/// The Key Format Type of a Get that names none.
pub(crate) fn format_of(object: &Object) -> u32 {
    let possible = formats(object.row.class, object.row.algorithm);
    let stored = object.stored.get(Tag::KEY_FORMAT_TYPE).and_then(|item| item.enumeration().ok());
    stored.filter(|format| possible.contains(format)).unwrap_or(possible[0])
}

/// Refuses a Get that asks for a compressed point. For other objects than EC public keys, the field means nothing.
pub(crate) fn check_compression(object: &Object, payload: &Item) -> Result<()> {
    const UNCOMPRESSED: u32 = 1;
    let requested = payload.optional(Tag::KEY_COMPRESSION_TYPE, Item::enumeration)?.unwrap_or(UNCOMPRESSED);
    match (object.row.class, object.row.algorithm) {
        (ObjectClass::PublicKey, Some(KeyAlgorithm::Ec(_))) if requested != UNCOMPRESSED => {
            Err(Reason::KeyCompressionTypeNotSupported
                .because("Get returns EC public keys only uncompressed"))
        }
        _ => Ok(()),
    }
}

/// An object in clear. The slot has left out the values that may not be read.
pub(crate) fn write(object: &Object, format: Option<u32>) -> Result<Item> {
    let class = object.row.class;
    let value = |attribute| object.row.bytes(attribute).unwrap_or_default();
    if class == ObjectClass::Certificate {
        let fields = [
            Tag::CERTIFICATE_TYPE.enumeration(X509_CERTIFICATE),
            Tag::CERTIFICATE_VALUE.bytes(value(A::VALUE)),
        ];
        return Ok(Tag::CERTIFICATE.structure(fields));
    }
    check_readable(object)?;
    let format = format.unwrap_or(format_of(object));
    check_format(format, formats(class, object.row.algorithm))?;
    let public = PublicKey::parse(value(A::PUBLIC_KEY_INFO));
    let material = match (class, object.stored.get(Tag::OPAQUE_DATA_TYPE)) {
        (ObjectClass::Data, Some(data_type)) => {
            let fields = [data_type.clone(), Tag::OPAQUE_DATA_VALUE.bytes(value(A::VALUE))];
            return Ok(Tag::OPAQUE_OBJECT.structure(fields));
        }
        (ObjectClass::PublicKey, _) => public.and_then(|key| write_public(format, &key)),
        (ObjectClass::PrivateKey, _) => {
            let algorithm = object.algorithm()?;
            let values =
                algorithm.value_attributes().iter().map(|part| Zeroizing::new(value(*part).to_vec()));
            write_private(format, &PrivateKey { algorithm, values: values.collect() }, public.as_ref())
        }
        _ => Some(write_secret(format, value(A::VALUE))),
    };
    let material = material.ok_or_else(|| {
        Reason::GeneralFailure.because(format!("key {} cannot be encoded", object.row.object))
    })?;
    Ok(with_key_block(object, format, Tag::KEY_VALUE.structure([material]), None))
}

/// A key that a token has wrapped. `specification` is the request's Key Wrapping Specification.
pub(crate) fn write_wrapped(object: &Object, format: u32, wrapped: &[u8], specification: &Item) -> Item {
    let data = Tag::KEY_WRAPPING_DATA.with(specification.value.clone());
    with_key_block(object, format, Tag::KEY_VALUE.bytes(wrapped), Some(data))
}

/// The format in which tokens wrap. Refuses a request for another one.
pub(crate) fn wrapped_format(class: ObjectClass, requested: Option<u32>) -> Result<u32> {
    let format = formats(class, None)[0];
    check_format(requested.unwrap_or(format), &[format]).map(|()| format)
}

fn check_readable(object: &Object) -> Result<()> {
    let id = object.row.object;
    if object.row.class.is_resident() && !object.flag(A::EXTRACTABLE) {
        let advice = if object.flag(A::LOCAL) || object.row.bytes(A::OWNER).is_some() {
            "Get returns keys that are created with Sensitive = false, or after 'keyraft client set CLIENT \
             --keys readable'"
                .into()
        } else {
            format!(
                "if this client has registered it, an operator can run 'keyraft key release {id} --to CLIENT'"
            )
        };
        return Err(Reason::NotExtractable.because(format!("key {id} is not extractable: {advice}")));
    }
    if object.flag(A::SENSITIVE) {
        return Err(Reason::Sensitive.because(format!("key {id} is sensitive: Get returns it only wrapped")));
    }
    Ok(())
}

fn with_key_block(object: &Object, format: u32, value: Item, wrapping: Option<Item>) -> Item {
    const PASSWORD: u32 = 1;
    let fields = [Tag::KEY_FORMAT_TYPE.enumeration(format), value].into_iter();
    let block = Tag::KEY_BLOCK.structure(fields.chain(object.algorithm_items()).chain(wrapping));
    let data_type = (object.row.class == ObjectClass::Data).then(|| {
        object
            .stored
            .get(Tag::SECRET_DATA_TYPE)
            .cloned()
            .unwrap_or(Tag::SECRET_DATA_TYPE.enumeration(PASSWORD))
    });
    describe(object.row.class).1.structure(data_type.into_iter().chain([block]))
}

// Key Material in each Key Format Type.
//
// KMIP carries registered and readable keys in clear, so their parts pass through here as items of a message. This
// file only rearranges them. It decides nothing about who gets a key.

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
