//! Keeps private keys out of certificate objects.
//!
//! A certificate can be read without a login, and files often have the key right after it. So a value is accepted only
//! if it is exactly one certificate. Its signature is not verified, and its extensions may contain anything.

use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotACertificate {
    #[error("it is not an X.509 certificate in DER")]
    Unparsable,
    /// More bytes follow, which could be a private key.
    #[error("other bytes follow the X.509 certificate")]
    TrailingBytes,
    /// RFC 5280, 4.1.2.4 and 4.1.2.6.
    #[error("the X.509 certificate names no issuer, or no subject")]
    Nameless,
}

/// Checks that a value is one certificate in DER. Its algorithms, dates and extensions may be any.
///
/// # Errors
/// It is something else, or more.
pub fn check_value(value: &[u8]) -> Result<(), NotACertificate> {
    let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
    let (rest, certificate) = parser.parse(value).map_err(|_| NotACertificate::Unparsable)?;
    // The parser skips what follows the signature within the certificate.
    if !rest.is_empty() || !value.ends_with(&certificate.signature_value.data) {
        return Err(NotACertificate::TrailingBytes);
    }
    if certificate.signature.algorithm != certificate.signature_algorithm.algorithm || !has_valid_tags(value)
    {
        return Err(NotACertificate::Unparsable);
    }
    let has_subject = certificate.subject().iter().next().is_some()
        || certificate.iter_extensions().any(|it| it.critical && it.oid == OID_X509_EXT_SUBJECT_ALT_NAME);
    if has_subject && certificate.issuer().iter().next().is_some() {
        Ok(())
    } else {
        Err(NotACertificate::Nameless)
    }
}

/// The first byte and the content of each DER element.
fn elements(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, (rest, element)) = (*der.first()?, Any::from_der(der).ok()?);
        der = rest;
        Some((tag, element.data))
    })
}

/// The parser does not look at the tags of algorithms, and skips unknown fields. OpenSSL and Java refuse both.
fn has_valid_tags(certificate: &[u8]) -> bool {
    const OID: u8 = 0x06;
    const SEQUENCE: u8 = 0x30;
    const VERSION: u8 = 0xA0;
    /// The two unique identifiers, and the extensions.
    const OPTIONAL: [u8; 3] = [0x81, 0x82, 0xA3];
    let first = |der| elements(der).next().unwrap_or_default();
    let outer: Vec<_> = elements(first(certificate).1).collect();
    let [(SEQUENCE, signed), outer_algorithm, _] = outer[..] else { return false };
    let fields: Vec<_> = elements(signed).skip_while(|(tag, _)| *tag == VERSION).collect();
    let [_, algorithm, _, _, _, (SEQUENCE, key), ref optional @ ..] = fields[..] else { return false };
    let mut permitted = OPTIONAL.iter();
    [outer_algorithm, algorithm, first(key)]
        .iter()
        .all(|(tag, content)| (*tag, first(content).0) == (SEQUENCE, OID))
        && optional.iter().all(|(tag, _)| permitted.any(|next| next == tag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, CustomExtension, DistinguishedName, Issuer, KeyPair};

    /// A certificate with a long serial number, and with a critical extension of its own.
    fn certificate() -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.serial_number = Some(vec![0xFF; 30].into());
        let mut extension = CustomExtension::from_oid_content(&[2, 999, u64::MAX], b"not DER".to_vec());
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
        params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate").der().to_vec()
    }

    #[test]
    fn only_one_whole_certificate_is_a_certificate() {
        let (der, key) = (certificate(), KeyPair::generate().expect("a key").serialize_der());
        assert_eq!(check_value(&der), Ok(()));
        assert_eq!(check_value(&key), Err(NotACertificate::Unparsable));
        assert_eq!(check_value(&[&der[..], &key].concat()), Err(NotACertificate::TrailingBytes));
        for length in 0..der.len() {
            assert_eq!(check_value(&der[..length]), Err(NotACertificate::Unparsable), "{length} bytes");
        }
    }

    #[test]
    fn damaged_algorithm_or_field_is_refused() {
        let der = certificate();
        let after =
            |part: &[u8]| der.windows(part.len()).position(|at| at == part).expect("is there") + part.len();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).expect("parses");
        let oid = parsed.signature.algorithm.as_bytes();
        // The tag of the algorithm, its last byte, and the tag of the extensions.
        for position in [after(oid) - oid.len() - 2, after(oid) - 1, after(parsed.public_key().raw)] {
            let mut damaged = der.clone();
            damaged[position] ^= 1;
            assert_eq!(check_value(&damaged), Err(NotACertificate::Unparsable), "byte {position}");
        }
    }

    #[test]
    fn certificate_needs_an_issuer_and_a_subject_or_an_alternative_name() {
        let key = KeyPair::generate().expect("a key");
        let nameless = |names: &[String]| {
            let mut params = CertificateParams::new(names).expect("are names");
            params.distinguished_name = DistinguishedName::new();
            params
        };
        let check = |subject: CertificateParams, issuer: CertificateParams| {
            check_value(subject.signed_by(&key, &Issuer::new(issuer, &key)).expect("a certificate").der())
        };
        let named = CertificateParams::default;
        assert_eq!(check(nameless(&["example.com".into()]), named()), Ok(()));
        assert_eq!(check(nameless(&[]), named()), Err(NotACertificate::Nameless));
        assert_eq!(check(named(), nameless(&[])), Err(NotACertificate::Nameless));
    }
}
