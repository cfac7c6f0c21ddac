//! Each member with its health, their quorum, and the findings that can be about them.

use keyraft_client::clock::UnixMillis;
use keyraft_client::domain::{IsolatedService, LeaveReason, MemberId, conflict_advice};
use keyraft_client::escape::line as printable;
use keyraft_client::events::Event;
use keyraft_client::protocol::{
    GroupStatus, Launcher, MemberHealth, MemberHealthReport, MemberStatus, ScrubStatus, TokenHealth,
};
use keyraft_client::time_format::{format_duration, format_utc};
use keyraft_client::{fields, limits};
use serde::Serialize;

fields! {
    /// What the group's state says about a member: a row of `member list`.
    pub struct ListedMember(status: &GroupStatus, m: &MemberStatus) {
        member: String = m.member.to_string(),
        name: String = m.name.clone(),
        address: String = m.address.clone(),
        voter: bool = m.voter,
        priority: u8 = m.priority,
        weight: u32 = m.weight,
        version: String = m.release.to_string(),
        primary: bool = status.primary == Some(m.member),
        mode: String = m.serving_role.to_string(),
        in_sync: bool = m.in_sync,
        awaits_operator: bool = m.awaits_operator,
        reason: Option<String> = leave_reason(m),
        reached: Option<u64> = m.reached.map(|i| i.0),
        token: String = m.token.clone(),
        cannot: Vec<UnsupportedKey> =
            m.cannot.iter().map(|(kind, why)| UnsupportedKey { kind: kind.to_string(), why: why.to_string() }).collect(),
    }
    pub struct UnsupportedKey { kind: String, why: String }
    /// A member with what it has just reported.
    pub struct MemberRow(
        status: &GroupStatus,
        member: &MemberStatus,
        health: Option<&MemberHealth>,
        report: Option<&MemberHealthReport>,
        last_contact_ms: Option<u64>,
        keys: u64,
        now: UnixMillis
    ) {
        #[serde(flatten)]
        listed: ListedMember = ListedMember::new(status, member),
        role: &'static str = role(status, member),
        since: Option<String> = health.map(|health| format_utc(health.since)),
        /// None if the caller may not see the reports.
        answers: Option<bool> = health.map(|_| report.is_some()),
        serving: Option<bool> = report.map(|report| report.refuses.is_none()),
        refuses: Option<String> = report.and_then(|report| report.refuses.clone()),
        token_works: Option<bool> = report.map(|report| report.token == TokenHealth::Healthy),
        operations_per_second: Option<f64> = report.map(|report| report.rate),
        pending: Option<u64> = report.map(|report| report.pending),
        reconcile_failures: Option<u64> = report.map(|report| report.reconcile_failures),
        started: Option<String> = report.map(|report| format_utc(report.started)),
        starting: bool = is_starting(status, member, health),
        launcher: Option<&'static str> = report.and_then(|report| Some(launcher_name(&report.deployment.as_ref()?.launcher))),
        socket: Option<String> = report.and_then(|report| Some(report.deployment.as_ref()?.socket.clone())),
        /// Since the primary's last contact with it. 0 if it has just answered.
        last_contact_ms: Option<u64> = last_contact_ms,
        scrub: Option<ScrubFields> = None,
        #[serde(skip)]
        member: MemberStatus = member.clone(),
        #[serde(skip)]
        report: Option<MemberHealthReport> = report.cloned(),
        /// For how long it has been in sync, or out of sync.
        #[serde(skip)]
        state_age: Option<String> = health.map(|health| format_duration(now.0.saturating_sub(health.since.0))),
        /// The number of the group's secret and private keys. 0 if unknown.
        #[serde(skip)]
        keys: u64 = keys,
        #[serde(skip)]
        has_recovery_key: bool = !status.recovery.is_empty(),
    }
    pub struct ScrubFields(scrub: &ScrubStatus) {
        finished: Option<String> = scrub.finished.map(format_utc),
        running: Option<ScrubPosition> = scrub.running.map(|at| ScrubPosition { done: at.done, total: at.total }),
        interrupted: Option<String> = scrub.interrupted.clone(),
        repaired: u64 = scrub.repaired,
        unrepaired: u64 = scrub.unrepaired,
        #[serde(skip)]
        finished_at: Option<UnixMillis> = scrub.finished,
        #[serde(skip)]
        example: Option<String> = scrub.example.as_ref().map(ToString::to_string),
    }
    pub struct ScrubPosition { done: u64, total: u64 }
}

