//! What needs a person although the group works. It changes the first line of the status, but not the verdict. Each kind
//! has a metric and an alert with the same threshold. Pure.

use super::facts::{CLIENTS_NAMED_MAX, CertificateFields, Facts, OpenApproval, expiry_problem, when_ending};
use super::gather::Details;
use super::installation::{Installation, word};
use super::members::{Cause, MemberRow};
use super::problems::not_final;
use super::steps::{Step, member_step, step};
use keyraft_client::domain::{AbsentMachine, RuleScope, listed};
use keyraft_client::escape::line as printable;
use keyraft_client::events::{Event, describe_leader_changes};
use keyraft_client::limits::{BACKUP_AGE_MAX, LEADER_CHANGES_MANY, SUSPENDED_NAMED_MAX};
use keyraft_client::protocol::{ExpiryKind, OtherEpoch};
use serde::{Serialize, Serializer};

/// One thing that needs a person.
#[derive(Clone, Debug, Serialize)]
pub struct Attention {
    pub kind: AttentionKind,
    pub text: String,
    pub step: Step,
}

/// The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AttentionKind {
    RunsTwice,
    Revocation,
    SuspendedRule,
    SuspendedClients,
    RecoveryKey,
    KnownSecrets,
    Certificate,
    StoredCertificate,
    KeyRing,
    Approval,
    FutureBackup,
    Backup,
    PrimaryChanges,
    SuspendedOperator,
    Domains,
}

use AttentionKind as Kind;

impl Kind {
    /// Scripts depend on it.
    pub fn name(self) -> &'static str {
        match self {
            Self::RunsTwice => "runs_twice",
            Self::Revocation => "revocation",
            Self::SuspendedRule => "suspended_rule",
            Self::SuspendedClients => "suspended_clients",
            Self::RecoveryKey => "recovery_key",
            Self::KnownSecrets => "known_secrets",
            Self::Certificate => "certificate",
            Self::StoredCertificate => "stored_certificate",
            Self::KeyRing => "key_ring",
            Self::Approval => "approval",
            Self::FutureBackup => "future_backup",
            Self::Backup => "backup",
            Self::PrimaryChanges => "primary_changes",
            Self::SuspendedOperator => "suspended_operator",
            Self::Domains => "domains",
        }
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Attention {
    /// The item and its step on one line, for a list of warnings.
    pub fn sentence(&self) -> String {
        format!("{}. {} Run: {}", self.text, self.step.text, self.step.command)
    }
}

struct Items<'a> {
    facts: &'a Facts,
    installation: &'a Installation,
    found: Vec<Attention>,
}

/// The most urgent first.
pub(super) fn attention(facts: &Facts, details: &Details, installation: &Installation) -> Vec<Attention> {
    let mut items = Items { facts, installation, found: Vec::new() };
    items.members();
    facts.status.absent_machines.iter().for_each(|machine| items.absent_machine(machine));
    items.suspensions(details);
    items.certificates(details);
    items.stored_certificates(details);
    items.key_rings(details);
    items.approvals();
    items.backups(details);
    items.found.sort_by_key(|item| item.kind);
    items.found
}

