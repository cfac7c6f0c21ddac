//! What the report states without judging it. Other commands show some of the same parts. Pure.

use super::callers::{CallerRow, caller_rows, callers_at};
use super::dependencies::{DependencyView, Dependent, SingleMember, Vacancy};
use super::gather::{Answers, Details};
use super::members::{MemberRow, ScrubFields, member_rows, names};
use super::service::Service;
use data_encoding::BASE64;
use keyraft_client::clock::UnixMillis;
use keyraft_client::domain::{
    AbsentMachine, AutoRecovery, Generation, MemberId, Name, OPTIONS, OptionValue, Options, Principal,
    RecoveryCopy,
};
use keyraft_client::escape::line as printable;
use keyraft_client::fields;
use keyraft_client::limits::EXPIRY_WARNING;
use keyraft_client::protocol::{
    ApprovalRow, BackupStatus, CeremonyStatus, ExpiringObject, Expiry, ExpiryKind, GenerationStatus,
    GroupStatus, KeyCounts, LockStatus, SmkStatus,
};
use keyraft_client::time_format::{format_duration, format_utc};
use serde::Serialize;
use std::collections::BTreeMap;

/// How many of the certificates of clients the status names. A group can have thousands.
pub const CLIENTS_NAMED_MAX: usize = 20;
const DAY_MS: u64 = 86_400_000;

fields! {
    pub struct Facts(
        status: &GroupStatus,
        details: &Details,
        members: Vec<MemberRow>,
        service: Service,
        now: UnixMillis,
        clock: UnixMillis
    ) {
        answered_by: String = status.answered_by.to_string(),
        group: String = status.group.to_string(),
        label: String = status.label.clone(),
        epoch: u32 = status.epoch.0,
        feature_level: u16 = status.feature_level.0,
        primary: Option<String> = status.primary.map(|m| m.to_string()),
        term: u64 = status.term,
        leader_changes: u32 = status.leader_changes,
        applied: u64 = status.applied.0,
        confirmed: bool = details.standing.as_ref().is_some_and(|standing| standing.unconfirmed.is_none()),
        conflicts: Vec<String> = names(details.standing.iter().flat_map(|standing| &standing.conflicts)),
        objects: u64 = status.objects,
        pending_changes: u64 = status.pending,
        user_pin: bool = status.user_pin,
        so_pin: bool = status.so_pin,
        options: BTreeMap<&'static str, OptionField> = OptionField::all(&status.options),
        recovery: Vec<RecoveryCopyFields> =
            status.recovery.iter().map(|(at, copy)| RecoveryCopyFields::new(at, copy)).collect(),
        smk: SmkFields = SmkFields::new(&status.smk),
        lock: Option<LockFields> = details.lock.as_ref().map(LockFields::new),
        #[serde(skip_serializing_if = "Option::is_none")]
        backup: Option<LastBackup> = details.backup.map(|it| LastBackup::of(it, status.has_newer_values, clock)),
        certificates: Vec<CertificateFields> = details
            .certificates
            .iter()
            .flat_map(|all| all.expiries.iter().map(|expiry| CertificateFields::new(expiry, all.now)))
            .collect(),
        absent_machines: Vec<AbsentMachineFields> = status.absent_machines.iter().map(AbsentMachineFields::new).collect(),
        revocations: Vec<OpenRevocation> =
            status.absent_machines.iter().filter(|it| !it.lacks.is_empty()).map(OpenRevocation::new).collect(),
        approvals: Vec<OpenApproval> = details.open_items.approvals.iter().map(OpenApproval::new).collect(),
        approval_count: u64 = details.open_items.approval_count,
        stored_certificates: Vec<StoredCertificateFields> =
            details.open_items.certificates.iter().map(StoredCertificateFields::new).collect(),
        callers: Vec<CallerRow> = caller_rows(&members),
        /// The members that have not said who calls them.
        callers_unknown: Vec<String> =
            names(members.iter().filter(|row| callers_at(row).is_none()).map(|row| row.member.member)),
        suspended_clients: Vec<String> = names(&status.suspended_clients),
        suspended_operators: Vec<Name> = status.suspended_operators.clone(),
        #[serde(flatten)]
        dependencies: DependencyView = DependencyView::new(&details.dependencies, |id| serves(&members, id)),
        dependent_applications: Vec<Dependent> = details.dependents.iter().map(Dependent::new).collect(),
        single_member_host_configs: Vec<SingleMember> = SingleMember::find(status, &details.addresses, &details.places),
        vacant_places: Vec<Vacancy> = Vacancy::find(&details.places, |_| true),
        service: Service = service,
        members: Vec<MemberRow> = members,
        /// The answer that most of the above comes from, for a view that needs a value with its type.
        #[serde(skip)]
        status: GroupStatus = status.clone(),
        #[serde(skip)]
        now: UnixMillis = now,
        /// The answering member's clock. Stored dates are compared with it, as in that member's metrics.
        #[serde(skip)]
        clock: UnixMillis = clock,
    }
}

