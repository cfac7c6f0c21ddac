//! What a machine without a member does after it has asked its peers. Pure.

use keyraft_core::domain::Fingerprint;
use keyraft_core::domain::ServingRole;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ApiResult, ExpectedGroup, PeerAnswer, SecretBytes};
use keyraft_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// What a machine would do if no peer had a group.
#[derive(Clone, Copy)]
pub enum Intent<'a> {
    /// The group is known to exist.
    Wait,
    Create(&'a ExpectedGroup),
    /// It joins no group, because the operator expects the state of a backup.
    Restore,
    /// It joins the group of its peers if they have one, and has a backup otherwise.
    JoinOrRestore,
}

#[derive(Debug)]
pub enum Decision {
    /// Create the group, or restore it.
    Create,
    Join(SecretBytes, ServingRole),
    /// Ask again, for this reason.
    Wait(String),
    /// Give up, for this reason.
    Refused(String),
}

pub fn decide(
    own: &str,
    peers: &BTreeSet<String>,
    intent: Intent<'_>,
    answers: &BTreeMap<String, ApiResult<PeerAnswer>>,
) -> Decision {
    let unasked = peers.iter().filter(|peer| *peer != own && !answers.contains_key(*peer));
    let mut obstacles: Vec<String> = unasked.map(|peer| format!("{peer} has not answered")).collect();
    for (peer, answer) in answers {
        obstacles.push(match answer {
            Ok(answer) if matches!(intent, Intent::Restore) && !matches!(answer, PeerAnswer::Empty { .. }) => {
                return Decision::Refused(format!(
                    "{peer} has a group, so nothing was restored. To join that group, omit --restore. To replace it, \
                     stop all of its members, and move their files away"
                ));
            }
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
            Ok(PeerAnswer::Empty { expects: None, .. }) if matches!(intent, Intent::Create(_)) => {
                format!("{peer} may only join an existing group")
            }
            Ok(PeerAnswer::Empty { expects: Some(theirs), .. }) if matches!(intent, Intent::Create(own) if own != theirs) => {
                format!("{peer} has another label, recovery key or locking")
            }
            Ok(PeerAnswer::Empty { .. }) => continue,
            Ok(PeerAnswer::AskPrimary(primary)) => format!("{peer} has a group, whose primary is {primary}"),
            Ok(PeerAnswer::Later(why)) => format!("{peer} has a group, but {why}"),
            Ok(PeerAnswer::NeedsApproval(id)) => {
                format!("{peer} has a group, but request {id} waits for approval: see 'keyraft approval show {id}'")
            }
            Ok(PeerAnswer::IsRemoved(_) | PeerAnswer::Enrolled(..) | PeerAnswer::Group(_)) => {
                format!("{peer} sent an unexpected answer")
            }
            Err(_) if mutant::is_on(Mutant::TakeSilenceForEmpty) => continue,
            Err(failure) => format!("{peer}: {}", failure.message),
        });
    }
    obstacles.extend(
        matches!(intent, Intent::Wait).then(|| "this machine may only join an existing group".into()),
    );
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

    fn only_joins(address: &str) -> ApiResult<PeerAnswer> {
        Ok(PeerAnswer::Empty { address: address.into(), peers: set("abc"), expects: None })
    }

    #[test]
    fn only_the_first_peer_restores_and_only_if_all_others_are_empty() {
        let restore = |own, other: &str, third| {
            let answers = BTreeMap::from([(other.into(), only_joins(other)), ("c".into(), third)]);
            decide(own, &set("abc"), Intent::Restore, &answers)
        };
        assert!(matches!(restore("a", "b", empty("c", "abc", true)), Decision::Create));
        assert!(matches!(restore("b", "a", only_joins("c")), Decision::Wait(_)));
        let silent = Err(ApiError::new(FailureKind::Deadline, "silent"));
        for third in [silent, only_joins("b"), empty("c", "abcd", false)] {
            assert!(matches!(restore("a", "b", third.clone()), Decision::Wait(_)), "{third:?}");
        }
        for third in [PeerAnswer::IsRemoved(false), PeerAnswer::Later("it has no quorum".into())] {
            assert!(matches!(restore("a", "b", Ok(third.clone())), Decision::Refused(_)), "{third:?}");
        }
    }

    #[test]
    fn peer_with_a_backup_joins_a_group_instead_of_restoring_it() {
        let with_backup = |third| {
            let answers = BTreeMap::from([("b".into(), only_joins("b")), ("c".into(), third)]);
            decide("a", &set("abc"), Intent::JoinOrRestore, &answers)
        };
        assert!(matches!(with_backup(empty("c", "abc", false)), Decision::Create));
        let invited = PeerAnswer::Invited(SecretBytes(vec![1].into()), ServingRole::Active);
        assert!(matches!(with_backup(Ok(invited)), Decision::Join(..)));
        let silent = Err(ApiError::new(FailureKind::Deadline, "silent"));
        for third in [silent, Ok(PeerAnswer::Later("it has no quorum".into()))] {
            assert!(matches!(with_backup(third.clone()), Decision::Wait(_)), "{third:?}");
        }
    }

    #[test]
    fn only_the_first_peer_creates_and_only_if_all_others_are_empty_and_alike() {
        let creates = |own, other: &str, is_new: bool, third: Option<ApiResult<PeerAnswer>>| {
            let mut answers = BTreeMap::from([(other.into(), empty(other, "abc", false))]);
            answers.extend(third.map(|answer| ("c".into(), answer)));
            let expected = group(false);
            let intent = if is_new { Intent::Create(&expected) } else { Intent::Wait };
            matches!(decide(own, &set("abc"), intent, &answers), Decision::Create)
        };
        assert!(creates("a", "b", true, Some(empty("c", "abc", false))));
        assert!(!creates("b", "a", true, Some(empty("c", "abc", false))));
        assert!(!creates("a", "b", false, Some(empty("c", "abc", false))));
        assert!(!creates("a", "b", true, None));
        for third in [
            empty("b", "abc", false),
            empty("c", "abcd", false),
            empty("c", "abc", true),
            only_joins("c"),
            Ok(PeerAnswer::Later("it has no quorum".into())),
            Ok(PeerAnswer::AskPrimary("d".into())),
            Err(ApiError::new(FailureKind::Deadline, "silent")),
        ] {
            assert!(!creates("a", "b", true, Some(third.clone())), "{third:?}");
        }
    }
}
