//! `key csr`: a certificate signing request (PKCS#10, RFC 2986) that a key of the group has signed.

use super::key_lookup::{KeyLookup, KeyRole};
use super::key_operations::{SignatureMethod, choose_mechanism, signature};
use super::streams;
use crate::cli::{Format, KeyCsr};
use crate::encoding::to_pem;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::CommandOutput;
use const_oid::db::rfc5912;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use rcgen::{CertificateParams, KeyPair};
use serde_json::json;
use spki::AlgorithmIdentifierRef;
use spki::der::asn1::{AnyRef, BitStringRef};
use spki::der::{self, Decode, Encode, Tag};
use std::fmt::Display;

pub(super) async fn run(client: Requests<'_>, options: &KeyCsr) -> Result<CommandOutput, CommandError> {
    let row = KeyLookup::new(&client.objects()?).find(&options.with.key, KeyRole::Private).await?;
    let public = row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).ok_or_else(|| {
        CommandError::usage(
            format!("object {} has no public key", row.object),
            "use an rsa, ec, ed25519, ed448, ml-dsa or slh-dsa key",
        )
    })?;
    let named = choose_mechanism(&options.with, &row, Purpose::Sign)?;
    let algorithm = row.algorithm.and_then(|key| signature_algorithm(key, named)).ok_or_else(|| {
        let what = format!("a request for this key cannot be signed with {}", named.name());
        CommandError::usage(what, "omit --mechanism")
    })?;
    let mut params = CertificateParams::default();
    params.distinguished_name = options.subject.clone();
    params.subject_alt_names = options.san.clone();

    // rcgen can neither wait for a signature nor encode an SLH-DSA key. So it encodes the names in a request for a
    // temporary key, in which the key and the signature are then replaced.
    let template = KeyPair::generate().and_then(|key| params.serialize_request(&key)).map_err(failed)?;
    let info = request_info(template.der(), public.spki()).map_err(failed)?;
    let method = SignatureMethod { named, context: &[], format: Format::Der };
    let (signed, _) = signature(client, &options.with, &row, method, &info).await?;
    let pem = to_pem("CERTIFICATE REQUEST", &request(info, algorithm, &signed).map_err(failed)?);

    let json = json!({"csr": pem, "mechanism": named.name()});
    match streams::file(options.out.as_deref()) {
        Some(path) => {
            streams::write(Some(path), pem.as_bytes(), false)?;
            Ok(CommandOutput::line(format!("wrote the request to {}", path.display()), json))
        }
        None => Ok(CommandOutput::line(pem.trim_end(), json)),
    }
}

fn failed(error: impl Display) -> CommandError {
    CommandError::unexpected(format!("encoding the request: {error}"))
}

/// None if this combination is not supported.
fn signature_algorithm(key: KeyAlgorithm, named: NamedMechanism) -> Option<AlgorithmIdentifierRef<'static>> {
    use {KeyAlgorithm as K, NamedMechanism as M};
    let oid = match (key, named) {
        (K::Rsa { .. }, M::RsaPkcsSha256) => rfc5912::SHA_256_WITH_RSA_ENCRYPTION,
        (K::Rsa { .. }, M::RsaPkcsSha384) => rfc5912::SHA_384_WITH_RSA_ENCRYPTION,
        (K::Rsa { .. }, M::RsaPkcsSha512) => rfc5912::SHA_512_WITH_RSA_ENCRYPTION,
        (K::Ec(Curve::P256 | Curve::Secp256k1 | Curve::BrainpoolP256r1), M::EcdsaSha256) => {
            rfc5912::ECDSA_WITH_SHA_256
        }
        (K::Ec(Curve::P384 | Curve::BrainpoolP384r1), M::EcdsaSha384) => rfc5912::ECDSA_WITH_SHA_384,
        (K::Ec(Curve::P521 | Curve::BrainpoolP512r1), M::EcdsaSha512) => rfc5912::ECDSA_WITH_SHA_512,
        // These keys and their signatures have the same identifier.
        (K::Ed25519 | K::Ed448, M::Eddsa) | (K::MlDsa(_), M::MlDsa) | (K::SlhDsa(_), M::SlhDsa) => {
            key.identifier()?.oid
        }
        _ => return None,
    };
    Some(AlgorithmIdentifierRef { oid, parameters: matches!(key, K::Rsa { .. }).then_some(AnyRef::NULL) })
}

/// The CertificationRequestInfo of a request, with another public key.
fn request_info(request: &[u8], spki: &[u8]) -> der::Result<Vec<u8>> {
    let [info, _algorithm, _signature] = sequence(request)?;
    let info = info.to_der()?;
    let [version, subject, _key, attributes] = sequence(&info)?;
    [version, subject, AnyRef::from_der(spki)?, attributes].to_der()
}

/// The fields of a SEQUENCE.
fn sequence<const N: usize>(encoded: &[u8]) -> der::Result<[AnyRef<'_>; N]> {
    Vec::from_der(encoded)?.try_into().map_err(|_| der::ErrorKind::Failed.into())
}

/// The CertificationRequest.
fn request(info: Vec<u8>, algorithm: AlgorithmIdentifierRef<'_>, signature: &[u8]) -> der::Result<Vec<u8>> {
    let fields = [info, algorithm.to_der()?, BitStringRef::from_bytes(signature)?.to_der()?].concat();
    AnyRef::new(Tag::Sequence, &fields)?.to_der()
}
