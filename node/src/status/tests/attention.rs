//! What needs a person is in every view, and has a metric and an alert.

use super::agreement::{Change, answers, metrics_of};
use super::*;
use keyraft::Verdict;
use keyraft_core::domain::{
    AbsentMachine, ApprovalId, ApprovalRequest, ApprovalRule, ApprovalStatus, ApprovalStep, ClusterEpoch,
    DomainId, GroupId, GuardedAction, Name, ObjectClass, ObjectId, Principal, Revocation, Role, RuleProgress,
    RuleScope,
};
use keyraft_core::limits::{BACKUP_AGE_MAX, EXPIRY_WARNING, LEADER_CHANGES_MANY};
use keyraft_protocol::{
    ApprovalRow, BackupStatus, CertificateReport, ExpiringObject, Expiry, ExpiryKind, OtherEpoch,
};

const ALERTS: &str = include_str!("../../../../packaging/monitoring/alerts.yml");
const DAY_MS: u64 = 86_400_000;

fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

fn rule() -> ApprovalRule {
    ApprovalRule { required: 2, operators: [name("ann"), name("bob")].into(), life_seconds: 3600 }
}

fn open_request(details: &mut Details, requester: Principal, approvers: &[&str]) {
    let action = GuardedAction::Delete(name("ca"), vec![ObjectId(5)]);
    let steps = vec![ApprovalStep { action, detail: None, parameters: None }];
    let (group, epoch, expires) = (GroupId([1; 8]), ClusterEpoch(1), UnixMillis(NOW.0 + 1000));
    let approved_by = approvers.iter().copied().map(name).collect();
    let status = ApprovalStatus {
        request: ApprovalRequest { group, epoch, id: ApprovalId(3), requester, expires, steps },
        rules: vec![RuleProgress { scope: RuleScope::Group, rule: rule(), approved_by }],
        by_recovery_key: false,
    };
    let objects = vec![(ObjectId(5), ObjectClass::PrivateKey, "root".into())];
    details.open_items.approvals.push(ApprovalRow { status, objects });
    details.open_items.approval_count += 1;
}

fn back_up(details: &mut Details, has_recovery_key: bool, last: Option<u64>, newer_keys: u64) {
    details.backup = Some(BackupStatus { has_recovery_key, last: last.map(UnixMillis), newer_keys });
}

fn absent(is_removed: bool, lacks: Vec<Revocation>, pins: Vec<Role>) -> Vec<AbsentMachine> {
    let (member, name) = (MemberId(if is_removed { 9 } else { 3 }), "c".into());
    vec![AbsentMachine {
        member,
        name,
        is_removed,
        lacks,
        pins,
        join_secret: None,
        recovery_keys: Vec::new(),
    }]
}

fn certificates(details: &mut Details) -> &mut CertificateReport {
    let (expiries, problems, ports, newer_than_backup) = Default::default();
    details.certificates.insert(CertificateReport { now: NOW, expiries, problems, ports, newer_than_backup })
}

