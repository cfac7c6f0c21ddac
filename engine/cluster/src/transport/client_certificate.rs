//! The certificates of KMIP clients. Anyone may have issued them, so the port recognizes a client by its key alone.
//!
//! The handshake is verified with the key from the same parser that computes the fingerprint, and only one encoding of
//! a key is accepted. Otherwise a certificate could sign with one key and be looked up by another. Its issuer and dates
//! are not checked.

use super::Handler;
use super::pki::{self, CertSubject, PkiError};
use der::asn1::{AnyRef, BitStringRef};
use der::{Decode, Encode};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{CertificateUse, ClientCertificate, Curve, GroupId, KeyAlgorithm, Name};
use keyraft_core::key_encoding::{PublicKey, bit_length};
use keyraft_core::limits::CLIENT_SUBJECT_MAX_BYTES;
use rcgen::{SigningKey, SubjectPublicKeyInfo};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The types for which [`is_accepted_type`] is true, for messages.
pub const KEY_TYPES: &str = "rsa:2048 to rsa:8192, ec:p256, ec:p384, ec:p521 or ed25519";
/// The position of the subject among the fields of a TBSCertificate (RFC 5280, 4.1).
const SUBJECT_FIELD: usize = 5;

/// True if a key of this type is strong enough, and can sign a handshake.
pub fn is_accepted_type(key_type: KeyAlgorithm) -> bool {
    use KeyAlgorithm::{Ec, Ed25519, Rsa};
    matches!(key_type, Rsa { bits: 2048..=8192 } | Ec(Curve::P256 | Curve::P384 | Curve::P521) | Ed25519)
}

fn check_key(spki: &[u8]) -> Result<KeyAlgorithm, PkiError> {
    // With a second encoding, one key could be listed for two clients.
    let key = PublicKey::parse(spki).filter(|key| key.spki() == spki);
    let key =
        key.ok_or_else(|| PkiError::Key(format!("its type or encoding is not supported: use {KEY_TYPES}")))?;
    let key_type = key.algorithm();
    if !is_accepted_type(key_type) {
        return Err(PkiError::Key(format!("{key_type} is too weak or not supported: use {KEY_TYPES}")));
    }
    let is_usable = |exponent: &[u8]| {
        (2..=33).contains(&bit_length(exponent)) && exponent.last().is_some_and(|byte| byte % 2 == 1)
    };
    if key.rsa_numbers().is_some_and(|[_, exponent]| !is_usable(exponent)) {
        return Err(PkiError::Key("its public exponent is weak or not supported: use 65537".into()));
    }
    Ok(key_type)
}

/// Reads a certificate (DER) of any version and issuer. Refuses a key with which no client can connect.
pub fn describe(certificate: &[u8], used_by: CertificateUse) -> Result<ClientCertificate, PkiError> {
    let parsed = pki::read_certificate(certificate)?;
    let (spki, subject) = (parsed.public_key().raw, parsed.subject().as_raw());
    if subject.len() > CLIENT_SUBJECT_MAX_BYTES {
        return Err(unusable(format!("its subject is longer than {CLIENT_SUBJECT_MAX_BYTES} bytes")));
    }
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default();
    Ok(ClientCertificate {
        tls: pki::fingerprint_of(spki),
        key_type: check_key(spki)?,
        subject: subject.to_vec(),
        expires: UnixMillis(seconds.saturating_mul(1000)),
        used_by,
    })
}

/// Signs a client's certificate for a SubjectPublicKeyInfo and a subject (all DER). It does not outlive the CA.
pub fn issue(
    (authority, authority_key): (&[u8], &[u8]),
    (group, client): (GroupId, &Name),
    spki: &[u8],
    subject: Option<&[u8]>,
    days: u16,
) -> Result<Vec<u8>, PkiError> {
    check_key(spki)?;
    let mut params = pki::caller_parameters(group, "client", client)?;
    let own = pki::parameters(&client.to_string(), Clock.unix(), Duration::from_hours(24 * u64::from(days)))?;
    params.distinguished_name = own.distinguished_name;
    params.not_after =
        own.not_after.min(pki::read_certificate(authority)?.validity().not_after.to_datetime());
    let key = SubjectPublicKeyInfo::from_der(spki).map_err(unusable)?;
    let certificate = pki::sign_as(authority, authority_key, &key, params)?;
    let Some(subject) = subject else { return Ok(certificate) };
    with_subject(&certificate, subject, &*pki::read_key(authority_key)?).map_err(unusable)
}