impl Facts {
    pub(super) fn of(Answers { group, reports, details, .. }: &Answers, now: UnixMillis) -> Self {
        let mut members = member_rows(group, reports.as_deref(), details.dependencies.keys, now);
        for row in &mut members {
            let scrub = details.scrubs.iter().find(|(id, _)| *id == row.member.member);
            row.scrub = scrub.and_then(|(_, scrub)| scrub.as_ref()).map(ScrubFields::new);
        }
        let service = Service::new(group, reports.as_deref(), &details.addresses, &details.callers);
        let own = members.iter().find(|row| row.member.member == group.answered_by);
        let clock = own.and_then(|row| row.report.as_ref()).map_or(now, |report| report.clock);
        Self::new(group, details, members, service, now, clock)
    }
}

pub(super) fn serves(members: &[MemberRow], id: MemberId) -> bool {
    members.iter().any(|row| row.member.member == id && row.serves())
}

fields! {
    /// The keys that the offline recovery key can decrypt, in base64: RSA-OAEP with SHA-1 for hash and MGF,
    /// without a label.
    pub struct RecoveryCopyFields(generation: &Generation, copy: &RecoveryCopy) {
        generation: u32 = generation.0,
        recipient: String = BASE64.encode(&copy.recipient),
        smk: String = BASE64.encode(&copy.smk),
        envelope_key: String = BASE64.encode(&copy.envelope_key),
    }
    pub struct AbsentMachineFields(machine: &AbsentMachine) {
        member: String = machine.member.to_string(),
        name: String = machine.name.clone(),
        removed: bool = machine.is_removed,
        lacks: Vec<String> = machine.lacks.iter().map(ToString::to_string).collect(),
    }
    /// The revocations that are not final because of one member.
    pub struct OpenRevocation(machine: &AbsentMachine) {
        member: String = machine.member.to_string(),
        name: String = machine.name.clone(),
        removed: bool = machine.is_removed,
        lacks: Vec<String> = names(&machine.lacks),
    }
    pub struct OpenApproval(row: &ApprovalRow) {
        request: u64 = row.status.request.id.0,
        what: String = what_is_requested(row),
        requester: String = row.status.request.requester.to_string(),
        approved_by: Vec<String> = names(row.status.approvers()),
        /// Of the rule that lacks the most.
        approvals: usize = progress(row).0,
        required: usize = progress(row).1,
        approved: bool = row.status.is_approved(),
        expires: String = format_utc(row.status.request.expires),
        #[serde(skip)]
        expires_at: UnixMillis = row.status.request.expires,
        /// True if a machine that wants to join has opened it.
        #[serde(skip)]
        is_by_peer: bool = row.status.request.requester == Principal::join_secret(),
    }
    pub struct StoredCertificateFields(found: &ExpiringObject) {
        object: u64 = found.object.0,
        partition: Name = found.partition.clone(),
        label: String = found.label.clone(),
        subject: String = found.subject.clone(),
        expires: String = format_utc(found.expires),
    }
    pub struct SmkFields(status: &SmkStatus) {
        replication: String = status.replication.to_string(),
        generation: u32 = status.current.0,
        rotating: bool = status.is_rotating(),
        generations: Vec<GenerationFields> = status.generations.iter().map(GenerationFields::new).collect(),
        last_rotation: Option<String> = status.last.map(|(at, _)| format_utc(at)),
        reason: Option<String> = status.last.map(|(_, reason)| reason.to_string()),
        next_rotation: Option<String> = status.next.map(format_utc),
    }
    pub struct GenerationFields(row: &GenerationStatus) {
        generation: u32 = row.generation.0,
        objects: u64 = row.objects,
        members: Vec<String> = names(&row.members),
    }
    pub struct RunningCeremony(it: &CeremonyStatus) {
        id: String = it.id.to_string(),
        purpose: String = it.purpose.to_string(),
        expires: String = format_utc(it.expires),
        receivers: Vec<String> = names(&it.receivers),
        applied: bool = it.is_applied,
    }
    pub struct LockFields(lock: &LockStatus) {
        smk: Option<String> = lock.smk.map(|smk| smk.to_string()),
        holds: bool = lock.holds(),
        reasons: Vec<String> = lock.reasons.clone(),
        due: Vec<String> = lock.due.clone(),
        rotation_due: bool = lock.rotation_due,
        locking: bool = lock.is_locking,
        rewrapping: bool = lock.is_rewrapping,
        ceremony: Option<RunningCeremony> = lock.ceremony.as_ref().map(RunningCeremony::new),
        waiting: Vec<String> = names(&lock.waiting),
        accepted_names: Vec<String> = lock.accepted_names.clone(),
        keys: LockedKeys = LockedKeys::new(lock.keys),
        #[serde(skip)]
        status: LockStatus = lock.clone(),
    }
    pub struct LockedKeys(keys: KeyCounts) {
        locked: u64 = keys.locked,
        was_unlocked: u64 = keys.was_unlocked,
        unlocked: u64 = keys.unlocked,
    }
}

