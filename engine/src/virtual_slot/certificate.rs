//! Certificate objects. Everybody can read them, and Java fails to load a token if it cannot parse one of them. So
//! their value must be one X.509 certificate, and nothing else.

use super::value::{number, required_bytes};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use cryptoki_sys::{CKC_X_509, CKR_ATTRIBUTE_VALUE_INVALID};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, ObjectClass,
};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult};
use keyraft_state::{Phase, State};
use x509_parser::asn1_rs::{Any, FromDer, Integer, ToDer};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;

/// Why a value is not a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotACertificate {
    /// It cannot be parsed.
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

/// What programs search for in a certificate. All but the common name is DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fields {
    /// CKA_SUBJECT.
    pub subject: Vec<u8>,
    /// CKA_ISSUER.
    pub issuer: Vec<u8>,
    /// CKA_SERIAL_NUMBER.
    pub serial_number: Vec<u8>,
    /// The SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// The subject's last common name, or else its last attribute.
    pub common_name: Option<String>,
}

impl Fields {
    /// None if the value is no certificate.
    pub fn of(value: &[u8]) -> Option<Self> {
        let (_, certificate) =
            X509CertificateParser::new().with_deep_parse_extensions(false).parse(value).ok()?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().last().or_else(|| subject.iter_attributes().last());
        Some(Self {
            subject: subject.as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            serial_number: Integer::new(certificate.raw_serial()).to_der_vec().ok()?,
            public_key: certificate.public_key().raw.to_vec(),
            common_name: name.and_then(|name| name.as_str().ok()).map(str::to_string),
        })
    }

    /// The subject, the issuer and the serial number.
    pub fn names(&self) -> [(A, V); 3] {
        [(A::SUBJECT, &self.subject), (A::ISSUER, &self.issuer), (A::SERIAL_NUMBER, &self.serial_number)]
            .map(|(attribute, value)| (attribute, V::Bytes(value.clone())))
    }
}

/// Adds the names that a new certificate's template left empty. Without them, NSS does not list it, and Java builds no
/// chain.
pub(crate) fn fill_in_names(record: &mut AttributeRecord) {
    if record.class != ObjectClass::Certificate {
        return;
    }
    for (attribute, value) in Fields::of(record.bytes(A::VALUE)).iter().flat_map(Fields::names) {
        if record.bytes(attribute).is_empty() {
            record.attributes.insert(attribute, value);
        }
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

/// A certificate that is given by CKA_URL needs no value.
fn is_only_a_url(attributes: &Attributes) -> bool {
    let is_empty = |attribute| required_bytes(attributes, attribute).unwrap_or_default().is_empty();
    is_empty(A::VALUE) && !is_empty(A::URL)
}

/// Checks the attributes of a new certificate object.
pub(super) fn check_new(attributes: &Attributes) -> ApiResult<()> {
    let refuse = |text: String| ApiError::pkcs11(CKR_ATTRIBUTE_VALUE_INVALID, text);
    if number(attributes, A::CERTIFICATE_TYPE)? != CKC_X_509 {
        return Err(refuse("the group supports only X.509 certificates".into()));
    }
    if is_only_a_url(attributes) {
        return Ok(());
    }
    let value = required_bytes(attributes, A::VALUE)?;
    check_value(value).map_err(|why| refuse(format!("the certificate's value is refused: {why}")))?;
    // PKCS#11 v3.1, 4.6.2.
    let given = required_bytes(attributes, A::CHECK_VALUE).unwrap_or_default();
    if !given.is_empty() && *given != digest(&SHA1_FOR_LEGACY_USE_ONLY, value).as_ref()[..3] {
        return Err(refuse("CKA_CHECK_VALUE is not that of the certificate".into()));
    }
    Ok(())
}

/// The contents of all certificate objects.
pub fn contents(state: &State) -> Vec<ContentKey> {
    let rows = state.objects().map(|(_, row)| row);
    let certificates = rows.filter(|row| row.class == ObjectClass::Certificate && row.phase == Phase::Active);
    certificates.map(|row| row.content).collect()
}

/// For `keyraft check`: the first objects that are no certificates, which earlier releases accepted, or only URLs.
/// `open` decrypts a record, or returns None if it cannot.
pub fn findings(
    contents: &[ContentKey],
    open: impl Fn(ContentKey) -> Option<AttributeRecord>,
) -> Vec<String> {
    let finding = |name: &ContentKey| {
        let record = open(*name)?;
        let why = check_value(record.bytes(A::VALUE)).err()?;
        let why =
            if is_only_a_url(&record.attributes) { "it has only a URL".into() } else { why.to_string() };
        let (object, label) = (name.object, record.label());
        Some(format!(
            "object {object} ('{}') is stored as a certificate, but {why}. Programs such as Java fail on it: \
             delete it with 'keyraft key delete {object}'. If it contains a private key, replace that key, \
             because certificates can be read without a login",
            label.escape_debug()
        ))
    };
    contents.iter().filter_map(finding).take(limits::CHECK_CERTIFICATES_MAX).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use rcgen::{CertificateParams, CustomExtension, DistinguishedName, Issuer, KeyPair};

    /// A certificate with a long serial number, and with a critical extension of its own.
    pub fn certificate() -> Vec<u8> {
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

    #[test]
    fn url_and_check_value_do_not_excuse_a_wrong_value() {
        let der = certificate();
        let is_accepted = |more: &[(A, &[u8])]| {
            let more = more.iter().map(|(attribute, bytes)| (*attribute, V::Bytes(bytes.to_vec())));
            check_new(&more.chain([(A::CERTIFICATE_TYPE, V::Number(CKC_X_509))]).collect()).is_ok()
        };
        assert!(is_accepted(&[(A::URL, b"https://example.com/a.der"), (A::VALUE, b"")]));
        assert!(!is_accepted(&[(A::URL, b"https://example.com/a.der"), (A::VALUE, b"key")]));
        assert!(!is_accepted(&[(A::URL, b""), (A::VALUE, b"")]));
        let mut sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, &der).as_ref()[..3].to_vec();
        assert!(is_accepted(&[(A::VALUE, &der), (A::CHECK_VALUE, &sum)]));
        sum[2] ^= 1;
        assert!(!is_accepted(&[(A::VALUE, &der), (A::CHECK_VALUE, &sum)]));
    }
}
