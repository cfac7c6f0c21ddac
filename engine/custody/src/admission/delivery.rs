//! The secrets that an admitted member receives, and how they are encrypted.
//!
//! The key comes from the domain's secret and the transcript, and the associated data names both members, so a delivery
//! opens only in its own handshake. The SMKs in it are also wrapped for the new token. The envelope keys are not:
//! against somebody who knows the domain's secret, only the TLS connection protects them.

use super::message::{JoinerIdentity, MemberIdentity, Nonce, Purpose, Transcript};
use super::{DomainKey, HandshakeError};
use crate::envelope::{EnvelopeKey, open_bytes, seal_bytes};
use hmac::Mac;
use keyraft_core::codec;
use keyraft_core::domain::{Envelope, Generation, MemberId};
use keyraft_core::limits::{GENERATIONS_MAX, PUBLIC_KEY_MAX_BYTES};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use zeroize::Zeroizing;

/// Length of the encrypted delivery of the admission handshake, bytes.
const DELIVERY_MAX_BYTES: usize = 32 * 1024;

/// One live SMK generation, as it is delivered.
#[derive(Clone)]
pub struct GenerationSecrets {
    pub generation: Generation,
    /// The SMK, wrapped by RSA-OAEP for the joining member's transport key.
    pub wrapped_smk: Vec<u8>,
    pub envelope_key: EnvelopeKey,
    /// The SMK wrapped by itself. With it, the joining member's token proves that it received the right SMK.
    pub self_blob: Vec<u8>,
}

/// All live generations, oldest first. Never printed.
#[derive(Clone)]
pub struct Secrets {
    pub generations: Vec<GenerationSecrets>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({} generations)", self.generations.len())
    }
}

impl fmt::Debug for GenerationSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GenerationSecrets({}, ..)", self.generation)
    }
}

/// Sender and recipient: the associated data of the encryption.
pub(super) struct Binding<'a> {
    pub joiner: &'a JoinerIdentity,
    pub joiner_id: MemberId,
    pub joiner_nonce: Nonce,
    pub member: &'a MemberIdentity,
    pub member_nonce: Nonce,
}

impl Binding<'_> {
    /// A hash of all fields, each preceded by its length.
    fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new_with_prefix(b"keyraft/binding/1");
        let fields: [&[u8]; 9] = [
            &self.joiner.group.0,
            &self.joiner_id.0.to_be_bytes(),
            &self.joiner.transport_key,
            &self.joiner.tls.0,
            &self.joiner_nonce.0,
            &self.member.group.0,
            &self.member.member.0.to_be_bytes(),
            &self.member.transport_key,
            &self.member_nonce.0,
        ];
        for field in fields {
            hash.update((field.len() as u64).to_be_bytes());
            hash.update(field);
        }
        hash.finalize().into()
    }
}

#[derive(Serialize, Deserialize)]
struct DeliveryPlaintext {
    proof: [u8; 32],
    generations: Vec<GenerationPlaintext>,
}

#[derive(Serialize, Deserialize)]
struct GenerationPlaintext {
    generation: Generation,
    wrapped_smk: Vec<u8>,
    envelope_key: Zeroizing<[u8; 32]>,
    self_blob: Vec<u8>,
}

pub(super) fn seal(
    domain: &DomainKey,
    transcript: &Transcript,
    binding: &Binding<'_>,
    secrets: &Secrets,
    nonce: [u8; 12],
) -> Result<Vec<u8>, HandshakeError> {
    check(&secrets.generations)?;
    let generations = secrets.generations.iter().map(|g| GenerationPlaintext {
        generation: g.generation,
        wrapped_smk: g.wrapped_smk.clone(),
        envelope_key: Zeroizing::new(*g.envelope_key.expose()),
        self_blob: g.self_blob.clone(),
    });
    let digest = binding.digest();
    let proof = member_proof(domain, transcript, &digest).finalize().into_bytes();
    let clear = DeliveryPlaintext { proof: proof.into(), generations: generations.collect() };
    let clear = codec::encode_secret(&clear)?;
    let envelope = seal_bytes(&delivery_key(domain, transcript), &digest, &clear, nonce)
        .map_err(|_| HandshakeError::TooMuch(secrets.generations.len()))?;
    let sealed = codec::encode(&envelope)?;
    if sealed.len() > DELIVERY_MAX_BYTES {
        return Err(HandshakeError::TooMuch(secrets.generations.len()));
    }
    Ok(sealed)
}

pub(super) fn open(
    domain: &DomainKey,
    transcript: &Transcript,
    binding: &Binding<'_>,
    sealed: &[u8],
) -> Result<Secrets, HandshakeError> {
    let envelope: Envelope = codec::decode(sealed, DELIVERY_MAX_BYTES)?;
    let digest = binding.digest();
    let clear = open_bytes(&delivery_key(domain, transcript), &digest, &envelope)
        .map_err(|_| HandshakeError::NotForUs)?;
    let clear: DeliveryPlaintext = codec::decode(&clear, DELIVERY_MAX_BYTES)?;
    member_proof(domain, transcript, &digest)
        .verify_slice(&clear.proof)
        .map_err(|_| HandshakeError::NotProved)?;
    let generations = clear.generations.into_iter().map(|g| GenerationSecrets {
        generation: g.generation,
        wrapped_smk: g.wrapped_smk,
        envelope_key: EnvelopeKey::from_bytes(*g.envelope_key),
        self_blob: g.self_blob,
    });
    let secrets = Secrets { generations: generations.collect() };
    check(&secrets.generations)?;
    Ok(secrets)
}

fn delivery_key(domain: &DomainKey, transcript: &Transcript) -> EnvelopeKey {
    EnvelopeKey::from_bytes(*transcript.key(domain, Purpose::Delivery))
}

/// The member's proof also covers the associated data, because no earlier message contains the new member's
/// id.
fn member_proof(domain: &DomainKey, transcript: &Transcript, binding: &[u8; 32]) -> hmac::Hmac<Sha256> {
    let mut mac = transcript.proof(domain, Purpose::MemberProof);
    mac.update(binding);
    mac
}

fn check(generations: &[GenerationSecrets]) -> Result<(), HandshakeError> {
    if generations.is_empty() || generations.len() > GENERATIONS_MAX {
        return Err(HandshakeError::TooMuch(generations.len()));
    }
    if !generations.is_sorted_by(|a, b| a.generation < b.generation) {
        return Err(HandshakeError::FieldLength("a list of generations"));
    }
    for generation in generations {
        for blob in [&generation.wrapped_smk, &generation.self_blob] {
            // Both are empty in a group that replicates by cloning.
            if blob.is_empty() != generation.self_blob.is_empty() || blob.len() > PUBLIC_KEY_MAX_BYTES {
                return Err(HandshakeError::FieldLength("a wrapped SMK"));
            }
        }
    }
    Ok(())
}
