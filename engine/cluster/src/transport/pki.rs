//! The certificates of a group: one CA, one certificate per member, and one per application. A member's
//! certificate contains its group and id in a URI (`keyraft:GROUP/mN`). All members have the same DNS name,
//! because an address is not an identity. An application's certificate contains only a URI
//! (`keyraft:GROUP/client/NAME`), so it cannot be mistaken for a member. An operator's has another URI
//! (`keyraft:GROUP/operator/NAME`). The signer writes the URI, and a name cannot contain a slash.

pub mod kmip; // the certificates of KMIP ports

use super::random::random_bytes;
use keyraft_client::tls::{self, SERVER_NAME};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{ApplicationName, Fingerprint, GroupId, MemberId, Name};
use keyraft_core::limits::CERTIFICATE_LIFE;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};
use std::time::Duration;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509CertificationRequest};
use zeroize::Zeroizing;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates are valid from one year before they are created, so that a machine whose clock is behind that
/// of the signing member accepts them.
const CLOCK_SKEW: Duration = DAY.saturating_mul(365);
const AUTHORITY_LIFE: Duration = DAY.saturating_mul(3 * 3653);

/// Why a certificate or key could not be created, read or used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The operating system provides no random bytes.
    #[error("no randomness from the operating system: {0}")]
    Random(String),
    /// A key could not be created or read.
    #[error("TLS key cannot be used: {0}")]
    Key(String),
    /// A certificate cannot be read, or does not name a member.
    #[error("certificate cannot be used: {0}")]
    Certificate(String),
    /// A certificate request is malformed, has a wrong signature, or its key is not P-256.
    #[error("signing request is refused: {0}")]
    Request(String),
    /// Certificate, key and CA do not belong together.
    #[error("TLS identity cannot be used: {0}")]
    Identity(String),
}

/// The member named in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSubject {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: MemberId,
    /// Its TLS key.
    pub tls: Fingerprint,
}

/// The application named in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationSubject {
    /// The group.
    pub group: GroupId,
    /// The application.
    pub name: ApplicationName,
    /// Its TLS key.
    pub tls: Fingerprint,
}

/// The operator named in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorSubject {
    /// The group.
    pub group: GroupId,
    /// The operator.
    pub name: Name,
    /// Its TLS key.
    pub tls: Fingerprint,
}

/// The subject of a certificate of the group's CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertSubject {
    /// A member.
    Member(MemberSubject),
    /// An application.
    Application(ApplicationSubject),
    /// An operator.
    Operator(OperatorSubject),
}

impl CertSubject {
    /// The group.
    pub fn group(&self) -> GroupId {
        match self {
            Self::Member(identity) => identity.group,
            Self::Application(identity) => identity.group,
            Self::Operator(identity) => identity.group,
        }
    }
}

/// Creates a group's CA: its self-signed certificate (DER) and its key (PKCS#8 DER).
pub fn new_authority(group: GroupId) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), PkiError> {
    authority_named(&format!("keyraft group {group}"))
}

fn authority_named(subject: &str) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), PkiError> {
    let key = generate()?;
    let mut params = parameters(subject, Clock.unix(), AUTHORITY_LIFE)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    let certificate = params.self_signed(&*key).map_err(|e| PkiError::Certificate(e.to_string()))?;
    Ok((certificate.der().to_vec(), Zeroizing::new(key.serialize_der())))
}

/// Creates a member's TLS key (P-256, PKCS#8 DER).
pub fn new_tls_key() -> Result<Zeroizing<Vec<u8>>, PkiError> {
    Ok(Zeroizing::new(generate()?.serialize_der()))
}

/// A certificate request (DER) for a TLS key (PKCS#8 DER). It has no subject, because the signer decides
/// about that.
pub fn signing_request(key: &[u8]) -> Result<Vec<u8>, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&*read_key(key)?).map_err(|e| PkiError::Request(e.to_string()))?;
    Ok(request.der().to_vec())
}

