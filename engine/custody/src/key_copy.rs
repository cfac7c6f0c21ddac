//! The two groups of a `key copy` prove a common cloning domain to each other. The operator between them is not
//! trusted: without the proofs, any operator could have any key wrapped for a key in software. Pure.
//!
//! The target's proof covers its token's key, and the objects are encrypted under a key that is derived from the same
//! fields. So the operator can neither redirect a copy, nor change the attributes of a key on its way.

use crate::admission::DomainKey;
use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes, tags};
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{AttributeType, Envelope, EnvelopeContent, GroupId, LockedSmk};
use keyraft_core::limits::{DOMAINS_MAX, ENVELOPE_MAX_BYTES, TEXT_MAX_BYTES};
use keyraft_protocol::{CopiedObject, CopySummary, CopyTarget};
use serde::{Deserialize, Serialize};

const TARGET_PROOF: &[u8] = b"keyraft copy target";
const OBJECTS: &[u8] = b"keyraft copied objects";
const EXPORT: &[u8] = b"keyraft locked export";

/// What the source group sends.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedObjects {
    pub source: GroupId,
    /// The objects, with their keys cloned for the target's token.
    pub contents: Vec<EnvelopeContent>,
}

impl CopiedObjects {
    /// Encrypts them under the key of one copy.
    pub(crate) fn seal(&self, key: [u8; 32], nonce: [u8; 12]) -> Result<Envelope, EnvelopeError> {
        seal_bytes(&EnvelopeKey::from_bytes(key), OBJECTS, &codec::encode_secret(self)?, nonce)
    }
}

/// What the source of a locked key sends to the holder of its recovery key.
#[derive(Serialize, Deserialize)]
pub struct LockedExport {
    /// The key of this copy, with which the answer proves the domain.
    pub(crate) answer_key: [u8; 32],
    /// The locked SMK of the first object.
    pub smk: LockedSmk,
    /// The objects, as the source stores them.
    pub contents: Vec<EnvelopeContent>,
}

impl LockedExport {
    /// The export for exactly this summary.
    pub fn new(
        domain: &DomainKey,
        summary: &CopySummary,
        smk: LockedSmk,
        contents: Vec<EnvelopeContent>,
    ) -> Result<Self, CodecError> {
        Ok(Self { answer_key: mac(domain, OBJECTS, summary)?, smk, contents })
    }

    /// Encrypts it under the source's envelope key, and binds it to the summary.
    pub fn seal(
        &self,
        key: &EnvelopeKey,
        summary: &CopySummary,
        nonce: [u8; 12],
    ) -> Result<Envelope, EnvelopeError> {
        seal_bytes(key, &key.mac(EXPORT, &[&codec::encode(summary)?]), &codec::encode_secret(self)?, nonce)
    }

    /// The reverse of [`Self::seal`].
    pub fn open(key: &EnvelopeKey, summary: &CopySummary, sealed: &Envelope) -> Result<Self, EnvelopeError> {
        let clear = open_bytes(key, &key.mac(EXPORT, &[&codec::encode(summary)?]), sealed)?;
        Ok(codec::decode(&clear, ENVELOPE_MAX_BYTES)?)
    }
}

/// What the operator sees of objects.
pub fn describe_contents(contents: &[EnvelopeContent]) -> Vec<CopiedObject> {
    let describe = |EnvelopeContent { record, .. }: &EnvelopeContent| CopiedObject {
        class: record.class,
        algorithm: record.algorithm,
        label: record.bytes(AttributeType::LABEL).iter().copied().take(TEXT_MAX_BYTES).collect(),
    };
    contents.iter().map(describe).collect()
}

/// Adds the proofs of the target's domains.
pub fn prove(target: CopyTarget, domains: &[DomainKey]) -> Result<CopyTarget, CodecError> {
    Ok(CopyTarget { proofs: proofs(&fields(&target), domains)?, ..target })
}

/// A MAC of the description of a target for each domain.
pub fn proofs(target: &impl Serialize, domains: &[DomainKey]) -> Result<Vec<[u8; 32]>, CodecError> {
    domains.iter().map(|domain| mac(domain, TARGET_PROOF, target)).collect()
}

/// The first of the source's domains that the target has proved.
pub fn proved_domain<'a>(target: &CopyTarget, domains: &'a [DomainKey]) -> Option<&'a DomainKey> {
    domain_of_proofs(&fields(target), &target.proofs, domains)
}

/// The same for the result of [`proofs`].
pub fn domain_of_proofs<'a>(
    target: &impl Serialize,
    proofs: &[[u8; 32]],
    domains: &'a [DomainKey],
) -> Option<&'a DomainKey> {
    let is_proof = |expected| proofs.iter().take(DOMAINS_MAX).any(|proof| tags::is_equal(proof, &expected));
    domains.iter().find(|domain| mac(domain, TARGET_PROOF, target).is_ok_and(is_proof))
}

/// Encrypts objects under a key for this copy alone, which proves the domain in turn.
pub fn seal(
    domain: &DomainKey,
    target: &CopyTarget,
    objects: &CopiedObjects,
    nonce: [u8; 12],
) -> Result<Envelope, EnvelopeError> {
    objects.seal(mac(domain, OBJECTS, &fields(target))?, nonce)
}

/// The objects, if they were encrypted for exactly this copy with one of the target's domains.
pub fn open(
    domains: &[DomainKey],
    target: &CopyTarget,
    sealed: &Envelope,
) -> Result<CopiedObjects, EnvelopeError> {
    open_for(domains, &fields(target), sealed)
}

/// The same for any description of a copy.
pub fn open_for(
    domains: &[DomainKey],
    copy: &impl Serialize,
    sealed: &Envelope,
) -> Result<CopiedObjects, EnvelopeError> {
    for domain in domains {
        let key = EnvelopeKey::from_bytes(mac(domain, OBJECTS, copy)?);
        if let Ok(clear) = open_bytes(&key, OBJECTS, sealed) {
            return Ok(codec::decode(&clear, ENVELOPE_MAX_BYTES)?);
        }
    }
    Err(EnvelopeError::DoesNotOpen)
}

fn fields(CopyTarget { group, change, token, proofs: _ }: &CopyTarget) -> impl Serialize + use<> {
    (*group, *change, *token)
}

/// The two kinds of copy never have the same encoding: only that of a locked key is long enough for an RSA key.
fn mac(domain: &DomainKey, purpose: &[u8], copy: &impl Serialize) -> Result<[u8; 32], CodecError> {
    Ok(EnvelopeKey::from_bytes(*domain.key).mac(purpose, &[&codec::encode(copy)?]))
}
