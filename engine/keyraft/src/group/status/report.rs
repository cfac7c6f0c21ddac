//! The report about a group with its verdict, and whether the group would lose anything while one member is down. Pure.

use super::attention::{Attention, attention};
use super::dependencies::{DependencyView, Dependent, SingleMember};
use super::facts::{Facts, serves};
use super::gather::{Answers, Details};
use super::installation::{Installation, Invocation};
use super::members::{Cause, Finding, MemberRow, NextLoss, Quorum, list, serving};
use super::problems::{findings_and_notes, member_findings, unconfirmed};
use super::steps::{Step, steps, steps_during_start};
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
        /// What to do about them.
        steps: Vec<Step>,
        attention: Vec<Attention>,
        /// Remarks that need no person.
        notes: Vec<String>,
        /// True if the answering member is starting, and cannot judge the group yet.
        starting: bool,
        #[serde(skip)]
        installation: Installation,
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
    pub async fn status_report(self, caller: Invocation) -> Result<StatusReport, ApiError> {
        let answers = self.gather_status(self.status().await?).await?;
        Ok(StatusReport::for_caller(&answers, Clock.unix(), caller))
    }
}

impl StatusReport {
    pub fn new(answers: &Answers, now: UnixMillis) -> Self {
        Self::for_caller(answers, now, Invocation::default())
    }

    /// With commands that work for this caller.
    pub fn for_caller(answers: &Answers, now: UnixMillis, caller: Invocation) -> Self {
        let (facts, details) = (Facts::of(answers, now), &answers.details);
        let installation = Installation::new(caller, &facts);
        let (status, rows) = (&facts.status, &facts.members);
        let unconfirmed = details.standing.as_ref().and_then(|standing| standing.unconfirmed.as_ref());
        let is_in_conflict = facts.conflicts.contains(&facts.answered_by);
        let awaits_upgrade = !status.supports(Feature::Base) && !rows.is_empty();

        let copy = |(position, text): (usize, &String)| {
            let cause = if details.is_copy { Cause::ProcessIsCopy } else { Cause::Copy(position) };
            cause.finding(None, printable(text))
        };
        let mut findings: Vec<Finding> = details.copies.iter().enumerate().map(copy).collect();
        let (others, notes) = findings_and_notes(&facts, details, &installation);
        let describes_group = !details.is_copy && !is_in_conflict && !status.is_from_removed_member;
        // Without a finding, a primary has confirmed the member since it sent its status.
        let starting = status.is_starting && describes_group && !awaits_upgrade && !others.is_empty();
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
            findings.extend(member_findings(rows, details, &installation).into_iter().filter(is_cut_off));
            down("no key can be used or changed: the group waits for its upgrade")
        } else if starting {
            findings.extend(others.into_iter().filter(|finding| finding.cause.holds_during_start()));
            let (verdict, summary) = starting_line(&facts, unconfirmed.is_some());
            let text = format!("{} is starting, and has not heard the primary yet", answering_name(&facts));
            findings.insert(0, Cause::Starting.finding(status.answered_by, text));
            (verdict, summary)
        } else {
            findings.extend(others);
            summary_line(&facts, findings.is_empty(), unconfirmed.is_some())
        };

        let (quorum, members_serving) = (Quorum::of(rows), serving(rows));
        let can_change = quorum.missing_reason(status).is_none()
            && unconfirmed.is_none()
            && !details.is_copy
            && !awaits_upgrade
            && !starting;
        let is_redundant = quorum.expendable_voters() > 0 && members_serving > 1;
        let is_known = describes_group && !starting && !awaits_upgrade;
        let attention = if is_known { attention(&facts, details, &installation) } else { Vec::new() };
        Self {
            verdict,
            well: verdict == Verdict::Ok,
            summary: summary + &summary_suffix(status, attention.len()),
            steps: match starting {
                true => steps_during_start(&facts, &findings, &installation),
                false => steps(&facts, &findings, &installation, (can_change, is_redundant)),
            },
            findings,
            attention,
            notes: if starting { Vec::new() } else { notes },
            starting,
            installation,
            can_change,
            describes_group,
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

fn answering_name(facts: &Facts) -> String {
    let own = facts.members.iter().find(|row| row.member.member == facts.status.answered_by);
    own.map_or_else(|| facts.answered_by.clone(), MemberRow::display_name)
}

/// The first line at a member that is starting. Its state may call members out of sync that have long been back, so their
/// own word counts. Scripts take every verdict but `Down` for usable keys.
fn starting_line(facts: &Facts, is_unconfirmed: bool) -> (Verdict, String) {
    let serving = facts.members.iter().filter(|row| row.serving == Some(true));
    let (verdict, keys) = match Vec::from_iter(serving.map(|row| row.member.member)).as_slice() {
        [] if facts.members.iter().all(|row| row.answers.is_none()) => {
            (summary_line(facts, false, is_unconfirmed).0, String::new())
        }
        [] => (Verdict::Down, "; it knows of no member that serves yet".into()),
        serving => (Verdict::Degraded, format!("; keys can be used at {}", list(serving))),
    };
    (
        verdict,
        format!("STARTING: {} has just started, and cannot judge the group yet{keys}", answering_name(facts)),
    )
}

/// What the first line adds, so that it is not read as all being well.
fn summary_suffix(status: &GroupStatus, attention: usize) -> String {
    let clients = match status.suspended_clients.len() {
        0 => String::new(),
        1 => "; 1 client is SUSPENDED since the restore".into(),
        count => format!("; {count} clients are SUSPENDED since the restore"),
    };
    let conflict =
        if status.other_epochs.is_empty() { "" } else { "; CONFLICT: the group runs twice since a restore" };
    let attention = match attention {
        0 => String::new(),
        1 => "; 1 item needs ATTENTION".into(),
        count => format!("; {count} items need ATTENTION"),
    };
    clients + conflict + &attention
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
