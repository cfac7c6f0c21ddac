//! Stopped groups of three, which dev/record-groups.sh has recorded with the programs of commits 519d49ef (0.1.0),
//! 25d98fc3, fdd1f670 (0.2.0) and 65ca412b (0.3.0). In each, `c` has missed a new key and a deletion, and a rotation waits.
//!
//! The members know each other's addresses, so they run in network namespaces.

use super::upgrade::tar;
use keyraft_core::domain::{Feature, Release};
use keyraft_node::exit::Exit;
use keyraft_protocol::typed;
use keyraft_storage::Storage;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{remove_member, run, run_json};
use keyraft_tests::keys::objects;
use keyraft_tests::network::Network;
use keyraft_tests::releases::recorded;
use keyraft_tests::test_application::{TestApplication, client_command, program};
use keyraft_tests::{Group, STEP_LIMIT, eventually, root};
use openraft::storage::RaftLogStorage;
use std::fs;
use std::path::{Path, PathBuf};

/// Only `a` has the last entries, which are not committed. One of them sets `allow_init_token`.
const UNEQUAL_LOGS: &str = "unequal-logs.tar.gz";
const PURGED_LOG: &str = "purged-log.tar.gz";

fn archives(name: &str) -> Vec<PathBuf> {
    if root("the addresses of recorded members") { recorded(name) } else { Vec::new() }
}

fn unpack(archive: &Path) -> (Group, Network) {
    println!("{}", archive.display());
    let mut group = Group::prepare(&[Embedded; 3]);
    let network = Network::for_group(&mut group);
    tar(&group, "--extract", archive, &[]);
    // Their certificates have expired, as they will have when this test runs in a year.
    group.members.iter_mut().for_each(|member| member.clock = Some("+400d"));
    (group, network)
}

/// The last purged entry and the last entry in the log of a stopped member.
async fn log_range(group: &Group, member: usize) -> [Option<u64>; 2] {
    let mut storage = Storage::open(&group.members[member].data()).expect("opens");
    let state = storage.log.get_log_state().await.expect("is read");
    [state.last_purged_log_id, state.last_log_id].map(|id| id.map(|id| id.index))
}

async fn start(group: &mut Group, members: &[usize]) {
    for member in members {
        group.start(*member).await;
    }
}

/// The first `count` members finish the upgrade and the rotation, and have the recorded keys, PIN and client.
async fn check_complete(group: &Group, network: &Network, count: usize) {
    for at in 0..count {
        eventually(async || match group.status(at).await {
            status if status.feature_level == Release::BUILT.newest_level && !status.smk.is_rotating() => {
                Ok(())
            }
            status => Err(format!("{status:#?}")),
        })
        .await;
    }
    group.wait_count_in_sync(count).await;
    let read = |name: &str| fs::read(group.path(name)).expect("is there");
    for (at, member) in group.members.iter().enumerate().take(count) {
        let lines = ["early", "late"].into_iter().flat_map(|key| {
            [
                format!("verify {key} --in domain-secret --signature {key}.sig"),
                format!("sign {key} --in domain-secret --out new.sig"),
                format!("verify {key} --in domain-secret --signature new.sig"),
            ]
        });
        for line in lines.chain(["decrypt archive --in archive.enc --out clear".into()]) {
            run(group, at, &format!("key {line} --at {}", member.name), Exit::Done).await;
        }
        assert_eq!(read("clear"), read("domain-secret"));
        run(group, at, "key show deleted", Exit::NotFound).await;
    }
    run(group, 0, "check --deep", Exit::Done).await;

    let mut web =
        TestApplication::start(client_command(network.command(&program()), &group.path("web"), "commands"));
    let session = web.login();
    let created = web.request_ok(&format!("aes {session} token new"));
    assert_eq!(web.request_ok(&format!("find {session} new")), format!("[{created}]"));
}

