//! The text, the JSON, the library, the dashboard and the metrics say the same about one group.

use super::*;
use crate::status::dashboard::snapshot::Snapshot;
use crate::status::dashboard::view::view as dashboard;
use keyraft::Verdict;
use keyraft_engine::telemetry::{OwnStatus, status_metrics};
use keyraft_protocol::{
    ApiError, BackupStatus, CallerKind, CallerReport, FailureKind, Principal, ScrubStatus, Standing,
};
use serde_json::Value;

const BACKUP: BackupStatus = BackupStatus { has_recovery_key: true, last: Some(NOW), newer_keys: 0 };

/// What happens to a healthy group of three, which m1 describes.
pub(super) type Change = fn(&mut GroupStatus, &mut [MemberHealth], &mut Details);

const CASES: [(Change, Verdict); 10] = [
    (|_, _, _| (), Verdict::Ok),
    (
        |_, reports, details| {
            details.backup = Some(BackupStatus { last: None, newer_keys: 4, ..BACKUP });
            let caller = |name: &str, kind, connections| CallerReport {
                client: Principal(name.into()),
                kind,
                is_removed: false,
                connections,
                activity: None,
            };
            reports[0].report.as_mut().expect("answers").callers = Some(vec![
                caller("client:web", CallerKind::Application, 2),
                caller("client:old", CallerKind::Application, 0),
                caller("uid:0", CallerKind::CommandLine, 5),
                caller("uid:0", CallerKind::SocketUser, 1),
            ]);
        },
        Verdict::Ok,
    ),
    (|group, _, _| group.members[2].voter = false, Verdict::NoRedundancy),
    (|group, reports, _| (group.members[2].in_sync, reports[2].report) = (false, None), Verdict::Degraded),
    (
        |_, reports, _| reports[0].report = Some(report(TokenHealth::Failed("gone".into()), &[])),
        Verdict::Degraded,
    ),
    (|group, _, _| (group.primary, group.leader_changes) = (None, 30), Verdict::Degraded),
    (
        |_, _, details| details.scrubs[0].1.iter_mut().for_each(|scrub| scrub.unrepaired = 2),
        Verdict::Degraded,
    ),
    (
        |_, _, details| *details = Details::missing(ApiError::new(FailureKind::Deadline, "late")),
        Verdict::Degraded,
    ),
    (
        |_, _, details| details.standing.iter_mut().for_each(|it| it.conflicts.push(MemberId(1))),
        Verdict::Down,
    ),
    (|group, _, _| group.is_from_removed_member = true, Verdict::Down),
];

pub(super) fn answers(change: Change) -> (GroupStatus, Vec<MemberHealth>, Details) {
    let mut group = GroupStatus { primary: Some(MemberId(1)), pending: 5, ..group_of(3) };
    let mut reports = Vec::from_iter((1..=3).map(|id| health(id, Some(report(TokenHealth::Healthy, &[])))));
    let mut details = Details {
        standing: Some(Standing { in_sync: [1, 2, 3].map(MemberId).into(), ..Standing::default() }),
        scrubs: vec![(MemberId(1), Some(ScrubStatus::default()))],
        backup: Some(BACKUP),
        ..Details::default()
    };
    change(&mut group, &mut reports, &mut details);
    (group, reports, details)
}

fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[name].clone()).collect()
}

