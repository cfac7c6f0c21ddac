//! The status, the events and the members of a group, from code.

use super::key_rings::operator;
use super::member_settings::shell;
use super::{form, one_member, options, own_process, sockets};
use keyraft::operations::request;
use keyraft::{
    Admin, ConnectOptions, Error, Events, Group, GroupEvent, InviteOptions, KeySpec, Member, MemberHealth,
    MemberRole, Status, Verdict,
};
use keyraft_client::domain::{GroupOption, PartialKeys};
use keyraft_client::protocol::{ClientRequest, typed};
use keyraft_client::run_blocking;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Only ends a test that has failed.
const PATIENCE: Duration = Duration::from_secs(60);

/// Three members, of which "a" stays the primary although a busy machine delays its heartbeats.
async fn with_steady_primary(dir: &Path) -> Vec<Member> {
    let (min, max) = (Duration::from_secs(2), Duration::from_secs(3));
    form(&["a", "b", "c"].map(|name| options(dir, name).election_timeout(min, max))).await
}

async fn status_when(admin: &Admin, is_expected: impl Fn(&Status) -> bool) -> Status {
    let mut last = None;
    let wait = async {
        while !is_expected(last.insert(admin.status().await.expect("answers"))) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(PATIENCE, wait).await.is_ok(), "{last:#?}");
    last.expect("has answered")
}

/// The events up to the expected one. Most waits are cancelled, which must lose nothing.
async fn events_until(events: &mut Events, is_expected: impl Fn(&GroupEvent) -> bool) -> Vec<GroupEvent> {
    let mut all = Vec::new();
    let wait = async {
        while !all.last().is_some_and(&is_expected) {
            let event = timeout(Duration::from_millis(5), events.recv()).await;
            all.extend(event.ok().map(|event| event.expect("a member answers")));
        }
    };
    assert!(timeout(PATIENCE, wait).await.is_ok(), "{all:#?}");
    all
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Refused(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn member_serves_once_it_has_created_a_group_or_is_ready_after_a_start() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a");
    let mut member = options.create_group("test").await.expect("creates a group");
    for _ in 0..5 {
        let status = member.group().admin().status().await.expect("answers");
        assert_eq!(status.verdict, Verdict::NoRedundancy, "{status:#?}");
        member.stop().await;
        member = options.start().await.expect("starts");
        member.ready().await.expect("runs");
    }
}

#[tokio::test]
async fn status_and_events_follow_a_group_that_loses_its_members() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = with_steady_primary(dir.path()).await;
    let admin = members[0].group().admin();
    let well = status_when(&admin, Status::is_well).await;
    assert_eq!(well.summary, "OK: 3 of 3 members are in sync, the primary is m1 ('a')");
    assert_eq!(
        (well.label.as_str(), well.primary.as_deref(), well.answered_by.as_str()),
        ("test", Some("a"), "a")
    );
    assert!(well.can_change && well.problems.is_empty(), "{well:?}");
    let rows = Vec::from_iter(well.members.iter().map(|row| (row.name.as_str(), row.role, row.is_in_sync)));
    assert_eq!(
        rows,
        [("a", MemberRole::Primary, true), ("b", MemberRole::Voter, true), ("c", MemberRole::Voter, true)]
    );

    let mut events = admin.events().await.expect("watches");
    members.remove(2).stop().await;
    let is_about_c = |event: &GroupEvent| matches!(event, GroupEvent::ProblemFound(it) if it.member.as_deref() == Some("c") && it.code == Some("KR1103"));
    let seen = events_until(&mut events, is_about_c).await;
    let degraded = status_when(&admin, |status| !status.members[2].is_in_sync).await;
    assert_eq!((degraded.verdict, degraded.can_change), (Verdict::Degraded, true));
    assert_eq!(degraded.members[2].health, MemberHealth::NoAnswer);
    assert!(degraded.problems[0].message.starts_with("m3 ('c') is out of sync"), "{degraded:?}");
    assert!(
        seen.iter().any(|event| matches!(event, GroupEvent::LeftInSync(row) if row.name == "c")),
        "{seen:?}"
    );

    let why = refusal(admin.remove_member("b").await);
    assert!(why.contains("no quorum: 1 of 2 voters answer, 2 are needed"), "{why}");
    assert_eq!(admin.members().await.expect("lists").len(), 3);

    drop(members.remove(1));
    let alone = status_when(&admin, |status| status.members[1].health == MemberHealth::NoAnswer).await;
    assert_eq!((alone.verdict, alone.can_change), (Verdict::Degraded, false));
    assert!(alone.summary.contains("CANNOT be changed: 1 of 3 voters answer"), "{}", alone.summary);

    members.remove(0).stop().await;
    let end = async { while events.recv().await.is_ok() {} };
    timeout(PATIENCE, end).await.expect("the events end with their member");
    assert!(refusal(events.recv().await).contains("have ended"));
}