/// Signs a member's certificate (DER). Only the verified public key is taken from the
/// request.
pub fn sign(
    authority: &[u8],
    authority_key: &[u8],
    request: &[u8],
    member: MemberId,
    group: GroupId,
) -> Result<Vec<u8>, PkiError> {
    sign_as(authority, authority_key, &read_request(request)?, member_parameters(group, member)?)
}

/// Signs a new certificate with the subject and the key of an old one. The caller has found both in the group's
/// lists, so the issuer and the validity of the old one do not matter.
pub fn renew(authority: &[u8], authority_key: &[u8], certificate: &[u8]) -> Result<Vec<u8>, PkiError> {
    let params = match cert_subject(certificate)? {
        CertSubject::Member(subject) => member_parameters(subject.group, subject.member),
        CertSubject::Application(subject) => caller_parameters(subject.group, "client", &subject.name),
        CertSubject::Operator(subject) => caller_parameters(subject.group, "operator", &subject.name),
    };
    let key = tls::public_key(certificate).map_err(|e| PkiError::Certificate(e.to_string()))?;
    let key = SubjectPublicKeyInfo::from_der(&key).map_err(|e| PkiError::Key(e.to_string()))?;
    sign_as(authority, authority_key, &key, params?)
}

fn member_parameters(group: GroupId, member: MemberId) -> Result<CertificateParams, PkiError> {
    let mut params = parameters(&format!("keyraft member {member}"), Clock.unix(), CERTIFICATE_LIFE)?;
    params.subject_alt_names =
        vec![SanType::URI(name(&uri(group, member))?), SanType::DnsName(name(SERVER_NAME)?)];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Signs an application's certificate (DER), which can be used as a client but not as a
/// server. Only the verified public key is taken from the request.
pub fn sign_application(
    authority: &[u8],
    authority_key: &[u8],
    request: &[u8],
    application: &ApplicationName,
    group: GroupId,
) -> Result<Vec<u8>, PkiError> {
    let key = read_request(request)?;
    sign_as(authority, authority_key, &key, caller_parameters(group, "client", application)?)
}

/// Like [`sign_application`], for an operator.
pub fn sign_operator(
    authority: &[u8],
    authority_key: &[u8],
    request: &[u8],
    operator: &Name,
    group: GroupId,
) -> Result<Vec<u8>, PkiError> {
    let key = read_request(request)?;
    sign_as(authority, authority_key, &key, caller_parameters(group, "operator", operator)?)
}

pub(super) fn caller_parameters(
    group: GroupId,
    kind: &str,
    caller: &Name,
) -> Result<CertificateParams, PkiError> {
    let mut params = parameters(&format!("keyraft {kind} {caller}"), Clock.unix(), CERTIFICATE_LIFE)?;
    params.subject_alt_names = vec![SanType::URI(name(&format!("keyraft:{group}/{kind}/{caller}"))?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

pub(super) fn sign_as(
    authority: &[u8],
    authority_key: &[u8],
    public_key: &impl PublicKeyData,
    mut params: CertificateParams,
) -> Result<Vec<u8>, PkiError> {
    let key = read_key(authority_key)?;
    if fingerprint(authority)? != fingerprint_of(&key.subject_public_key_info()) {
        return Err(PkiError::Identity("the authority's key is not the key of its certificate".into()));
    }
    let issuer = Issuer::from_ca_cert_der(&CertificateDer::from(authority), &*key)
        .map_err(|e| PkiError::Certificate(e.to_string()))?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let certificate =
        params.signed_by(public_key, &issuer).map_err(|e| PkiError::Certificate(e.to_string()))?;
    Ok(certificate.der().to_vec())
}

/// The fingerprint of a certificate's public key (SHA-256 of its SubjectPublicKeyInfo).
pub fn fingerprint(certificate: &[u8]) -> Result<Fingerprint, PkiError> {
    tls::fingerprint(certificate).map_err(|e| PkiError::Certificate(e.to_string()))
}

/// The fingerprint of a TLS key (PKCS#8 DER), which is equal to that of its certificates.
pub fn key_fingerprint(key: &[u8]) -> Result<Fingerprint, PkiError> {
    Ok(fingerprint_of(&public_key(key)?))
}

/// The SubjectPublicKeyInfo (DER) of a TLS key.
pub fn public_key(key: &[u8]) -> Result<Vec<u8>, PkiError> {
    Ok(read_key(key)?.subject_public_key_info())
}

/// The fingerprint of the key in a certificate request, after the request's signature was verified. Before a
/// member signs, it compares this with the member record of the joining member.
pub fn request_fingerprint(request: &[u8]) -> Result<Fingerprint, PkiError> {
    Ok(fingerprint_of(&read_request(request)?.subject_public_key_info()))
}

/// The member named in a certificate. It is only a claim until its key is found in the list.
pub fn member_subject(certificate: &[u8]) -> Result<MemberSubject, PkiError> {
    match cert_subject(certificate)? {
        CertSubject::Member(identity) => Ok(identity),
        CertSubject::Operator(identity) => {
            Err(PkiError::Certificate(format!("it is the operator {}'s, not a member's", identity.name)))
        }
        CertSubject::Application(identity) => {
            Err(PkiError::Certificate(format!("it is the client {}'s, not a member's", identity.name)))
        }
    }
}

/// The subject of a certificate. It is only a claim until its key is found in the list.
pub fn cert_subject(certificate: &[u8]) -> Result<CertSubject, PkiError> {
    let parsed = read_certificate(certificate)?;
    let names = parsed
        .subject_alternative_name()
        .map_err(|e| PkiError::Certificate(e.to_string()))?
        .map(|extension| &extension.value.general_names);
    let tls = fingerprint(certificate)?;
    let mut identities = names.into_iter().flatten().filter_map(|name| match name {
        GeneralName::URI(text) => parse_uri(text, tls),
        _ => None,
    });
    match (identities.next(), identities.next()) {
        (Some(cert_subject), None) => Ok(cert_subject),
        _ => Err(PkiError::Certificate(
            "it does not name exactly one member, client or operator of a group".into(),
        )),
    }
}

fn uri(group: GroupId, member: MemberId) -> String {
    format!("keyraft:{group}/{member}")
}

fn parse_uri(text: &str, tls: Fingerprint) -> Option<CertSubject> {
    let (group, rest) = text.strip_prefix("keyraft:")?.split_once('/')?;
    let bytes = data_encoding::HEXLOWER.decode(group.as_bytes()).ok()?;
    let group = GroupId(bytes.try_into().ok()?);
    if let Some(name) = rest.strip_prefix("client/") {
        return Some(CertSubject::Application(ApplicationSubject { group, name: name.parse().ok()?, tls }));
    }
    if let Some(name) = rest.strip_prefix("operator/") {
        return Some(CertSubject::Operator(OperatorSubject { group, name: name.parse().ok()?, tls }));
    }
    let member = MemberId(rest.strip_prefix('m')?.parse().ok()?);
    // Only the canonical spelling is accepted: "m+1" and "m01" are invalid.
    (uri(group, member) == text).then_some(CertSubject::Member(MemberSubject { group, member, tls }))
}

fn name<T: TryFrom<String>>(text: &str) -> Result<T, PkiError>
where
    T::Error: std::fmt::Display,
{
    T::try_from(text.to_string()).map_err(|e| PkiError::Certificate(e.to_string()))
}

pub(super) fn parameters(
    subject: &str,
    now: UnixMillis,
    life: Duration,
) -> Result<CertificateParams, PkiError> {
    let now = Duration::from_millis(now.0);
    let latest = Duration::from_secs(200 * 365 * 24 * 60 * 60);
    if now < CLOCK_SKEW || now > latest {
        return Err(PkiError::Certificate(
            "the clock of this machine is wrong: set it, then try again".into(),
        ));
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.serial_number = Some(SerialNumber::from_slice(&serial()?));
    params.not_before = epoch + (now - CLOCK_SKEW);
    params.not_after = epoch + (now + life);
    Ok(params)
}

fn generate() -> Result<Zeroizing<KeyPair>, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|e| PkiError::Key(e.to_string()))?;
    Ok(Zeroizing::new(key))
}

pub(super) fn read_key(key: &[u8]) -> Result<Zeroizing<KeyPair>, PkiError> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key), &PKCS_ECDSA_P256_SHA256)
        .map(Zeroizing::new)
        .map_err(|e| PkiError::Key(e.to_string()))
}

