mod agreement;
mod attention;
mod causes;
mod installations;
mod returning;
mod service;

use super::show;
use crate::command::diagnose::status::status_exit;
use crate::exit::Exit;
use crate::output::{CommandOutput, sample_group};
use keyraft::operations::status::StatusReport;
use keyraft::operations::status::gather::{Answers, Details};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{FeatureLevel, IsolatedService, LeaveReason, LogIndex, MemberId, ServingRole};
use keyraft_protocol::{
    Dependencies, DependencyKind, GroupStatus, MemberHealth, MemberHealthReport, MemberStatus, RemovedMember,
    TokenHealth,
};
use serde_json::json;

const NOW: UnixMillis = UnixMillis(1_709_251_199_000);

fn sample() -> GroupStatus {
    GroupStatus { feature_level: FeatureLevel(8), ..sample_group() }
}

pub(crate) fn assess(
    group: &GroupStatus,
    reports: Option<&[MemberHealth]>,
    details: Details,
) -> StatusReport {
    StatusReport::new(
        &Answers { group: group.clone(), reports: reports.map(Vec::from), refusal: None, details },
        NOW,
    )
}

fn status(group: &GroupStatus, reports: Option<&[MemberHealth]>) -> CommandOutput {
    show(&assess(group, reports, Details::default()))
}

pub(crate) fn health(member: u64, report: Option<MemberHealthReport>) -> MemberHealth {
    MemberHealth { member: MemberId(member), report, since: UnixMillis(NOW.0 - 240_000) }
}

pub(crate) fn report(token: TokenHealth, last_contacts: &[(u64, u64)]) -> MemberHealthReport {
    MemberHealthReport {
        audit_problem: None,
        cannot_hold_keys: false,
        full_disk: None,
        postponed_erasure: None,
        is_starting: false,
        is_refused: false,
        deployment: None,
        callers: None,
        join_secret: None,
        refuses: None,
        serves: token == TokenHealth::Healthy,
        token,
        reached: LogIndex(9),
        reconcile_failures: 0,
        rate: 12.34,
        pending: 2,
        started: UnixMillis(0),
        addresses: Vec::new(),
        last_contacts: last_contacts.iter().map(|(member, millis)| (MemberId(*member), *millis)).collect(),
        clock: NOW,
    }
}

#[test]
fn status_of_a_degraded_group() {
    let reports = [health(1, Some(report(TokenHealth::Healthy, &[(2, 4_500)]))), health(2, None)];
    let view = status(&sample(), Some(&reports));
    assert_eq!(
        view.text,
        "DEGRADED: 1 of 2 members serve; keys can be used, but CANNOT be changed: 1 of 2 voters answer, 2 are needed; \
         if one more fails, no key can be used or changed\n  \
         - m2 ('b') is out of sync: unreachable since 2024-02-29T23:55:59.000Z (4 min)\n\
         \n\
         what to do:\n  \
         - Restore the quorum: start the members that are down, or repair the network. The other members may still \
         have a quorum, so check one of them too. (KR1003)\n      keyraft status\n  \
         - Start m2 ('b') on its machine, or repair the network to b:1. (KR1103)\n      systemctl start keyraft\n\
         \n\
         service mode balanced: m1 serves, because it is active and in sync\n\
         \n\
         group 0101010101010101 'demo', epoch 1, feature level 8, answered by m1\n\
         primary m2, term 3, applied #9, objects 2, pending changes 0\n\
         user PIN set, security officer's PIN not set\n\
         recovery automatic, without limit, every 1 s\n\
         SMK g1, last rotation never, next not scheduled\n\
         \n\
         MEMBER  NAME  ROLE     MODE     SYNC         TOKEN  OPS/S  VERSION\n\
         m1      a     voter    active   in sync      works  12.3   0.1.0\n\
         m2      b     primary  standby  out of sync                0.1.0\n\
         \n\
         MEMBER  ADDRESS  SINCE      PENDING  LAST HEARD\n\
         m1      a:1      4 min ago  2        now\n\
         m2      b:1      4 min ago           4 s ago"
    );
    assert_eq!(view.json["well"], false);
    assert_eq!(view.json["members"][1]["reason"], "unreachable");
    assert_eq!(view.json["members"][1]["last_contact_ms"], 4_500);
    assert_eq!(view.json["members"][0]["pending"], 2);
    assert_eq!(view.json["options"]["isolated_service"], "serve");
    let recovery_copies =
        json!([{"generation": 1, "recipient": "AQ==", "smk": "Ag==", "envelope_key": "Aw=="}]);
    assert_eq!(view.json["recovery"], recovery_copies);
}

