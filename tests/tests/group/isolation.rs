//! Members without a quorum: with fencing, no key is used after its deletion was acknowledged. Without
//! fencing, they continue. Also the survivor of a permanently lost majority.

use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, MemberId};
use keyraft_core::limits;
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::group::Member;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, delete, objects, sign_once, wait_replicated};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::network::Network;
use keyraft_tests::{Group, STEP_LIMIT, acquire_group_permit, copy_folder, eventually, root};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The minimum duration of an isolation.
const ISOLATION: Duration = Duration::from_secs(4);
/// The maximum delay with which a test reads the clock.
const SLACK: Duration = Duration::from_millis(50);

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

async fn create_key(group: &Group, at: usize, label: &str) -> CreatedKey {
    create_at(&group.members[at].socket, label, P256).await.unwrap_or_else(|e| panic!("{label}: {e}"))
}

/// True if one attempt to sign at this member succeeds.
async fn can_sign(socket: &SocketClient, key: &CreatedKey, at: MemberId) -> bool {
    sign_once(socket, key, Some(at), limits::ATTEMPT).await.is_ok()
}

/// A member requests its first lease in the background, and needs a new one after a slow election.
async fn wait_for_lease(member: &Member, key: &CreatedKey) {
    eventually(async || {
        let signed = sign_once(&member.socket, key, Some(member.id), limits::ATTEMPT).await;
        signed.map_err(|kind| format!("{kind:?}"))
    })
    .await;
}

/// Signs at one member repeatedly until `end`, with a limit for each attempt. Returns the start and the result of
/// each attempt.
async fn sign_until(
    path: PathBuf,
    key: CreatedKey,
    at: MemberId,
    end: Instant,
    limit: Duration,
) -> Vec<(Instant, bool)> {
    let socket = SocketClient::new(path);
    let mut attempts = Vec::new();
    while Clock.now() < end {
        let start = Clock.now();
        attempts.push((start, sign_once(&socket, &key, Some(at), limit).await.is_ok()));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    attempts
}

/// Isolates a member while it signs with a key, deletes the key at another one, and ends the isolation.
async fn check_deletion_elsewhere(group: &Group, network: &Network, victim: usize, key: &CreatedKey) {
    let other = (victim + 1) % group.members.len();
    let member = &group.members[victim];
    wait_for_lease(member, key).await;
    let end = Clock.now() + ISOLATION * 2;
    let path = member.socket.path().to_path_buf();
    let signer = tokio::spawn(sign_until(path, key.clone(), member.id, end, limits::ATTEMPT));
    tokio::time::sleep(Duration::from_millis(500)).await;
    network.isolate(victim);
    let isolated = Clock.now();
    delete(&objects(&group.members[other].socket, STEP_LIMIT), key).await.expect("is deleted");
    let deleted = Clock.now();
    assert!(deleted < end - Duration::from_secs(1), "the deletion took {:?}", deleted - isolated);
    let attempts = signer.await.expect("signs");
    network.heal(victim);
    let successes_since =
        |from: Instant| attempts.iter().filter(|(start, is_ok)| *is_ok && *start >= from).count();
    let last_success =
        attempts.iter().filter(|(_, is_ok)| *is_ok).map(|(start, _)| *start).max().expect("it signed before");
    let after = last_success.saturating_duration_since(isolated);
    eprintln!(
        "last use {after:?} after the isolation, deletion acknowledged {:?} after it",
        deleted - isolated
    );
    assert!(
        attempts.iter().any(|(start, is_ok)| *is_ok && *start < isolated),
        "it signed before the isolation"
    );
    assert!(attempts.iter().any(|(start, _)| *start > deleted), "there were attempts after the deletion");
    assert_eq!(successes_since(deleted), 0, "the key was used after the deletion was acknowledged");
    assert_eq!(
        successes_since(isolated + limits::LEASE + SLACK),
        0,
        "the key was used {after:?} after the isolation"
    );
    group.wait_in_sync().await;
}

#[tokio::test]
async fn fenced_member_does_not_use_a_deleted_key() {
    let _permit = acquire_group_permit().await;
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded, Embedded, Embedded]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    group.json(1, &["option", "set", "isolated_service", "fence"]).await;
    for by_primary in [false, true] {
        let primary = group.primary(0).await;
        let victim = if by_primary { primary } else { (primary + 1) % 3 };
        let deleted = create_key(&group, 0, "doomed").await;
        let kept_key = create_key(&group, 0, "kept").await;
        check_deletion_elsewhere(&group, &network, victim, &deleted).await;
        // Afterwards it serves again, but not with the deleted key.
        let member = &group.members[victim];
        check_usable(&member.socket, &kept_key, member.id, &[]).await;
        assert!(!can_sign(&member.socket, &deleted, member.id).await, "it was deleted");
    }
    // Fencing cannot be enabled while an isolated member may still be serving.
    group.json(1, &["option", "set", "isolated_service", "serve"]).await;
    let victim = (group.primary(0).await + 1) % 3;
    let other = (victim + 1) % 3;
    let deleted = create_key(&group, other, "doomed").await;
    // A member that has left the in-sync set after a stall would not serve alone.
    group.wait_in_sync().await;
    network.isolate(victim);
    let set = ["--deadline", "15", "option", "set", "isolated_service", "fence"];
    let refused = group.run(other, &set).await;
    assert_ne!(refused.code, 0, "{}", refused.text());
    assert!(refused.text().contains("have not confirmed it yet"), "{}", refused.text());
    let member = &group.members[victim];
    assert!(
        can_sign(&member.socket, &deleted, member.id).await,
        "the isolated member does not know about the deletion"
    );
    let socket = &group.members[other].socket;
    let pending = delete(&objects(socket, limits::ATTEMPT), &deleted).await.expect_err("is not answered");
    assert!(matches!(pending.kind, FailureKind::Deadline | FailureKind::NoQuorum), "{pending:?}");
    // Fencing is not confirmed yet, so there is no guarantee, and the answer does not wait for it.
    let found = group.json(other, &["--deadline", "5", "key", "list"]).await;
    assert!(!found.to_string().contains("doomed"), "{found}");
    network.heal(victim);
    group.wait_in_sync().await;
    group.json(other, &set).await;
    assert!(!can_sign(&member.socket, &deleted, member.id).await, "it is deleted by now");
}

