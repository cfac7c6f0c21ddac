//! Members that are starting, or are back and wait.

use super::agreement::{Change, answers};
use super::*;
use keyraft::operations::status::with_reported_reasons;
use keyraft_protocol::{LockStatus, Standing};

fn shown(change: Change) -> CommandOutput {
    let (group, reports, details) = answers(change);
    show(&assess(&with_reported_reasons(group, &reports), Some(&reports), details))
}

fn own_word(health: &mut MemberHealth) -> &mut MemberHealthReport {
    health.report.as_mut().expect("answers")
}

fn leave(member: &mut MemberStatus, reason: LeaveReason) {
    (member.in_sync, member.reason) = (false, Some(reason));
}

/// The state of m1 is from a time at which m2 was away, and it has not reached m3 yet.
fn restart(group: &mut GroupStatus, reports: &mut [MemberHealth], details: &mut Details) {
    (group.is_starting, group.primary, reports[2].report) = (true, None, None);
    leave(&mut group.members[1], LeaveReason::Unreachable);
    own_word(&mut reports[0]).refuses = Some("has just started".into());
    details.standing = Some(Standing { unconfirmed: Some("no primary".into()), ..Standing::default() });
}

#[test]
fn starting_member_neither_calls_the_group_down_nor_advises_to_start_others() {
    let CommandOutput { text, json, .. } = shown(restart);
    let first =
        "STARTING: m1 ('n1') has just started, and cannot judge the group yet; keys can be used at m2";
    assert_eq!(json["summary"], first);
    assert_eq!(
        json!([json["starting"], json["verdict"], json["can_change"]]),
        json!([true, "degraded", false])
    );
    assert_eq!(json["findings"], json!(["m1 ('n1') is starting, and has not heard the primary yet"]));
    assert!(!text.contains("systemctl") && !text.contains("quorum"), "{text}");

    let alone = shown(|group, reports, details| {
        restart(group, reports, details);
        reports[1].report = None;
    });
    assert!(alone.json["verdict"] == "down" && alone.text.starts_with("STARTING"), "{}", alone.text);

    let broken = shown(|group, reports, details| {
        restart(group, reports, details);
        own_word(&mut reports[0]).token = TokenHealth::Failed("gone".into());
    });
    assert_eq!(broken.json["findings"][1], "the token of m1 ('n1') failed: gone");
}

#[test]
fn another_member_is_starting_until_the_limit() {
    let starting = shown(|group, reports, _| {
        leave(&mut group.members[2], LeaveReason::Unreachable);
        own_word(&mut reports[2]).started = UnixMillis(NOW.0 - 2000);
    });
    assert_eq!(starting.json["findings"], json!(["m3 ('n3') is starting"]));
    assert_eq!(
        json!([starting.json["starting"], starting.json["members"][2]["starting"]]),
        json!([false, true])
    );
    let stuck = shown(|group, reports, _| {
        leave(&mut group.members[2], LeaveReason::Unreachable);
        own_word(&mut reports[2]).started = UnixMillis(NOW.0 - 20_000);
    });
    assert!(
        stuck.text.contains("m3 ('n3') is out of sync") && !stuck.text.contains("starting"),
        "{}",
        stuck.text
    );
}

#[test]
fn refused_member_of_a_locked_group_is_not_sent_to_a_ceremony() {
    let CommandOutput { json, .. } = shown(|group, reports, details| {
        leave(&mut group.members[2], LeaveReason::awaits_ceremony());
        let refused = own_word(&mut reports[2]);
        (refused.is_refused, refused.refuses) = (true, Some("let it join again".into()));
        let due = vec!["m3 waits for the locked SMK".into()];
        details.lock = Some(LockStatus { waiting: vec![MemberId(3)], due, ..LockStatus::default() });
    });
    assert_eq!(json["findings"], json!(["m3 ('n3') refuses key operations: let it join again"]));
    assert!(!json["steps"].to_string().contains("ceremony"), "{json}");
}