/// What happens, and then the item's kind, a part of its text, its command, and the metric that changes.
const CASES: &[(Change, [&str; 4])] = &[
    (
        |_, _, details| back_up(details, true, None, 4),
        [
            "backup",
            "4 keys are in no backup",
            "backup create keyraft-$(date +%Y%m%dT%H%M%S).backup",
            "backup_newer_keys",
        ],
    ),
    (
        |group, _, details| {
            group.has_newer_values = true;
            back_up(details, true, Some(NOW.0 - DAY_MS - 1000), 0);
        },
        [
            "backup",
            "data objects are in no backup, and the last",
            "backup create keyraft-$(date +%Y%m%dT%H%M%S).backup",
            "backup_newer_values",
        ],
    ),
    (
        |_, _, details| back_up(details, false, None, 1),
        ["backup", "the group has no recovery key", "recovery-key add recovery.pem", "backup_newer_keys"],
    ),
    (
        |_, _, details| certificates(details).newer_than_backup.push(name("db")),
        [
            "backup",
            "lacks the certificate of the client db",
            "backup create keyraft-$(date +%Y%m%dT%H%M%S).backup",
            "backup_newer_clients",
        ],
    ),
    (
        |_, _, details| back_up(details, true, Some(NOW.0 + 400 * DAY_MS), 0),
        [
            "future_backup",
            "dated in the future (2025-04",
            "backup create keyraft-$(date +%Y%m%dT%H%M%S).backup",
            "backup_dated_in_future",
        ],
    ),
    (
        |_, _, details| open_request(details, Principal::of_operator(&"ann"), &["ann"]),
        [
            "approval",
            "(1 of 2): delete object 5 of the partition 'ca' ('root')",
            "approval show 3",
            "approval_requests",
        ],
    ),
    (
        |_, _, details| open_request(details, Principal::of_user(0), &["ann", "bob"]),
        ["approval", "is approved, but was not run", "approval show 3", "approval_requests"],
    ),
    (
        |_, _, details| open_request(details, Principal::join_secret(), &[]),
        ["approval", "cannot join or replace its member", "approval show 3", "approval_requests"],
    ),
    (
        |_, _, details| details.approval_rules.suspended.extend([(RuleScope::Partition(name("ca")), rule())]),
        [
            "suspended_rule",
            "the approval rule of the partition 'ca'",
            "operator list",
            "suspended_approval_rules",
        ],
    ),
    (
        |group, _, _| group.suspended_clients.push(Principal::of_application(&name("web"))),
        ["suspended_clients", "these clients: web", "client list", "suspended_clients"],
    ),
    (
        |group, _, _| group.suspended_operators.push(name("joe")),
        ["suspended_operator", "'joe' is suspended", "operator list", "suspended_operators"],
    ),
    (
        |group, _, _| {
            group.absent_machines = absent(false, vec![Revocation::Client(name("web"))], Vec::new())
        },
        ["revocation", "the removal of the client 'web'", "check", "revocation_not_final"],
    ),
    (
        |group, _, _| group.absent_machines = absent(true, Vec::new(), vec![Role::User]),
        ["known_secrets", "knows the user PIN", "member list", "removed_machines_with_secrets"],
    ),
    (
        |group, _, _| group.members[1].has_private_recovery_key = true,
        ["recovery_key", "on the machine of m2", "check", "recovery_key_machines"],
    ),
    (
        |_, _, details| {
            let expiry =
                Expiry { kind: ExpiryKind::Client, name: "db".into(), at: UnixMillis(NOW.0 + 9 * DAY_MS) };
            certificates(details).expiries.push(expiry);
        },
        [
            "certificate",
            "db expires in 9 days",
            "client renew db --out db-renewed",
            "certificate_expiry_timestamp_seconds",
        ],
    ),
    (
        |_, _, details| {
            let (label, subject, expires) =
                ("ro\x1bot".into(), "CN=Root".into(), UnixMillis(NOW.0 - 80 * DAY_MS));
            let root = ExpiringObject { object: ObjectId(7), partition: name("ca"), label, subject, expires };
            (details.open_items.certificates, details.open_items.certificate_count) = (vec![root], 1);
            details.open_items.expired_count = 1;
        },
        [
            "stored_certificate",
            "expired on",
            "key show id:7 --partition ca --pem | openssl x509 -noout -subject -issuer -dates",
            "stored_certificates_expired",
        ],
    ),
    (
        |_, _, details| {
            let (label, subject, expires) =
                ("ro\x1bot".into(), "CN=Root".into(), UnixMillis(NOW.0 + 9 * DAY_MS));
            let root = ExpiringObject { object: ObjectId(7), partition: name("ca"), label, subject, expires };
            (details.open_items.certificates, details.open_items.certificate_count) = (vec![root], 1);
        },
        [
            "stored_certificate",
            "'ro\\u001bot' (CN=Root, object 7 of the partition 'ca') expires in 9 days",
            "key show id:7 --partition ca --pem | openssl x509 -noout -subject -issuer -dates",
            "stored_certificates_expiring",
        ],
    ),
    (
        |_, _, details| {
            details.open_items.overdue_rings.push((name("ca"), "tokens".parse().expect("is a name")));
            details.open_items.overdue_ring_count = 1;
        },
        [
            "key_ring",
            "'tokens' in the partition 'ca' is overdue",
            "key-ring rotate tokens --partition ca",
            "key_rings_overdue",
        ],
    ),
    (
        |group, _, _| group.leader_changes = 6,
        ["primary_changes", "the primary changed 6 times", "check", "primary_changes"],
    ),
    (
        |group, _, _| group.other_epochs.push(OtherEpoch::Later("10.0.0.9".into())),
        ["runs_twice", "a caller at 10.0.0.9", "member list", "other_epoch_members"],
    ),
    (
        |group, _, _| {
            for (row, domain) in group.members.iter_mut().zip(["east", "east", "west"]) {
                row.domains = vec![DomainId { name: domain.into(), check: [0; 2] }];
            }
        },
        ["domains", "m3 has no cloning domain in common", "domain list", "domain_warnings"],
    ),
];

fn assessed(change: Change) -> StatusReport {
    let (group, reports, details) = answers(change);
    assess(&group, Some(&reports), details)
}