/// Appliances compare the subject with that of their request, and rcgen would merge repeated parts such as two OUs.
fn with_subject(
    certificate: &[u8],
    subject: &[u8],
    issuer: &impl SigningKey,
) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let outer = Vec::<AnyRef<'_>>::from_der(certificate)?;
    let mut fields: Vec<AnyRef<'_>> = outer[0].decode_as()?;
    fields[SUBJECT_FIELD] = AnyRef::from_der(subject)?;
    let signed = fields.to_der()?;
    let signature = BitStringRef::from_bytes(&issuer.sign(&signed)?)?.to_der()?;
    Ok([AnyRef::from_der(&signed)?, outer[1], AnyRef::from_der(&signature)?].to_der()?)
}

fn unusable(why: impl Display) -> PkiError {
    PkiError::Certificate(why.to_string())
}

/// The client that has the key of the first certificate. If there is none, it is what the certificate claims, for the
/// message of the refusal. None without a certificate.
pub async fn kmip_subject(
    handler: &dyn Handler,
    presented: Option<&[CertificateDer<'_>]>,
) -> Result<Option<CertSubject>, PkiError> {
    let Some(first) = presented.and_then(<[_]>::first) else { return Ok(None) };
    let certificate = describe(first, CertificateUse::Both)?;
    let tls = certificate.tls;
    if let Some(client) = handler.recognize_client(certificate).await {
        return Ok(Some(CertSubject::Application(client)));
    }
    pki::cert_subject(first).map(Some).map_err(|_| {
        unusable(format!(
            "no client has its key {tls}: see 'keyraft client add NAME --kmip --certificate FILE'"
        ))
    })
}

/// Verifies that a KMIP client has the key of its certificate, and nothing else.
pub fn verifier() -> Arc<dyn ClientCertVerifier> {
    Arc::new(AnyIssuer(keyraft_client::tls::provider().signature_verification_algorithms))
}

/// rustls's own functions refuse X.509 version 1 and unknown critical extensions.
#[derive(Debug)]
struct AnyIssuer(WebPkiSupportedAlgorithms);

/// Reads the key with the parser of [`describe`], so that the key that has signed is the one that is looked up.
fn presented_key(certificate: &[u8]) -> Result<&[u8], Error> {
    let read = pki::read_certificate(certificate).map(|parsed| parsed.tbs_certificate.subject_pki.raw);
    read.and_then(|spki| check_key(spki).map(|_| spki))
        .map_err(|why| CertificateError::Other(rustls::OtherError(Arc::new(why))).into())
}

impl ClientCertVerifier for AnyIssuer {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Java and Go would withhold a certificate from any issuer that is not named here.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let fields = Vec::<AnyRef<'_>>::from_der(presented_key(certificate)?).unwrap_or_default();
        let [key_type, bits] = fields[..] else { return Err(CertificateError::BadEncoding.into()) };
        let [0, key @ ..] = bits.value() else { return Err(CertificateError::BadEncoding.into()) };
        // In TLS 1.2, a scheme does not name the curve.
        let of_scheme = self.0.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        of_scheme
            .flat_map(|(_, algorithms)| algorithms.iter())
            .find(|algorithm| *algorithm.public_key_alg_id() == *key_type.value())
            .and_then(|algorithm| algorithm.verify_signature(key, message, signed.signature()).ok())
            .map(|()| HandshakeSignatureValid::assertion())
            .ok_or_else(|| CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &presented_key(certificate)?.into(), signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
