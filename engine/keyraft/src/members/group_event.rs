//! What has changed between two statuses of a group. Pure.

use crate::{MemberStatus, Problem, Status, Verdict};
use keyraft_client::events::Event;

/// A change in a group. See [`Admin::events`](crate::Admin::events).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The member with this name is the primary. None if no primary is known.
    PrimaryChanged(Option<String>),
    /// The group has a new member, which may be in sync already.
    MemberJoined(MemberStatus),
    /// A member was removed. This is its last known state.
    MemberRemoved(MemberStatus),
    /// A member has entered the in-sync set.
    JoinedInSync(MemberStatus),
    /// A member has left the in-sync set.
    LeftInSync(MemberStatus),
    /// Something else about a member has changed, such as its health, its role or its address.
    MemberChanged(MemberStatus),
    /// The group has a new problem. It is not reported again when only its message changes.
    ProblemFound(Problem),
    /// The group does not have this problem any more.
    ProblemEnded(Problem),
    /// The verdict has changed. It follows the events that explain it.
    VerdictChanged(Verdict),
}

impl GroupEvent {
    /// The code with which members log this, if it has one. The manual's page "Events" explains each.
    pub fn code(&self) -> Option<&'static str> {
        let event = match self {
            Self::PrimaryChanged(Some(_)) => Event::PrimaryChanged,
            Self::PrimaryChanged(None) => Event::PrimaryUnknown,
            Self::MemberJoined(_) => Event::MemberAdmitted,
            Self::MemberRemoved(_) => Event::LogMemberRemoved,
            Self::JoinedInSync(_) => Event::JoinedInSync,
            Self::LeftInSync(_) => Event::LeftInSync,
            Self::ProblemFound(problem) => return problem.code,
            Self::MemberChanged(_) | Self::ProblemEnded(_) | Self::VerdictChanged(_) => return None,
        };
        Some(event.code())
    }
}

/// Replaces the known status, and returns the changes. `was_unavailable` repeats the verdict.
pub(crate) fn advance(known: &mut Status, mut new: Status, was_unavailable: bool) -> Vec<GroupEvent> {
    // After a failover, a member that is behind may answer. A new member that it lacks was not removed.
    if new.id == known.id && new.position < known.position {
        (new.members, new.position) = (known.members.clone(), known.position);
    }
    let old = std::mem::replace(known, new);
    let mut events = Vec::new();
    if old.primary != known.primary {
        events.push(GroupEvent::PrimaryChanged(known.primary.clone()));
    }
    let removed = old.members.iter().filter(|member| known.members.iter().all(|other| other.id != member.id));
    events.extend(removed.cloned().map(GroupEvent::MemberRemoved));
    for member in &known.members {
        let event = match old.members.iter().find(|before| before.id == member.id) {
            None => GroupEvent::MemberJoined,
            Some(before) if before == member => continue,
            Some(before) if before.is_in_sync == member.is_in_sync => GroupEvent::MemberChanged,
            Some(_) if member.is_in_sync => GroupEvent::JoinedInSync,
            Some(_) => GroupEvent::LeftInSync,
        };
        events.push(event(member.clone()));
    }
    events.extend(only_in(&old, known).map(GroupEvent::ProblemEnded));
    events.extend(only_in(known, &old).map(GroupEvent::ProblemFound));
    if was_unavailable || old.verdict != known.verdict {
        events.push(GroupEvent::VerdictChanged(known.verdict));
    }
    events
}

fn only_in(status: &Status, other: &Status) -> impl Iterator<Item = Problem> {
    let is_shared =
        |one: &Problem| other.problems.iter().any(|it| it.cause == one.cause && it.member == one.member);
    status.problems.iter().filter(move |problem| !is_shared(problem)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::status::Cause;
    use crate::{MemberHealth, MemberRole};

    fn member(id: &str) -> MemberStatus {
        MemberStatus {
            id: id.into(),
            name: "same name".into(),
            address: String::new(),
            role: MemberRole::Voter,
            is_standby: false,
            is_in_sync: true,
            reason: None,
            health: MemberHealth::Healthy,
            version: String::new(),
        }
    }

    fn status(index: u64, ids: &[&str]) -> Status {
        Status {
            verdict: Verdict::Degraded,
            summary: String::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            can_change: true,
            id: "group".into(),
            label: String::new(),
            primary: None,
            answered_by: String::new(),
            members: ids.iter().copied().map(member).collect(),
            position: Some((1, index)),
        }
    }

    #[test]
    fn only_a_newer_list_of_the_group_changes_the_members() {
        let mut known = status(9, &["m1", "m2"]);
        assert_eq!(advance(&mut known, status(7, &["m1"]), false), []);
        assert_eq!(advance(&mut known, status(8, &["m1"]), false), []);
        assert_eq!(advance(&mut known, Status { position: None, ..status(99, &["m1"]) }, false), []);
        let replaced = [GroupEvent::MemberRemoved(member("m2")), GroupEvent::MemberJoined(member("m3"))];
        assert_eq!(advance(&mut known, status(10, &["m1", "m3"]), false), replaced);
    }

    #[test]
    fn problem_is_reported_once_while_its_message_changes() {
        let problem = |message: &str| Problem {
            message: message.into(),
            member: None,
            code: None,
            cause: Cause::Clock,
        };
        let with = |message| Status { problems: vec![problem(message)], ..status(1, &[]) };
        let mut known = status(1, &[]);
        assert_eq!(advance(&mut known, with("4 s"), false), [GroupEvent::ProblemFound(problem("4 s"))]);
        assert_eq!(advance(&mut known, with("5 s"), false), []);
        assert_eq!(advance(&mut known, with("6 s"), true), [GroupEvent::VerdictChanged(Verdict::Degraded)]);
        assert_eq!(advance(&mut known, status(1, &[]), false), [GroupEvent::ProblemEnded(problem("6 s"))]);
    }
}
