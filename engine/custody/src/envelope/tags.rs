//! MACs of the records that decide who receives a generation. Anybody can encrypt to a public key. Without these
//! MACs, write access to a store would be enough to have the next SMK wrapped for a foreign key, or to make a member
//! import a known SMK and rewrap all keys with it.
//!
//! Each MAC needs an envelope key, which a copy of the store does not give. A new generation is authenticated with an
//! older one that its recipient already has.

use super::EnvelopeKey;
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{CloningKey, LockedSmkId, MemberId};
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest};
use keyraft_state::{ClonedFor, Smk};
use subtle::ConstantTimeEq;

/// The MAC of the group's recovery key.
pub fn recovery_tag(key: &EnvelopeKey, recovery_key: &[u8]) -> [u8; 32] {
    key.mac(b"keyraft recovery key", &[recovery_key])
}

/// The MAC of a member's token keys.
pub fn recipient_tag(
    key: &EnvelopeKey,
    member: MemberId,
    transport_key: &[u8],
    unlock_key: &[u8],
    cloning_key: Option<CloningKey>,
) -> [u8; 32] {
    let cloning_key = cloning_key.map(|key| key.point()).unwrap_or_default();
    key.mac(b"keyraft recipient", &[&member.0.to_be_bytes(), transport_key, unlock_key, &cloning_key])
}

/// The tokens that a generation's keys are cloned for, with the MAC of these and of the recovery keys.
pub fn cloned_for(key: &EnvelopeKey, tokens: Vec<CloningKey>, recovery_keys: &[Vec<u8>]) -> ClonedFor {
    let points: Vec<u8> = tokens.iter().flat_map(CloningKey::point).collect();
    ClonedFor { tokens, tag: key.mac(b"keyraft cloned for", &[&points, &recovery_keys.concat()]) }
}

/// The MAC of a member's copy of a generation.
pub fn copy_tag(key: &EnvelopeKey, of: &Smk, wrapped_smk: &[u8], encrypted_envelope_key: &[u8]) -> [u8; 32] {
    key.mac(
        b"keyraft generation",
        &[&of.generation.0.to_be_bytes(), &of.self_blob, wrapped_smk, encrypted_envelope_key],
    )
}

/// The MAC of a generation's locked SMK.
pub fn locked_smk_tag(key: &EnvelopeKey, smk: LockedSmkId) -> [u8; 32] {
    key.mac(b"keyraft locked smk", &[&smk.0])
}

/// The MAC of a ceremony's request, whatever its field `tag` is.
pub fn request_tag(key: &EnvelopeKey, request: &CeremonyRequest) -> Result<[u8; 32], CodecError> {
    let untagged = CeremonyRequest { tag: [0; 32], ..request.clone() };
    Ok(key.mac(b"keyraft ceremony request", &[&codec::encode(&untagged)?]))
}

/// The same for its answer.
pub fn answer_tag(key: &EnvelopeKey, answer: &CeremonyAnswer) -> Result<[u8; 32], CodecError> {
    let untagged = CeremonyAnswer { tag: [0; 32], ..answer.clone() };
    Ok(key.mac(b"keyraft ceremony answer", &[&codec::encode(&untagged)?]))
}

/// Compares two MACs in constant time.
pub fn is_equal(one: &[u8; 32], other: &[u8; 32]) -> bool {
    one.ct_eq(other).into()
}
