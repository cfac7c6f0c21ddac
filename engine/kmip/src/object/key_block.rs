//! The values of objects, as Register receives them and Get returns them.
//!
//! A value that the client may not read never gets here, because the virtual slot has left it out. The checks of Get
//! only choose the error message.

use super::algorithm;
use super::key_material::{self, OPAQUE, formats, wrong_format};
use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::object::{Object, describe};
use crate::ttlv::{Item, secret};
use cryptoki_sys::CKK_GENERIC_SECRET;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, ObjectClass};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_core::limits;
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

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
        ObjectClass::PrivateKey => key_material::read_private(format, material)?
            .and_then(|key| Some(NewObject::Key(key.algorithm, SecretBytes(key.pkcs8()?)))),
        ObjectClass::PublicKey => key_material::read_public(format, material)?
            .map(|key| NewObject::PublicKey(key.algorithm(), key.spki().to_vec())),
        _ if !formats(class, None).contains(&format) => {
            return Err(wrong_format(format, formats(class, None)));
        }
        ObjectClass::SecretKey => {
            let number =
                number.ok_or_else(|| Reason::MissingData.because("the key lacks Cryptographic Algorithm"))?;
            let bytes = key_material::read_secret(format, material)?;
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
        (ObjectClass::PublicKey, _) => public.and_then(|key| key_material::write_public(format, &key)),
        (ObjectClass::PrivateKey, _) => {
            let algorithm = object.algorithm()?;
            let values =
                algorithm.value_attributes().iter().map(|part| Zeroizing::new(value(*part).to_vec()));
            key_material::write_private(
                format,
                &PrivateKey { algorithm, values: values.collect() },
                public.as_ref(),
            )
        }
        _ => Some(key_material::write_secret(format, value(A::VALUE))),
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