#[tokio::test]
async fn paused_fenced_member_refuses_a_key_deleted_meanwhile() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded, Embedded, Embedded]).await;
    group.json(0, &["option", "set", "isolated_service", "fence"]).await;
    let primary = group.primary(0).await;
    let victim = (primary + 1) % 3;
    let deleted = create_key(&group, primary, "doomed").await;
    let member = &group.members[victim];
    wait_for_lease(member, &deleted).await;
    group.pause(victim);
    delete(&objects(&group.members[primary].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    // A request that arrives while the member is stopped is answered when it continues, before it receives
    // anything else.
    let (path, end) = (member.socket.path().to_path_buf(), Clock.now() + ISOLATION);
    let signer = tokio::spawn(sign_until(path, deleted, member.id, end, limits::ATTEMPT));
    tokio::time::sleep(Duration::from_millis(300)).await;
    group.resume(victim);
    let attempts = signer.await.expect("signs");
    assert!(attempts.len() > 10 && attempts.iter().all(|(_, good)| !good), "{attempts:?}");
    group.wait_in_sync().await;
}

#[tokio::test]
async fn key_missed_by_a_fenced_search_is_deleted_everywhere() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded, Embedded, Embedded]).await;
    group.json(0, &["option", "set", "isolated_service", "fence"]).await;
    let primary = group.primary(0).await;
    let (victim, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let deleted = create_key(&group, primary, "doomed").await;
    wait_for_lease(&group.members[victim], &deleted).await;
    // While this member is stopped, the deletion waits for its lease.
    let paused = Clock.now();
    group.pause(victim);
    let socket = SocketClient::new(group.members[primary].socket.path().to_path_buf());
    let key = deleted.clone();
    let deletion = tokio::spawn(async move { delete(&objects(&socket, STEP_LIMIT), &key).await });
    // The status of the primary is read, because another member may not know yet that the creation is finalized.
    // The two keys of the pair are deleted by separate requests.
    let pending = eventually(async || match group.status(primary).await {
        status if status.objects == 0 => Ok(status.pending),
        status => Err(format!("the deletion has not begun: {status:?}")),
    })
    .await;
    // After a stall of the machine, the lease and the deletion may be over already.
    assert!(
        pending > 0 || paused.elapsed() >= limits::LEASE / 2,
        "the deletion has not waited for the lease"
    );
    let found = group.json(other, &["key", "list"]).await;
    assert!(!found.to_string().contains("doomed"), "{found}");
    assert_eq!(group.status(other).await.pending, 0, "the search answered before the deletion was over");
    deletion.await.expect("ends").expect("is deleted");
    group.resume(victim);
    group.wait_in_sync().await;
}

#[tokio::test]
async fn isolated_member_continues_to_serve_without_fencing() {
    let _permit = acquire_group_permit().await;
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded, Embedded, Embedded]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    let key = create_key(&group, 0, "kept").await;
    group.wait_in_sync().await;
    let victim = (group.primary(0).await + 1) % 3;
    let member = &group.members[victim];
    network.isolate(victim);
    let path = member.socket.path().to_path_buf();
    // A stall of the machine must not fail an attempt. The number of attempts shows that the member does not wait.
    let attempts = sign_until(path, key, member.id, Clock.now() + ISOLATION, STEP_LIMIT).await;
    network.heal(victim);
    assert!(attempts.len() > 50 && attempts.iter().all(|(_, is_ok)| *is_ok), "{attempts:?}");
    group.wait_in_sync().await;
}