/// The first steps of a request, and the labels of its objects. `approval show` has all that an approver needs.
fn what_is_requested(row: &ApprovalRow) -> String {
    const STEPS_NAMED_MAX: usize = 2;
    let steps = &row.status.request.steps;
    let mut what = names(steps.iter().take(STEPS_NAMED_MAX).map(|step| &step.action)).join("; ");
    if let more @ 1.. = steps.len().saturating_sub(STEPS_NAMED_MAX) {
        what += &format!("; and {more} more");
    }
    let mut labels = Vec::from_iter(row.objects.iter().map(|(.., label)| format!("'{label}'")));
    labels.dedup();
    printable(&if labels.is_empty() { what } else { format!("{what} ({})", labels.join(", ")) })
}

fn progress(row: &ApprovalRow) -> (usize, usize) {
    let rules = row.status.rules.iter().map(|it| (it.approved_by.len(), usize::from(it.rule.required)));
    rules.max_by_key(|(given, required)| required.saturating_sub(*given)).unwrap_or_default()
}

impl LockFields {
    /// Why the promise does not hold, and for how many keys.
    pub fn notes(&self) -> Vec<String> {
        let unlocked = self.keys.unlocked;
        let reasons =
            self.reasons.iter().map(|why| format!("the promise of a locked group does not hold: {why}"));
        let accepted = self
            .accepted_names
            .iter()
            .map(|name| format!("the next token of '{name}' is accepted, even if keys can be taken from it"));
        let exposed = (unlocked > 0 && self.smk.is_some()).then(|| {
        format!(
            "unlocked keys, which a stolen host yields: {unlocked}. See 'keyraft key lock --all --dry-run'"
        )
    });
        reasons.chain(accepted).chain(exposed).map(|note| printable(&note)).collect()
    }
}

/// The value of an option of the group.
#[derive(Serialize)]
#[serde(untagged)]
pub enum OptionField {
    Flag(bool),
    Number(u32),
    Recovery { mode: &'static str, retries: i32, interval: u32 },
    Text(String),
}

impl OptionField {
    pub fn new(value: OptionValue) -> Self {
        match value {
            OptionValue::Flag(flag) => Self::Flag(flag),
            OptionValue::Number(number) => Self::Number(number),
            OptionValue::Recovery(AutoRecovery { retries, interval_seconds: interval }) => {
                Self::Recovery { mode: if retries == 0 { "manual" } else { "auto" }, retries, interval }
            }
            OptionValue::Word(_) | OptionValue::Interval(_) => Self::Text(value.to_string()),
        }
    }

    pub fn all(options: &Options) -> BTreeMap<&'static str, Self> {
        OPTIONS.iter().map(|option| (option.name, Self::new((option.value)(options)))).collect()
    }
}

fields! {
    pub struct LastBackup(status: BackupStatus, has_newer_values: bool, age: Option<u64>, newer: String, sentence: String) {
        recovery_key: bool = status.has_recovery_key,
        created: Option<String> = status.last.map(format_utc),
        age_seconds: Option<u64> = age.map(|age| age / 1000),
        dated_in_future: bool = status.last.is_some() && age.is_none(),
        newer_keys: u64 = status.newer_keys,
        newer_values: bool = has_newer_values,
        #[serde(skip)]
        age: Option<String> = age.map(format_duration),
        /// What it lacks, as the subject of a sentence. None if it has everything.
        #[serde(skip)]
        newer: Option<String> = (status.newer_keys > 0 || has_newer_values).then_some(newer),
        #[serde(skip)]
        sentence: String = sentence,
    }
}

