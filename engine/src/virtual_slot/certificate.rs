//! Certificate objects. Everybody can read them, and Java fails to load a token if it cannot parse one of them. So
//! their value must be one X.509 certificate, and nothing else.

use cryptoki_sys::{CKC_X_509, CKR_ATTRIBUTE_VALUE_INVALID};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, ObjectClass,
};
use keyraft_core::limits;
use keyraft_custody::certificate::check_value;
use keyraft_custody::check_values::sha1;
use keyraft_custody::key_value::{number, required_bytes};
use keyraft_protocol::{ApiError, ApiResult};
use keyraft_state::{Phase, State};
use x509_parser::asn1_rs::{Integer, ToDer};
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::nom::Parser;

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
        let certificate = parse(value)?;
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

/// Whose a certificate is, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The beginning of its subject, such as `CN=web, O=Example`.
    pub subject: String,
    /// A hash of its key's algorithm and its key usage, by which the certificates differ that a subject uses side by side.
    pub purpose: Vec<u8>,
    pub not_after: UnixMillis,
}

impl Validity {
    /// None if the object is no X.509 certificate.
    pub fn of(record: &AttributeRecord) -> Option<Self> {
        let certificate =
            (record.class == ObjectClass::Certificate).then(|| parse(record.bytes(A::VALUE)))??;
        let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
        let subject =
            keyraft_core::escape::shortened(&certificate.subject().to_string(), limits::TEXT_MAX_BYTES);
        let usage = certificate
            .extensions()
            .iter()
            .find(|it| it.oid == x509_parser::oid_registry::OID_X509_EXT_KEY_USAGE);
        let algorithm = certificate.public_key().algorithm.algorithm.as_bytes();
        let purpose = sha1(&[algorithm, usage.map_or(&[][..], |it| it.value)].concat()).to_vec();
        Some(Self { subject, purpose, not_after: UnixMillis(seconds.saturating_mul(1000)) })
    }
}

fn parse(value: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509CertificateParser::new().with_deep_parse_extensions(false).parse(value).ok()?.1)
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
    if !given.is_empty() && *given != sha1(value)[..3] {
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
    use rcgen::{CertificateParams, CustomExtension, KeyPair};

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
    fn url_and_check_value_do_not_excuse_a_wrong_value() {
        let der = certificate();
        let is_accepted = |more: &[(A, &[u8])]| {
            let more = more.iter().map(|(attribute, bytes)| (*attribute, V::Bytes(bytes.to_vec())));
            check_new(&more.chain([(A::CERTIFICATE_TYPE, V::Number(CKC_X_509))]).collect()).is_ok()
        };
        assert!(is_accepted(&[(A::URL, b"https://example.com/a.der"), (A::VALUE, b"")]));
        assert!(!is_accepted(&[(A::URL, b"https://example.com/a.der"), (A::VALUE, b"key")]));
        assert!(!is_accepted(&[(A::URL, b""), (A::VALUE, b"")]));
        let mut sum = sha1(&der)[..3].to_vec();
        assert!(is_accepted(&[(A::VALUE, &der), (A::CHECK_VALUE, &sum)]));
        sum[2] ^= 1;
        assert!(!is_accepted(&[(A::VALUE, &der), (A::CHECK_VALUE, &sum)]));
    }
}