#[tokio::test]
async fn member_that_lost_its_disk_is_removed_and_joins_again_under_its_name() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = with_steady_primary(dir.path()).await;
    members[0].group().generate(KeySpec::ec_p256().label("web")).await.expect("generates");
    let admin = Group::connect(sockets(dir.path())).expect("connects").admin();
    status_when(&admin, Status::is_well).await;
    let mut events = admin.events().await.expect("watches");

    members.remove(2).stop().await;
    std::fs::remove_dir_all(dir.path().join("c")).expect("deletes");
    assert!(refusal(admin.remove_member("a").await).contains("is the primary"));
    assert!(matches!(admin.remove_member("m3").await, Err(Error::NotFound(_))));
    assert!(matches!(admin.remove_member("c").await, Err(Error::NotFinal { .. })));
    admin.declare_wiped("c").await.expect("is recorded");
    assert!(matches!(admin.remove_member("c").await, Err(Error::NotFound(_))));
    events_until(&mut events, |event| matches!(event, GroupEvent::MemberRemoved(row) if row.id == "m3"))
        .await;

    let invitation = admin.invite(InviteOptions::new().standby()).await.expect("invites");
    let again = options(dir.path(), "c").join(&invitation).await.expect("joins");
    again.ready().await.expect("receives the keys");
    again.group().find("web").await.expect("has the key").sign("message").await.expect("signs");
    let is_back = |event: &GroupEvent| matches!(event, GroupEvent::MemberJoined(row) if row.name == "c" && row.id == "m4" && row.is_standby);
    events_until(&mut events, is_back).await;
    events_until(&mut events, |event| *event == GroupEvent::VerdictChanged(Verdict::Ok)).await;

    admin.activate_member("c").await.expect("activates");
    status_when(&admin, |status| !status.members[2].is_standby).await;
    admin.step_down(Some("b")).await.expect("transfers");
    events_until(&mut events, |event| *event == GroupEvent::PrimaryChanged(Some("b".into()))).await;

    again.stop().await;
    status_when(&admin, |status| status.members[2].health == MemberHealth::NoAnswer).await;
    assert!(refusal(admin.remove_member("a").await).contains("force_remove_member"));
    // It is removed at the cost of the quorum, but the member that is stopped does not know that.
    let removal = members[1].group().admin().force_remove_member("a").await;
    assert!(matches!(&removal, Err(Error::NotFinal { members, .. }) if *members == ["c"]), "{removal:?}");
    status_when(&members[1].group().admin(), |status| status.members.len() == 2 && !status.can_change).await;
}