async fn check_refused(group: &Group, at: usize, arguments: &[&str], exit: Exit, expected: &str) {
    let output = group.run(at, arguments).await;
    let command = arguments.join(" ");
    assert_eq!(output.code, i32::from(exit.code()), "'keyraft {command}': {}", output.text());
    assert!(
        output.text().contains(expected),
        "'keyraft {command}' does not print '{expected}': {}",
        output.text()
    );
}

const FORCE: [&str; 2] = ["force-quorum", "--discard-other-members"];

#[tokio::test]
async fn survivor_continues_alone_and_others_rejoin_as_new_members() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[SoftHsm, Embedded, Embedded]).await;
    let keys = [create_key(&group, 0, "old").await, create_key(&group, 1, "older").await];
    check_refused(&group, 0, &FORCE, Exit::Refused, "in use").await;
    group.stop(0).await;
    check_refused(&group, 0, &FORCE, Exit::Refused, "a quorum is reachable").await;
    group.start(0).await;
    group.wait_in_sync().await;

    // Two of three members are lost: keys can be used, but not changed.
    group.kill(1);
    group.kill(2);
    let member = &group.members[0];
    for key in &keys {
        check_usable(&member.socket, key, member.id, &[]).await;
    }
    let output = group.run(0, &["--deadline", "3", "key", "create", "aes:256", "--label", "no"]).await;
    assert_ne!(output.code, 0, "{}", output.text());
    group.stop(0).await;
    // The group's id is not entered.
    check_refused(&group, 0, &["force-quorum"], Exit::Refused, "Nothing was changed").await;
    let (data, before) = (group.members[0].data(), group.path("before"));
    copy_folder(&data, &before);
    let done = group.json(0, &FORCE).await;
    assert_eq!((done["epoch"].as_u64(), done["lost"].as_array().map(Vec::len)), (Some(2), Some(2)));
    check_refused(&group, 0, &FORCE, Exit::Refused, "only voter").await;

    // If the command is interrupted, the member refuses to start until it is repeated.
    let after = group.path("after");
    fs::rename(&data, &after).expect("moves");
    copy_folder(&before, &data);
    fs::copy(after.join("identity"), data.join("identity")).expect("copies");
    check_refused(&group, 0, &["serve"], Exit::Refused, "keyraft force-quorum").await;
    group.json(0, &FORCE).await;
    group.start(0).await;
    let log = group.members[0].log();
    assert!(
        log.contains("ERROR") && log.contains("this epoch was started by 'keyraft force-quorum'"),
        "{log}"
    );
    let member = &group.members[0];
    let new = create_key(&group, 0, "new").await;
    for key in keys.iter().chain([&new]) {
        check_usable(&member.socket, key, member.id, &[]).await;
    }
    assert_eq!(group.status(0).await.members.len(), 1);

    rejoin_as_new(&mut group, &[&keys[..], &[new]].concat()).await;
}

/// An old member is refused with the reason. With its token and an empty data directory, it joins as a new
/// one.
async fn rejoin_as_new(group: &mut Group, keys: &[CreatedKey]) {
    group.start(1).await;
    wait_logged([&group.members[1]], &["the older member must join again as a new one"]).await;
    wait_logged([&group.members[0]], &["m2 was removed from the group and is still running"]).await;
    group.stop(1).await;
    let output = group.join(1, 0, &[]).await;
    assert!(
        output.code != 0 && output.text().contains("already contains a member's data"),
        "{}",
        output.text()
    );
    // The embedded token is in the data directory. Everything else is deleted.
    let data = group.members[1].data();
    for entry in fs::read_dir(&data).expect("lists") {
        let entry = entry.expect("lists");
        match entry.file_name().to_str() {
            Some("token") => {}
            _ if entry.path().is_dir() => fs::remove_dir_all(entry.path()).expect("is removed"),
            _ => fs::remove_file(entry.path()).expect("is removed"),
        }
    }
    let joined = group.join(1, 0, &[]).await;
    assert_eq!(joined.code, 0, "{}", joined.text());
    group.start(1).await;
    group.wait_members_report(&[0, 1], 2).await;
    group.members[1].id = group.status(1).await.answered_by;
    assert!(group.members[1].id > MemberId(limits::FORCED_MEMBER_GAP), "ids are not reused");
    wait_replicated(&group.members[0].socket, 2).await;
    let member = &group.members[1];
    for key in keys {
        check_usable(&member.socket, key, member.id, &[group.members[0].id]).await;
    }
}