#[test]
fn text_json_library_and_dashboard_agree() {
    for (change, verdict) in CASES {
        let (group, reports, details) = answers(change);
        let result = assess(&group, Some(&reports), details);
        let (CommandOutput { text, json, .. }, library) = (show(&result), result.to_status());
        let page = dashboard(&Snapshot::of(result));

        let (start, in_json, on_page) = match verdict {
            Verdict::Ok => ("OK:", "ok", "ok"),
            Verdict::NoRedundancy => ("OK, no redundancy:", "ok", "no-redundancy"),
            Verdict::Degraded => ("DEGRADED:", "degraded", "degraded"),
            _ => ("DOWN:", "down", "down"),
        };
        assert!(library.verdict == verdict && text.starts_with(start), "{text}");
        assert_eq!(
            json!([json["verdict"], json["well"], page["verdict"]]),
            json!([in_json, library.is_well(), on_page])
        );

        let problems = Vec::from_iter(library.problems.iter().map(|problem| &problem.message));
        let lines = Vec::from_iter(
            text.lines()
                .map_while(|line| line.strip_prefix("  - ").or(line.starts_with(start).then_some(line))),
        );
        assert_eq!(json!(lines[..=problems.len()]), json!([&[&library.summary][..], &problems[..]].concat()));
        let notes = &library.warnings[library.attention.len()..];
        assert!(verdict == Verdict::Down || lines[1 + problems.len()..] == *notes, "{text}");
        for view in [&json, &page] {
            let shown = json!([view["summary"], view["findings"], view["notes"], view["can_change"]]);
            assert_eq!(shown, json!([library.summary, problems, notes, library.can_change]));
            let items = Vec::from_iter(library.attention.iter().map(|item| &item.message));
            assert_eq!(column(&view["attention"], "text"), json!(items));
            let in_sync = Vec::from_iter(library.members.iter().map(|member| member.is_in_sync));
            assert_eq!(column(&view["members"], "in_sync"), json!(in_sync));
        }
        assert_eq!(page["tolerance"], json["members_to_spare"]);
        for name in ["member", "role", "answers", "token_works", "reason"] {
            assert_eq!(column(&page["members"], name), column(&json["members"], name), "{name}: {text}");
        }
    }
}

/// The metrics of m1.
pub(super) fn metrics_of(change: Change) -> String {
    let (group, reports, details) = answers(change);
    let certificates = details.certificates.map(|it| (it.expiries, it.newer_than_backup.len() as u64));
    let (expiries, clients_newer_than_backup) = certificates.unwrap_or_default();
    let own = OwnStatus {
        group,
        health: reports[0].report.clone().expect("m1 answers"),
        conflicts: details.standing.iter().flat_map(|standing| standing.conflicts.clone()).collect(),
        scrub: details.scrubs[0].1.clone().expect("m1 answers"),
        now: NOW,
        backup: details.backup.expect("is known"),
        clients_newer_than_backup,
        suspended_rules: details.approval_rules.suspended.len() as u64,
        open_items: details.open_items,
        lock: Default::default(),
        expiries,
        partitions: Vec::new(),
        leads_a_quorum: true,
        evicted_keys: 0,
        token_queue: 0,
        token_calls: 7,
    };
    status_metrics(&own).expect("encodes")
}

#[test]
fn metrics_agree_with_the_report() {
    for (change, _) in CASES {
        let (group, reports, details) = answers(change);
        if details.failure.is_some() {
            continue;
        }
        let json = show(&assess(&group, Some(&reports), details)).json;
        let (metrics, m1) = (metrics_of(change), &json["members"][0]);
        let count = |list: &Value, of: fn(&&Value) -> bool| {
            json!(list.as_array().expect("a list").iter().filter(of).count())
        };
        for (name, expected) in [
            ("members", count(&json["members"], |_| true)),
            ("members_in_sync", count(&json["members"], |member| member["in_sync"] == true)),
            ("is_primary", m1["primary"].clone()),
            ("serving", count(&json["service"]["serving"], |member| **member == "m1")),
            ("token_healthy", m1["token_works"].clone()),
            ("history_conflict", count(&json["conflicts"], |_| true)),
            ("term", json["term"].clone()),
            ("applied_index", json["applied"].clone()),
            ("objects", json["objects"].clone()),
            ("objects_unsettled", json["pending_changes"].clone()),
            ("backup_possible", json["backup"]["recovery_key"].clone()),
            ("backup_newer_keys", json["backup"]["newer_keys"].clone()),
            ("backup_newer_values", json["backup"]["newer_values"].clone()),
            ("suspended_clients", count(&json["suspended_clients"], |_| true)),
            ("scrub_unrepaired", m1["scrub"]["unrepaired"].clone()),
            ("primary_changes", json["leader_changes"].clone()),
            ("starting", json["starting"].clone()),
            (
                "connected_applications",
                count(&json["callers"], |it| {
                    it["connected"] == true && (it["kind"] == "application" || it["kind"] == "socket_user")
                }),
            ),
            ("token_calls_total", json!(7)),
        ] {
            let expected = expected.as_bool().map(u64::from).or(expected.as_u64()).expect("a number");
            let line = format!("keyraft_{name} {expected}");
            assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
        }
    }
}
