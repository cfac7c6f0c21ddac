//! The report about a group with its verdict, and whether the group would lose anything while one member is down. Pure.

use super::dependencies::{DependencyView, Dependent, SingleMember};
use super::facts::{Facts, serves};
use super::gather::{Answers, Details};
use super::members::{Cause, Finding, MemberRow, NextLoss, Quorum, serving};
use super::problems::{Step, findings_and_notes, member_findings, steps, unconfirmed};
use crate::Verdict;
use crate::calls::Requests;
use keyraft_client::clock::{Clock, UnixMillis};
use keyraft_client::domain::{Feature, IsolatedService, MemberId};
use keyraft_client::escape::line as printable;
use keyraft_client::fields;
use keyraft_client::protocol::{ApiError, DependencyKind, GroupStatus};
use serde::Serializer;

fields! {
    /// Everything that is known about a group. Serialized, it is `keyraft status --json`.
    pub struct StatusReport {
        #[serde(serialize_with = "verdict_word")]
        verdict: Verdict,
        well: bool,
        /// The verdict and its consequences in one line.
        summary: String,
        findings: Vec<Finding>,
        /// Remarks that do not need immediate attention.
        notes: Vec<String>,
        #[serde(skip)]
        steps: Vec<Step>,
        can_change: bool,
        /// False at a copy, at a removed member and in a conflict, where the member's state is not the group's.
        #[serde(skip)]
        describes_group: bool,
        members_serving: usize,
        voters_to_spare: usize,
        members_to_spare: MembersToSpare,
        #[serde(flatten)]
        facts: Facts,
    }
    /// How many more members may fail before some change, and before some use of a key, becomes impossible. None if none
    /// is possible now.
    pub struct MembersToSpare { changes: Option<usize>, uses: Option<usize> }
}

/// Scripts see the lack of redundancy in `well`.
fn verdict_word<S: Serializer>(verdict: &Verdict, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(match verdict {
        Verdict::Ok | Verdict::NoRedundancy => "ok",
        Verdict::Degraded => "degraded",
        Verdict::Down => "down",
    })
}

impl Requests<'_> {
    /// Asks the member, and judges its answers.
    pub async fn status_report(self) -> Result<StatusReport, ApiError> {
        let answers = self.gather_status(self.status().await?).await?;
        Ok(StatusReport::new(&answers, Clock.unix()))
    }
}

impl StatusReport {
    pub fn new(answers: &Answers, now: UnixMillis) -> Self {
        let (facts, details) = (Facts::of(answers, now), &answers.details);
        let (status, rows) = (&facts.status, &facts.members);
        let unconfirmed = details.standing.as_ref().and_then(|standing| standing.unconfirmed.as_ref());
        let is_in_conflict = facts.conflicts.contains(&facts.answered_by);
        let awaits_upgrade = !status.supports(Feature::Base) && !rows.is_empty();

        let copy = |(position, text): (usize, &String)| {
            let cause = if details.is_copy { Cause::ProcessIsCopy } else { Cause::Copy(position) };
            cause.finding(None, printable(text))
        };
        let mut findings: Vec<Finding> = details.copies.iter().enumerate().map(copy).collect();
        let (others, notes) = findings_and_notes(&facts, details);
        let down = |why: &str| (Verdict::Down, format!("DOWN: {why}"));
        // In all cases but the last, the other findings follow from the one that is named.
        let (verdict, summary) = if details.is_copy {
            down("this process is a copy of a member, and serves nothing")
        } else if status.is_from_removed_member {
            down("this member was removed from its group, and serves nothing. Ask another member")
        } else if is_in_conflict {
            findings
                .extend(unconfirmed.map(|why| Cause::Conflict.finding(status.answered_by, printable(why))));
            down("this member's history conflicts with the group's, so it serves nothing")
        } else if awaits_upgrade {
            findings.extend(unconfirmed.map(|why| Cause::AwaitsUpgrade.finding(None, printable(why))));
            let is_cut_off = |finding: &Finding| finding.cause == Cause::FailedLookup;
            findings.extend(member_findings(rows, details).into_iter().filter(is_cut_off));
            down("no key can be used or changed: the group waits for its upgrade")
        } else {
            findings.extend(others);
            summary_line(&facts, findings.is_empty(), unconfirmed.is_some())
        };

        let (quorum, members_serving) = (Quorum::of(rows), serving(rows));
        let can_change = quorum.missing_reason(status).is_none()
            && unconfirmed.is_none()
            && !details.is_copy
            && !awaits_upgrade;
        let is_redundant = quorum.expendable_voters() > 0 && members_serving > 1;
        Self {
            verdict,
            well: verdict == Verdict::Ok,
            summary: summary + &summary_suffix(status),
            steps: steps(&facts, &findings, can_change, is_redundant),
            findings,
            notes,
            can_change,
            describes_group: !details.is_copy && !is_in_conflict && !status.is_from_removed_member,
            members_serving,
            voters_to_spare: quorum.expendable_voters(),
            members_to_spare: members_to_spare(&facts, can_change),
            facts,
        }
    }
}

