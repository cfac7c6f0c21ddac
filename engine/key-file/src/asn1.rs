//! Tells what a binary object is, and converts the BER of NSS and Bouncy Castle for the decoders, which need DER.
//!
//! The depth is bounded, so nesting cannot exhaust the stack. The converted bytes may be a key, and are wiped when they
//! are dropped.

use super::problem::{Problem, Result};
use const_oid::ObjectIdentifier;
use der::{Encode, Length};
use openssl::asn1::Asn1Object;
use openssl::nid::Nid;
use x509_parser::asn1_rs::{Any, FromBer};
use zeroize::Zeroizing;

const INTEGER: u8 = 0x02;
const BITS: u8 = 0x03;
const OCTETS: u8 = 0x04;
const OID: u8 = 0x06;
const CONSTRUCTED: u8 = 0x20;
const OCTETS_IN_PARTS: u8 = OCTETS | CONSTRUCTED;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
pub(super) const CONTEXT_0: u8 = 0xA0;
pub(super) const CONTEXT_1: u8 = 0xA1;
const DEPTH_MAX: usize = 32;
const DAMAGED: Problem = Problem::Damaged("an object in the file");

/// A value in BER.
#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// With its tag and length.
    pub encoded: &'a [u8],
}

impl<'a> Element<'a> {
    fn first(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (rest, any) = Any::from_ber(bytes).ok()?;
        Some((Self { tag: bytes[0], content: any.data, encoded: &bytes[..bytes.len() - rest.len()] }, rest))
    }

    /// None unless the bytes are exactly one element.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        Self::first(bytes).and_then(|(element, rest)| rest.is_empty().then_some(element))
    }

    pub fn fields(self) -> Result<Vec<Self>> {
        let (mut fields, mut rest) = (Vec::new(), self.content);
        while !rest.is_empty() {
            let (field, after) = Self::first(rest).ok_or(DAMAGED)?;
            fields.push(field);
            rest = after;
        }
        Ok(fields)
    }

    /// The bytes of a string, which may be in parts.
    pub fn octets(self) -> Result<Zeroizing<Vec<u8>>> {
        self.der_content(true, DEPTH_MAX)
    }

    fn der_content(self, is_string: bool, depth: usize) -> Result<Zeroizing<Vec<u8>>> {
        if self.tag & CONSTRUCTED == 0 {
            return Ok(self.content.to_vec().into());
        }
        let depth = depth.checked_sub(1).ok_or(DAMAGED)?;
        let mut content = Zeroizing::new(Vec::with_capacity(self.content.len()));
        for field in self.fields()? {
            content.extend_from_slice(&if is_string {
                field.der_content(true, depth)
            } else {
                field.der(depth)
            }?);
        }
        Ok(content)
    }

    fn der(self, depth: usize) -> Result<Zeroizing<Vec<u8>>> {
        let tag = if self.tag == OCTETS_IN_PARTS { OCTETS } else { self.tag };
        let content = self.der_content(tag == OCTETS, depth)?;
        Ok([&[tag][..], &Length::try_from(content.len())?.to_der()?, &content].concat().into())
    }
}

/// Converts one SEQUENCE to DER.
pub(super) fn to_der(ber: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
    Element::parse(ber).filter(|it| it.tag == SEQUENCE).ok_or(DAMAGED)?.der(DEPTH_MAX)
}

/// The types of objects, which differ in the tags of their fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Pkcs8,
    EncryptedPkcs8,
    Pkcs1,
    Sec1,
    Dsa,
    Spki,
    Pkcs1Public,
    Certificate,
    Request,
    RevocationList,
    Pkcs7,
    Pkcs12,
}