/// A member also counts as starting while the group still has the reason for which it left before its start.
fn is_starting(status: &GroupStatus, member: &MemberStatus, health: Option<&MemberHealth>) -> bool {
    let is_answering = member.member == status.answered_by;
    let Some((since, report)) = health.and_then(|health| Some((health.since, health.report.as_ref()?)))
    else {
        return is_answering && status.is_starting;
    };
    let is_new =
        u128::from(report.clock.0.saturating_sub(report.started.0)) < limits::STARTING_MAX.as_millis();
    let is_returning = is_new && was_away(member) && (is_answering || since <= report.started);
    is_answering && status.is_starting || report.is_starting || is_returning && !report.is_refused
}

fn was_away(member: &MemberStatus) -> bool {
    !member.in_sync && matches!(member.reason, Some(LeaveReason::Unreachable | LeaveReason::Stopped))
}

fn launcher_name(launcher: &Launcher) -> &'static str {
    match launcher {
        Launcher::Program => "program",
        Launcher::Shell => "shell",
        Launcher::Systemd { .. } => "systemd",
        Launcher::Kubernetes { .. } => "kubernetes",
        Launcher::Container { .. } => "container",
        Launcher::Demo(_) => "demo",
    }
}

pub fn member_rows(
    status: &GroupStatus,
    reports: Option<&[MemberHealth]>,
    keys: u64,
    now: UnixMillis,
) -> Vec<MemberRow> {
    let last_contact_of_primary = |member: MemberId| {
        let contacts = reports?
            .iter()
            .filter_map(|health| health.report.as_ref())
            .flat_map(|report| &report.last_contacts);
        contacts.filter(|(id, _)| *id == member).map(|(_, millis)| *millis).min()
    };
    let row = |member: &MemberStatus| {
        let health = reports.and_then(|all| all.iter().find(|health| health.member == member.member));
        let report = health.and_then(|health| health.report.as_ref());
        let last_contact_ms = report.map(|_| 0).or_else(|| last_contact_of_primary(member.member));
        MemberRow::new(status, member, health, report, last_contact_ms, keys, now)
    };
    status.members.iter().map(row).collect()
}

impl MemberRow {
    pub fn display_name(&self) -> String {
        named(self.member.member, &self.member.name)
    }

    /// True if it was asked, and has not answered.
    pub fn is_silent(&self) -> bool {
        self.answers == Some(false)
    }

    /// The problem of this member, and since when it exists.
    pub fn problem(&self) -> Option<Finding> {
        let named = self.display_name();
        let found = |cause: Cause, text| Some(cause.finding(self.member.member, text));
        if self.member.reason == Some(LeaveReason::HistoryDiffers) {
            return found(
                Cause::Conflict,
                conflict_advice(self.member.member, &named, self.has_recovery_key),
            );
        }
        let since = self.since.as_ref().zip(self.state_age.as_ref());
        let since = since.map_or(String::new(), |(since, ago)| format!(" since {since} ({ago})"));
        let report = self.report.as_ref();
        if let Some(TokenHealth::Failed(why)) = report.map(|report| &report.token) {
            return found(Cause::TokenFailed, format!("the token of {named} failed: {}", printable(why)));
        }
        let is_silent = self.is_silent();
        if !self.member.in_sync && self.member.reason.is_none() && is_silent {
            return found(Cause::NoAnswer, format!("{named} has joined, but does not answer yet"));
        }
        if let Some(why) =
            report.filter(|report| report.is_refused).and_then(|report| report.refuses.as_ref())
        {
            return found(Cause::Refusal, format!("{named} refuses key operations: {}", printable(why)));
        }
        let recovers_alone = !self.member.awaits_operator && !awaits_ceremony(&self.member);
        if self.starting && recovers_alone && (!self.member.in_sync || self.refuses.is_some()) {
            return found(Cause::Starting, format!("{named} is starting"));
        }
        if !self.member.in_sync {
            let has_reason = self.member.reason.is_some() || self.member.awaits_operator;
            let has_left = has_reason && !awaits_ceremony(&self.member);
            let cause = if has_left { Cause::LeftInSync } else { Cause::NotYetInSync };
            return found(cause, format!("{named} is {}{since}", printable(&sync_state(&self.member))));
        }
        if is_silent {
            let address = printable(&self.member.address);
            return found(
                Cause::NoAnswer,
                format!("{named} does not answer at {address}: check its process and the network"),
            );
        }
        if let Some(why) = report.and_then(|report| report.refuses.as_ref()) {
            return found(Cause::Refusal, format!("{named} refuses key operations: {}", printable(why)));
        }
        let reconcile_failures = report.map_or(0, |report| report.reconcile_failures);
        (reconcile_failures > 0).then(|| {
            let text = format!(
                "{named} could not import or delete {reconcile_failures} objects: see 'keyraft coverage'"
            );
            Cause::NotReconciled.finding(self.member.member, text)
        })
    }

