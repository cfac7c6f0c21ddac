//! The findings whose cause the members' own rows do not show.

use super::*;
use crate::output::members;
use keyraft_core::domain::Feature;
use keyraft_protocol::{FailedLookup, LockStatus, Standing};
use serde_json::Value;

/// The findings about m2, and the text.
fn status_of_m2(reason: Option<LeaveReason>, answers: bool, details: &Details) -> (Value, String) {
    let mut group = sample();
    (group.primary, group.members[1].reason) = (Some(MemberId(1)), reason);
    let healthy = || report(TokenHealth::Healthy, &[]);
    let reports = [health(1, Some(healthy())), health(2, answers.then(healthy))];
    let view = show(&assess(&group, Some(&reports), details.clone()));
    assert_eq!(view.json["verdict"], "degraded");
    (view.json["findings"].clone(), view.text + &members(&group).text)
}

#[test]
fn member_that_waits_for_a_ceremony_has_one_finding() {
    let lock =
        LockStatus { waiting: vec![MemberId(2)], due: vec!["m2 waits".into()], ..LockStatus::default() };
    let details = Details { lock: Some(lock), ..Details::default() };
    let (findings, text) = status_of_m2(Some(LeaveReason::awaits_ceremony()), true, &details);
    assert_eq!(findings, json!(["m2 waits"]));
    assert!(text.contains("needs ceremony") && !text.contains("token failed"), "{text}");
    let (findings, _) = status_of_m2(Some(LeaveReason::awaits_ceremony()), true, &Details::default());
    assert!(findings[0].as_str().is_some_and(|line| line.contains("waiting for a ceremony")), "{findings}");
}

#[test]
fn failed_lookup_is_named_in_place_of_the_process() {
    let failure = FailedLookup {
        by: MemberId(1),
        member: MemberId(2),
        address: "b:1".into(),
        reason: "unknown".into(),
    };
    let details = Details { failed_lookups: vec![failure], ..Details::default() };
    for (reason, answers) in [(None, false), (Some(LeaveReason::Unreachable), false), (None, true)] {
        let (findings, text) = status_of_m2(reason, answers, &details);
        assert_eq!(findings.as_array().map(Vec::len), Some(1), "{findings}");
        assert!(
            text.contains("lookup of b:1 fails at m1 (unknown)") && !text.contains("start it on its machine"),
            "{text}"
        );
    }
}

#[test]
fn group_that_waits_for_its_upgrade_is_down_and_says_for_whom() {
    let group = GroupStatus { feature_level: FeatureLevel(Feature::Base.level().0 - 1), ..group_of(3) };
    let reports = [1, 2, 3].map(|id| health(id, (id != 3).then(|| report(TokenHealth::Healthy, &[]))));
    let standing = Some(Standing { unconfirmed: Some("it waits for m3".into()), ..Standing::default() });
    let json = show(&assess(&group, Some(&reports), Details { standing, ..Details::default() })).json;
    assert_eq!(json["summary"], "DOWN: no key can be used or changed: the group waits for its upgrade");
    assert_eq!(json!([json["findings"], json["can_change"]]), json!([["it waits for m3"], false]));
}
