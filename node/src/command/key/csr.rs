//! `key csr`: a certificate signing request (PKCS#10, RFC 2986) that a key of the group has signed.

mod names; // the subject and its alternative names

use super::lookup::{KeyLookup, KeyRole};
use super::operations::{KeyUse, choose_mechanism};
use super::signature::Format;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::to_pem;
use crate::files::output_file::Secrecy;
use const_oid::db::rfc5912;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use names::RequestNames;
use spki::AlgorithmIdentifierRef;
use spki::der::asn1::{AnyRef, BitStringRef};
use spki::der::{self, Decode, Encode, Tag};
use std::fmt::Display;

/// Create a certificate signing request (CSR) in PEM format
#[derive(Debug, Args)]
pub struct KeyCsr {
    #[command(flatten)]
    pub with: KeyUse,
    #[command(flatten)]
    pub names: RequestNames,
    /// File for the request. Standard output by default
    #[arg(long, value_name = "FILE")]
    pub out: Option<StreamPath>,
}

impl Action for KeyCsr {
    const TASK: Task = Task::Everyday(5);
    const EXAMPLES: &[&str] = &["key csr web --subject /CN=www.example.com --out web.csr"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        streams::check_writable(self.out.as_deref(), Secrecy::Public)?;
        let row = KeyLookup::new(&client.objects()?).find(&self.with.key, KeyRole::Private).await?;
        let public =
            row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).ok_or_else(|| {
                let what = format!("object {} has no public key", row.object);
                CommandError::usage(what, "use an rsa, ec, ed25519, ed448, ml-dsa or slh-dsa key")
            })?;
        let named = choose_mechanism(&self.with, &row, Purpose::Sign)?;
        let algorithm = row.algorithm.and_then(|key| signature_algorithm(key, named)).ok_or_else(|| {
            let what = format!("a request for this key cannot be signed with {}", named.name());
            CommandError::usage(what, "omit --mechanism")
        })?;

        // rcgen can neither wait for a signature nor encode an SLH-DSA key. So it encodes the names in a request for a
        // temporary key, in which the key and the signature are then replaced.
        let template = self.names.request_for_temporary_key().map_err(failed)?;
        let info = request_info(&template, public.spki()).map_err(failed)?;
        let mut signing = self.with.signing(client, &row, named, None).await?;
        signing.data = named.token_input(info.clone()).into();
        let signed = Format::Der.encode(named, &signing.run(client).await?.0);
        let pem = to_pem("CERTIFICATE REQUEST", &request(info, algorithm, &signed).map_err(failed)?);

        let json = Request { csr: pem.clone(), mechanism: named.name() };
        match streams::out_file(self.out.as_deref()) {
            Some(path) => {
                streams::write(Some(path), pem.as_bytes(), crate::encoding::Encoding::Raw, Secrecy::Public)?;
                Ok(CommandOutput::new(format!("wrote the request to {}", path.display()), json))
            }
            None => Ok(CommandOutput::new(pem.trim_end(), json)),
        }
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

fn sequence<const N: usize>(encoded: &[u8]) -> der::Result<[AnyRef<'_>; N]> {
    Vec::from_der(encoded)?.try_into().map_err(|_| der::ErrorKind::Failed.into())
}

/// The CertificationRequest.
fn request(info: Vec<u8>, algorithm: AlgorithmIdentifierRef<'_>, signature: &[u8]) -> der::Result<Vec<u8>> {
    let fields = [info, algorithm.to_der()?, BitStringRef::from_bytes(signature)?.to_der()?].concat();
    AnyRef::new(Tag::Sequence, &fields)?.to_der()
}

fields! {
    struct Request { csr: String, mechanism: &'static str }
}