    /// True if it uses keys, even if it could not import some.
    pub fn serves(&self) -> bool {
        let has_other_keys = |report: &MemberHealthReport| {
            report.refuses.is_none() && (1..self.keys).contains(&report.reconcile_failures)
        };
        self.member.in_sync && (self.problem().is_none() || self.report.as_ref().is_some_and(has_other_keys))
    }

    /// True if the member does not count for a quorum, as far as is known.
    fn is_lost(&self) -> bool {
        match self.answers {
            _ if self.member.reason == Some(LeaveReason::HistoryDiffers) => true,
            Some(answers) => !answers,
            None => self.member.reason == Some(LeaveReason::Unreachable),
        }
    }
}

/// Corrects why members are out of sync by what they have just said. Only they know that their tokens refuse keys. And the
/// log keeps calling a member unreachable that is back, and only waits for an operator.
pub fn with_reported_reasons(mut status: GroupStatus, reports: &[MemberHealth]) -> GroupStatus {
    for member in status.members.iter_mut().filter(|member| !member.in_sync) {
        let health = reports.iter().find(|health| health.member == member.member);
        let Some(report) = health.and_then(|health| health.report.as_ref()) else { continue };
        if let Some(why) = report.refuses.as_ref().filter(|_| report.cannot_hold_keys) {
            member.reason = Some(LeaveReason::TokenFailed(why.clone()));
        } else if member.awaits_operator && was_away(member) {
            member.reason = None;
        }
    }
    status
}

/// True if a member cannot get in sync before a ceremony gives its token the locked SMK.
pub fn awaits_ceremony(member: &MemberStatus) -> bool {
    member.reason == Some(LeaveReason::awaits_ceremony())
}

/// Why a member is out of sync. The log has a missing ceremony as a failure of the token, which it is not.
fn leave_reason(member: &MemberStatus) -> Option<String> {
    let Some(reason) = &member.reason else {
        return member.awaits_operator.then(|| "waits for readmission".into());
    };
    Some(if awaits_ceremony(member) { "waits for a ceremony".into() } else { reason.to_string() })
}

/// Whether a member is in sync. If not, why, and what it waits for.
pub fn sync_state(member: &MemberStatus) -> String {
    let hint = if member.awaits_operator {
        format!("; waits for 'keyraft member readmit {}'", member.member)
    } else {
        String::new()
    };
    match (&member.reason, member.in_sync) {
        (_, true) => "in sync".into(),
        _ if awaits_ceremony(member) => format!("waiting for a ceremony{hint}"),
        (Some(reason), false) => format!("out of sync: {reason}{hint}"),
        (None, false) if member.awaits_operator => format!("out of sync, but answers again{hint}"),
        (None, false) => "catching up".into(),
    }
}

pub fn role(status: &GroupStatus, member: &MemberStatus) -> &'static str {
    match (status.primary == Some(member.member), member.voter) {
        (true, _) => "primary",
        (false, true) => "voter",
        (false, false) => "learner",
    }
}

/// Whether keys can be changed, and how many more voters may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    voters: usize,
    reachable: usize,
    pub needed: usize,
}

impl Quorum {
    pub fn of(rows: &[MemberRow]) -> Self {
        let voters: Vec<&MemberRow> = rows.iter().filter(|row| row.member.voter).collect();
        let reachable = voters.iter().filter(|row| !row.is_lost()).count();
        Self { voters: voters.len(), reachable, needed: voters.len() / 2 + 1 }
    }

    /// The number of voters that may still be lost.
    pub fn expendable_voters(self) -> usize {
        self.reachable.saturating_sub(self.needed)
    }

