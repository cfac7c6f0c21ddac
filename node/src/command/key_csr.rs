//! `key csr`: a certificate signing request (PKCS#10) that a key of the group has signed.

use super::key_lookup::{KeyLookup, KeyRole};
use super::key_operations::{choose_mechanism, signature};
use super::streams;
use crate::cli::{Format, KeyCsr};
use crate::encoding::to_pem;
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, objects};
use crate::output::CommandOutput;
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm};
use keyraft_core::key_encoding::PublicKey;
use rcgen::{CertificateParams, SignatureAlgorithm};
use serde_json::json;
use std::cell::RefCell;
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    options: &KeyCsr,
) -> Result<CommandOutput, CommandError> {
    let row = KeyLookup::new(&objects(client, limit)?).find(&options.with.key, KeyRole::Private).await?;
    let public = row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).ok_or_else(|| {
        CommandError::usage(
            format!("object {} has no public key", row.object),
            "use an rsa, ec or ed25519 key",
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

    // rcgen cannot wait for a signature. It encodes the request twice: to learn what to sign, and with the result.
    let mut signer = Signer { public, algorithm, message: RefCell::default(), signature: Vec::new() };
    let failed = |error| CommandError::new(Exit::Unexpected, format!("encoding the request: {error}"), "");
    params.serialize_request(&signer).map_err(failed)?;
    let message = signer.message.take();
    (signer.signature, _) =
        signature(client, limit, &options.with, row.object, named, &message, Format::Der).await?;
    let pem = to_pem("CERTIFICATE REQUEST", params.serialize_request(&signer).map_err(failed)?.der());

    let json = json!({"csr": pem, "mechanism": named.name()});
    match streams::file(options.out.as_deref()) {
        Some(path) => {
            streams::write(Some(path), pem.as_bytes(), false)?;
            Ok(CommandOutput::line(format!("wrote the request to {}", path.display()), json))
        }
        None => Ok(CommandOutput::line(pem.trim_end(), json)),
    }
}

/// None if rcgen does not support this combination.
fn signature_algorithm(key: KeyAlgorithm, named: NamedMechanism) -> Option<&'static SignatureAlgorithm> {
    Some(match (key, named) {
        (KeyAlgorithm::Rsa { .. }, NamedMechanism::RsaPkcsSha256) => &rcgen::PKCS_RSA_SHA256,
        (KeyAlgorithm::Rsa { .. }, NamedMechanism::RsaPkcsSha384) => &rcgen::PKCS_RSA_SHA384,
        (KeyAlgorithm::Rsa { .. }, NamedMechanism::RsaPkcsSha512) => &rcgen::PKCS_RSA_SHA512,
        (KeyAlgorithm::Ec(Curve::P256), NamedMechanism::EcdsaSha256) => &rcgen::PKCS_ECDSA_P256_SHA256,
        (KeyAlgorithm::Ec(Curve::P384), NamedMechanism::EcdsaSha384) => &rcgen::PKCS_ECDSA_P384_SHA384,
        (KeyAlgorithm::Ec(Curve::P521), NamedMechanism::EcdsaSha512) => &rcgen::PKCS_ECDSA_P521_SHA512,
        (KeyAlgorithm::Ed25519, NamedMechanism::Eddsa) => &rcgen::PKCS_ED25519,
        _ => return None,
    })
}

/// Records the message that rcgen wants signed, and answers with a given signature.
struct Signer {
    public: PublicKey,
    algorithm: &'static SignatureAlgorithm,
    message: RefCell<Vec<u8>>,
    signature: Vec<u8>,
}

impl rcgen::PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        self.public.key()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.message.replace(message.to_vec());
        Ok(self.signature.clone())
    }
}
