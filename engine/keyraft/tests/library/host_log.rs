//! What members write to the log of their program.

use super::{options, own_process};
use keyraft::KeySpec;
use std::time::Duration;
use tokio::task::JoinSet;

/// Ten heartbeats, and several of the checks that a member makes each second.
const IDLE: Duration = Duration::from_secs(4);

/// A primary and two followers start, serve a burst, are idle, and lose a member.
async fn run_group() {
    let dir = tempfile::tempdir().expect("creates a directory");
    // A heartbeat that a busy machine delays would be a warning.
    let options = |name| {
        let options = options(dir.path(), name).heartbeat_interval(IDLE / 10);
        options.election_timeout(Duration::from_secs(1), Duration::from_secs(2))
    };
    let mut members = vec![options("a").create_group("test").await.expect("creates a group")];
    for name in ["b", "c"] {
        let member = options(name).join(&members[0].invite().await.expect("invites")).await.expect("joins");
        member.ready().await.expect("receives the keys");
        members.push(member);
    }
    let groups = members.iter().cycle().take(300).map(|member| member.group().clone());
    let calls = groups.map(|group| async move { group.generate(KeySpec::aes(128)).await });
    assert!(calls.collect::<JoinSet<_>>().join_all().await.iter().all(Result::is_ok));
    // The roles of new members settle in the first period.
    for mark in ["SETTLING", "IDLE"] {
        println!("{mark}");
        tokio::time::sleep(IDLE).await;
    }
    println!("LOSS");
    drop(members.pop());
    tokio::time::sleep(IDLE / 2).await;
}

#[tokio::test]
async fn default_subscriber_gets_little_at_work_nothing_when_idle_and_the_loss_of_a_member() {
    if own_process::argument().is_some() {
        tracing_subscriber::fmt().with_ansi(false).init();
        return run_group().await;
    }
    let log = own_process::output(&mut own_process::command(""));
    let (working, rest) = log.split_once("IDLE\n").expect("has the mark");
    let (idle, loss) = rest.split_once("LOSS\n").expect("has the mark");
    assert!(working.contains("the member is running"), "{log}");
    assert!(working.lines().filter(|line| line.contains(" INFO ")).count() < 50, "{log}");
    assert_eq!(idle, "", "{log}");
    let of_raft =
        |text: &str, level| text.lines().any(|line| line.contains(level) && line.contains(" openraft::"));
    assert!(!of_raft(&log, " INFO ") && !of_raft(&log, " WARN "), "{log}");
    assert!(loss.contains("KR1604") && loss.lines().count() < 20, "{log}");
}

#[tokio::test]
async fn later_subscriber_gets_the_details_of_raft_only_if_it_asks() {
    if let Some(filter) = own_process::argument() {
        let (dir, member) = super::one_member().await;
        member.stop().await;
        tracing_subscriber::fmt().with_ansi(false).with_env_filter(filter).init();
        options(dir.path(), "a").start().await.expect("starts").stop().await;
        return;
    }
    for (filter, expected) in [("info,shop=debug", false), ("info,openraft=debug", true)] {
        let log = own_process::output(&mut own_process::command(filter));
        let has_details = log.lines().any(|line| line.contains(" INFO ") && line.contains(" openraft::"));
        assert!(has_details == expected && log.contains("the member is running"), "{log}");
    }
}