#[test]
fn status_of_a_healthy_group_and_a_failed_token() {
    let mut group = sample();
    group.members[1].in_sync = true;
    group.members[1].reason = None;
    let first = |view: &CommandOutput| view.text.lines().next().unwrap_or_default().to_string();
    let healthy = status(&group, None);
    assert_eq!(
        first(&healthy),
        "OK, no redundancy: 2 of 2 members in sync; if one fails, keys cannot be changed"
    );
    let failed = TokenHealth::Failed("gone\u{7}".into());
    let reports = [health(1, Some(report(failed, &[]))), health(2, None)];
    let view = status(&group, Some(&reports));
    assert_eq!(
        view.json["findings"],
        json!([
            "the token of m1 ('a') failed: gone\\u0007",
            "m2 ('b') does not answer at b:1: check its process and the network"
        ])
    );
    group.primary = None;
    assert!(first(&status(&group, None)).ends_with("CANNOT be changed: there is no primary"));
    group.options.isolated_service = IsolatedService::Fence;
    assert!(first(&status(&group, None)).ends_with("no key can be used or changed: there is no primary"));
}

/// A group with this number of members, all in sync.
pub(crate) fn group_of(count: u64) -> GroupStatus {
    let mut group = sample();
    let row = |id| MemberStatus {
        domains: Vec::new(),
        member: MemberId(id),
        name: format!("n{id}"),
        in_sync: true,
        ..group.members[0].clone()
    };
    group.members = (1..=count).map(row).collect();
    group
}

/// A group with this number of members, all in sync. Those in `lost` do not answer.
fn report_of(count: u64, lost: &[u64], change: impl Fn(&mut GroupStatus)) -> StatusReport {
    let mut group = group_of(count);
    change(&mut group);
    let reports: Vec<MemberHealth> = (1..=count)
        .map(|id| health(id, (!lost.contains(&id)).then(|| report(TokenHealth::Healthy, &[]))))
        .collect();
    assess(&group, Some(&reports), Details::default())
}

fn view(count: u64, lost: &[u64], change: impl Fn(&mut GroupStatus)) -> CommandOutput {
    show(&report_of(count, lost, change))
}

#[test]
fn first_line_shows_the_effect_of_one_more_loss() {
    let first = |count, lost: &[u64]| {
        let view = view(count, lost, |_| ());
        let voters_to_spare = view.json["voters_to_spare"].as_u64().expect("a number");
        (view.text.lines().next().unwrap_or_default().to_string(), voters_to_spare)
    };
    let cases: [(u64, &[u64], &str, u64); 8] = [
        (1, &[], "OK, no redundancy: 1 of 1 members in sync; if it fails, no key can be used or changed", 0),
        (2, &[], "OK, no redundancy: 2 of 2 members in sync; if one fails, keys cannot be changed", 0),
        (3, &[], "OK: 3 of 3 members are in sync, the primary is m2 ('n2')", 1),
        (4, &[], "OK: 4 of 4 members are in sync, the primary is m2 ('n2')", 1),
        (
            3,
            &[3],
            "DEGRADED: 2 of 3 members serve; keys can be used and changed; if one more fails, keys cannot be changed",
            0,
        ),
        (5, &[5], "DEGRADED: 4 of 5 members serve; keys can be used and changed", 1),
        (
            3,
            &[1, 3],
            "DEGRADED: 1 of 3 members serve; keys can be used, but CANNOT be changed: 1 of 3 voters \
             answer, 2 are needed; if one more fails, no key can be used or changed",
            0,
        ),
        (2, &[1, 2], "DOWN: no key can be used or changed: 0 of 2 voters answer, 2 are needed", 0),
    ];
    for (count, lost, line, voters_to_spare) in cases {
        assert_eq!(first(count, lost), (line.to_string(), voters_to_spare));
    }
    assert!(first(0, &[]).0.starts_with("DOWN: this member has joined, but has not connected"));
}