/// The first line of `status`. It never reports a healthy group without a warning if the loss of one more member would
/// prevent changes, stop an application, or take a key or a mechanism away.
fn summary_line(facts: &Facts, is_well: bool, is_unconfirmed: bool) -> (Verdict, String) {
    let (status, rows, partial_loss) = (&facts.status, &facts.members, facts.dependencies.effect());
    let outage = facts.single_member_host_configs.first().map(SingleMember::effect);
    let outage = outage.or_else(|| facts.dependent_applications.iter().find_map(Dependent::effect));
    let (all, quorum) = (rows.len(), Quorum::of(rows));
    if all == 0 {
        let text = "DOWN: this member has joined, but has not connected to the group yet: check the network, and \
                that the other members are running";
        return (Verdict::Down, text.into());
    }
    let next = NextLoss::of(status, rows);
    if is_well {
        let primary =
            rows.iter().find(|row| row.role == "primary").map(MemberRow::display_name).unwrap_or_default();
        let which = if all == 1 { "it" } else { "one" };
        return match next
            .effect()
            .map(|effect| format!("if {which} fails, {effect}"))
            .or(outage)
            .or(partial_loss)
        {
            None => {
                (Verdict::Ok, format!("OK: {all} of {all} members are in sync, the primary is {primary}"))
            }
            Some(effect) => (
                Verdict::NoRedundancy,
                format!("OK, no redundancy: {all} of {all} members in sync; {effect}"),
            ),
        };
    }
    let fenced = status.options.isolated_service == IsolatedService::Fence;
    let (serving, missing_quorum) = (serving(rows), quorum.missing_reason(status));
    if serving == 0 || (fenced && missing_quorum.is_some()) {
        let why = missing_quorum.unwrap_or_else(|| format!("{serving} of {all} members serve"));
        return (Verdict::Down, format!("DOWN: no key can be used or changed: {why}"));
    }
    let next_loss = match next.effect() {
        Some(effect) if next == NextLoss::Everything || missing_quorum.is_none() => {
            format!("; if one more fails, {effect}")
        }
        _ => String::new(),
    };
    let keys = match missing_quorum {
        Some(missing_quorum) => format!("keys can be used, but CANNOT be changed: {missing_quorum}"),
        None if is_unconfirmed => "keys can be used, but no primary confirms that they can be changed".into(),
        None => "keys can be used and changed".into(),
    };
    let partial_loss = partial_loss.map(|effect| format!("; {effect}")).unwrap_or_default();
    (
        Verdict::Degraded,
        format!("DEGRADED: {serving} of {all} members serve; {keys}{next_loss}{partial_loss}"),
    )
}