#[test]
fn each_item_is_in_all_views_with_a_metric_and_an_alert_but_keeps_the_verdict() {
    let calm = metrics_of(|_, _, _| ());
    for (change, [kind, words, arguments, metric]) in CASES {
        let report = assessed(*change);
        let (CommandOutput { text, json, .. }, library) = (show(&report), report.to_status());
        let ([item], command) = (&library.attention[..], format!("keyraft {arguments}")) else {
            panic!("{text}")
        };
        assert!(item.kind == *kind && item.message.contains(words) && item.command == command, "{item:?}");
        assert!(library.verdict == Verdict::Ok && json["well"] == true, "{text}");
        assert!(library.summary.ends_with("; 1 item needs ATTENTION"), "{text}");
        assert!(text.contains(&format!("\n  - {}\n    {}", item.message, item.advice)), "{text}");
        assert!(text.contains(&format!("\n      {command}\n")), "{text}");
        let step = json!({"text": item.advice, "command": command, "event": item.code});
        assert_eq!(json["attention"], json!([{"kind": kind, "text": item.message, "step": step}]));
        assert!(library.warnings[0].starts_with(&item.message) && json["notes"] == json!([]), "{text}");

        let (metric, metrics) = (format!("keyraft_{metric}"), metrics_of(*change));
        let is_raised = |line: &str| line.starts_with(&metric) && !line.ends_with(" 0");
        assert!(metrics.lines().any(is_raised) && !calm.lines().any(is_raised), "{metric}: {metrics}");
        assert!(ALERTS.contains(&metric), "{metric} has no alert");
        assert!(!metrics.contains("Root"), "the metrics name no object: {metrics}");
    }
}

#[test]
fn items_and_alerts_have_the_same_thresholds() {
    let calm: [Change; 5] = [
        |_, _, details| back_up(details, true, Some(NOW.0 - DAY_MS), 4),
        |_, _, details| back_up(details, true, Some(NOW.0 + 60_000), 4),
        |_, _, details| back_up(details, false, None, 0),
        |group, _, _| group.leader_changes = 5,
        |_, _, details| {
            let expiry =
                Expiry { kind: ExpiryKind::Client, name: "db".into(), at: UnixMillis(NOW.0 + 31 * DAY_MS) };
            certificates(details).expiries.push(expiry);
        },
    ];
    for change in calm {
        assert_eq!(assessed(change).summary, "OK: 3 of 3 members are in sync, the primary is m1 ('n1')");
    }
    for threshold in [
        format!("keyraft_backup_timestamp_seconds > {}", BACKUP_AGE_MAX.as_secs()),
        format!("- time() < {} * 86400", EXPIRY_WARNING.as_secs() / 86_400),
        format!("(keyraft_primary_changes) >= {LEADER_CHANGES_MANY}"),
    ] {
        assert!(ALERTS.contains(&threshold), "{threshold}");
    }
}

#[test]
fn items_are_sorted_by_urgency_and_open_things_have_fields() {
    let json = show(&assessed(|group, _, details| {
        back_up(details, true, None, 4);
        open_request(details, Principal::of_operator(&"ann"), &["ann"]);
        details.open_items.approval_count = 31;
        group.absent_machines = absent(false, vec![Revocation::Deletion(ObjectId(4))], Vec::new());
    }))
    .json;
    let kinds = Vec::from_iter(json["attention"].as_array().into_iter().flatten().map(|item| &item["kind"]));
    assert_eq!(json!(kinds), json!(["revocation", "approval", "approval", "backup"]));
    assert_eq!(json["attention"][2]["text"], "open requests that are not named here: 30");
    let request = json!({
        "request": 3, "what": "delete object 5 of the partition 'ca' ('root')", "requester": "operator:ann",
        "approved_by": ["ann"], "approvals": 1, "required": 2, "approved": false, "expires": "2024-03-01T00:00:00.000Z",
    });
    assert_eq!(json["approvals"], json!([request]));
    let lacks = ["the deletion of object 4"];
    assert_eq!(json["revocations"], json!([{"member": "m3", "name": "c", "removed": false, "lacks": lacks}]));
}

#[test]
fn scrub_and_rotation_from_the_future_are_not_called_recent() {
    let change: Change = |group, _, details| {
        let later = UnixMillis(NOW.0 + 400 * DAY_MS);
        details.scrubs[0].1.iter_mut().for_each(|scrub| scrub.finished = Some(later));
        group.smk.last = Some((later, keyraft_core::domain::RotationReason::Scheduled));
    };
    let text = show(&assessed(change)).text;
    assert!(text.contains("last scrub: m1 dated in the future"), "{text}");
    assert!(text.contains("the last rotation of the SMK is dated in the future"), "{text}");
    assert!(metrics_of(change).contains("\nkeyraft_scrub_timestamp_seconds 0\n"));
}

#[test]
fn member_that_cannot_list_open_items_is_named() {
    let notes = assessed(|_, _, details| details.lacks_open_items = true).notes;
    assert!(notes[0].starts_with("the release of m1 lists neither open requests"), "{notes:?}");
}

#[test]
fn suspended_rule_is_set_only_after_its_approvers_have_new_folders() {
    let report =
        assessed(|_, _, details| details.approval_rules.suspended.extend([(RuleScope::Group, rule())]));
    let advice = "'keyraft operator add NAME --replace --out NAME'. Only then run 'keyraft approval set --required 2 \
                  --approvers ann,bob --within 3600s'";
    assert!(report.attention[0].step.text.contains(advice), "{:?}", report.attention);
}
