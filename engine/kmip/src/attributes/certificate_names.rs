//! The parts of a certificate's subject and issuer as attributes, such as Certificate Subject CN.

use crate::Tag;
use crate::ttlv::Item;
use x509_parser::asn1_rs::{self, BmpString};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::x509::AttributeTypeAndValue;

/// The OID of each part, with its tags for the subject and for the issuer.
const PARTS: [(&str, [Tag; 2]); 12] = [
    ("2.5.4.3", [Tag::CERTIFICATE_SUBJECT_CN, Tag::CERTIFICATE_ISSUER_CN]),
    ("2.5.4.10", [Tag::CERTIFICATE_SUBJECT_O, Tag::CERTIFICATE_ISSUER_O]),
    ("2.5.4.11", [Tag::CERTIFICATE_SUBJECT_OU, Tag::CERTIFICATE_ISSUER_OU]),
    ("1.2.840.113549.1.9.1", [Tag::CERTIFICATE_SUBJECT_EMAIL, Tag::CERTIFICATE_ISSUER_EMAIL]),
    ("2.5.4.6", [Tag::CERTIFICATE_SUBJECT_C, Tag::CERTIFICATE_ISSUER_C]),
    ("2.5.4.8", [Tag::CERTIFICATE_SUBJECT_ST, Tag::CERTIFICATE_ISSUER_ST]),
    ("2.5.4.7", [Tag::CERTIFICATE_SUBJECT_L, Tag::CERTIFICATE_ISSUER_L]),
    ("0.9.2342.19200300.100.1.1", [Tag::CERTIFICATE_SUBJECT_UID, Tag::CERTIFICATE_ISSUER_UID]),
    ("2.5.4.5", [Tag::CERTIFICATE_SUBJECT_SERIAL_NUMBER, Tag::CERTIFICATE_ISSUER_SERIAL_NUMBER]),
    ("2.5.4.12", [Tag::CERTIFICATE_SUBJECT_TITLE, Tag::CERTIFICATE_ISSUER_TITLE]),
    ("0.9.2342.19200300.100.1.25", [Tag::CERTIFICATE_SUBJECT_DC, Tag::CERTIFICATE_ISSUER_DC]),
    ("2.5.4.46", [Tag::CERTIFICATE_SUBJECT_DN_QUALIFIER, Tag::CERTIFICATE_ISSUER_DN_QUALIFIER]),
];

pub(crate) fn is_part(tag: Tag) -> bool {
    PARTS.iter().any(|(_, tags)| tags.contains(&tag))
}

/// A part that occurs several times has an instance for each.
pub(crate) fn attributes(der: &[u8]) -> Vec<Item> {
    let Ok((_, certificate)) = X509CertificateParser::new().with_deep_parse_extensions(false).parse(der)
    else {
        return Vec::new();
    };
    let mut items = Vec::new();
    for (column, name) in [certificate.subject(), certificate.issuer()].into_iter().enumerate() {
        items.extend(name.iter_attributes().filter_map(|part| {
            let oid = part.attr_type().to_id_string();
            let (_, tags) = PARTS.iter().find(|(known, _)| *known == oid)?;
            Some(tags[column].text(&text(part)?))
        }));
    }
    items
}

/// Older CAs write what is not ASCII as a BMPString, or as Latin-1 in a TeletexString.
fn text(part: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = part.attr_value();
    match value.tag() {
        asn1_rs::Tag::BmpString => BmpString::try_from(value.clone()).ok().map(|text| text.string()),
        asn1_rs::Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        _ => part.as_str().ok().map(String::from),
    }
}