impl Items<'_> {
    fn add_step(&mut self, kind: Kind, text: &str, step: Step) {
        self.found.push(Attention { kind, text: printable(text), step });
    }

    /// With a command for the group.
    fn add(&mut self, kind: Kind, text: &str, advice: &str, arguments: &str) {
        self.add_step(kind, text, step(advice, self.installation.keyraft(arguments), None));
    }

    /// A change that is safe only after other work, for the text of a step.
    fn later(&self, arguments: &str) -> String {
        format!("'{}'", self.installation.keyraft_changing(arguments))
    }

    fn members(&mut self) {
        let (status, installation) = (&self.facts.status, self.installation);
        // Any stranger can claim a later epoch, so this is no finding.
        for other in status.other_epochs.iter().filter(|other| matches!(other, OtherEpoch::Later(_))) {
            let advice = "Find out whether somebody has restored a backup of this group there.";
            let step = step(advice, installation.keyraft("member list"), Some(Event::OtherEpochRuns));
            self.add_step(Kind::RunsTwice, &other.to_string(), step);
        }
        for row in status.members.iter().filter(|row| row.has_private_recovery_key) {
            let text = format!("the private recovery key is on the machine of {}", row.member);
            let advice = "Move it to an offline place. On that machine, this names its file.";
            self.add_step(
                Kind::RecoveryKey,
                &text,
                step(advice, installation.on_machine(row.member, "check"), None),
            );
        }
        let changes = usize::try_from(status.leader_changes).unwrap_or(usize::MAX);
        if changes >= LEADER_CHANGES_MANY {
            let advice =
                "Check each member on its machine, and read in its log why it was elected or replaced.";
            let check = installation.on_machine(status.primary.unwrap_or(status.answered_by), "check");
            let step = step(advice, check, Some(Event::LeaderChangesOften));
            self.add_step(Kind::PrimaryChanges, &describe_leader_changes(changes), step);
        }
        for warning in status.domain_warnings() {
            self.add(Kind::Domains, &warning, "Compare the domains of the members.", "domain list");
        }
    }

    fn absent_machine(&mut self, machine: &AbsentMachine) {
        let (rows, member) = (&self.facts.members, machine.member);
        // That of a removed member is a finding.
        if let Some(text) = not_final(machine, self.installation).filter(|_| !machine.is_removed) {
            let row = rows.iter().find(|row| row.member.member == member);
            let back = row.and_then(|row| member_step(&Cause::NoAnswer, row, self.installation));
            let list =
                || step("See whether the member is back.", self.installation.keyraft("member list"), None);
            let step = back.unwrap_or_else(list);
            self.add_step(Kind::Revocation, &text, step);
        }
        let join_secret = |row: &MemberRow| row.report.as_ref()?.join_secret;
        let secrets = machine.valid_secrets(rows.iter().filter_map(join_secret));
        if !secrets.is_empty() {
            let (name, known) = (&machine.name, secrets.join(" and "));
            let text = format!("the machine of the removed member {member} ('{name}') knows {known}");
            let wiped = self.later(&format!("member remove {member} --machine wiped"));
            let advice = format!("Replace what it knows. Or wipe the machine, and only then run {wiped}.");
            self.add(Kind::KnownSecrets, &text, &advice, "member list");
        }
    }

    fn suspensions(&mut self, details: &Details) {
        let status = &self.facts.status;
        for (scope, rule) in &details.approval_rules.suspended {
            let text = format!(
                "the restore has suspended the approval rule of {scope} ({rule}), so one operator can do everything"
            );
            let partition = match scope {
                RuleScope::Group => String::new(),
                RuleScope::Partition(name) => format!(" --partition {}", word(name)),
            };
            let approvers = Vec::from_iter(rule.operators.iter().map(word)).join(",");
            let (required, seconds) = (rule.required, rule.life_seconds);
            let set = format!(
                "approval set --required {required} --approvers {approvers} --within {seconds}s{partition}"
            );
            let replace = self.installation.keyraft_with_files("operator add NAME --replace --out NAME");
            let advice = format!(
                "Give each approver a new folder with '{replace}'. Only then run {}. 'approval reset' drops the rule \
                 instead.",
                self.later(&set)
            );
            self.add(Kind::SuspendedRule, &text, &advice, "operator list");
        }
        let clients = &status.suspended_clients;
        if !clients.is_empty() {
            let names =
                clients.iter().take(SUSPENDED_NAMED_MAX).map(|who| who.application_name().unwrap_or(&who.0));
            let more = if clients.len() > SUSPENDED_NAMED_MAX { " and more" } else { "" };
            let text = format!("the restore has suspended these clients: {}{more}", listed(names));
            let advice = format!(
                "Go through the clients, and repeat the removals, revocations and changes of PINs that came after the \
                 backup. Only then run {}, or the same with --all.",
                self.later("client resume NAME")
            );
            self.add(Kind::SuspendedClients, &text, &advice, "client list");
        }
        for name in &status.suspended_operators {
            let [remove, resume] =
                ["remove", "resume"].map(|verb| self.later(&format!("operator {verb} {}", word(name))));
            let advice = format!("Run {remove}, or {resume} once only its owner has its key.");
            let text = format!("the operator '{name}' is suspended");
            self.add(Kind::SuspendedOperator, &text, &advice, "operator list");
        }
    }

    fn certificates(&mut self, details: &Details) {
        let (facts, Some(report)) = (self.facts, &details.certificates) else { return };
        let mut of_clients = 0;
        for row in facts.certificates.iter().filter(|row| !row.stops_port()) {
            let Some((text, _)) = expiry_problem(&row.expiry, report.now) else { continue };
            of_clients += usize::from(row.is_of_client());
            if !row.is_of_client() || of_clients <= CLIENTS_NAMED_MAX {
                self.add_step(Kind::Certificate, &text, renewal(row, self.installation));
            }
        }
        if let more @ 1.. = of_clients.saturating_sub(CLIENTS_NAMED_MAX) {
            let text = format!("{more} more certificates of clients end soon or have ended");
            self.add(Kind::Certificate, &text, "List their dates.", "client list");
        }
        for (member, why) in &report.problems {
            let text = format!("a port of {member} cannot replace its certificate: {why}");
            let check = self.installation.on_machine(*member, "check");
            let step = step("Correct that on its machine.", check, Some(Event::PortCertificateKept));
            self.add_step(Kind::Certificate, &text, step);
        }
    }

    fn stored_certificates(&mut self, details: &Details) {
        let open = &details.open_items;
        let advice =
            "Import its successor into that partition, or delete it. This shows its issuer and its dates.";
        for found in &open.certificates {
            let (object, label, partition) = (found.object, &found.label, &found.partition);
            // The member has selected it by its own clock.
            let when = when_ending(found.expires, self.facts.clock).unwrap_or_else(|| "expires soon".into());
            let text = format!(
                "the stored certificate '{label}' ({}, object {object} of the partition '{partition}') {when}",
                found.subject
            );
            let show = format!(
                "key show id:{object} --partition {} --pem | openssl x509 -noout -subject -issuer -dates",
                word(partition)
            );
            self.add(Kind::StoredCertificate, &text, advice, &show);
        }
        if let more @ 1.. = open.certificate_count.saturating_sub(open.certificates.len() as u64) {
            let text = format!(
                "stored certificates that expire soon or have expired, and are not named here: {more}"
            );
            let advice = "The status names those that end next, and then those that have ended last.";
            self.add(Kind::StoredCertificate, &text, advice, "status");
        }
    }

    fn key_rings(&mut self, details: &Details) {
        let open = &details.open_items;
        for (partition, ring) in &open.overdue_rings {
            let text =
                format!("the rotation of the key ring '{ring}' in the partition '{partition}' is overdue");
            let rotate = format!("key-ring rotate {ring} --partition {}", word(partition));
            let advice = "Rotate it. If that fails, the error says why.";
            let step =
                step(advice, self.installation.keyraft_changing(&rotate), Some(Event::RotationDelayed));
            self.add_step(Kind::KeyRing, &text, step);
        }
        if let more @ 1.. = open.overdue_ring_count.saturating_sub(open.overdue_rings.len() as u64) {
            let text = format!("key rings whose rotation is overdue, and that are not named here: {more}");
            self.add(Kind::KeyRing, &text, "The status names them once the others are rotated.", "status");
        }
    }

    fn approvals(&mut self) {
        let facts = self.facts;
        for open in &facts.approvals {
            let (text, advice) = approval_words(open);
            self.add(Kind::Approval, &text, &advice, &format!("approval show {}", open.request));
        }
        if let more @ 1.. = facts.approval_count.saturating_sub(facts.approvals.len() as u64) {
            self.add(
                Kind::Approval,
                &format!("open requests that are not named here: {more}"),
                "List them.",
                "approval list",
            );
        }
    }

    fn backups(&mut self, details: &Details) {
        let Some(backup) = &self.facts.backup else { return };
        let create = |advice: &str| step(advice, self.installation.backup(), None);
        let (again, first) = (
            create("Correct the clock if it is still wrong, and create a backup."),
            create("Create a backup."),
        );
        if let Some(date) = backup.created.as_ref().filter(|_| backup.dated_in_future) {
            let text = format!("the last backup is dated in the future ({date}), so its age is not known");
            self.add_step(Kind::FutureBackup, &text, again);
        }
        let is_recent = backup.age_seconds.is_some_and(|age| age <= BACKUP_AGE_MAX.as_secs());
        if let Some(newer) = backup.newer.as_ref().filter(|_| !is_recent) {
            let text = match &backup.age {
                _ if !backup.recovery_key => {
                    format!("{newer} in no backup, and the group has no recovery key")
                }
                Some(age) => format!("{newer} in no backup, and the last one was {age} ago"),
                None => format!("{newer} in no backup"),
            };
            if backup.recovery_key {
                self.add_step(Kind::Backup, &text, first.clone());
            } else {
                let advice = "Only a recovery key opens backups. Create one offline with 'keyraft recovery-key create \
                              --out DIR', bring its recovery.pem here, and give it to the group.";
                let add = self.installation.keyraft_with_files("recovery-key add recovery.pem");
                self.add_step(Kind::Backup, &text, step(advice, add, None));
            }
        }
        let clients = details.certificates.as_ref().map_or(&[][..], |report| &report.newer_than_backup);
        for client in clients.iter().take(CLIENTS_NAMED_MAX) {
            let text = format!(
                "the last backup lacks the certificate of the client {client}, so a restored group would refuse it"
            );
            self.add_step(Kind::Backup, &text, first.clone());
        }
        if let more @ 1.. = clients.len().saturating_sub(CLIENTS_NAMED_MAX) {
            let text = format!("the last backup lacks the certificates of {more} more clients");
            self.add_step(Kind::Backup, &text, first);
        }
    }
}

