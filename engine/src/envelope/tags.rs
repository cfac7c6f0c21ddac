//! MACs of the records that decide who receives a generation. Anybody can encrypt to a public key. Without these
//! MACs, write access to a store would be enough to have the next SMK wrapped for a foreign key, or to make a member
//! import a known SMK and rewrap all keys with it.

use super::EnvelopeKey;
use keyraft_core::domain::MemberId;
use keyraft_state::Smk;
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
) -> [u8; 32] {
    key.mac(b"keyraft recipient", &[&member.0.to_be_bytes(), transport_key, unlock_key])
}

/// The MAC of a member's copy of a generation.
pub fn copy_tag(key: &EnvelopeKey, of: &Smk, wrapped_smk: &[u8], encrypted_envelope_key: &[u8]) -> [u8; 32] {
    key.mac(
        b"keyraft generation",
        &[&of.generation.0.to_be_bytes(), &of.self_blob, wrapped_smk, encrypted_envelope_key],
    )
}

/// Compares two MACs in constant time.
pub fn is_equal(one: &[u8; 32], other: &[u8; 32]) -> bool {
    one.ct_eq(other).into()
}