#[test]
fn exit_code_follows_the_first_line() {
    let cases: [(u64, &[u64], Exit); 6] = [
        (1, &[], Exit::Done),
        (3, &[], Exit::Done),
        (3, &[3], Exit::Degraded),
        (3, &[1, 3], Exit::Degraded),
        (2, &[1, 2], Exit::Down),
        (0, &[], Exit::Down),
    ];
    for (count, lost, exit) in cases {
        assert_eq!(status_exit(report_of(count, lost, |_| ()).verdict), exit, "{count} {lost:?}");
    }
    let fence = |group: &mut GroupStatus| group.options.isolated_service = IsolatedService::Fence;
    assert_eq!(status_exit(report_of(3, &[1, 3], fence).verdict), Exit::Down);
}

#[test]
fn silent_member_is_shown_neither_as_in_sync_nor_as_catching_up() {
    let text = view(3, &[1, 3], |group| group.members[2].in_sync = false).text;
    assert_eq!(text.matches("active  no answer ").count(), 2, "{text}");
}

#[test]
fn effect_of_a_loss_includes_tokens_leases_and_standbys() {
    /// The number of members, those with a failed token, standby members, and whether fencing is enabled.
    /// Then the end of the first line, and "well".
    type Case = (u64, &'static [u64], &'static [u64], bool, &'static str, bool);
    let cases: [Case; 9] = [
        (3, &[], &[3], false, "OK: 3 of 3 members are in sync, the primary is m2 ('n2')", true),
        (3, &[], &[1, 3], false, "OK: 3 of 3 members are in sync, the primary is m2 ('n2')", true),
        (2, &[], &[1], false, "if one fails, keys cannot be changed", false),
        (2, &[], &[1], true, "if one fails, no key can be used or changed", false),
        (3, &[1], &[], false, "keys can be used and changed", false),
        (
            3,
            &[1, 2],
            &[],
            false,
            "keys can be used and changed; if one more fails, no key can be used or changed",
            false,
        ),
        (
            3,
            &[1, 2],
            &[3],
            false,
            "keys can be used and changed; if one more fails, no key can be used or changed",
            false,
        ),
        (
            2,
            &[1],
            &[],
            false,
            "keys can be used and changed; if one more fails, no key can be used or changed",
            false,
        ),
        (5, &[1, 2], &[], true, "keys can be used and changed", false),
    ];
    for (count, failed, standbys, fences, end, well) in cases {
        let mut group = group_of(count);
        group.options.isolated_service = if fences { IsolatedService::Fence } else { IsolatedService::Serve };
        for member in &mut group.members {
            let is_standby = standbys.contains(&member.member.0);
            member.serving_role = if is_standby { ServingRole::Standby } else { ServingRole::Active };
        }
        let token = |id| {
            if failed.contains(&id) { TokenHealth::Failed("gone".into()) } else { TokenHealth::Healthy }
        };
        let reports: Vec<_> = (1..=count).map(|id| health(id, Some(report(token(id), &[])))).collect();
        let view = status(&group, Some(&reports));
        let first = view.text.lines().next().unwrap_or_default();
        assert!(first.ends_with(end), "{count} {failed:?} {standbys:?} {fences}: {first}");
        assert_eq!(view.json["well"], well, "{first}");
    }
    // Two of three members are left in a group with fencing.
    let fence = |group: &mut GroupStatus| group.options.isolated_service = IsolatedService::Fence;
    let text = view(3, &[3], fence).text;
    assert!(
        text.starts_with("DEGRADED") && text.contains("if one more fails, no key can be used or changed\n"),
        "{text}"
    );
}

#[test]
fn removed_members_and_frequent_leader_changes_are_shown() {
    let removed = RemovedMember { member: MemberId(3), name: "c\u{7}".into(), at: NOW };
    let change = |group: &mut GroupStatus| {
        group.removed = vec![removed.clone()];
        group.leader_changes = 30;
    };
    let notes = "OK, no redundancy: 2 of 2 members in sync; if one fails, keys cannot be changed; 1 item needs \
                 ATTENTION\n  - m3 ('c\\u0007') was removed from the group at 2024-02-29T23:59:59.000Z\n\n";
    let two = view(2, &[], change);
    assert!(two.text.starts_with(notes), "{}", two.text);
    assert!(
        two.text.contains("\n  - the primary changed 30 times in 5 min: look for an overloaded"),
        "{}",
        two.text
    );
    assert_eq!(two.json["well"], false);
    assert!(!view(3, &[], change).text.contains("removed"), "three members tolerate a loss without it");
}

#[test]
fn wrong_clock_is_reported() {
    let mut group = sample();
    group.members[1].in_sync = true;
    let mut fast = report(TokenHealth::Healthy, &[]);
    fast.clock.0 += 24 * 3_600_000;
    let reports = [health(1, Some(report(TokenHealth::Healthy, &[]))), health(2, Some(fast))];
    let view = status(&group, Some(&reports));
    let first = view.json["findings"][0].as_str().unwrap_or_default();
    assert!(first.starts_with("the clock of m1 ('a') is 24 h behind the other members'"), "{}", view.json);
    assert_eq!(
        view.json["findings"].as_array().map(Vec::len),
        Some(2),
        "with two members, either clock may be wrong"
    );
}

#[test]
fn members_with_an_older_version_are_named() {
    let view = view(3, &[], |group| group.members[1].release = group.members[1].release.next());
    assert_eq!(view.json["notes"], json!(["not yet upgraded to version 0.2.0: m1, m3"]));
    assert_eq!(
        (&view.json["members"][1]["version"], &view.json["feature_level"]),
        (&json!("0.2.0"), &json!(8))
    );
}

#[test]
fn only_what_existing_keys_need_reduces_the_members_that_may_fail() {
    use DependencyKind::{Creation, Keys, Mechanisms, Unused};
    for (kind, members, lost, end, spare, note) in [
        (Unused, &[1][..], 0, "the primary is m2 ('n2')", (1, 2), "not needed by any existing key: x\\u001b"),
        (Keys, &[], 0, "2 keys cannot be used now", (1, 0), "no member can use 2 keys: x\\u001b and 1 more"),
        (Keys, &[1, 3], 0, "the primary is m2 ('n2')", (1, 1), "only m1, m3 can use 2 keys (1 may fail)"),
        (Mechanisms, &[1], 0, "if m1 fails, 2 mechanisms cannot be used", (1, 0), "(none may fail)"),
        (
            Creation,
            &[1],
            0,
            "if m1 fails, 2 key types cannot be created",
            (0, 2),
            "m3 is an importing member",
        ),
        (Keys, &[1, 3], 1, "if m3 fails, 2 keys cannot be used", (0, 0), "(none may fail)"),
        (Keys, &[1], 1, "2 keys cannot be used now", (0, 0), "(none serves now)"),
    ] {
        let is_well = lost == 0 && !members.is_empty();
        let members = members.iter().copied().map(MemberId).collect();
        let rows =
            vec![keyraft_protocol::Dependency { kind, members, count: 2, names: vec!["x\x1b".into()] }];
        let dependencies = Dependencies { rows, importing: vec![MemberId(3)], keys: 5, silent: Vec::new() };
        let reports = [1, 2, 3].map(|id| health(id, (id != lost).then(|| report(TokenHealth::Healthy, &[]))));
        let result = assess(&group_of(3), Some(&reports), Details { dependencies, ..Details::default() });
        let view = show(&result);
        let first = view.text.lines().next().unwrap_or_default();
        assert!(first.ends_with(end) && view.text.contains(note), "{}", view.text);
        assert_eq!(view.json["members_to_spare"], json!({"changes": spare.0, "uses": spare.1}), "{first}");
        assert_eq!(view.json["well"], spare.0 > 0 && spare.1 > 0, "{first}");
        assert_eq!(status_exit(result.verdict), if is_well { Exit::Done } else { Exit::Degraded });
    }
}

#[test]
fn member_that_does_not_list_its_failures_in_time_does_not_count_as_holding_everything() {
    let reports = [1, 2, 3].map(|id| health(id, Some(report(TokenHealth::Healthy, &[]))));
    let dependencies = Dependencies { silent: vec![MemberId(3)], ..Dependencies::default() };
    let result = assess(&group_of(3), Some(&reports), Details { dependencies, ..Details::default() });
    let view = show(&result);
    assert!(view.json["well"] == false && view.text.contains("m3 did not report in time"), "{}", view.text);
    assert_eq!(view.json["members_to_spare"], json!({"changes": 1, "uses": 0}));
}
