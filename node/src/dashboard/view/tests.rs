use super::*;
use crate::output::{Risks, sample_group, sample_report};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{HostConfig, Places, Principal, Server};
use keyraft_protocol::{Dependence, DependentApplication, MemberActivity, MemberHealth};

/// A healthy group.
fn snapshot(size: u64) -> Snapshot {
    let mut status = sample_group();
    let first = status.members[0].clone();
    status.members = (1..=size).map(|id| MemberStatus { member: MemberId(id), ..first.clone() }).collect();
    status.primary = Some(MemberId(1));
    let report = Some(sample_report(TokenHealth::Healthy, &[]));
    let health = |id| MemberHealth { member: MemberId(id), report: report.clone(), since: UnixMillis(0) };
    Snapshot {
        now: UnixMillis(9_000),
        status,
        reports: (1..=size).map(health).collect(),
        addresses: Ok(Vec::new()),
        risks: Ok(Risks::default()),
        activity: Ok(Vec::new()),
        partitions: Ok(Vec::new()),
        gaps: Ok(CoverageGaps::default()),
    }
}

#[test]
fn tolerance_depends_on_the_quorum_and_on_fencing() {
    use keyraft_core::domain::IsolatedService::{Fence, Serve};
    for (size, lost, mode, changes, uses) in [
        (1, 0, Serve, Some(0), Some(0)),
        (5, 0, Serve, Some(2), Some(4)),
        (5, 0, Fence, Some(2), Some(2)),
        (5, 2, Serve, Some(0), Some(2)),
        (5, 3, Serve, None, Some(1)),
        (5, 3, Fence, None, None),
    ] {
        let mut snapshot = snapshot(size);
        snapshot.status.options.isolated_service = mode;
        snapshot.reports.iter_mut().rev().take(lost).for_each(|health| health.report = None);
        assert_eq!(
            view(&snapshot)["tolerance"],
            json!({"changes": changes, "uses": uses}),
            "{size} {lost} {mode:?}"
        );
    }
}

#[test]
fn each_problem_has_a_step() {
    let commands = |snapshot: &Snapshot| {
        view(snapshot)["steps"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|step| step["command"].clone())
            .collect::<Vec<_>>()
    };
    assert!(commands(&snapshot(3)).is_empty());
    assert_eq!(commands(&snapshot(2)), ["keyraft invite"]);
    let mut group = snapshot(5);
    group.reports[1].report = None;
    group.reports[2].report = Some(sample_report(TokenHealth::Failed("gone".into()), &[]));
    (group.status.members[3].in_sync, group.status.members[3].awaits_operator) = (false, true);
    assert_eq!(commands(&group), ["systemctl start keyraft", "keyraft check", "keyraft member readmit m4"]);
}

#[test]
fn relayed_load_counts_for_the_member_that_executes_it() {
    let mut snapshot = snapshot(3);
    for (health, rate) in snapshot.reports.iter_mut().zip([80.0, 20.0, 0.0]) {
        health.report.as_mut().expect("answers").rate = rate;
    }
    let executed_by = vec![(MemberId(1), 1), (MemberId(3), 3)];
    snapshot.activity =
        Ok(vec![(MemberId(1), Some(MemberActivity { executed_by, ..MemberActivity::default() }))]);
    assert_eq!(load_shares(&snapshot).into_values().collect::<Vec<_>>(), [0.2, 0.2, 0.6]);
}

#[test]
fn repeated_event_is_shown_once() {
    let event = |at, code: &str| LoggedEvent {
        at: UnixMillis(at),
        code: code.into(),
        level: EventLevel::Info,
        message: "text".into(),
        fields: String::new(),
    };
    let activity =
        |member, events| (MemberId(member), Some(MemberActivity { events, ..MemberActivity::default() }));
    let mut snapshot = snapshot(3);
    snapshot.activity = Ok(vec![
        activity(1, vec![event(100, "KR1002"), event(150, "KR1103"), event(5_000, "KR1002")]),
        activity(2, vec![event(200, "KR1002")]),
    ]);
    let events = events(&snapshot);
    let rows: Value = events
        .as_array()
        .expect("a list")
        .iter()
        .map(|row| json!([row["code"], row["members"], row["times"], row["at"]]))
        .collect();
    assert_eq!(rows, json!([["KR1002", ["m1", "m2"], 2, 5_000], ["KR1103", ["m1"], 1, 150]]));
}

#[test]
fn every_text_is_escaped() {
    assert_eq!(
        escaped(json!({"rows": [{"label": "a\u{202e}"}, 1]})),
        json!({"rows": [{"label": "a\\u202e"}, 1]})
    );
}

#[test]
fn host_configuration_with_one_member_is_named_with_its_own_remedy() {
    let config = HostConfig { servers: vec![Server::Member(MemberId(2))], ..HostConfig::default() };
    let host_configs = [("site".parse().expect("a name"), config)].into();
    let places = Places { host_configs, ..Places::default() };
    let view = view(&Snapshot { risks: Ok(Risks { places, ..Risks::default() }), ..snapshot(3) });
    assert!(view["summary"].to_string().contains("OK, no redundancy"), "{view}");
    assert!(view["notes"].to_string().contains("'site' depends on one member"), "{view}");
    assert_eq!(view["steps"], json!([advice::add_server_step()]));
}

#[test]
fn dependent_application_and_copy_change_the_first_line() {
    let shown = |risks| view(&Snapshot { risks: Ok(risks), ..snapshot(3) });
    let dependent = |why| {
        let application =
            DependentApplication { client: Principal("client:web".into()), member: MemberId(2), why };
        shown(Risks { dependents: vec![application], ..Risks::default() })
    };
    let fixed = dependent(Dependence::FixedList);
    assert_eq!(
        fixed["summary"],
        "OK, no redundancy: 3 of 3 members in sync; if m2 fails, the application web cannot use keys"
    );
    let older = dependent(Dependence::OlderRelease);
    assert_eq!(older["summary"], shown(Risks::default())["summary"]);
    for view in [fixed, older] {
        assert!(view["notes"].to_string().contains("the application web fails if m2 does"), "{view}");
    }
    for (is_copy, first_word) in [(false, "\"DEGRADED"), (true, "\"DOWN")] {
        let view = shown(Risks { is_copy, copies: vec!["m3 has a copy".into()], ..Risks::default() });
        assert!(view["summary"].to_string().starts_with(first_word), "{view}");
        assert_eq!(view["findings"], json!(["m3 has a copy"]));
    }
}

#[test]
fn a_part_that_failed_is_not_shown_as_empty() {
    let snapshot = Snapshot {
        gaps: Err("a".into()),
        activity: Err("b".into()),
        addresses: Err("c".into()),
        ..snapshot(3)
    };
    let view = view(&snapshot);
    assert_eq!((&view["gaps"], &view["activity_error"]), (&json!({"error": "a"}), &json!("b")));
    assert!(view["notes"].to_string().contains("the virtual addresses are not known: c"));
}
