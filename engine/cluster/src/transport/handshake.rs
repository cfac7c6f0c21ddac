//! Checks the hello messages of both sides: who may communicate with whom. Pure. The accepting side explains
//! why it refuses.
//!
//! TLS has shown only that the caller has the key of its certificate, and anybody can write a certificate. So the
//! subject counts only if the replicated lists have it with that key, and the hello may claim no more than the
//! certificate. A member must also be of this cluster epoch, or the members that a forced recovery has left behind
//! could return.

use super::Caller;
use super::pki::CertSubject;
use keyraft_core::domain::{FeatureLevel, MemberId, UnsupportedLevel};
use keyraft_protocol::{ApiError, ApiResult, Channel, FailureKind, Hello};

/// Checks the hello and the certificate of a TCP caller at the accepting side.
pub(super) fn check_caller(
    ours: &Hello,
    theirs: &Hello,
    certificate: Option<&CertSubject>,
    admits: impl Fn(&CertSubject) -> bool,
) -> ApiResult<Caller> {
    ours.check_peer(theirs).map_err(forbidden)?;
    if theirs.group.is_some() && theirs.group != ours.group {
        return Err(forbidden("the caller belongs to another group: check the address".into()));
    }
    let Some(subject) = certificate else {
        return match (theirs.group, theirs.member) {
            (None, None) => Ok(Caller::Unproven),
            _ => Err(forbidden("a member must show its certificate".into())),
        };
    };
    if Some(subject.group()) != ours.group {
        return Err(forbidden("the certificate is one of another group".into()));
    }
    let caller = match subject {
        CertSubject::Member(identity) => {
            if theirs.group.is_none() {
                return Err(forbidden("a member must name its group".into()));
            }
            if theirs.member != Some(identity.member) {
                let message =
                    format!("the certificate is {}'s, and the caller claims to be another", identity.member);
                return Err(forbidden(message));
            }
            check_epoch(ours, theirs).map_err(forbidden)?;
            match theirs.channel {
                Channel::Recovery => Caller::Recovering(identity.member),
                // A member that joined in a lost history is not listed, and gets the rights of any stranger.
                Channel::Comparison if !admits(subject) => return Ok(Caller::Unproven),
                Channel::Comparison => Caller::Recovering(identity.member),
                Channel::Heartbeat | Channel::Bulk | Channel::Calls | Channel::Slot => {
                    Caller::Member(identity.member)
                }
            }
        }
        CertSubject::Operator(_) if theirs.member.is_some() => {
            return Err(forbidden("the certificate is an operator's, not a member's".into()));
        }
        CertSubject::Operator(identity) => Caller::Operator(identity.name.clone(), identity.tls),
        CertSubject::Application(identity) => {
            if theirs.member.is_some() {
                let message = format!(
                    "the certificate is the client {}'s, and the caller claims to be a member",
                    identity.name
                );
                return Err(forbidden(message));
            }
            Caller::Application(identity.name.clone())
        }
    };
    if !admits(subject) {
        return Err(removed(subject));
    }
    Ok(caller)
}

/// Checks the certificate of a caller at the KMIP port, which has no hello. Only applications are accepted.
pub(super) fn check_kmip_caller(
    ours: &Hello,
    certificate: Option<&CertSubject>,
    admits: impl Fn(&CertSubject) -> bool,
) -> ApiResult<Caller> {
    let Some(CertSubject::Application(client)) = certificate else {
        return Err(forbidden("a KMIP client needs a certificate from 'keyraft client add'".into()));
    };
    check_caller(ours, &Hello::application(), certificate, admits).map(|_| Caller::Kmip(client.name.clone()))
}

/// The error for a member that is not in the member list, and for an application or operator that is not listed.
pub(super) fn removed(subject: &CertSubject) -> ApiError {
    forbidden(match subject {
        CertSubject::Member(identity) => format!(
            "{} with this certificate is not a member of this group as this member knows it: if it was \
             removed, let it join again with a new invitation; if it has just joined, this member will \
             learn of it",
            identity.member
        ),
        CertSubject::Operator(identity) => format!(
            "the operator '{}' with this certificate is not one that this member knows: if it was removed, \
             it needs a new certificate from 'keyraft operator add', with --replace if the name is still listed",
            identity.name
        ),
        CertSubject::Application(identity) => format!(
            "the client '{}' with this certificate is not one that this member knows: if it was removed, \
             let an operator add it again with 'keyraft client add', with --replace if the name is still listed; \
             if it was renewed, give it the new certificate; if it has just been added, this member will learn of it",
            identity.name
        ),
    })
}

