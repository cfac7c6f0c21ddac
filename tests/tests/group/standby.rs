//! Standby members and recovery. The documentation of Luna: "standby members do not perform any cryptographic
//! operations unless all the active members go offline. In this event, all standby members are immediately
//! promoted to active service", and "You can configure your auto-recovery settings to require as much manual
//! intervention as is convenient".

use super::failover::{Application, group_with};
use super::unresponsive::check_without_stall;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, MemberId, ServingRole};
use keyraft_core::limits;
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{
    self, CreatedKey, check_usable, create_at, delete, list, objects, wait_replicated,
};
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT, acquire_group_permit, eventually};
use std::time::Duration;

const KIND: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// Signs with a single attempt. Returns the member that executed it, or the error.
async fn sign_once(
    client: &SocketClient,
    key: &CreatedKey,
    at: Option<MemberId>,
) -> Result<MemberId, FailureKind> {
    keys::sign_once(client, key, at, STEP_LIMIT).await
}

/// Two active members, and one that joined as a standby member.
async fn group_with_standby() -> Group {
    let mut group = Group::prepare(&[Embedded; 3]);
    let so_pin = group.path("so-pin").display().to_string();
    let token = ["--create-token", "--so-pin-file", &so_pin];
    group.json(0, &[&["init", "--label", "test"][..], &token].concat()).await;
    group.start(0).await;
    assert_eq!(group.join(1, 0, &token).await.code, 0);
    group.start(1).await;
    let invitation = group.json(1, &["member", "add-standby"]).await;
    let path = group.path("invitation");
    write_private(&path, invitation["invitation"].as_str().expect("is text"));
    let path = path.display().to_string();
    group.json(2, &[&["join", &path][..], &token].concat()).await;
    group.start(2).await;
    group.wait_in_sync().await;
    for index in 0..3 {
        group.members[index].id = group.status(index).await.answered_by;
    }
    group
}

/// An error unless the standby member refuses to sign itself, and lets an active member sign.
async fn check_standby_waits(group: &Group, key: &CreatedKey) -> Result<(), String> {
    let standby = &group.members[2];
    let itself = sign_once(&standby.socket, key, Some(standby.id)).await;
    match (itself, sign_once(&standby.socket, key, None).await) {
        (Err(FailureKind::Standby), Ok(by)) if by != standby.id => Ok(()),
        other => Err(format!("the standby member does not wait while an active one runs: {other:?}")),
    }
}

