//! The two groups of a `key copy` prove a common cloning domain to each other. The operator between them is not
//! trusted: without the proofs, any operator could have any key wrapped for a key in software. Pure.

use super::DomainKey;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes, tags};
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{Envelope, EnvelopeContent, GroupId};
use keyraft_core::limits::{DOMAINS_MAX, ENVELOPE_MAX_BYTES};
use keyraft_protocol::CopyTarget;
use serde::{Deserialize, Serialize};

const TARGET_PROOF: &[u8] = b"keyraft copy target";
const OBJECTS: &[u8] = b"keyraft copied objects";

/// What the source group sends.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedObjects {
    /// The source group.
    pub source: GroupId,
    /// The objects, with their keys cloned for the target's token.
    pub contents: Vec<EnvelopeContent>,
}

/// Adds the proofs of the target's domains.
pub fn prove(target: CopyTarget, domains: &[DomainKey]) -> Result<CopyTarget, CodecError> {
    let proofs = domains.iter().map(|domain| mac(domain, TARGET_PROOF, &target)).collect::<Result<_, _>>()?;
    Ok(CopyTarget { proofs, ..target })
}

/// The first of the source's domains that the target has proved.
pub fn proved_domain<'a>(target: &CopyTarget, domains: &'a [DomainKey]) -> Option<&'a DomainKey> {
    let is_proof =
        |expected| target.proofs.iter().take(DOMAINS_MAX).any(|proof| tags::is_equal(proof, &expected));
    domains.iter().find(|domain| mac(domain, TARGET_PROOF, target).is_ok_and(is_proof))
}

/// Encrypts objects under a key for this copy alone, which proves the domain in turn.
pub fn seal(
    domain: &DomainKey,
    target: &CopyTarget,
    objects: &CopiedObjects,
    nonce: [u8; 12],
) -> Result<Envelope, EnvelopeError> {
    let key = EnvelopeKey::from_bytes(mac(domain, OBJECTS, target)?);
    seal_bytes(&key, OBJECTS, &codec::encode_secret(objects)?, nonce)
}

/// The objects, if they were encrypted for exactly this copy with one of the target's domains.
pub fn open(
    domains: &[DomainKey],
    target: &CopyTarget,
    sealed: &Envelope,
) -> Result<CopiedObjects, EnvelopeError> {
    for domain in domains {
        let key = EnvelopeKey::from_bytes(mac(domain, OBJECTS, target)?);
        if let Ok(clear) = open_bytes(&key, OBJECTS, sealed) {
            return Ok(codec::decode(&clear, ENVELOPE_MAX_BYTES)?);
        }
    }
    Err(EnvelopeError::DoesNotOpen)
}

fn mac(domain: &DomainKey, purpose: &[u8], target: &CopyTarget) -> Result<[u8; 32], CodecError> {
    let CopyTarget { group, change, token, proofs: _ } = target;
    Ok(EnvelopeKey::from_bytes(*domain.key).mac(purpose, &[&codec::encode(&(group, change, token))?]))
}
