//! Which keys a locked group locks. Only the form in which a key is wrapped says that it is locked, because no application
//! can choose that.

use cryptoki_sys::{CKR_ACTION_PROHIBITED, CKR_ATTRIBUTE_READ_ONLY};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, KeyLock,
    LockedSmkId, PartitionId, Unlocked, WrapAlgorithm,
};
use keyraft_policy::key_owner;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;

/// None unless the object holds a private or secret key. A reason that is permanent comes before the others.
pub fn of(EnvelopeContent { record, wrapped }: &EnvelopeContent) -> Option<KeyLock> {
    let algorithm = record.algorithm.filter(|_| record.class.is_resident())?;
    let by_attributes = Unlocked::by_attributes(algorithm, &record.attributes);
    let reason = match (wrapped.as_ref().map(|key| key.algorithm), by_attributes) {
        (Some(WrapAlgorithm::InToken), _) => return None,
        (Some(WrapAlgorithm::Locked { .. }), _) if algorithm.equals_a_digest() => Unlocked::Digestible,
        (Some(WrapAlgorithm::Locked { was_unlocked: false, .. }), _) => return Some(KeyLock::Locked),
        (Some(WrapAlgorithm::Locked { .. }), _) => return Some(KeyLock::WasUnlocked),
        (_, Some(reason)) if reason.is_permanent() => reason,
        (None | Some(WrapAlgorithm::InEnvelope), _) => Unlocked::ByValue,
        _ if key_owner::is_read_by_release(&record.attributes) => Unlocked::Releasable,
        (_, reason) => reason.unwrap_or(Unlocked::NotYet),
    };
    Some(KeyLock::Unlocked(reason))
}

/// The same key with a changed record, or with that of its copy.
///
/// # Errors
/// ATTRIBUTE_READ_ONLY, if a locked key would derive.
pub fn with_record(old: &EnvelopeContent, record: AttributeRecord) -> ApiResult<EnvelopeContent> {
    if old.locked_smk().is_some() && record.flag(A::DERIVE) {
        let text = "the key is locked, so neither it nor a copy can get CKA_DERIVE. Create a new key with CKA_DERIVE = true";
        return Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text));
    }
    Ok(EnvelopeContent { record, wrapped: old.wrapped.clone() })
}

/// Takes back a CKA_DERIVE that is only a default, so that a new key can be locked. A key keeps it if it has no other usage,
/// or is not sensitive and so can never be locked.
pub fn remove_default_derive(key: &mut Attributes) {
    let is_other_usage =
        |(usage, value): (&A, &V)| usage.is_usage() && *usage != A::DERIVE && *value == V::Bool(true);
    if key.get(&A::SENSITIVE) == Some(&V::Bool(true)) && key.iter().any(is_other_usage) {
        key.insert(A::DERIVE, V::Bool(false));
    }
}

/// Checks a token object that enters a partition.
///
/// # Errors
/// ACTION_PROHIBITED, if it is an unlocked key and the partition refuses those.
pub fn check_partition(state: &State, id: PartitionId, content: &EnvelopeContent) -> ApiResult<()> {
    let refusing = state.partitions().get(id).filter(|_| state.partitions().refuses_unlocked_keys(id));
    let Some(partition) = refusing.map(|partition| &partition.name) else { return Ok(()) };
    let Some(KeyLock::Unlocked(reason)) = of(content) else { return Ok(()) };
    let help = match reason {
        Unlocked::Readable => "Make it sensitive and not extractable",
        Unlocked::Extractable => "Set CKA_EXTRACTABLE = false ('keyraft key lock' for an existing key)",
        Unlocked::Derives => "Set CKA_DERIVE = false ('keyraft key lock' for an existing key)",
        Unlocked::OnlyDerives | Unlocked::ByValue => "Choose another key type",
        Unlocked::Releasable => "Register it again with Extractable = false",
        Unlocked::Digestible => "Choose a secret of at most 64 bytes",
        Unlocked::NotYet | Unlocked::NotErased => "Wait for the end of the rotation",
    };
    let text = format!(
        "the partition '{partition}' refuses unlocked keys, and this key is one because {reason}. {help}, use another \
         partition, or run 'keyraft partition set {partition} --unlocked-keys allow'"
    );
    Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text))
}

/// The error for a key that would have to move to the current locked SMK.
pub fn needs_ceremony(old: LockedSmkId) -> ApiError {
    let text = format!(
        "the key is under the old locked SMK {old}, so it can be used, but not changed or stored anew. Only a ceremony \
         moves a token object to the current one: see 'keyraft status'. Create a session object again"
    );
    ApiError::new(FailureKind::Refused, text)
}