/// The same for some time, once all running members are in sync.
async fn check_standby_keeps_waiting(group: &Group, key: &CreatedKey, time: Duration) -> Result<(), String> {
    group.wait_count_in_sync(group.members.iter().filter(|member| member.is_running()).count()).await;
    // It learns with its next heartbeat that an active member is back after a stall.
    eventually(|| check_standby_waits(group, key)).await;
    let end = Clock.now() + time;
    while Clock.now() < end {
        check_standby_waits(group, key).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[tokio::test]
async fn standby_serves_only_if_no_active_member_is_left() {
    let _permit = acquire_group_permit().await;
    let mut group = group_with_standby().await;
    let roles: Vec<ServingRole> = group.status(0).await.members.iter().map(|m| m.serving_role).collect();
    assert_eq!(roles, [ServingRole::Active, ServingRole::Active, ServingRole::Standby]);
    assert_eq!(group.json(2, &["member", "list"]).await[2]["mode"], "standby");
    // A key that is created through the standby member is in its token when the request is answered.
    let key = create_at(&group.members[2].socket, "pay", KIND).await.expect("is created");
    let standby = group.members[2].id;
    check_without_stall(|| check_standby_keeps_waiting(&group, &key, limits::MEMBER_HEARTBEAT)).await;

    // One active member is sufficient.
    group.kill(0);
    check_without_stall(|| check_standby_keeps_waiting(&group, &key, limits::MEMBER_DEAD * 3)).await;

    // No active member and no quorum is left: the standby member serves after the detection time.
    group.kill(1);
    let start = Clock.now();
    let socket = &group.members[2].socket;
    while sign_once(socket, &key, None).await != Ok(standby) {
        let elapsed = Clock.now().saturating_duration_since(start);
        assert!(elapsed < limits::MEMBER_DEAD * 3, "the standby still does not serve after {elapsed:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    eprintln!("the standby served {} ms after the last active member", (Clock.now() - start).as_millis());
    for _ in 0..50 {
        assert_eq!(sign_once(socket, &key, None).await, Ok(standby));
    }

    // An active member returns, and the standby member stops serving automatically.
    group.start(1).await;
    eventually(|| check_standby_waits(&group, &key)).await;
    group.start(0).await;
    group.wait_in_sync().await;
    wait_replicated(&group.members[2].socket, 3).await;
}

/// A standby member would forward every call, so applications use the active members instead, and the standby
/// member when those are lost.
#[tokio::test(flavor = "multi_thread")]
async fn application_skips_a_standby_member_until_it_serves() {
    const WORK: Duration = Duration::from_secs(6);
    let _permit = acquire_group_permit().await;
    let (mut group, config) = group_with(&[Embedded; 3]).await;
    let standby = group.members[2].id.to_string();
    group.json(0, &["member", "standby", &standby]).await;
    let mut application = Application::start(&config);
    for attempt in 1.. {
        application.work_for(Duration::from_secs(2));
        let (count, longest) = application.finish_work();
        println!("with a standby member: {count} signatures, the longest pause {longest:?}");
        let all = group.json(0, &["explain", "--last", "1000"]).await;
        let operations: Vec<_> = all["operations"].as_array().expect("a list").iter().collect();
        let operations =
            || operations.iter().filter(|row| row["what"] == "sign" && row["result"] == "CKR_OK");
        let reported = operations().count();
        let through_standby = operations().filter(|row| row["asked"] == standby.as_str()).count();
        if reported > 100 && through_standby == 0 {
            break;
        }
        // A client rightly asks the standby member after the active ones have stalled.
        assert!(
            longest >= limits::HEDGE_DELAY_MIN && attempt < 3,
            "{reported} of {count} signatures are reported, {through_standby} went through the standby"
        );
    }
    // A member that is out of sync after a stall could not return without a quorum.
    group.wait_in_sync().await;

    application.work_for(WORK);
    tokio::time::sleep(Duration::from_secs(1)).await;
    group.kill(0);
    // A signature that loses both members is not retried at the last one.
    tokio::time::sleep(limits::ELECTION_MAX).await;
    group.kill(1);
    let (count, longest) = application.finish_work();
    println!("both active members killed: {count} signatures, the longest pause {longest:?}");
    // The standby member must not need the timeout of its connections to notice the loss.
    assert!(longest < limits::SILENCE_MAX, "{count} signatures, the longest pause {longest:?}");
    application.work_for(Duration::from_secs(1));
    assert!(application.finish_work().0 > 100, "the standby signs");
}

#[tokio::test]
async fn members_become_standby_or_active_during_operation() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded; 2]).await;
    let key = create_at(&group.members[0].socket, "pay", KIND).await.expect("is created");
    let (first, second) = (group.members[0].id, group.members[1].id);
    let names = (first.to_string(), second.to_string());
    group.json(0, &["member", "standby", &names.1]).await;
    eventually(async || match sign_once(&group.members[1].socket, &key, Some(second)).await {
        Err(FailureKind::Standby) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert_eq!(sign_once(&group.members[1].socket, &key, None).await, Ok(first));
    let refused = group.run(1, &["member", "standby", &names.0]).await;
    assert_eq!(refused.code, i32::from(Exit::Refused.code()), "{}", refused.text());
    assert!(refused.text().contains("last active member"), "{}", refused.text());

    group.json(1, &["member", "activate", &names.1]).await;
    eventually(async || match sign_once(&group.members[1].socket, &key, Some(second)).await {
        Ok(by) if by == second => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    group.json(0, &["member", "standby", &names.0]).await;
    eventually(async || match sign_once(&group.members[0].socket, &key, None).await {
        Ok(by) if by == second => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let status = group.run(0, &["status"]).await;
    assert!(
        status.stdout.contains("standby") && status.stdout.contains("recovery automatic"),
        "{}",
        status.stdout
    );
}

/// The status of a member, according to another one.
async fn member_status(group: &Group, at: usize, of: usize) -> keyraft_protocol::MemberStatus {
    let id = group.members[of].id;
    let status = group.status(at).await;
    status.members.into_iter().find(|m| m.member == id).expect("is in the member list")
}

async fn wait_until_out_of_sync(group: &Group, of: usize) {
    eventually(async || match member_status(group, 0, of).await {
        row if row.in_sync => Err(format!("{row:?}")),
        _ => Ok(()),
    })
    .await;
}

/// Waits until all members are in sync with manual recovery. Any member that stalls for a second waits for its
/// operator too, so this recovers all but the tested one.
pub(super) async fn wait_until_recovered(group: &Group, tested: usize) {
    let tested = group.members[tested].id;
    eventually(async || {
        let members = group.status(0).await.members;
        for row in &members {
            if row.awaits_operator && row.member != tested {
                group.json(0, &["member", "recover", &row.member.to_string()]).await;
            }
        }
        if members.iter().all(|row| row.in_sync) { Ok(()) } else { Err(format!("{members:#?}")) }
    })
    .await;
    group.wait_in_sync().await;
}

#[tokio::test]
async fn manual_recovery_waits_for_the_operator() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    let recovery_mode = group.json(1, &["recovery-mode", "manual"]).await;
    assert_eq!(
        (recovery_mode["mode"].as_str(), recovery_mode["retries"].as_i64()),
        (Some("manual"), Some(0))
    );
    group.wait_applied().await;
    let status = group.json(2, &["status"]).await;
    assert_eq!(status["options"]["auto_recovery"]["mode"], "manual");
    let before = create_at(&group.members[0].socket, "before", KIND).await.expect("is created");
    let deleted = create_at(&group.members[0].socket, "doomed", KIND).await.expect("is created");

    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    let meanwhile = create_at(&group.members[0].socket, "meanwhile", KIND).await.expect("is created");
    delete(&objects(&group.members[0].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    group.start(2).await;
    let end = Clock.now() + limits::MEMBER_DEAD * 4;
    while Clock.now() < end {
        let status = member_status(&group, 0, 2).await;
        assert!(!status.in_sync && status.awaits_operator, "it waits for its operator: {status:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let status = group.run(0, &["status"]).await;
    let message = format!("waits for 'keyraft member recover {}'", group.members[2].id);
    assert!(status.stdout.contains(&message), "{}", status.stdout);

    // The operator of the member itself asks for it. Keys that were deleted or created in the meantime are
    // deleted or present here too.
    group.json(2, &["recover"]).await;
    wait_until_recovered(&group, 2).await;
    let labels: Vec<String> =
        list(&group.members[2].socket).await.iter().map(keyraft_tests::keys::label).collect();
    assert!(!labels.contains(&"doomed".to_string()), "{labels:?}");
    let id = group.members[2].id;
    for key in [&before, &meanwhile] {
        check_usable(&group.members[2].socket, key, id, &[id]).await;
    }

    // The same through any other member.
    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    group.start(2).await;
    group.json(0, &["member", "recover", &id.to_string()]).await;
    wait_until_recovered(&group, 2).await;
    // With automatic recovery, nobody has to ask.
    group.json(0, &["recovery-mode", "auto", "--retries", "5", "--interval", "60"]).await;
    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    group.start(2).await;
    group.wait_in_sync().await;
}

#[tokio::test]
async fn member_absent_too_long_waits_for_the_operator() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    group.json(0, &["recovery-mode", "auto", "--retries", "2", "--interval", "1"]).await;
    group.kill(2);
    eventually(async || match member_status(&group, 0, 2).await {
        row if row.awaits_operator => Ok(()),
        row => Err(format!("{row:?}")),
    })
    .await;
    group.start(2).await;
    tokio::time::sleep(limits::MEMBER_DEAD * 3).await;
    assert!(!member_status(&group, 0, 2).await.in_sync, "its attempts are used up");
    group.json(1, &["option", "set", "auto_recovery", "-1"]).await;
    group.wait_in_sync().await;
}

/// "Any cryptographic objects created while the member was offline are automatically replicated to the
/// recovered partition": this also applies to a new token. Keys that were deleted in the meantime are
/// removed.
#[tokio::test]
async fn new_token_gets_all_keys_and_old_token_loses_deleted_ones() {
    let _permit = acquire_group_permit().await;
    let kinds = [Embedded, SoftHsm, Embedded];
    let mut group = Group::form(&kinds).await;
    group.json(0, &["recovery-mode", "manual"]).await;
    let kept_key = create_at(&group.members[0].socket, "kept", KIND).await.expect("is created");
    let deleted = create_at(&group.members[0].socket, "doomed", KIND).await.expect("is created");
    let so_pin = group.path("so-pin").display().to_string();

    // An old token returns with the deleted key.
    group.kill(1);
    wait_until_out_of_sync(&group, 1).await;
    delete(&objects(&group.members[0].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    let meanwhile = create_at(&group.members[0].socket, "meanwhile", KIND).await.expect("is created");
    group.start(1).await;
    group.json(1, &["recover"]).await;
    wait_until_recovered(&group, 1).await;

    // A new token is used. The operator's request at the member itself is also a request to the group.
    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    let later = create_at(&group.members[0].socket, "later", KIND).await.expect("is created");
    std::fs::remove_dir_all(group.members[2].token(kinds[2])).expect("the token is lost");
    group.json(2, &["recover", "--create-token", "--so-pin-file", &so_pin]).await;
    group.start(2).await;
    wait_until_recovered(&group, 2).await;

    for (index, keys) in [(1, vec![&kept_key, &meanwhile]), (2, vec![&kept_key, &meanwhile, &later])] {
        let member = &group.members[index];
        for key in keys {
            check_usable(&member.socket, key, member.id, &[member.id]).await;
        }
    }
    let id = group.status(0).await.group;
    group.stop(1).await;
    let names: Vec<String> = softhsm_objects(&group.members[1]).into_iter().map(|object| object.id).collect();
    let has_key = |key: &CreatedKey| {
        names.iter().any(|name| name.starts_with(&format!("kr1:{id}:{}.", key.token_object().0)))
    };
    assert!(has_key(&kept_key) && has_key(&meanwhile), "{names:?}");
    assert!(!has_key(&deleted), "the token still contains the deleted key: {names:?}");
}

#[tokio::test]
async fn group_recovers_by_itself_after_all_members_were_lost() {
    let _permit = acquire_group_permit().await;
    let mut group = group_with_standby().await;
    group.json(0, &["recovery-mode", "manual"]).await;
    let key = create_at(&group.members[0].socket, "pay", KIND).await.expect("is created");
    for index in 0..3 {
        group.kill(index);
    }
    for index in 0..3 {
        group.spawn(index);
    }
    eventually(async || match sign_once(&group.members[0].socket, &key, None).await {
        Ok(_) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn synchronize_reports_successes_and_failures() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    let key = create_at(&group.members[0].socket, "pay", KIND).await.expect("is created");
    let report = group.json(1, &["synchronize"]).await;
    let members = report["members"].as_array().expect("is a list");
    assert_eq!(members.len(), 3);
    for member in members {
        assert_eq!((&member["kept"], &member["cannot"]), (&2.into(), &0.into()), "{report}");
    }
    let is_kept_key = |row: &&serde_json::Value| {
        row["action"] == "kept" && row["object"] == key.token_object().0 && row["label"] == "pay"
    };
    assert_eq!(
        report["rows"].as_array().expect("is a list").iter().filter(is_kept_key).count(),
        3,
        "{report}"
    );

    // A missing member does not delay the others, and is reported.
    let missing = group.members[2].id.to_string();
    group.kill(2);
    // If it was the primary, a slow election would be reported in the first row.
    group.wait_applied().await;
    let output = group.run(0, &["--json", "synchronize"]).await;
    assert_eq!(output.code, i32::from(Exit::CheckFailed.code()), "{}", output.text());
    let report: serde_json::Value = serde_json::from_str(&output.stdout).expect("is JSON");
    let first = &report["rows"][0];
    assert_eq!(
        (first["member"].as_str(), first["action"].as_str()),
        (Some(missing.as_str()), Some("cannot"))
    );
    assert!(first["why"].as_str().is_some_and(|reason| reason.contains("does not answer")), "{report}");
    assert_eq!(report["members"][0]["kept"], 2, "{report}");
    let output = group.run(0, &["synchronize"]).await;
    assert!(output.stdout.contains("failed: "), "{}", output.text());
}