    /// Why keys cannot be changed. None if they can. A primary without contact to a majority has lost its
    /// quorum, even if it has not noticed it yet.
    pub fn missing_reason(self, status: &GroupStatus) -> Option<String> {
        let Self { voters, reachable, needed } = self;
        if reachable < needed {
            return Some(format!("{reachable} of {voters} voters answer, {needed} are needed"));
        }
        status.primary.is_none().then(|| "there is no primary".to_string())
    }
}

/// What the loss of any further member would prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextLoss {
    Nothing,
    Changes,
    Everything,
}

impl NextLoss {
    pub fn of(status: &GroupStatus, rows: &[MemberRow]) -> Self {
        // Without a quorum there are no leases, and with fencing no key is used without a lease.
        let fenced = status.options.isolated_service == IsolatedService::Fence;
        match (serving(rows), Quorum::of(rows).expendable_voters()) {
            (0 | 1, _) => Self::Everything,
            (_, 0) if fenced => Self::Everything,
            (_, 0) => Self::Changes,
            _ => Self::Nothing,
        }
    }

    /// What happens after the next loss. None if the group tolerates it.
    pub fn effect(self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Changes => Some("keys cannot be changed"),
            Self::Everything => Some("no key can be used or changed"),
        }
    }
}

/// The members that can use keys, including standby members, which serve if no active one does.
pub(super) fn serving(rows: &[MemberRow]) -> usize {
    rows.iter().filter(|row| row.serves()).count()
}

// A problem of a group with its cause, and how sentences name members.

/// Something that keeps the verdict from being OK. The JSON has only its text.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Finding {
    #[serde(skip)]
    pub cause: Cause,
    /// The member that has the problem, if it is known to be one.
    #[serde(skip)]
    pub member: Option<MemberId>,
    /// What is wrong, and what helps. It may contain ages and counts.
    pub text: String,
}

/// What is wrong. Together with the member, it tells one problem from another while their texts change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// With its position among the copies.
    Copy(usize),
    ProcessIsCopy,
    Conflict,
    /// With its address.
    FormerMember(String),
    NoPrimary,
    Unconfirmed,
    AwaitsUpgrade,
    TokenFailed,
    LeftInSync,
    NotYetInSync,
    Starting,
    NoAnswer,
    Refusal,
    NotReconciled,
    FailedLookup,
    Audit,
    FullDisk,
    PostponedErasure,
    Clock,
    Damage,
    /// With the step that is due.
    Ceremony(String),
    /// With the certificate's kind and name.
    Expired(&'static str, String),
    LostKeys,
    NotFinal,
    KnownRecoveryKey,
    StalledRotation,
    UnheldAddress(std::net::IpAddr),
}

impl Cause {
    pub fn finding(self, member: impl Into<Option<MemberId>>, text: String) -> Finding {
        Finding { cause: self, member: member.into(), text }
    }

    /// True if it does not depend on the state of the answering member, or on whom that has reached so far.
    pub(super) fn holds_during_start(&self) -> bool {
        use Cause as C;
        matches!(
            self,
            C::Conflict | C::TokenFailed | C::FailedLookup | C::Audit | C::FullDisk | C::Clock | C::Damage
        )
    }

    /// The event with which members log it, if they have exactly one for it.
    pub fn event(&self) -> Option<Event> {
        Some(match self {
            Self::Copy(_) => Event::CopyRefused,
            Self::ProcessIsCopy => Event::ProcessIsCopy,
            Self::Conflict => Event::HistoryConflict,
            Self::FormerMember(_) => Event::OtherEpochRuns,
            Self::NoPrimary => Event::PrimaryUnknown,
            Self::TokenFailed => Event::TokenFailed,
            Self::LeftInSync => Event::LeftInSync,
            Self::NotReconciled => Event::ObjectNotReconciled,
            Self::FullDisk => Event::DiskUnhealthy,
            Self::PostponedErasure => Event::ErasurePostponed,
            Self::Damage => Event::DamageNotRepaired,
            _ => return None,
        })
    }
}

/// `m1 ('a')`
pub(super) fn named(member: MemberId, name: &str) -> String {
    format!("{member} ('{}')", printable(name))
}

pub(super) fn names<T: ToString>(all: impl IntoIterator<Item = T>) -> Vec<String> {
    all.into_iter().map(|one| one.to_string()).collect()
}

/// `m1, m3`
pub(super) fn list(members: &[MemberId]) -> String {
    names(members).join(", ")
}