/// The error for a member whose connection does not prove the envelope key.
pub(super) fn not_proved(member: MemberId) -> ApiError {
    forbidden(format!(
        "{member} does not prove that it has the group's envelope key, which only its token can decrypt: start \
         it with its own token, or run 'keyraft recover' to give a new one the group's keys. If members \
         were restored from snapshots, first see whether 'keyraft status' names a conflict"
    ))
}

/// Checks the hello of a local client: its release must work with this one.
pub(super) fn check_local(theirs: &Hello) -> ApiResult<()> {
    Hello::anonymous().check_peer(theirs).map_err(forbidden)
}

/// Checks the answer at the connecting side: it must come from the intended member, of the same group and
/// cluster epoch.
pub(super) fn check_member(ours: &Hello, theirs: &Hello, expected: MemberId) -> Result<(), String> {
    ours.check_peer(theirs)?;
    if theirs.group != ours.group {
        return Err("it belongs to another group".into());
    }
    if theirs.member != Some(expected) {
        return Err(format!("it does not claim to be {expected}"));
    }
    check_epoch(ours, theirs)
}

/// Checks the answer at a joining member or local client.
pub(super) fn check_anonymous(theirs: &Hello) -> Result<(), String> {
    Hello::anonymous().check_peer(theirs)
}

/// Refuses a member that could not decode the log. A member that needs a higher level is accepted, because this
/// one may not have applied the latest entries yet.
pub(super) fn check_group_level(theirs: &Hello, level: FeatureLevel) -> Result<(), String> {
    if level > theirs.release.newest_level {
        return Err(UnsupportedLevel { release: theirs.release, level }.to_string());
    }
    Ok(())
}

fn check_epoch(ours: &Hello, theirs: &Hello) -> Result<(), String> {
    match theirs.epoch.cmp(&ours.epoch) {
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Less => Err(format!(
            "the peer is of the older epoch {}, the group of {}: the older member must join again as a new \
             one",
            theirs.epoch, ours.epoch
        )),
        std::cmp::Ordering::Greater => Err(format!(
            "this member is of the older epoch {}, the peer of {}: the older member must join again as a \
             new one",
            ours.epoch, theirs.epoch
        )),
    }
}

