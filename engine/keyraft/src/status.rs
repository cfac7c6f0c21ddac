//! The status of a group, as a program gets it.

use crate::Verdict;
use crate::group::status::{Attention, Cause, Finding, MemberRow, StatusReport};
use keyraft_client::domain::{MemberId, ServingRole};
use keyraft_client::protocol::GroupStatus;

/// The state of a group, as one member has reported it. Its texts are for people, and may change with any release.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// How well the group is.
    pub verdict: Verdict,
    /// The verdict and its consequences in one line: the first line of `keyraft status`.
    pub summary: String,
    /// What needs attention now.
    pub problems: Vec<Problem>,
    /// What will or may need attention, such as a certificate that expires soon, each with its advice.
    pub warnings: Vec<String>,
    /// Those of the warnings that need a person, the most urgent first. They do not change the verdict.
    pub attention: Vec<AttentionItem>,
    /// True if the answering member has just started, and cannot judge the group yet. Ask again in a few seconds.
    pub is_starting: bool,
    /// True if the group has a quorum, so that keys can be created, changed and deleted.
    pub can_change: bool,
    /// The group's id, in hexadecimal.
    pub id: String,
    /// The group's label.
    pub label: String,
    /// The name of the primary, if the answering member knows one.
    pub primary: Option<String>,
    /// The name of the member that has answered.
    pub answered_by: String,
    /// The members. Empty at a member that has joined, but has not reached the group yet.
    pub members: Vec<MemberStatus>,
    /// The epoch and the log index of `members`. None if the member's state is not the group's.
    pub(crate) position: Option<(u32, u64)>,
}

impl StatusReport {
    /// What the library shows of it.
    pub fn to_status(&self) -> Status {
        let (facts, group) = (&self.facts, &self.facts.status);
        Status {
            verdict: self.verdict,
            summary: self.summary.clone(),
            problems: self.findings.iter().map(|finding| Problem::new(group, finding.clone())).collect(),
            warnings: self.attention.iter().map(Attention::sentence).chain(self.notes.clone()).collect(),
            attention: self.attention.iter().map(AttentionItem::new).collect(),
            is_starting: self.starting,
            can_change: self.can_change,
            id: facts.group.clone(),
            label: facts.label.clone(),
            primary: group.primary.map(|primary| member_name(group, primary)),
            answered_by: member_name(group, group.answered_by),
            members: facts.members.iter().map(MemberStatus::new).collect(),
            position: self.describes_group.then_some((facts.epoch, facts.applied)),
        }
    }
}

impl Status {
    /// True only for [`Verdict::Ok`], like the field `well` of `keyraft status --json`.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let status = group.admin().status().await?;
    /// assert!(!status.is_well(), "a single member is not enough: {}", status.summary);
    /// # Ok(()) });
    /// ```
    pub fn is_well(&self) -> bool {
        self.verdict == Verdict::Ok
    }
}

/// The id stands in for the name of a member that the answering member does not list yet.
pub(crate) fn member_name(group: &GroupStatus, member: MemberId) -> String {
    let row = group.members.iter().find(|row| row.member == member);
    row.map_or_else(|| member.to_string(), |row| row.name.clone())
}

/// Something in a group that needs attention now.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// What is wrong, and what helps.
    pub message: String,
    /// The name of the member that has the problem. None if it is not about one member.
    pub member: Option<String>,
    /// The code with which members log it, such as `KR1201`, if it has one. The manual's page "Events" explains each.
    pub code: Option<&'static str>,
    pub(crate) cause: Cause,
}

impl Problem {
    fn new(group: &GroupStatus, Finding { cause, member, text }: Finding) -> Self {
        let member = member.map(|member| member_name(group, member));
        Self { message: text, member, code: cause.event().map(|event| event.code()), cause }
    }
}

/// Something that needs a person although the group works, such as keys that are in no backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AttentionItem {
    /// A word that never changes, such as `backup`. The manual's page "Status and metrics" lists all.
    pub kind: &'static str,
    /// What is the matter.
    pub message: String,
    /// What to do.
    pub advice: String,
    /// The command for that.
    pub command: String,
    /// The code of an event that says more, if there is one.
    pub code: Option<&'static str>,
}

impl AttentionItem {
    fn new(item: &Attention) -> Self {
        let Attention { kind, text: message, step } = item.clone();
        Self { kind: kind.name(), message, advice: step.text, command: step.command, code: step.event }
    }
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its id in messages and logs, such as `m3`. A member that joins again under its name gets a new one.
    pub id: String,
    /// Its name, by which the functions of [`Admin`](crate::Admin) find it.
    pub name: String,
    /// Where the others reach it, as `host:port`.
    pub address: String,
    /// Its role in Raft.
    pub role: MemberRole,
    /// True if it serves only while no active member does.
    pub is_standby: bool,
    /// True if changes wait for it, so that it has every key. Without a quorum, nobody can record that a member has left
    /// the in-sync set, so check its `health` too.
    pub is_in_sync: bool,
    /// Why it is out of sync. None while it is in sync or catching up.
    pub reason: Option<String>,
    /// What it has just reported about itself.
    pub health: MemberHealth,
    /// True if it has just started, and is not back in service yet.
    pub is_starting: bool,
    /// The version of keyraft that it ran at its last start.
    pub version: String,
}

impl MemberStatus {
    fn new(row: &MemberRow) -> Self {
        let listed = &row.listed;
        Self {
            id: listed.member.clone(),
            name: listed.name.clone(),
            address: listed.address.clone(),
            role: match (listed.primary, listed.voter) {
                (true, _) => MemberRole::Primary,
                (false, true) => MemberRole::Voter,
                (false, false) => MemberRole::Learner,
            },
            is_standby: row.member.serving_role == ServingRole::Standby,
            is_in_sync: listed.in_sync,
            reason: listed.reason.clone().filter(|_| !listed.in_sync),
            health: match row.token_works {
                None => MemberHealth::NoAnswer,
                Some(false) => MemberHealth::TokenFailed,
                Some(true) if row.refuses.is_some() => MemberHealth::Refusing,
                Some(true) => MemberHealth::Healthy,
            },
            is_starting: row.starting,
            version: listed.version.clone(),
        }
    }
}

/// The role of a member in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberRole {
    /// It leads the group, and executes its changes.
    Primary,
    /// It counts for the quorum, and can become the primary.
    Voter,
    /// It receives the log, but does not count for the quorum.
    Learner,
}

/// What a member has just reported about itself. [`Status::problems`] has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberHealth {
    /// Its token works, and it accepts operations with keys.
    Healthy,
    /// Its token works, but it refuses operations with keys, for example while it catches up.
    Refusing,
    /// Its token has failed.
    TokenFailed,
    /// It did not answer in time.
    NoAnswer,
}
