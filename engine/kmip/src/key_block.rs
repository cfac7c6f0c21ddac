//! The values of objects, as Register receives them and Get returns them.

use crate::failure::{Failure, Reason, Result, unsupported};
use crate::object::Object;
use crate::object_type::describe;
use crate::ttlv::{Item, secret};
use crate::{Tag, algorithm};
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, ObjectClass};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use keyraft_protocol::SecretBytes;
use zeroize::Zeroizing;

// Key Format Type
const RAW: u32 = 1;
const OPAQUE: u32 = 2;
const PKCS1: u32 = 3;
const PKCS8: u32 = 4;
const X509: u32 = 5;
const TRANSPARENT_SYMMETRIC_KEY: u32 = 7;

const X509_CERTIFICATE: u32 = 1;

fn wrong_format(class: ObjectClass, format: u32) -> Failure {
    Reason::KeyFormatTypeNotSupported
        .because(format!("this {class} object cannot have Key Format Type {format}"))
}

/// The structure in the payload of Register that contains the object.
pub(crate) fn registered(payload: &Item, class: ObjectClass) -> Result<&Item> {
    payload.require(describe(class).1)
}

/// Reads that structure. `number` is the Cryptographic Algorithm, which a secret key needs.
pub(crate) fn read(class: ObjectClass, value: &Item, number: Option<u32>) -> Result<NewObject> {
    if class == ObjectClass::Certificate {
        if value.require(Tag::CERTIFICATE_TYPE)?.enumeration()? != X509_CERTIFICATE {
            return Err(unsupported("a certificate that is not X.509"));
        }
        return Ok(NewObject::Certificate(value.require(Tag::CERTIFICATE_VALUE)?.bytes()?.to_vec()));
    }
    let block = value.require(Tag::KEY_BLOCK)?;
    block.allow_only(&[
        Tag::KEY_FORMAT_TYPE,
        Tag::KEY_VALUE,
        Tag::CRYPTOGRAPHIC_ALGORITHM,
        Tag::CRYPTOGRAPHIC_LENGTH,
    ])?;
    let format = block.require(Tag::KEY_FORMAT_TYPE)?.enumeration()?;
    let key_value = block.require(Tag::KEY_VALUE)?;
    key_value.allow_only(&[Tag::KEY_MATERIAL])?;
    let material = key_value.require(Tag::KEY_MATERIAL)?;
    let material = material.get(Tag::KEY).filter(|_| format == TRANSPARENT_SYMMETRIC_KEY).unwrap_or(material);
    let object = match (class, format) {
        (ObjectClass::Data, RAW | OPAQUE) => Some(NewObject::Data(secret(material.bytes()?))),
        (ObjectClass::SecretKey, RAW | TRANSPARENT_SYMMETRIC_KEY) => {
            let number =
                number.ok_or_else(|| Reason::MissingData.because("the key lacks Cryptographic Algorithm"))?;
            let bytes = material.bytes()?;
            let algorithm = KeyAlgorithm::of_secret(algorithm::key_type(number)?, bytes.len() as u64);
            algorithm.map(|algorithm| NewObject::Key(algorithm, secret(bytes)))
        }
        (ObjectClass::PrivateKey, PKCS1 | PKCS8) => {
            let parse = if format == PKCS1 { PrivateKey::from_pkcs1 } else { PrivateKey::parse };
            parse(material.bytes()?)
                .and_then(|key| Some(NewObject::Key(key.algorithm, SecretBytes(key.pkcs8()?))))
        }
        (ObjectClass::PublicKey, PKCS1 | X509) => {
            let parse = if format == PKCS1 { PublicKey::from_pkcs1 } else { PublicKey::parse };
            parse(material.bytes()?).map(|key| NewObject::PublicKey(key.algorithm(), key.spki().to_vec()))
        }
        _ => return Err(wrong_format(class, format)),
    };
    object
        .ok_or_else(|| Reason::InvalidField.because("Key Material is no key of a supported type and length"))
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
    let public = PublicKey::parse(value(A::PUBLIC_KEY_INFO));
    let is_rsa = matches!(object.row.algorithm, Some(KeyAlgorithm::Rsa { .. }));
    let format = format.unwrap_or(default_format(class, is_rsa));
    let material = match (class, format, public) {
        (ObjectClass::Data, RAW | OPAQUE, _) | (ObjectClass::SecretKey, RAW, _) => {
            Tag::KEY_MATERIAL.bytes(value(A::VALUE))
        }
        (ObjectClass::SecretKey, TRANSPARENT_SYMMETRIC_KEY, _) => {
            Tag::KEY_MATERIAL.structure([Tag::KEY.bytes(value(A::VALUE))])
        }
        (ObjectClass::PublicKey, PKCS1, Some(key)) if is_rsa => Tag::KEY_MATERIAL.bytes(key.key()),
        (ObjectClass::PublicKey, X509, Some(key)) => Tag::KEY_MATERIAL.bytes(key.spki()),
        (ObjectClass::PrivateKey, PKCS1 | PKCS8, _) => {
            let algorithm = object.algorithm()?;
            let values =
                algorithm.value_attributes().iter().map(|part| Zeroizing::new(value(*part).to_vec()));
            let key = PrivateKey { algorithm, values: values.collect() };
            let der = if format == PKCS1 { key.pkcs1() } else { key.pkcs8() };
            Tag::KEY_MATERIAL.bytes(&der.ok_or_else(|| wrong_format(class, format))?)
        }
        _ => return Err(wrong_format(class, format)),
    };
    Ok(with_key_block(object, format, Tag::KEY_VALUE.structure([material]), None))
}

/// A key that a token has wrapped. `specification` is the request's Key Wrapping Specification.
pub(crate) fn write_wrapped(object: &Object, wrapped: &[u8], specification: &Item) -> Item {
    let data = Tag::KEY_WRAPPING_DATA.with(specification.value.clone());
    with_key_block(object, default_format(object.row.class, false), Tag::KEY_VALUE.bytes(wrapped), Some(data))
}

/// Refuses a format that tokens do not wrap.
pub(crate) fn check_wrapped_format(class: ObjectClass, format: Option<u32>) -> Result<()> {
    let other = format.filter(|format| *format != default_format(class, false));
    other.map_or(Ok(()), |format| Err(wrong_format(class, format)))
}

fn default_format(class: ObjectClass, is_rsa: bool) -> u32 {
    match class {
        ObjectClass::Data => OPAQUE,
        ObjectClass::SecretKey | ObjectClass::Certificate => RAW,
        ObjectClass::PrivateKey => PKCS8,
        ObjectClass::PublicKey if is_rsa => PKCS1,
        ObjectClass::PublicKey => X509,
    }
}

fn check_readable(object: &Object) -> Result<()> {
    let id = object.row.object;
    if object.row.class.is_resident() && !object.flag(A::EXTRACTABLE) {
        let advice = if object.flag(A::LOCAL) || object.row.bytes(A::OWNER).is_some() {
            "create keys that Get may return with Sensitive = false".into()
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
