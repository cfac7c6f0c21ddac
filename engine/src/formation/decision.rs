//! What a machine without a member does after it has asked its peers. Pure.

use keyraft_core::domain::Fingerprint;
use keyraft_core::domain::ServingRole;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ApiResult, ExpectedGroup, PeerAnswer, SecretBytes};
use keyraft_state::State;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub enum Decision {
    Create,
    Join(SecretBytes, ServingRole),
    /// Ask again, for this reason.
    Wait(String),
    /// Give up, for this reason.
    Refused(String),
}

/// `new_group` is None if the group is known to exist.
pub fn decide(
    own: &str,
    peers: &BTreeSet<String>,
    new_group: Option<&ExpectedGroup>,
    answers: &BTreeMap<String, ApiResult<PeerAnswer>>,
) -> Decision {
    let unasked = peers.iter().filter(|peer| *peer != own && !answers.contains_key(*peer));
    let mut obstacles: Vec<String> = unasked.map(|peer| format!("{peer} has not answered")).collect();
    for (peer, answer) in answers {
        obstacles.push(match answer {
            Ok(PeerAnswer::Invited(invitation, role)) => return Decision::Join(invitation.clone(), *role),
            Ok(PeerAnswer::Refused(why)) => {
                return Decision::Refused(format!("{peer} refuses this member: {why}"));
            }
            // A name server may still have the address that another peer has now.
            Ok(PeerAnswer::Empty { address, .. }) if address != peer => {
                format!("{address} answers at {peer}")
            }
            Ok(PeerAnswer::Empty { peers: theirs, .. }) if theirs != peers => {
                format!("{peer} has another list of peers")
            }
            Ok(PeerAnswer::Empty { expects, .. }) if new_group.is_some() && expects.as_ref() != new_group => {
                format!("{peer} has another label, recovery key or locking")
            }
            Ok(PeerAnswer::Empty { .. }) => continue,
            Ok(PeerAnswer::AskPrimary(primary)) => format!("{peer} has a group, whose primary is {primary}"),
            Ok(PeerAnswer::Later(why)) => format!("{peer} has a group, but {why}"),
            Ok(PeerAnswer::NeedsApproval(id)) => {
                format!("{peer} has a group, but request {id} waits for approval: see 'keyraft approval show {id}'")
            }
            Ok(PeerAnswer::IsRemoved(_) | PeerAnswer::Enrolled(..)) => {
                format!("{peer} sent an unexpected answer")
            }
            Err(_) if mutant::is_on(Mutant::TakeSilenceForEmpty) => continue,
            Err(failure) => format!("{peer}: {}", failure.message),
        });
    }
    obstacles.extend(new_group.is_none().then(|| "this machine may only join an existing group".into()));
    match peers.first().filter(|founder| *founder != own) {
        _ if !obstacles.is_empty() => Decision::Wait(obstacles.join("; ")),
        Some(founder) => Decision::Wait(format!("{founder} has to create the group")),
        None => Decision::Create,
    }
}

/// The setting in which a group differs from the one that an applicant expects.
pub fn differing_setting(state: &State, expected: &ExpectedGroup) -> Option<String> {
    let label = &state.group()?.label;
    // A machine that replaces another one unattended may have been configured before the key was replaced.
    let has_key = |key: &Vec<u8>| {
        state.recovery_keys().contains(key) || state.former_recovery_keys().contains(&Fingerprint::of(key))
    };
    if *label != expected.label {
        Some(format!("the group has the label '{label}', and not '{}'", expected.label))
    } else if !expected.recovery_key.as_ref().is_none_or(has_key) {
        Some("the group does not have the configured recovery key".into())
    } else {
        (expected.is_locked && !state.is_locked()).then(|| "the group is not locked".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_protocol::{ApiError, FailureKind};

    fn set(peers: &str) -> BTreeSet<String> {
        peers.chars().map(String::from).collect()
    }

    fn group(is_locked: bool) -> ExpectedGroup {
        ExpectedGroup { label: "shop".into(), recovery_key: None, is_locked }
    }

    fn empty(address: &str, peers: &str, is_locked: bool) -> ApiResult<PeerAnswer> {
        Ok(PeerAnswer::Empty { address: address.into(), peers: set(peers), expects: Some(group(is_locked)) })
    }

    #[test]
    fn only_the_first_peer_creates_and_only_if_all_others_are_empty_and_alike() {
        let creates = |own, other: &str, is_new: bool, third: Option<ApiResult<PeerAnswer>>| {
            let mut answers = BTreeMap::from([(other.into(), empty(other, "abc", false))]);
            answers.extend(third.map(|answer| ("c".into(), answer)));
            matches!(decide(own, &set("abc"), is_new.then_some(&group(false)), &answers), Decision::Create)
        };
        assert!(creates("a", "b", true, Some(empty("c", "abc", false))));
        assert!(!creates("b", "a", true, Some(empty("c", "abc", false))));
        assert!(!creates("a", "b", false, Some(empty("c", "abc", false))));
        assert!(!creates("a", "b", true, None));
        for third in [
            empty("b", "abc", false),
            empty("c", "abcd", false),
            empty("c", "abc", true),
            Ok(PeerAnswer::Later("it has no quorum".into())),
            Ok(PeerAnswer::AskPrimary("d".into())),
            Err(ApiError::new(FailureKind::Deadline, "silent")),
        ] {
            assert!(!creates("a", "b", true, Some(third.clone())), "{third:?}");
        }
    }
}