/// The verified key of a request. Its subject and its extensions are ignored, whichever program has made it.
fn read_request(request: &[u8]) -> Result<SubjectPublicKeyInfo, PkiError> {
    const UNCOMPRESSED_POINT_BYTES: usize = 65;
    let (_, parsed) =
        X509CertificationRequest::from_der(request).map_err(|e| PkiError::Request(e.to_string()))?;
    let key = SubjectPublicKeyInfo::from_der(parsed.certification_request_info.subject_pki.raw)
        .ok()
        .filter(|key| key.algorithm() == &PKCS_ECDSA_P256_SHA256)
        .ok_or_else(|| PkiError::Request("its key is not on the curve P-256".into()))?;
    if key.der_bytes().len() != UNCOMPRESSED_POINT_BYTES {
        return Err(PkiError::Request("its key is a compressed point".into()));
    }
    let wrong = |_| PkiError::Request("it is not signed by its own key, with SHA-256 or SHA-384".into());
    parsed.verify_signature().map_err(wrong)?;
    Ok(key)
}

pub(super) fn read_certificate(certificate: &[u8]) -> Result<X509Certificate<'_>, PkiError> {
    let (rest, parsed) =
        X509Certificate::from_der(certificate).map_err(|e| PkiError::Certificate(e.to_string()))?;
    if rest.is_empty() { Ok(parsed) } else { Err(PkiError::Certificate("bytes follow it".into())) }
}

