//! Signs topologies with a member's TLS key, and verifies them. The CA cannot sign them, because they announce its
//! successor after a removed member has left with its key.

use crate::tls::{self, OwnCertificate};
use crate::trust::Trust;
use keyraft_core::codec::{self, CodecError};
use keyraft_core::limits;
use keyraft_protocol::{SignedTopology, Topology};
use rustls::SignatureScheme;
use spki::SubjectPublicKeyInfoRef;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;
/// Precedes the signed bytes, so that they cannot be mistaken for a TLS handshake, which the same key signs.
const CONTEXT: &[u8] = b"keyraft topology 1\0";

/// Why a topology cannot be signed or used.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The member's key or certificate cannot be read.
    #[error("the member's TLS key cannot be used: {0}")]
    Key(#[from] rustls::Error),
    /// The member has another type of key.
    #[error("the member has no P-256 key")]
    KeyType,
    /// It was altered, or its signer is not known as a member.
    #[error("the list of members is not signed by a known member")]
    Signature,
    /// It cannot be encoded or decoded.
    #[error("the host configuration is malformed: {0}")]
    Codec(#[from] CodecError),
    /// It exceeds a limit.
    #[error("the host configuration is invalid: {0}")]
    Invalid(String),
}

/// Signs a topology as a member.
///
/// # Errors
/// The key cannot be used.
pub fn sign(topology: &Topology, member: &OwnCertificate) -> Result<SignedTopology, TopologyError> {
    let presented = member.presented();
    let signer = presented.key.choose_scheme(&[SCHEME]).ok_or(TopologyError::KeyType)?;
    let body = codec::encode(topology)?;
    let signature = signer.sign(&[CONTEXT, &body].concat())?;
    Ok(SignedTopology { body, signature, signer: presented.cert.iter().map(|der| der.to_vec()).collect() })
}

/// Verifies that a trusted member has signed a topology, and checks its limits.
///
/// # Errors
/// See [`TopologyError`].
pub fn verify(signed: &SignedTopology, trust: &Trust) -> Result<Topology, TopologyError> {
    let signer = signed.signer.first().filter(|_| trust.accepts(&signed.signer));
    let key = tls::public_key(signer.ok_or(TopologyError::Signature)?)?;
    let key = SubjectPublicKeyInfoRef::try_from(key.as_ref()).map_err(|_| TopologyError::KeyType)?;
    let algorithms = tls::provider().signature_verification_algorithms.mapping;
    let algorithm = algorithms.iter().find(|(scheme, _)| *scheme == SCHEME).and_then(|(_, all)| all.first());
    let message = [CONTEXT, &signed.body].concat();
    algorithm
        .ok_or(TopologyError::KeyType)?
        .verify_signature(key.subject_public_key.raw_bytes(), &message, &signed.signature)
        .map_err(|_| TopologyError::Signature)?;
    check_limits(codec::decode(&signed.body, limits::TOPOLOGY_MAX_BYTES)?)
}

pub(super) fn check_limits(topology: Topology) -> Result<Topology, TopologyError> {
    if !(1..=limits::MEMBERS_MAX).contains(&topology.members.len()) {
        return Err(TopologyError::Invalid(format!("it lists {} members", topology.members.len())));
    }
    if let Some(config) = &topology.host_config {
        config.check().map_err(|error| TopologyError::Invalid(error.to_string()))?;
    }
    Ok(topology)
}