fn forbidden(message: String) -> ApiError {
    ApiError::new(FailureKind::Forbidden, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::pki::{ApplicationSubject, MemberSubject};
    use keyraft_core::domain::{ClusterEpoch, Fingerprint, GroupId, Release};

    const GROUP: GroupId = GroupId([1; 8]);
    const TLS: Fingerprint = Fingerprint([2; 32]);

    fn hello(member: u64) -> Hello {
        let member = Some(MemberId(member));
        Hello {
            release: Release::BUILT,
            group: Some(GROUP),
            epoch: ClusterEpoch(2),
            member,
            channel: Channel::Bulk,
        }
    }

    fn check_subject(theirs: &Hello, subject: &CertSubject, listed: bool) -> ApiResult<Caller> {
        check_caller(&hello(1), theirs, Some(subject), |_| listed)
    }

    #[test]
    fn application_is_identified_by_its_certificate() {
        let name = "web".parse().expect("a name");
        let subject = CertSubject::Application(ApplicationSubject { group: GROUP, name, tls: TLS });
        let theirs = Hello::application();
        let known = check_subject(&theirs, &subject, true);
        assert_eq!(known, Ok(Caller::Application("web".parse().expect("a name"))));
        let refused = |theirs: &Hello, subject: &CertSubject, listed, why: &str| {
            let failure = check_subject(theirs, subject, listed).expect_err(why);
            assert!(failure.kind == FailureKind::Forbidden && failure.message.contains(why), "{failure}");
        };
        refused(&theirs, &subject, false, "is not one that this member knows");
        refused(&hello(2), &subject, true, "claims to be a member");
        let CertSubject::Application(mut identity) = subject else { panic!("is one") };
        identity.group = GroupId([9; 8]);
        refused(&theirs, &CertSubject::Application(identity), true, "another group");
    }

    fn check(change: impl Fn(&mut Hello, &mut Option<MemberSubject>)) -> ApiResult<Caller> {
        let mut theirs = hello(2);
        let mut identity = Some(MemberSubject { group: GROUP, member: MemberId(2), tls: TLS });
        change(&mut theirs, &mut identity);
        let subject = identity.map(CertSubject::Member);
        let listed = |subject: &CertSubject| matches!(subject, CertSubject::Member(n) if n.member == MemberId(2) && n.tls == TLS);
        check_caller(&hello(1), &theirs, subject.as_ref(), listed)
    }

    #[test]
    fn members_and_joining_members_are_distinguished() {
        assert_eq!(check(|_, _| ()), Ok(Caller::Member(MemberId(2))));
        assert_eq!(
            check(|hello, identity| (*hello, *identity) = (Hello::anonymous(), None)),
            Ok(Caller::Unproven)
        );
        assert_eq!(check(|hello, _| hello.channel = Channel::Recovery), Ok(Caller::Recovering(MemberId(2))));
        assert_eq!(
            check(|hello, _| hello.channel = Channel::Comparison),
            Ok(Caller::Recovering(MemberId(2)))
        );
        let unlisted = check(|hello, identity| {
            (hello.channel, identity.as_mut().expect("an identity").tls) =
                (Channel::Comparison, Fingerprint([9; 32]));
        });
        assert_eq!(unlisted, Ok(Caller::Unproven));
    }

    #[test]
    fn wrong_hello_is_refused_with_the_reason() {
        type Change = fn(&mut Hello, &mut Option<MemberSubject>);
        let cases: [(Change, &str); 10] = [
            (|hello, _| hello.release.newest_level = FeatureLevel(7), "is too old"),
            (|hello, _| hello.group = Some(GroupId([9; 8])), "another group"),
            (|hello, _| hello.group = None, "must name its group"),
            (|_, identity| identity.as_mut().expect("an identity").group = GroupId([9; 8]), "another group"),
            (|hello, _| hello.epoch = ClusterEpoch(1), "older epoch 1"),
            (|hello, _| hello.epoch = ClusterEpoch(3), "this member is of the older epoch 2"),
            (|hello, _| hello.member = Some(MemberId(3)), "certificate is m2's"),
            (|hello, _| hello.member = None, "certificate is m2's"),
            (|_, identity| *identity = None, "must show its certificate"),
            (
                |_, identity| identity.as_mut().expect("an identity").tls = Fingerprint([9; 32]),
                "is not a member of this group as this member knows it",
            ),
        ];
        for (change, message) in cases {
            let failure = check(change).expect_err(message);
            assert_eq!(failure.kind, FailureKind::Forbidden);
            assert!(failure.message.contains(message), "{failure}");
        }
    }

    #[test]
    fn connecting_member_checks_the_other_hello() {
        let check = |change: fn(&mut Hello)| {
            let mut theirs = hello(1);
            change(&mut theirs);
            check_member(&hello(2), &theirs, MemberId(1))
        };
        assert_eq!(check(|_| ()), Ok(()));
        assert_eq!(check(|hello| hello.release = Release::BUILT.next()), Ok(()));
        assert!(check(|hello| hello.release.newest_level = FeatureLevel(7)).is_err());
        assert!(check(|hello| hello.group = None).is_err());
        assert!(check(|hello| hello.member = Some(MemberId(3))).is_err());
        assert!(check(|hello| hello.epoch = ClusterEpoch(1)).is_err());
        assert!(check(|hello| hello.epoch = ClusterEpoch(3)).is_err());
    }

    #[test]
    fn member_of_any_release_is_found_by_a_connection_that_only_shows_who_answers() {
        let ours = Hello { member: Some(MemberId(1)), ..Hello::anonymous() };
        let old =
            Hello { release: Release { newest_level: FeatureLevel(1), ..ours.release }, ..ours.clone() };
        assert!(check_member(&ours, &old, MemberId(1)).is_err());
        let probe = Hello { release: ours.release.claiming_all_levels(), ..ours };
        assert_eq!(check_member(&probe, &old, MemberId(1)), Ok(()));
    }
}