async fn has_tail(group: &Group) -> bool {
    let options = run_json(group, "option list").await;
    options["allow_init_token"].as_bool().unwrap_or_else(|| panic!("{options}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_tail_is_dropped_if_the_others_elect_a_primary_first() {
    for archive in archives(UNEQUAL_LOGS) {
        let (mut group, network) = unpack(&archive);
        let ends =
            [log_range(&group, 0).await[1], log_range(&group, 1).await[1], log_range(&group, 2).await[1]];
        assert!(ends[0] > ends[1] && ends[1] > ends[2], "{ends:?}");
        start(&mut group, &[1, 2]).await;
        // A read index shows that a primary has committed an entry of its own term.
        group.wait_applied().await;
        group.start(0).await;
        check_complete(&group, &network, 3).await;
        assert!(!has_tail(&group).await);
    }
}

/// No member serves, each names the lost member, and the log gets no entry.
async fn check_gate(group: &Group) {
    for at in 0..2 {
        let text = group.run(at, &["status"]).await.text();
        assert!(!text.contains("member remove m1") && !text.contains("member remove m2"), "{text}");
        assert!(text.contains("DOWN") && text.contains("keyraft member remove m3"), "{text}");
    }
    group.wait_applied().await;
    let applied = group.status(0).await.applied;
    for line in ["key sign early --in domain-secret --out new.sig", "option set weak_keys allow", "invite"] {
        let text = run(group, 1, &format!("{line} --timeout 1"), Exit::TryAgain).await;
        assert!(text.contains("until all its members are upgraded"), "{line}: {text}");
    }
    let status = group.status(0).await;
    assert_eq!(status.applied, applied);

    // `member remove` takes its warnings from these answers.
    let member = objects(&group.members[0].socket, STEP_LIMIT);
    let certificates = member.requests().request_if_allowed(&status, typed::certificates()).await;
    assert!(certificates.expect("are answered").is_some());
    let dependencies = member.requests().request_if_allowed(&status, typed::dependencies()).await;
    let dependencies = dependencies.expect("are answered").expect("are asked for");
    assert!(dependencies.silent.is_empty(), "every envelope is read");
    assert!(dependencies.rows.is_empty() || dependencies.keys >= 3, "{dependencies:?}");
}

/// Starts `a` and `b`, and waits until the group has the tail of `a`, and knows their release.
async fn start_without_c(group: &mut Group) {
    start(group, &[0, 1]).await;
    for at in 0..2 {
        eventually(async || match group.status(at).await {
            status
                if status.members.iter().take(2).filter(|row| row.release == Release::BUILT).count() == 2 =>
            {
                Ok(())
            }
            status => Err(format!("{status:#?}")),
        })
        .await;
    }
    let status = group.status(0).await;
    assert!(status.options.allow_init_token, "{status:#?}");
    // The newest recording may be of this release, and then has its level already.
    let of_c = status.members[2].release;
    assert!(status.feature_level <= of_c.newest_level && status.smk.is_rotating(), "{status:#?}");
    assert!(of_c.newest_level < Release::BUILT.newest_level || of_c.version >= [0, 4, 0], "{status:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_is_committed_and_a_lost_member_holds_the_level_until_it_is_removed() {
    for archive in archives(UNEQUAL_LOGS) {
        let (mut group, network) = unpack(&archive);
        start_without_c(&mut group).await;
        if group.status(0).await.supports(Feature::Base) {
            group.wait_count_in_sync(2).await;
            run(&group, 1, "key sign early --in domain-secret --out new.sig", Exit::Done).await;
        } else {
            check_gate(&group).await;
        }
        remove_member(&group, "c").await;
        check_complete(&group, &network, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_quorum_begins_at_the_newest_level() {
    for archive in archives(UNEQUAL_LOGS) {
        let (mut group, _network) = unpack(&archive);
        run(&group, 1, "force-quorum --discard-other-members", Exit::Done).await;
        group.start(1).await;
        assert_eq!(group.status(1).await.feature_level, Release::BUILT.newest_level);
        group.wait_count_in_sync(1).await;
        run(&group, 1, "key verify late --in domain-secret --signature late.sig", Exit::Done).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_behind_the_purged_log_catches_up() {
    for archive in archives(PURGED_LOG) {
        let (mut group, network) = unpack(&archive);
        let purged = log_range(&group, 0).await[0].min(log_range(&group, 1).await[0]);
        let [_, end] = log_range(&group, 2).await;
        assert!(end < purged, "{end:?} is not before {purged:?}");
        start(&mut group, &[2, 0, 1]).await;
        check_complete(&group, &network, 3).await;
    }
}