impl Kind {
    /// The object at the start of the bytes, and what follows it.
    pub fn first(bytes: &[u8]) -> Option<(Self, Element<'_>, &[u8])> {
        let (object, rest) = Element::first(bytes).filter(|(object, _)| object.tag == SEQUENCE)?;
        let tags = |fields: &[Element<'_>]| fields.iter().map(|field| field.tag).collect::<Vec<_>>();
        let fields = object.fields().ok()?;
        let kind = match tags(&fields)[..] {
            [INTEGER, SEQUENCE, OCTETS | OCTETS_IN_PARTS, ..] => Self::Pkcs8,
            [SEQUENCE, OCTETS | OCTETS_IN_PARTS] => Self::EncryptedPkcs8,
            [INTEGER, INTEGER] => Self::Pkcs1Public,
            [INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER] => Self::Dsa,
            [INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, ..] => Self::Pkcs1,
            [INTEGER, OCTETS, ..] => Self::Sec1,
            [SEQUENCE, BITS] => Self::Spki,
            [OID, CONTEXT_0] => Self::Pkcs7,
            [INTEGER, SEQUENCE] | [INTEGER, SEQUENCE, SEQUENCE] => Self::Pkcs12,
            [SEQUENCE, SEQUENCE, BITS] => match tags(&fields[0].fields().ok()?)[..] {
                [INTEGER, SEQUENCE, SEQUENCE] | [INTEGER, SEQUENCE, SEQUENCE, CONTEXT_0] => Self::Request,
                [CONTEXT_0, ..] | [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, ..] => Self::Certificate,
                [INTEGER | SEQUENCE, SEQUENCE, ..] => Self::RevocationList,
                _ => return None,
            },
            _ => return None,
        };
        Some((kind, object, rest))
    }

    /// Its name, and how its PEM labels end. Many programs confuse the labels of the formats of a key.
    fn description(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Pkcs8 | Self::EncryptedPkcs8 | Self::Pkcs1 | Self::Sec1 | Self::Dsa => {
                ("a private key", &["PRIVATE KEY"])
            }
            Self::Spki | Self::Pkcs1Public => ("a public key", &["PUBLIC KEY"]),
            Self::Certificate => ("a certificate", &["CERTIFICATE"]),
            Self::Request => ("a certificate request (CSR)", &["REQUEST"]),
            Self::RevocationList => ("a certificate revocation list (CRL)", &["CRL"]),
            Self::Pkcs7 => ("PKCS#7", &["PKCS7", "CMS", "SIGNED DATA", "CERTIFICATE"]),
            Self::Pkcs12 => ("PKCS#12", &["PKCS12"]),
        }
    }

    pub fn name(self) -> &'static str {
        self.description().0
    }

    pub fn fits(self, label: &str) -> bool {
        self.description().1.iter().any(|end| label.ends_with(end))
    }

    /// True if a PEM label announces something to import.
    pub fn is_expected_in(label: &str) -> bool {
        [Self::Pkcs8, Self::Spki, Self::Pkcs7, Self::Pkcs12].iter().any(|kind| kind.fits(label))
    }
}

/// True for the start of an object, whatever follows. Fewer than one in 10^9 random secrets begin like this.
pub(super) fn begins_like_an_object(bytes: &[u8]) -> bool {
    let ([SEQUENCE, 0..=0x80, content @ ..]
    | [SEQUENCE, 0x81, _, content @ ..]
    | [SEQUENCE, 0x82, _, _, content @ ..]
    | [SEQUENCE, 0x83, _, _, _, content @ ..]) = bytes
    else {
        return false;
    };
    matches!(
        content,
        [INTEGER, 1, 0..=3, INTEGER | OCTETS | SEQUENCE, ..]
            | [INTEGER, 0x82, 1..=4, _, 0, ..]
            | [OID, 9, 0x2A, 0x86, ..]
            | [SEQUENCE, _, OID, 3..=11, 0x2A | 0x2B | 0x60, ..]
            | [SEQUENCE, 0x81, _, CONTEXT_0 | INTEGER, 1..=21, ..]
            | [SEQUENCE, 0x82, _, _, CONTEXT_0 | INTEGER, 1..=21, ..]
    )
}

/// OpenSSL's number for an OID.
pub(super) fn nid(oid: ObjectIdentifier) -> Nid {
    Asn1Object::from_str(&oid.to_string()).map_or(Nid::UNDEF, |object| object.nid())
}

/// OpenSSL's short name for an OID, or else its numbers.
pub(super) fn name(oid: ObjectIdentifier) -> String {
    let name = Some(nid(oid)).filter(|nid| *nid != Nid::UNDEF).and_then(|nid| nid.short_name().ok());
    name.map_or_else(|| oid.to_string(), String::from)
}
