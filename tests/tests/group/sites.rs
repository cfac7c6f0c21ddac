//! Which members serve: those of the application's own site, or only the primary. Others take over when these are lost.

use super::failover::{Application, KILLED_MAX, group_with};
use keyraft_core::limits;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::write_private;
use keyraft_tests::{Group, acquire_group_permit};
use std::collections::BTreeSet;
use std::time::Duration;

/// Longer than a client waits before it uses a member again that was down.
const READMISSION_SECONDS: u64 = 6;

/// Signs for some seconds. No signature may fail. Returns the longest pause.
fn work(application: &mut Application, seconds: u64) -> Duration {
    application.work_for(Duration::from_secs(seconds));
    let (count, longest) = application.finish_work();
    println!("{count} signatures, the longest pause {longest:?}");
    assert!(count > 50, "{count} signatures");
    longest
}

/// The members that executed the last signatures.
async fn serving(group: &Group, reported_by: usize) -> BTreeSet<usize> {
    let report = group.json(reported_by, &["explain", "--last", "50"]).await;
    let operations = report["operations"].as_array().expect("is a list").iter();
    let signatures = operations.filter(|row| row["what"] == "sign" && row["result"] == "CKR_OK");
    let by = |id: &str| group.members.iter().position(|member| member.id.to_string() == id);
    signatures.map(|row| row["by"].as_str().and_then(by).expect("is a member")).collect()
}

/// Signs for some seconds, and checks who has served. A client rightly avoids a member that has stalled, so other
/// members after a long pause are a reason to measure once more.
async fn check_serving(
    group: &Group,
    application: &mut Application,
    seconds: u64,
    expected: &[usize],
    why: &str,
) {
    let expected: BTreeSet<usize> = expected.iter().copied().collect();
    let longest = work(application, seconds);
    let mut members = serving(group, 0).await;
    if members != expected && longest >= limits::HEDGE_DELAY_MIN {
        work(application, READMISSION_SECONDS);
        members = serving(group, 0).await;
    }
    assert_eq!(members, expected, "{why}");
}

/// Signs for some seconds, and checks that only the primary has served. Returns the primary. A period with an
/// election is repeated, because several members serve in it.
async fn check_only_primary_serves(
    group: &Group,
    application: &mut Application,
    at: usize,
    seconds: u64,
) -> usize {
    for _ in 0..10 {
        let before = group.status(at).await;
        work(application, seconds);
        let members = serving(group, at).await;
        let after = group.status(at).await;
        let primary = group.members.iter().position(|member| Some(member.id) == after.primary);
        if (before.term, before.primary) == (after.term, after.primary)
            && let Some(primary) = primary
        {
            assert_eq!(members, BTreeSet::from([primary]));
            return primary;
        }
    }
    panic!("there was an election in each of ten periods");
}

#[tokio::test(flavor = "multi_thread")]
async fn next_site_serves_while_too_few_members_of_the_first_are_available() {
    let _permit = acquire_group_permit().await;
    let (mut group, _) = group_with(&[Embedded; 4]).await;
    let cluster = |members: [usize; 2]| {
        let sockets = members.map(|index| group.members[index].dir.join("sock"));
        format!("[[group.cluster]]\nsockets = {sockets:?}\n")
    };
    let config = group.path("sites.toml");
    let text =
        format!("[[group]]\nslot = 0\nfailover_threshold = 60\n{}{}", cluster([0, 1]), cluster([2, 3]));
    write_private(&config, &text);
    let mut application = Application::start(&config);
    check_serving(&group, &mut application, 1, &[0, 1], "the first site").await;
    group.kill(1);
    check_serving(&group, &mut application, 1, &[2, 3], "one of two members is less than 60 %").await;
    group.kill(2);
    group.kill(3);
    check_serving(&group, &mut application, 1, &[0], "neither site has enough members").await;
    for index in [2, 3] {
        group.start(index).await;
    }
    group.wait_count_in_sync(3).await;
    check_serving(
        &group,
        &mut application,
        READMISSION_SECONDS,
        &[2, 3],
        "the second site is complete again",
    )
    .await;
    group.start(1).await;
    group.wait_in_sync().await;
    check_serving(&group, &mut application, READMISSION_SECONDS, &[0, 1], "the first site is complete again")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_primary_serves_in_active_passive_mode() {
    let _permit = acquire_group_permit().await;
    let (mut group, config) = group_with(&[Embedded; 3]).await;
    group.json(0, &["option", "set", "service_mode", "active-passive"]).await;
    let mut application = Application::start(&config);
    let first = check_only_primary_serves(&group, &mut application, 0, 1).await;
    application.work_for(Duration::from_secs(4));
    tokio::time::sleep(Duration::from_secs(1)).await;
    group.kill(first);
    let (count, longest) = application.finish_work();
    println!("the primary killed: {count} signatures, the longest pause {longest:?}");
    assert!(count > 50 && longest < KILLED_MAX, "{count} signatures, the longest pause {longest:?}");
    let second = check_only_primary_serves(&group, &mut application, (first + 1) % 3, 2).await;
    group.kill(second);
    let last = 3 - first - second;
    work(&mut application, 3);
    assert_eq!(serving(&group, last).await, BTreeSet::from([last]), "without a quorum");
}