/// SoftHSM cannot receive an Ed25519 key. It finds its tokens by the environment of the process.
#[tokio::test]
async fn last_member_that_has_a_key_is_removed_only_by_force() {
    let Some(dir) = own_process::argument() else {
        let dir = tempfile::tempdir().expect("creates a directory");
        let script = "mkdir tokens; echo directories.tokendir = $PWD/tokens >conf
            SOFTHSM2_CONF=conf softhsm2-util --init-token --free --label b --pin 1234-token --so-pin 5678-token";
        assert!(
            shell(dir.path(), script).contains("initialized"),
            "SoftHSM is missing: run 'make deps-test'"
        );
        let mut child = own_process::command(&dir.path().to_string_lossy());
        own_process::output(child.env("SOFTHSM2_CONF", dir.path().join("conf")));
        return;
    };
    let dir = Path::new(&dir);
    let a = options(dir, "a").create_group("test").await.expect("creates a group");
    a.group().generate(KeySpec::ed25519().label("ssh")).await.expect("generates");
    let allow = typed::change(ClientRequest::SetOption(GroupOption::PartialKeys(PartialKeys::Allow)));
    run_blocking(request(&operator(dir), allow)).expect("is set");
    let softhsm = options(dir, "b").token_library("/usr/lib/softhsm/libsofthsm2.so", "b");
    let b = softhsm.join(&a.invite().await.expect("invites")).await.expect("joins");
    let admin = b.group().admin();
    b.ready().await.expect("receives the other keys");
    admin.step_down(Some("b")).await.expect("transfers");
    status_when(&admin, |status| status.primary.as_deref() == Some("b")).await;

    let (why, loss) = (refusal(admin.remove_member("a").await), "the last member that can use 1 key: 'ssh'");
    assert!(why.contains(loss), "{why}");
    b.group().find("ssh").await.expect("is found").sign("message").await.expect("signs at a");
    let removal = admin.force_remove_member("a").await.expect("removes");
    assert!(removal.warnings.iter().any(|warning| warning.contains(loss)), "{removal:?}");
    b.stop().await;
}

#[tokio::test]
async fn silent_member_does_not_count_as_a_holder_of_keys_if_members_may_lack_some() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = with_steady_primary(dir.path()).await;
    let allow = typed::change(ClientRequest::SetOption(GroupOption::PartialKeys(PartialKeys::Allow)));
    run_blocking(request(&operator(dir.path()), allow)).expect("is set");
    members.remove(2).stop().await;
    let admin = members[0].group().admin();
    let why = refusal(admin.remove_member("b").await);
    assert!(why.contains("m3 did not report in time"), "{why}");
    let removal = admin.remove_member("c").await;
    assert!(matches!(removal, Err(Error::NotFinal { .. })), "its own silence loses nothing: {removal:?}");
}

#[tokio::test]
async fn events_report_an_outage_once_and_continue_after_it() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a");
    let member = options.create_group("test").await.expect("creates a group");
    member.ready().await.expect("serves");
    let remote =
        ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).timeout(Duration::from_secs(5));
    let mut events = Group::connect_with(remote).expect("connects").admin().events().await.expect("watches");
    member.stop().await;
    let outage = async {
        loop {
            if let Err(error) = events.recv().await {
                return error;
            }
        }
    };
    let error = timeout(PATIENCE, outage).await.expect("is reported");
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    sleep(Duration::from_secs(7)).await;
    let _member = options.start().await.expect("starts");
    events_until(&mut events, |event| *event == GroupEvent::VerdictChanged(Verdict::NoRedundancy)).await;
}

#[tokio::test]
async fn user_pin_and_invalid_lifetimes_are_refused() {
    let (dir, member) = one_member().await;
    for life in [Duration::from_millis(999), Duration::from_secs(30 * 86_400 + 1)] {
        assert!(
            refusal(member.group().admin().invite(InviteOptions::new().life(life)).await).contains("30 days")
        );
    }
    let user = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).pin("1234-user");
    let admin = Group::connect_with(user).expect("connects").admin();
    for why in [
        refusal(admin.status().await),
        refusal(admin.events().await),
        refusal(admin.invite(InviteOptions::new()).await),
        refusal(admin.remove_member("a").await),
        refusal(admin.standby_member("a").await),
        refusal(admin.step_down(None).await),
    ] {
        assert!(why.contains("a user PIN does not permit"), "{why}");
    }
}