pub(super) fn fingerprint_of(public_key_info: &[u8]) -> Fingerprint {
    Fingerprint(Sha256::digest(public_key_info).into())
}

/// A certificate's serial number: positive, 126 random bits.
fn serial() -> Result<[u8; 16], PkiError> {
    let mut bytes: [u8; 16] = random_bytes().map_err(|e| PkiError::Random(e.to_string()))?;
    // With a leading zero byte or a leading one bit, the DER integer would be shorter or negative.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId([1, 2, 3, 4, 5, 6, 7, 0xfe]);

    #[test]
    fn certificate_identifies_its_member() {
        let (authority, authority_key) = new_authority(GROUP).expect("authority");
        let key = new_tls_key().expect("key");
        let request = signing_request(&key).expect("request");
        let certificate = sign(&authority, &authority_key, &request, MemberId(7), GROUP).expect("signed");
        let tls = key_fingerprint(&key).expect("fingerprint");
        assert_eq!(
            member_subject(&certificate),
            Ok(MemberSubject { group: GROUP, member: MemberId(7), tls })
        );
        assert_eq!(fingerprint(&certificate), Ok(tls));
        assert_eq!(request_fingerprint(&request), Ok(tls));
        assert_eq!(fingerprint(&authority), key_fingerprint(&authority_key));
        assert!(member_subject(&authority).is_err(), "a CA certificate is not a member's");
        let again = sign(&authority, &authority_key, &request, MemberId(7), GROUP).expect("signed");
        assert_ne!(certificate, again, "serial numbers differ");
        // A member whose clock is wrong by 40 days in either direction accepts them.
        let now = i64::try_from(Clock.unix().0 / 1000).expect("is small");
        for certificate in [&authority, &certificate] {
            let validity = read_certificate(certificate).expect("is read").validity().clone();
            for off in [-40, 40] {
                let at = x509_parser::time::ASN1Time::from_timestamp(now + off * 86_400).expect("a time");
                assert!(validity.is_valid_at(at), "{off} days");
            }
        }
    }

    #[test]
    fn invalid_signing_requests_and_wrong_ca_keys_are_refused() {
        let (authority, authority_key) = new_authority(GROUP).expect("authority");
        let key = new_tls_key().expect("key");
        let mut request = signing_request(&key).expect("request");
        let refused = |request: &[u8], key: &[u8]| sign(&authority, key, request, MemberId(1), GROUP);
        assert!(matches!(refused(&request, &key), Err(PkiError::Identity(_))));
        let last = request.len() - 1;
        request[last] ^= 1;
        assert!(matches!(refused(&request, &authority_key), Err(PkiError::Request(_))));
        assert!(matches!(refused(&[], &authority_key), Err(PkiError::Request(_))));
        let p384 = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("P-384");
        let p384 = CertificateParams::default().serialize_request(&p384).expect("request");
        assert!(matches!(refused(p384.der(), &authority_key), Err(PkiError::Request(_))));
        assert!(matches!(parameters("", UnixMillis(0), DAY), Err(PkiError::Certificate(_))));
    }

    #[test]
    fn only_canonical_identity_uris_are_accepted() {
        let tls = Fingerprint([1; 32]);
        let member = MemberSubject { group: GROUP, member: MemberId(12), tls };
        assert_eq!(parse_uri("keyraft:01020304050607fe/m12", tls), Some(CertSubject::Member(member)));
        let name = "web-1".parse().expect("a name");
        let application = ApplicationSubject { group: GROUP, name, tls };
        let read = parse_uri("keyraft:01020304050607fe/client/web-1", tls);
        assert_eq!(read, Some(CertSubject::Application(application)));
        for text in [
            "keyraft:01020304050607fe/client/",
            "keyraft:01020304050607fe/client/Web",
            "keyraft:01020304050607fe/client/a/b",
            "keyraft:01020304050607fe/clients/a",
            "keyraft:01020304050607FE/m12",
            "keyraft:01020304050607fe/m+12",
            "keyraft:01020304050607fe/m012",
            "keyraft:01020304050607fe/12",
            "keyraft:0102/m1",
            "keyraft:01020304050607fe",
            "http://01020304050607fe/m1",
            "",
        ] {
            assert_eq!(parse_uri(text, tls), None, "{text}");
        }
    }

    #[test]
    fn application_certificate_does_not_identify_a_member() {
        let (authority, authority_key) = new_authority(GROUP).expect("authority");
        let key = new_tls_key().expect("key");
        let request = signing_request(&key).expect("request");
        let name: ApplicationName = "web".parse().expect("a name");
        let certificate =
            sign_application(&authority, &authority_key, &request, &name, GROUP).expect("signed");
        let tls = key_fingerprint(&key).expect("fingerprint");
        let expected = CertSubject::Application(ApplicationSubject { group: GROUP, name, tls });
        assert_eq!(cert_subject(&certificate), Ok(expected));
        assert!(member_subject(&certificate).is_err(), "it is not a member's certificate");
    }

    #[test]
    fn application_cannot_request_an_operator_certificate() {
        let (authority, authority_key) = new_authority(GROUP).expect("authority");
        let (key, ann) = (generate().expect("key"), "ann".parse().expect("a name"));
        let mut wanted = CertificateParams::default();
        wanted.subject_alt_names =
            caller_parameters(GROUP, "operator", &ann).expect("valid").subject_alt_names;
        let request = wanted.serialize_request(&*key).expect("request");
        let signed =
            sign_application(&authority, &authority_key, request.der(), &ann, GROUP).expect("signed");
        assert!(matches!(cert_subject(&signed), Ok(CertSubject::Application(_))));
        let signed = sign_operator(&authority, &authority_key, request.der(), &ann, GROUP).expect("signed");
        assert!(matches!(cert_subject(&signed), Ok(CertSubject::Operator(_))));
        assert!(member_subject(&signed).is_err());
    }
}
