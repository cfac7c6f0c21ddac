//! Decides which members do not get a new key, and whether the group allows that. Pure.

use keyraft_core::domain::{FipsMixed, KeyAlgorithm, MemberId, PartialKeys, UnsupportedReason};
use keyraft_protocol::{ApiError, FailureKind};
use keyraft_state::{Refusal, State};
use std::collections::BTreeMap;

/// The members whose tokens do not support a key type, or an error if the group's options refuse the key.
/// Unreachable members count, because they need the key when they are back. Members that may not hold it in FIPS
/// mode are not listed: the state machine adds them, including those that join later.
pub(super) fn excluded_members(
    state: &State,
    algorithm: KeyAlgorithm,
) -> Result<BTreeMap<MemberId, Refusal>, ApiError> {
    let options = state.options();
    let support: Vec<_> = state
        .members()
        .map(|(id, row)| {
            (id, &row.info.name, row.info.profile.supports(algorithm, options.allow_inmemory_import))
        })
        .collect();
    let has_holder = support.iter().any(|(_, _, support)| support.is_ok());
    let mut excluded = BTreeMap::new();
    for (member, name, support) in support {
        let Err(reason) = support else { continue };
        let advice = match reason {
            _ if !has_holder => "add a member that supports it",
            UnsupportedReason::NotApproved if options.fips_mixed == FipsMixed::Exclude => continue,
            UnsupportedReason::NotApproved => {
                "allow keys that members in FIPS mode lack with 'keyraft option set fips_mixed exclude'"
            }
            _ if options.partial_keys == PartialKeys::Allow => {
                excluded.insert(member, Refusal { member, reason: reason.to_string() });
                continue;
            }
            _ => "allow keys that some members lack with 'keyraft option set partial_keys allow'",
        };
        let text = format!(
            "{member} ('{name}') does not support keys of type {algorithm}: {reason}. Nothing was created. \
             Choose another type, or {advice}"
        );
        return Err(ApiError::new(FailureKind::Refused, text));
    }
    Ok(excluded)
}
