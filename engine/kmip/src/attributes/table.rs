//! The attributes that this server knows: their types, their versions, and who sets them. [`keyraft_policy::key_dates`]
//! enforces the dates of the life cycle.

use Access::{Initial, Lasting, Multiple, Server, Single};
use x509_parser::asn1_rs::{self, BmpString};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::x509::AttributeTypeAndValue;

use crate::Tag;
use crate::failure::{Reason, Result};
use crate::message::Version;
use crate::ttlv::Item;

/// What a client may do with an attribute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only the server sets it.
    Server,
    /// It can be given to a new object.
    Initial,
    /// It has one instance, which can be set and modified.
    Lasting,
    /// The same, and deleted.
    Single,
    /// The same, with any number of instances.
    Multiple,
}

/// Checks the type of a value.
type Type = fn(&Item) -> Result<()>;
const BOOLEAN: Type = |item| item.boolean().map(drop);
const BYTES: Type = |item| item.bytes().map(drop);
const DATE: Type = |item| item.date().map(drop);
const ENUMERATION: Type = |item| item.enumeration().map(drop);
const INTEGER: Type = |item| item.integer().map(drop);
const INTERVAL: Type = |item| item.interval().map(drop);
const STRUCTURE: Type = |item| item.structure().map(drop);
const TEXT: Type = |item| item.text().map(drop);

/// Each attribute with the first version that has it.
const ATTRIBUTES: &[(Tag, Type, Version, Access)] = &[
    (Tag::UNIQUE_IDENTIFIER, TEXT, Version(1, 0), Server),
    (Tag::SHORT_UNIQUE_IDENTIFIER, BYTES, Version(2, 0), Server),
    (Tag::STATE, ENUMERATION, Version(1, 0), Server),
    (Tag::DIGEST, STRUCTURE, Version(1, 0), Server),
    (Tag::LEASE_TIME, INTERVAL, Version(1, 0), Server),
    (Tag::INITIAL_DATE, DATE, Version(1, 0), Server),
    (Tag::LAST_CHANGE_DATE, DATE, Version(1, 0), Server),
    (Tag::COMPROMISE_DATE, DATE, Version(1, 0), Server),
    (Tag::COMPROMISE_OCCURRENCE_DATE, DATE, Version(1, 0), Server),
    (Tag::REVOCATION_REASON, STRUCTURE, Version(1, 0), Server),
    (Tag::CERTIFICATE_SUBJECT_CN, TEXT, Version(2, 0), Server),
    (Tag::ALWAYS_SENSITIVE, BOOLEAN, Version(1, 4), Server),
    (Tag::NEVER_EXTRACTABLE, BOOLEAN, Version(1, 4), Server),
    (Tag::OBJECT_TYPE, ENUMERATION, Version(1, 0), Initial),
    (Tag::CRYPTOGRAPHIC_ALGORITHM, ENUMERATION, Version(1, 0), Initial),
    (Tag::CRYPTOGRAPHIC_LENGTH, INTEGER, Version(1, 0), Initial),
    (Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS, STRUCTURE, Version(1, 0), Initial),
    (Tag::CRYPTOGRAPHIC_USAGE_MASK, INTEGER, Version(1, 0), Initial),
    (Tag::CERTIFICATE_TYPE, ENUMERATION, Version(1, 0), Initial),
    (Tag::CERTIFICATE_LENGTH, INTEGER, Version(1, 1), Initial),
    (Tag::FRESH, BOOLEAN, Version(1, 1), Initial),
    (Tag::RANDOM_NUMBER_GENERATOR, STRUCTURE, Version(1, 3), Initial),
    (Tag::KEY_FORMAT_TYPE, ENUMERATION, Version(2, 0), Initial),
    (Tag::OPAQUE_DATA_TYPE, ENUMERATION, Version(2, 0), Initial),
    (Tag::PROTECTION_STORAGE_MASK, INTEGER, Version(2, 0), Initial),
    (Tag::OPERATION_POLICY_NAME, TEXT, Version(1, 0), Lasting),
    (Tag::ACTIVATION_DATE, DATE, Version(1, 0), Lasting),
    (Tag::PROCESS_START_DATE, DATE, Version(1, 0), Lasting),
    (Tag::PROTECT_STOP_DATE, DATE, Version(1, 0), Lasting),
    (Tag::DEACTIVATION_DATE, DATE, Version(1, 0), Lasting),
    (Tag::ORIGINAL_CREATION_DATE, DATE, Version(1, 2), Lasting),
    (Tag::SENSITIVE, BOOLEAN, Version(1, 4), Lasting),
    (Tag::EXTRACTABLE, BOOLEAN, Version(1, 4), Lasting),
    (Tag::NAME, STRUCTURE, Version(1, 0), Single),
    (Tag::USAGE_LIMITS, STRUCTURE, Version(1, 0), Single),
    (Tag::CONTACT_INFORMATION, TEXT, Version(1, 0), Single),
    (Tag::DESCRIPTION, TEXT, Version(1, 4), Single),
    (Tag::COMMENT, TEXT, Version(1, 4), Single),
    (Tag::PKCS12_FRIENDLY_NAME, TEXT, Version(1, 4), Single),
    (Tag::ATTRIBUTE, STRUCTURE, Version(1, 0), Multiple),
    (Tag::OBJECT_GROUP, TEXT, Version(1, 0), Multiple),
    (Tag::APPLICATION_SPECIFIC_INFORMATION, STRUCTURE, Version(1, 0), Multiple),
    (Tag::CRYPTOGRAPHIC_PARAMETERS, STRUCTURE, Version(1, 0), Multiple),
    (Tag::LINK, STRUCTURE, Version(1, 0), Multiple),
    (Tag::ALTERNATIVE_NAME, STRUCTURE, Version(1, 2), Multiple),
    (Tag::NIST_KEY_TYPE, ENUMERATION, Version(2, 0), Multiple),
];