fn renewal(row: &CertificateFields, installation: &Installation) -> Step {
    let renew =
        || installation.keyraft_with_files(&format!("client renew {0} --out {0}-renewed", word(&row.name)));
    let (advice, command) = match row.expiry.kind {
        ExpiryKind::KmipAuthority => ("Replace it.", installation.keyraft_changing("kmip-ca create")),
        ExpiryKind::KmipPort(member) | ExpiryKind::HttpPort(member) => {
            ("Find out why, on its machine.", installation.on_machine(member, "check"))
        }
        ExpiryKind::KmipOwn(_) => (
            "Replace it in the file of member.kmip_certificate, without a restart. Then look again.",
            installation.keyraft("status"),
        ),
        ExpiryKind::HttpOwn(_) => (
            "Replace it in the file of member.http_certificate, without a restart. Then look again.",
            installation.keyraft("status"),
        ),
        ExpiryKind::Client => ("Renew it, and install the new one.", renew()),
        ExpiryKind::Overlap | ExpiryKind::OverlapUnused => {
            ("Install the new one. If that is lost, renew it.", renew())
        }
    };
    step(advice, command, None)
}

/// What a request waits for, and who can do that.
fn approval_words(open: &OpenApproval) -> (String, String) {
    let OpenApproval { request, what, requester, approvals, required, expires, .. } = open;
    let (who, run) = match open.is_by_peer {
        true => (
            "a machine with the join secret, which cannot join or replace its member before that",
            "It continues by itself.",
        ),
        false => {
            (requester.as_str(), "Its requester has to run the command again, or to cancel the request.")
        }
    };
    match open.approved {
        true => (
            format!(
                "request {request} is approved, but was not run: {what}. It is by {who}, and ends at {expires}"
            ),
            run.into(),
        ),
        false => (
            format!(
                "request {request} waits for approval ({approvals} of {required}): {what}. It is by {who}, and ends at {expires}"
            ),
            format!("Read it. Each approver then runs 'approval approve {request}' with its own folder."),
        ),
    }
}
