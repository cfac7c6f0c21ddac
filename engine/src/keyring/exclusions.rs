//! Decides which members do not get a key, how it reaches the others, and whether the group allows that. Pure.

use keyraft_core::domain::{
    FipsMixed, KeyAlgorithm, MemberId, PartialKeys, TokenCapabilities, UnsupportedReason,
};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::{Refusal, State};
use std::collections::BTreeMap;

/// True if new keys of this type may be replicated by value (decisions 10 and 24).
pub(crate) fn may_pass_by_value(state: &State, algorithm: KeyAlgorithm) -> bool {
    state.options().allow_inmemory_import || algorithm.is_post_quantum() && has_only_embedded_tokens(state)
}

/// True if post-quantum keys are replicated by value although no operator has allowed it.
pub fn passes_by_value_implicitly(state: &State) -> bool {
    !state.options().allow_inmemory_import && has_only_embedded_tokens(state)
}

/// True if every member has its keys in the memory of its own process.
fn has_only_embedded_tokens(state: &State) -> bool {
    state.members().all(|(_, row)| row.info.profile.is_embedded())
}

/// Refuses a key type that a member of an older release could not decode.
pub(super) fn check_feature_level(state: &State, algorithm: KeyAlgorithm) -> ApiResult<()> {
    let (needed, level) = (algorithm.feature_level(), state.feature_level());
    if level >= needed {
        return Ok(());
    }
    let text = format!(
        "keys of type {algorithm} need feature level {needed}, and the group is at level {level}. Nothing was \
         created. Upgrade all members: 'keyraft status' shows their versions"
    );
    Err(ApiError::new(FailureKind::Refused, text))
}

/// The members whose tokens do not support a key type, or an error if the group's options refuse the key.
/// Unreachable members count, because they need the key when they are back. Members that may not hold it in FIPS
/// mode are not listed: the state machine adds them, including those that join later.
pub(crate) fn excluded_members(
    state: &State,
    algorithm: KeyAlgorithm,
) -> ApiResult<BTreeMap<MemberId, Refusal>> {
    check_feature_level(state, algorithm)?;
    if let Some((member, row)) =
        state.members().find(|(_, row)| row.info.profile.has_not_announced(algorithm))
    {
        let text = format!(
            "{member} ('{}') has not reported yet whether it supports keys of type {algorithm}. Nothing was \
             created. Start that member, or remove it with 'keyraft member remove {member}'",
            row.info.name
        );
        return Err(ApiError::new(FailureKind::Busy, text));
    }
    let (options, by_value) = (state.options(), may_pass_by_value(state, algorithm));
    let support: Vec<_> = state
        .members()
        .map(|(id, row)| (id, &row.info.name, row.info.profile.supports(algorithm, by_value)))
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

/// Checks a joining token against the post-quantum keys that it would `need`. `needs_option` is true if they were
/// replicated by value only because all tokens are embedded.
pub(crate) fn check_joining_token(
    name: &str,
    token: &TokenCapabilities,
    need: &[KeyAlgorithm],
    needs_option: bool,
) -> ApiResult<()> {
    // It would never be in sync, and the slot would stop offering the mechanisms of these keys.
    let text = if let Some(missing) = need.iter().find(|key| !token.generates(**key)) {
        format!(
            "the token of '{name}' does not support keys of type {missing}, which the group has. Choose another \
             token, or delete these keys: 'keyraft key list' shows them"
        )
    } else if needs_option && !need.is_empty() && !token.is_embedded() {
        format!(
            "'{name}' does not have the embedded token, and the group's post-quantum keys would pass through its \
             memory. Allow that with 'keyraft option set allow_inmemory_import true', and try again"
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(FailureKind::Refused, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{MechanismInfo, MlDsa, MlKem, WrapAlgorithm};

    #[test]
    fn other_token_joins_only_if_it_supports_the_keys_and_may_see_their_values() {
        let (signing, kem) = (KeyAlgorithm::MlDsa(MlDsa::MlDsa65), KeyAlgorithm::MlKem(MlKem::MlKem768));
        let generator = MechanismInfo { number: signing.generator(), min_key: 0, max_key: 0, flags: 0 };
        let mut token = crate::virtual_slot::mechanisms::tests::token(&[generator], false);
        token.wrap_formats.insert(WrapAlgorithm::Rfc5649);
        let refusal = |token: &TokenCapabilities, need: &[KeyAlgorithm], needs_option| {
            check_joining_token("b", token, need, needs_option).err().map(|error| error.message)
        };
        assert_eq!((refusal(&token, &[], true), refusal(&token, &[signing], false)), (None, None));
        assert!(refusal(&token, &[signing], true).is_some_and(|text| text.contains("allow_inmemory_import")));
        assert!(refusal(&token, &[signing, kem], false).is_some_and(|text| text.contains("ml-kem:768")));
        token.wrap_formats.insert(WrapAlgorithm::InEnvelope);
        assert_eq!(refusal(&token, &[signing], true), None);
    }
}