fn row(tag: Tag) -> Option<&'static (Tag, Type, Version, Access)> {
    // All parts of a subject and an issuer share one row.
    let tag = if is_part(tag) { Tag::CERTIFICATE_SUBJECT_CN } else { tag };
    ATTRIBUTES.iter().find(|(known, ..)| *known == tag)
}

/// None if the tag is no known attribute.
pub(crate) fn access(tag: Tag) -> Option<Access> {
    row(tag).map(|(.., access)| *access)
}

/// Refuses an attribute that is unknown or has another type.
pub(crate) fn check(attribute: &Item) -> Result<Access> {
    let unknown =
        || Reason::UnsupportedAttribute.because(format!("the attribute {} is not supported", attribute.tag));
    let (_, check_type, _, access) = row(attribute.tag).ok_or_else(unknown)?;
    check_type(attribute).map(|()| *access)
}

/// False for an attribute that clients of this version do not know.
pub(crate) fn exists_in(tag: Tag, version: Version) -> bool {
    let is_removed = tag == Tag::OPERATION_POLICY_NAME && version >= Version::V2_0;
    !is_removed && row(tag).is_none_or(|(_, _, since, _)| version >= *since)
}

pub(crate) const DATE_TAGS: [Tag; 4] =
    [Tag::ACTIVATION_DATE, Tag::PROCESS_START_DATE, Tag::PROTECT_STOP_DATE, Tag::DEACTIVATION_DATE];

// The parts of a certificate's subject and issuer as attributes, such as Certificate Subject CN.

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

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{AttributeType as A, KeyState};
    use keyraft_policy::key_dates::Dates;

    use super::*;
    use crate::ttlv;

    #[test]
    fn each_date_takes_effect_at_its_second_whatever_is_appended() {
        let items: Vec<_> =
            DATE_TAGS.into_iter().zip([10, 20, 30, 40]).map(|(tag, date)| tag.date(date)).collect();
        let later = ttlv::encode(&[Tag::PROTECT_STOP_DATE.date(99)]);
        let dates = Dates::of(&[&ttlv::encode(&items)[..], &later, &[0xFF; 11]].concat());
        let permits = |usage| {
            [9, 10, 19, 20, 29, 30, 40].map(|now| dates.check_use(KeyState::PreActive, usage, now).is_ok())
        };
        assert_eq!(permits(A::ENCRYPT), [false, true, true, true, true, false, false]);
        assert_eq!(permits(A::DECRYPT), [false, false, false, true, true, true, true]);
        assert_eq!(
            [39, 40].map(|now| dates.state(KeyState::Active, now)),
            [KeyState::Active, KeyState::Deactivated]
        );
        assert_eq!(dates.state(KeyState::Compromised, 40), KeyState::Compromised);
        assert_eq!([29, 30].map(|now| Dates::default().can_follow(&dates, true, now)), [true, false]);
        assert!(!dates.can_follow(&Dates::default(), false, 0));
    }
}
