//! Signs topologies with the key of the group's CA, and verifies them.

use crate::tls;
use keyraft_core::codec::{self, CodecError};
use keyraft_core::limits;
use keyraft_protocol::{SignedTopology, Topology};
use rustls::SignatureScheme;
use spki::SubjectPublicKeyInfoRef;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;
/// Precedes the signed bytes, so that they cannot be mistaken for a certificate, which the same key signs.
const CONTEXT: &[u8] = b"keyraft topology 1\0";

/// Why a topology cannot be signed or used.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The CA's key or certificate cannot be read.
    #[error("the group's CA cannot be used: {0}")]
    Authority(#[from] rustls::Error),
    /// The CA has another type of key.
    #[error("the group's CA has no P-256 key")]
    KeyType,
    /// It was altered, or belongs to another group.
    #[error("the host configuration is not signed by this group")]
    Signature,
    /// It cannot be encoded or decoded.
    #[error("the host configuration is malformed: {0}")]
    Codec(#[from] CodecError),
    /// It exceeds a limit.
    #[error("the host configuration is invalid: {0}")]
    Invalid(String),
}

/// Signs a topology with the CA's key (PKCS#8 DER).
///
/// # Errors
/// The key cannot be used.
pub fn sign(topology: &Topology, authority_key: &[u8]) -> Result<SignedTopology, TopologyError> {
    let key = tls::provider().key_provider.load_private_key(tls::key(authority_key))?;
    let signer = key.choose_scheme(&[SCHEME]).ok_or(TopologyError::KeyType)?;
    let body = codec::encode(topology)?;
    Ok(SignedTopology { signature: signer.sign(&[CONTEXT, &body].concat())?, body })
}

/// Verifies a topology with the CA's certificate (DER), and checks its limits.
///
/// # Errors
/// See [`TopologyError`].
pub fn verify(signed: &SignedTopology, authority: &[u8]) -> Result<Topology, TopologyError> {
    let key = tls::public_key(authority)?;
    let key = SubjectPublicKeyInfoRef::try_from(key.as_ref()).map_err(|_| TopologyError::KeyType)?;
    let algorithms = tls::provider().signature_verification_algorithms.mapping;
    let algorithm = algorithms.iter().find(|(scheme, _)| *scheme == SCHEME).and_then(|(_, all)| all.first());
    let message = [CONTEXT, &signed.body].concat();
    algorithm
        .ok_or(TopologyError::KeyType)?
        .verify_signature(key.subject_public_key.raw_bytes(), &message, &signed.signature)
        .map_err(|_| TopologyError::Signature)?;
    let topology: Topology = codec::decode(&signed.body, limits::TOPOLOGY_MAX_BYTES)?;
    if !(1..=limits::MEMBERS_MAX).contains(&topology.members.len()) {
        return Err(TopologyError::Invalid(format!("it lists {} members", topology.members.len())));
    }
    if let Some(config) = &topology.host_config {
        config.check().map_err(|error| TopologyError::Invalid(error.to_string()))?;
    }
    Ok(topology)
}
