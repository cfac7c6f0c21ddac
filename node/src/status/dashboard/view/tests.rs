use super::*;
use crate::status::tests::{assess, group_of, health, report};
use keyraft::operations::status::gather::Details;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{HostConfig, Places, Principal, Server};
use keyraft_protocol::{
    ApiError, Dependence, DependentApplication, FailureKind, GroupStatus, MemberActivity, MemberHealth,
    TokenHealth,
};

/// A group that was healthy before the change.
fn changed(size: u64, details: Details, change: impl Fn(&mut GroupStatus, &mut [MemberHealth])) -> Snapshot {
    let mut group = GroupStatus { primary: Some(MemberId(1)), ..group_of(size) };
    let mut reports =
        Vec::from_iter((1..=size).map(|id| health(id, Some(report(TokenHealth::Healthy, &[])))));
    change(&mut group, &mut reports);
    Snapshot::of(assess(&group, Some(&reports), details))
}

fn snapshot(size: u64) -> Snapshot {
    changed(size, Details::default(), |_, _| ())
}

fn shown(details: Details) -> Value {
    view(&changed(3, details, |_, _| ()))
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
        let snapshot = changed(size, Details::default(), |group, reports| {
            group.options.isolated_service = mode;
            reports.iter_mut().rev().take(lost).for_each(|health| health.report = None);
        });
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
    let group = changed(5, Details::default(), |group, reports| {
        reports[1].report = None;
        reports[2].report = Some(report(TokenHealth::Failed("gone".into()), &[]));
        (group.members[3].in_sync, group.members[3].awaits_operator) = (false, true);
    });
    assert_eq!(commands(&group), ["systemctl start keyraft", "keyraft check", "keyraft member readmit m4"]);
}

#[test]
fn relayed_load_counts_for_the_member_that_executes_it() {
    let mut snapshot = changed(3, Details::default(), |_, reports| {
        for (health, rate) in reports.iter_mut().zip([80.0, 20.0, 0.0]) {
            health.report.as_mut().expect("answers").rate = rate;
        }
    });
    let executed_by = vec![(MemberId(1), 1), (MemberId(3), 3)];
    snapshot.activity =
        Ok(vec![(MemberId(1), Some(MemberActivity { executed_by, ..MemberActivity::default() }))]);
    assert_eq!(load_shares(&snapshot).into_values().collect::<Vec<_>>(), [0.2, 0.2, 0.6]);
}

#[test]
fn events_are_merged_only_if_they_say_the_same_about_one_member() {
    let event = |at, code: &str, message: &str, fields: &str| LoggedEvent {
        at: UnixMillis(at),
        code: code.into(),
        level: EventLevel::Info,
        message: message.into(),
        fields: fields.into(),
    };
    let elected = |at| event(at, "KR1001", "this member is the primary", "");
    let follows = |at| event(at, "KR1002", "the primary is now m3", "primary=m3");
    let activity =
        |member, events| (MemberId(member), Some(MemberActivity { events, ..MemberActivity::default() }));
    let mut snapshot = snapshot(3);
    snapshot.activity = Ok(vec![
        activity(1, vec![follows(100), elected(150), follows(5_000)]),
        activity(2, vec![elected(170), follows(200)]),
    ]);
    let events = events(&snapshot);
    let rows: Value = events
        .as_array()
        .expect("a list")
        .iter()
        .map(|row| json!([row["member"], row["message"], row["authors"], row["times"], row["at"]]))
        .collect();
    let expected = json!([
        ["m3", "The primary is now m3.", ["m1", "m2"], 2, 5_000],
        ["m2", "m2 is the primary.", ["m2"], 1, 170],
        ["m1", "m1 is the primary.", ["m1"], 1, 150],
    ]);
    assert_eq!(rows, expected);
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
    let view = shown(Details { places, ..Details::default() });
    assert!(view["summary"].to_string().contains("OK, no redundancy"), "{view}");
    assert!(view["notes"].to_string().contains("'site' depends on one member"), "{view}");
    let text = "Add a second member to the host configurations that are named above.";
    assert_eq!(view["steps"], json!([{"text": text, "command": "keyraft host-config list", "event": null}]));
}

#[test]
fn dependent_application_and_copy_change_the_first_line() {
    let dependent = |why| {
        let application =
            DependentApplication { client: Principal("client:web".into()), member: MemberId(2), why };
        shown(Details { dependents: vec![application], ..Details::default() })
    };
    let fixed = dependent(Dependence::FixedList);
    assert_eq!(
        fixed["summary"],
        "OK, no redundancy: 3 of 3 members in sync; if m2 fails, the application web cannot use keys"
    );
    let older = dependent(Dependence::OlderRelease);
    assert_eq!(older["summary"], shown(Details::default())["summary"]);
    for view in [fixed, older] {
        assert!(view["notes"].to_string().contains("the application web fails if m2 does"), "{view}");
    }
    for (is_copy, first_word) in [(false, "\"DEGRADED"), (true, "\"DOWN")] {
        let view = shown(Details { is_copy, copies: vec!["m3 has a copy".into()], ..Details::default() });
        assert!(view["summary"].to_string().starts_with(first_word), "{view}");
        assert_eq!(view["findings"], json!(["m3 has a copy"]));
    }
}

#[test]
fn a_part_that_failed_is_not_shown_as_empty() {
    let without_details = changed(3, Details::missing(ApiError::new(FailureKind::Deadline, "c")), |_, _| ());
    let snapshot = Snapshot { gaps: Err("a".into()), activity: Err("b".into()), ..without_details };
    let view = view(&snapshot);
    assert_eq!((&view["gaps"], &view["activity_error"]), (&json!({"error": "a"}), &json!("b")));
    assert!(view["notes"].to_string().contains("and what needs attention are not known: c"));
    assert_eq!(view["verdict"], "degraded");
}