impl LastBackup {
    fn of(status: BackupStatus, has_newer_values: bool, now: UnixMillis) -> Self {
        // The member that created it may have a faster clock.
        let age = status.last.and_then(|last| last.age(now));
        let keys = match (status.newer_keys, has_newer_values) {
            (0, true) => "some values or data objects are".into(),
            (1, true) => "1 key and some values or data objects are".into(),
            (1, false) => "1 key is".into(),
            (keys, true) => format!("{keys} keys and some values or data objects are"),
            (keys, false) => format!("{keys} keys are"),
        };
        let text = match age {
            Some(age) => format!("last backup: {} ago; {keys} newer", format_duration(age)),
            None if status.last.is_some() => {
                format!("last backup: age unknown, because it is dated in the future; {keys} newer")
            }
            None if status.has_recovery_key => format!("last backup: never; {keys} in no backup"),
            None => "last backup: never, because the group has no recovery key".into(),
        };
        Self::new(status, has_newer_values, age, keys, text)
    }
}

fields! {
    pub struct CertificateFields(expiry: &Expiry, now: UnixMillis) {
        kind: &'static str = expiry.kind.label(),
        name: String = expiry.name.clone(),
        member: Option<String> = expiry.kind.member().map(|member| member.to_string()),
        expires: String = format_utc(expiry.at),
        /// Negative from the moment of its end.
        days_left: Option<i64> = (i128::from(expiry.at.0) - i128::from(now.0)).div_euclid(DAY_MS.into()).try_into().ok(),
        warning: Option<String> = expiry_problem(expiry, now).map(|(what, remedy)| format!("{what}: {remedy}")),
        #[serde(skip)]
        expiry: Expiry = expiry.clone(),
        #[serde(skip)]
        has_expired: bool = expiry.at.0 < now.0,
    }
}

impl CertificateFields {
    /// True if clients refuse a KMIP or HTTP port because of it.
    pub(super) fn stops_port(&self) -> bool {
        self.has_expired
            && (self.expiry.kind.member().is_some() || self.expiry.kind == ExpiryKind::KmipAuthority)
    }

    /// True for the kinds that grow with the number of clients.
    pub fn is_of_client(&self) -> bool {
        matches!(self.expiry.kind, ExpiryKind::Client | ExpiryKind::Overlap | ExpiryKind::OverlapUnused)
    }
}

pub fn date(at: UnixMillis) -> String {
    format_utc(at).split('T').next().unwrap_or_default().into()
}

/// None unless the end is near.
pub(super) fn when_ending(at: UnixMillis, now: UnixMillis) -> Option<String> {
    Some(match at.0.checked_sub(now.0) {
        None => format!("expired on {}", date(at)),
        Some(left) if u128::from(left) > EXPIRY_WARNING.as_millis() => return None,
        Some(..=DAY_MS) => format!("expires within a day ({})", format_utc(at)),
        Some(left) => format!("expires in {} days ({})", left.div_ceil(DAY_MS), date(at)),
    })
}

/// What ends, and what a person has to do, once the end is near.
pub(super) fn expiry_problem(
    Expiry { kind, name, at }: &Expiry,
    now: UnixMillis,
) -> Option<(String, String)> {
    let (when, name) = (when_ending(*at, now)?, printable(name));
    let renew = format!("run 'keyraft client renew {name} --out DIR'");
    let port = if kind.is_http() { "HTTP" } else { "KMIP" };
    Some(match kind {
        ExpiryKind::KmipAuthority => {
            (format!("the KMIP CA {when}"), "replace it with 'keyraft kmip-ca create'".into())
        }
        ExpiryKind::KmipPort(member) | ExpiryKind::HttpPort(member) => (
            format!("the {port} certificate of {member} {when}, and was not renewed"),
            "run 'keyraft check' there".into(),
        ),
        ExpiryKind::KmipOwn(member) | ExpiryKind::HttpOwn(member) => (
            format!("the {port} certificate '{name}' of {member} {when}"),
            format!(
                "replace it in the file of member.{}_certificate, without a restart",
                port.to_lowercase()
            ),
        ),
        ExpiryKind::Client => (
            format!("the certificate of the client {name} {when}"),
            format!("{renew}, and install the new one"),
        ),
        ExpiryKind::OverlapUnused => (
            format!(
                "the old certificate of the client {name} {when}, and the client has not used its new one"
            ),
            format!("install that, or {renew}"),
        ),
        ExpiryKind::Overlap => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_backup_has_an_age_or_a_reason() {
        for (has_recovery_key, last, expected) in [
            (true, Some(0), "3 h ago; 2 keys are newer"),
            (true, Some(10_860_000), "0 ms ago; 2 keys are newer"),
            (true, Some(u64::MAX), "age unknown, because it is dated in the future; 2 keys are newer"),
            (true, None, "never; 2 keys are in no backup"),
            (false, None, "never, because the group has no recovery key"),
        ] {
            let status = BackupStatus { has_recovery_key, last: last.map(UnixMillis), newer_keys: 2 };
            assert_eq!(
                LastBackup::of(status, false, UnixMillis(10_800_000)).sentence,
                format!("last backup: {expected}")
            );
        }
    }
}