/// What the first line adds, so that it is not read as all being well.
fn summary_suffix(status: &GroupStatus) -> String {
    let clients = match status.suspended_clients.len() {
        0 => String::new(),
        1 => "; 1 client is SUSPENDED since the restore".into(),
        count => format!("; {count} clients are SUSPENDED since the restore"),
    };
    let conflict =
        if status.other_epochs.is_empty() { "" } else { "; CONFLICT: the group runs twice since a restore" };
    clients + conflict
}

fn members_to_spare(facts: &Facts, can_change: bool) -> MembersToSpare {
    let Facts { status, members: rows, dependencies, .. } = facts;
    let serving = serving(rows).checked_sub(1);
    let both =
        serving.filter(|_| can_change).map(|serving| serving.min(Quorum::of(rows).expendable_voters()));
    let uses = if status.options.isolated_service == IsolatedService::Fence { both } else { serving };
    let limited = |spare: Option<usize>, kinds: &[DependencyKind]| {
        spare.map(|spare| dependencies.members_to_spare(kinds).map_or(spare, |limit| spare.min(limit)))
    };
    MembersToSpare {
        changes: limited(both, &[DependencyKind::Creation]),
        uses: limited(uses, &[DependencyKind::Keys, DependencyKind::OwnKeys, DependencyKind::Mechanisms]),
    }
}

fields! {
    /// The result of `member can-stop`.
    pub struct CanStop {
        member: String,
        can_stop: bool,
        reasons: Vec<String>,
        #[serde(skip)]
        display_name: String,
        /// The other members that are in sync.
        #[serde(skip)]
        remaining: usize,
    }
}

/// Only members that the primary has just confirmed as in sync count.
pub fn can_stop(member: MemberId, answers: &Answers) -> CanStop {
    let (facts, Details { copies, standing, dependencies, .. }) =
        (Facts::of(answers, UnixMillis(0)), &answers.details);
    let (rows, id) = (&facts.members, member.to_string());
    let is_confirmed = |id| standing.as_ref().is_some_and(|standing| standing.in_sync.contains(&id));
    let serves = |id| is_confirmed(id) && serves(rows, id);
    let remaining =
        Vec::from_iter(rows.iter().filter(|row| row.member.member != member && serves(row.member.member)));

    let mut reasons: Vec<String> = copies.iter().map(|copy| printable(copy)).collect();
    reasons.extend(match standing {
        Some(standing) => unconfirmed(&facts.status, standing),
        None => Some("this process is a copy of a member, and cannot tell: ask a member".into()),
    });
    let (voters, needed) = (remaining.iter().filter(|row| row.member.voter).count(), Quorum::of(rows).needed);
    if standing.is_some() && remaining.is_empty() {
        reasons.push("no other member serves, so no key could be used".into());
    }
    if standing.is_some() && voters < needed {
        reasons.push(format!("the quorum needs {needed} voters that are in sync, and {voters} would remain"));
    }
    // A start refuses a damaged file, and the repair of another member may need this one's copy.
    let damaged = rows.iter().filter(|row| row.scrub.as_ref().is_some_and(|scrub| scrub.unrepaired > 0));
    reasons.extend(damaged.map(|row| {
        format!("{} has damage that is not repaired yet: see 'keyraft status'", row.listed.member)
    }));
    if serves(member) {
        reasons.extend(DependencyView::new(dependencies, serves).only_served_by(member));
        let singles = facts.single_member_host_configs.iter().filter(|single| single.member == id);
        reasons.extend(singles.map(SingleMember::effect));
        let dependents = facts.dependent_applications.iter().filter(|application| application.member == id);
        reasons.extend(dependents.filter_map(Dependent::effect));
    }
    let row = rows.iter().find(|row| row.member.member == member);
    let display_name = row.map_or_else(|| id.clone(), MemberRow::display_name);
    CanStop { member: id, can_stop: reasons.is_empty(), reasons, display_name, remaining: remaining.len() }
}
