//! An application continues while any member is stopped, killed and restarted, and its calls are distributed
//! over all members. The longest pause for each fault is printed.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{Target, group, set_user_pin};
use keyraft_tests::test_application::{TestApplication, client_command_with_config, program};
use keyraft_tests::{Group, TokenKind, acquire_group_permit};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const THREADS: u32 = 8;
/// From the isolation of a member to the next answer: three heartbeats, with a margin for a busy machine.
const SILENT_MAX: Duration = Duration::from_secs(4);
/// From the end of a member's process to the next answer: almost immediate, with a margin for a busy machine.
pub(super) const KILLED_MAX: Duration = Duration::from_secs(3);

/// An application that signs with all its threads on command.
pub(super) struct Application {
    process: TestApplication,
    session: String,
    key: String,
}

impl Application {
    pub(super) fn start(config: &Path) -> Self {
        let mut process =
            TestApplication::start(client_command_with_config(Command::new(program()), config, "commands"));
        let session = process.login();
        let key = process.request_ok(&format!("ec {session} token works-on"));
        process.request_ok(&format!("measure-pauses {THREADS} 500 {key}"));
        Self { process, session, key }
    }

    /// Signs with all threads for this time.
    pub(super) fn work_for(&mut self, time: Duration) {
        self.process.send(&format!("measure-pauses {THREADS} {} {}", time.as_millis(), self.key));
    }

    /// The number of signatures, and the longest pause.
    pub(super) fn finish_work(&mut self) -> (u64, Duration) {
        let result = self.process.receive_ok("measure-pauses");
        let (count, longest) = result.split_once(' ').expect("two numbers");
        let number = |text: &str| text.parse::<u64>().expect("is a number");
        (number(count), Duration::from_millis(number(longest)))
    }
}

/// A group with this number of members, and the configuration of a local application.
async fn group_of(members: usize) -> (Group, std::path::PathBuf) {
    group_with(&vec![Embedded; members]).await
}

/// The same with these tokens.
pub(super) async fn group_with(kinds: &[TokenKind]) -> (Group, std::path::PathBuf) {
    let group = Group::form(kinds).await;
    set_user_pin(&group).await;
    Target::group("a group that loses members", &group);
    let config = group.path("client.toml");
    (group, config)
}

async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// The primary, and another member.
async fn follower_and_primary(group: &Group) -> [(usize, &'static str); 2] {
    let primary = group.primary(0).await;
    [((primary + 1) % group.members.len(), "a member"), (primary, "the primary")]
}

async fn stop_each_member(config: &Path, group: &Group, transport: &str) {
    let mut application = Application::start(config);
    for (index, description) in follower_and_primary(group).await {
        application.work_for(Duration::from_secs(8));
        pause(Duration::from_secs(1)).await;
        group.pause(index);
        pause(Duration::from_secs(5)).await;
        group.resume(index);
        let (count, longest) = application.finish_work();
        println!(
            "{transport}, {description} stopped for 5 s: {count} signatures, the longest pause {longest:?}"
        );
        assert!(
            count > 100 && longest < SILENT_MAX,
            "{transport}, {description}: {count} signatures, {longest:?}"
        );
        group.wait_in_sync().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_member_delays_calls_briefly() {
    let _permit = acquire_group_permit().await;
    let (group, config) = group_of(3).await;
    stop_each_member(&config, &group, "over sockets").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_member_delays_calls_briefly_over_tcp() {
    let _permit = acquire_group_permit().await;
    let (group, _) = group_of(3).await;
    let dir = group.path("web");
    group.json(1, &["client", "add", "web", "--out", &dir.display().to_string()]).await;
    group.wait_applied().await;
    stop_each_member(&dir.join("client.toml"), &group, "over TCP").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_member_hardly_delays_calls() {
    let _permit = acquire_group_permit().await;
    let (mut group, config) = group_of(3).await;
    let mut application = Application::start(&config);
    for (index, description) in follower_and_primary(&group).await {
        application.work_for(Duration::from_secs(4));
        pause(Duration::from_secs(1)).await;
        group.kill(index);
        let (count, longest) = application.finish_work();
        println!("{description} killed: {count} signatures, the longest pause {longest:?}");
        assert!(count > 100 && longest < KILLED_MAX, "{description}: {count} signatures, {longest:?}");
        application.work_for(Duration::from_secs(8));
        group.start(index).await;
        let (count, longest) = application.finish_work();
        println!("{description} back: {count} signatures, the longest pause {longest:?}");
        // A returning member starts and imports keys on the same processors as the others.
        assert!(count > 100 && longest < SILENT_MAX, "{description} back: {count} signatures, {longest:?}");
        group.wait_in_sync().await;
    }
}

/// There is no quorum, but keys can still be used.
#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_of_two_members_serves() {
    let _permit = acquire_group_permit().await;
    let (mut group, config) = group_of(2).await;
    let mut application = Application::start(&config);
    application.work_for(Duration::from_secs(5));
    pause(Duration::from_secs(1)).await;
    group.kill(0);
    let (count, longest) = application.finish_work();
    println!("one of two killed: {count} signatures, the longest pause {longest:?}");
    assert!(count > 100 && longest < SILENT_MAX, "{count} signatures, {longest:?}");
}

/// All members execute about the same number of calls.
#[tokio::test(flavor = "multi_thread")]
async fn all_members_share_the_load() {
    let _permit = acquire_group_permit().await;
    let (group, config) = group_of(3).await;
    let mut application = Application::start(&config);
    let mut rounds = Vec::new();
    // A busy machine may disturb a round.
    for _ in 0..5 {
        let before = [0, 1, 2].map(|index| group.cpu_ticks(index));
        application.work_for(Duration::from_secs(3));
        let (count, _) = application.finish_work();
        let ticks = [0, 1, 2].map(|index| group.cpu_ticks(index) - before[index]);
        println!("{count} signatures took {ticks:?} ticks of the members");
        let [min, max] = [ticks.iter().min(), ticks.iter().max()].map(|ticks| ticks.copied().unwrap_or(0));
        if min * 3 >= max {
            return;
        }
        rounds.push(ticks);
    }
    panic!("the members' shares differ: {rounds:?}");
}

/// A multi-part operation continues if its member is lost between two parts, because each part can be sent to
/// any member.
#[tokio::test(flavor = "multi_thread")]
async fn multi_part_operation_survives_the_loss_of_each_member() {
    let _permit = acquire_group_permit().await;
    let mut group = group(Embedded).await;
    Target::group("a group that loses members between parts", &group);
    let mut application = Application::start(&group.path("client.toml"));
    let session = application.session.clone();
    let process = &mut application.process;
    let key = process.request_ok(&format!("aes {session} token parts"));
    let (begin, part, last) = (
        format!("encrypt-init {session} {key}"),
        format!("encrypt-update {session}"),
        format!("encrypt-final {session}"),
    );
    process.request_ok(&begin);
    let expected: Vec<String> = [&part, &part, &part, &last].map(|line| process.request_ok(line)).to_vec();
    process.request_ok(&begin);
    let mut actual = Vec::new();
    for index in 0..3 {
        group.kill(index);
        actual.push(process.request_ok(&part));
        group.start(index).await;
        group.wait_in_sync().await;
    }
    actual.push(process.request_ok(&last));
    assert_eq!(actual, expected);
}
