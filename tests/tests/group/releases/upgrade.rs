//! Members and modules of different releases. The older one is in the directory $KEYRAFT_PREVIOUS_RELEASE, which
//! dev/previous-release.sh builds. Without it, this build is the older one, and also claims to be the next.

use keyraft_core::atomic_file;
use keyraft_core::domain::{FeatureLevel, Release};
use keyraft_core::events::Event;
use keyraft_engine::member::{Identity, data_dir};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::{PIN, add_client, module, set_user_pin};
use keyraft_tests::commands;
use keyraft_tests::keys::{list, wait_replicated};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::releases::{recorded, recording};
use keyraft_tests::test_application::{self, TestApplication};
use keyraft_tests::{Group, eventually};
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::sync::watch;

/// A program and a module.
struct Build {
    program: PathBuf,
    module: PathBuf,
    environment: Vec<(String, String)>,
}

impl Build {
    fn present() -> Self {
        Self { program: keyraft_tests::group::program(), module: module(), environment: Vec::new() }
    }

    fn next() -> Self {
        Self { environment: vec![("KEYRAFT_NEXT_RELEASE".into(), "1".into())], ..Self::present() }
    }

    /// The older and the newer build, with the release of the newer one.
    fn pair() -> (Self, Self, Release) {
        let Some(dir) = std::env::var_os("KEYRAFT_PREVIOUS_RELEASE").map(PathBuf::from) else {
            return (Self::present(), Self::next(), Release::BUILT.next());
        };
        let (program, module) = (dir.join("keyraft"), dir.join("libkeyraft_pkcs11.so"));
        (Self { program, module, environment: Vec::new() }, Self::present(), Release::BUILT)
    }

    /// The group's commands, and the members that start from now on, use this build.
    fn select(&self, group: &mut Group) {
        (group.program, group.environment) = (self.program.clone(), self.environment.clone());
    }

    async fn create_group(&self, members: usize) -> Group {
        let mut group = Group::prepare(&vec![Embedded; members]);
        self.select(&mut group);
        group.create_group().await;
        group
    }

    /// Restarts a member with this build, as an operator would, and waits until the group knows its release.
    async fn install(&self, group: &mut Group, index: usize, release: Release) {
        group.stop(index).await;
        self.select(group);
        group.start(index).await;
        group.wait_in_sync().await;
        eventually(async || match group.status(index).await.members[index].release {
            shown if shown == release => Ok(()),
            shown => Err(format!("member {index} is shown with {shown}, not {release}")),
        })
        .await;
    }

    /// An application with this build's module that is logged in, and its session.
    fn application(&self, config: &Path) -> (TestApplication, String) {
        let mut command = Command::new(test_application::program());
        command.arg(&self.module).args(["test", PIN, "commands"]).envs(self.environment.clone());
        command.env("KEYRAFT_CONFIG", config).env("XDG_CACHE_HOME", config.with_file_name("cache"));
        let mut application = TestApplication::start(command);
        let session = application.login();
        (application, session)
    }
}

async fn wait_for_level(group: &Group, level: FeatureLevel) {
    for index in 0..group.members.len() {
        eventually(async || match group.status(index).await.feature_level {
            shown if shown == level => Ok(()),
            shown => Err(format!("member {index} is at level {shown}, not {level}")),
        })
        .await;
    }
}

async fn wait_for_signatures(applications: &mut [TestApplication]) {
    for application in applications {
        let before = application.request_ok("load-signatures");
        let application = std::cell::RefCell::new(application);
        let has_signed = || application.borrow_mut().request_ok("load-signatures") != before;
        eventually(async || if has_signed() { Ok(()) } else { Err("it does not sign".into()) }).await;
    }
}

/// Replaces one value and reads it back, until the receiver of the count of these rounds is dropped. Any error ends the task.
fn start_puts(config: &Path) -> (watch::Receiver<u64>, tokio::task::JoinHandle<()>) {
    let options = keyraft::ConnectOptions::from_file(config).expect("is read");
    let values = keyraft::Group::connect_with(options.pin(PIN)).expect("connects").values();
    let (count, rounds) = watch::channel(0_u64);
    let task = tokio::spawn(async move {
        let (mut round, mut last) = (0_u64, None);
        while count.send(round).is_ok() {
            round += 1;
            let content = round.to_string();
            // With the condition, a put that is applied twice fails, and so does the one after a lost put.
            let put = match last {
                Some(revision) => values.put_if("counter", &content, revision).await,
                None => values.put_if_absent("counter", &content).await,
            };
            last = Some(put.expect("no put fails"));
            let value = values.get("counter").await.expect("no get fails").expect("exists");
            assert_eq!((Some(value.revision()), value.data()), (last, content.as_bytes()));
        }
    });
    (rounds, task)
}

async fn wait_for_put(rounds: &mut watch::Receiver<u64>) {
    let begun = *rounds.borrow();
    rounds.wait_for(|round| *round > begun).await.expect("the puts go on");
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_loses_no_operation_of_old_or_new_modules() {
    let (old, new, new_release) = Build::pair();
    let mut group = old.create_group(3).await;
    let first = group.status(0).await;
    let (old_release, old_level) = (first.members[0].release, first.feature_level);
    let config = add_client(&group).await.join("client.toml");
    let mut applications = [&old, &new].map(|build| {
        let (mut application, session) = build.application(&config);
        let key = application.request_ok(&format!("ec {session} token signs"));
        application.request_ok(&format!("start-load 2 {key}"));
        application
    });
    let (mut rounds, puts) = start_puts(&config);
    wait_for_put(&mut rounds).await;

    // Until the last member is upgraded, the others can go back.
    let (upgrade, downgrade) = ((&new, new_release), (&old, old_release));
    for (index, (build, release)) in [(0, upgrade), (1, upgrade), (0, downgrade), (2, upgrade)] {
        build.install(&mut group, index, release).await;
        // The member that leads proposes the entries, so each build has to lead the other.
        keyraft_tests::commands::make_primary(&group, index).await;
        wait_for_signatures(&mut applications).await;
        wait_for_put(&mut rounds).await;
        assert_eq!(group.status(index).await.feature_level, old_level, "a member is not upgraded yet");
    }
    new.install(&mut group, 0, new_release).await;
    wait_for_level(&group, new_release.newest_level).await;
    // The applications keep their slot, and the counts below show that this key is not in it.
    group.json(0, &["partition", "create", "ca"]).await;
    group.json(0, &["client", "grant", "web", "--partition", "ca", "--role", "user"]).await;
    group.json(0, &["key", "create", "aes:256", "--label", "root", "--partition", "ca"]).await;
    let (mut late, session) = old.application(&config);
    assert_eq!(late.request_ok(&format!("find {session} root")), "[]");
    wait_for_signatures(&mut applications).await;
    wait_for_put(&mut rounds).await;
    drop(rounds);
    puts.await.expect("no call for the value has failed");

    // The value is an object.
    let mut objects = 1;
    for application in &mut applications {
        let report = application.request_ok("stop-load");
        println!("uses, changes, failures: {report}");
        let counts: Vec<u64> = report.split(' ').filter_map(|word| word.parse().ok()).collect();
        assert!(counts[0] > 0 && counts[1] > 0, "no operation succeeded: {report}");
        assert_eq!(counts[2], 0, "operations failed: {report}");
        // The first key is a pair. Of the keys that the application created, every second one was kept.
        objects += 2 + counts[1].div_ceil(2) as usize;
    }
    assert_eq!(list(&group.members[0].socket).await.len(), objects, "keys are missing or were not deleted");
    for member in &group.members {
        assert_eq!(wait_replicated(&member.socket, 3).await, objects + 1, "{} has other keys", member.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_keeps_restores_of_keys_truthful() {
    let (old, new, new_release) = Build::pair();
    let mut group = Group::prepare(&[Embedded; 3]);
    old.select(&mut group);
    let (public, _) = new_key(&group, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    for line in ["key create aes:256 --label kept", "backup create keys.backup"] {
        commands::run(&group, 0, line, Exit::Done).await;
    }
    new.select(&mut group);
    check_restores_with_old_members(&mut group, &new, new_release).await;
    commands::run(&group, 0, "key delete kept", Exit::Done).await;
    assert!(commands::run(&group, 0, RESTORE_KEY, Exit::Done).await.contains("was restored"));
    assert_eq!(list(&group.members[0].socket).await.len(), 1);
}

const RESTORE_KEY: &str = "backup restore keys.backup --recovery-key recovery.key --key kept";

/// The key exists. It is restored at an old primary, and then through an old member at an upgraded primary.
async fn check_restores_with_old_members(group: &mut Group, new: &Build, new_release: Release) {
    let check_old_member = async |group: &Group| {
        let text = commands::run(group, 0, RESTORE_KEY, Exit::Done).await;
        assert!(text.contains("already exists") && !text.contains("delete"), "{text}");
    };
    check_old_member(group).await;

    new.install(group, 1, new_release).await;
    commands::make_primary(group, 1).await;
    check_old_member(group).await;
    for (at, options) in [(0, " --allow-duplicate"), (1, "")] {
        let text = commands::run(group, at, &format!("{RESTORE_KEY}{options}"), Exit::Done).await;
        assert!(text.contains("already exists"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_is_too_old_is_refused_with_the_reason() {
    let (old, new, new_release) = (Build::present(), Build::next(), Release::BUILT.next());
    let reason = format!("keyraft {} is too old", Release::BUILT);
    let mut group = Group::prepare(&[Embedded; 4]);
    let newcomer = group.members.pop().expect("is prepared");
    group.create_group().await;
    let identity = group.members[2].data().join("identity");
    let identity_at_old_level = std::fs::read(&identity).expect("is there");
    for index in 0..3 {
        new.install(&mut group, index, new_release).await;
    }
    wait_for_level(&group, new_release.newest_level).await;
    // A member that has joined also logs this event at its first start, with the old level.
    let level = format!("level={}", new_release.newest_level);
    wait_logged([&group.members[2]], &[Event::FeatureLevelRaised.code(), level.as_str()]).await;

    group.stop(2).await;
    old.select(&mut group);
    group.run(2, &["serve"]).await.assert_error(Exit::Refused, &reason);

    // As if it had crashed before it stored the new level: it finds the level in its log, or is told by the others.
    std::fs::write(&identity, identity_at_old_level).expect("is written");
    group.spawn(2);
    wait_logged([&group.members[2]], &[reason.as_str()]).await;
    group.kill(2);

    group.members.push(newcomer);
    let joined = group.join(3, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await;
    joined.assert_error(Exit::Refused, &reason);
    group.members.pop();

    new.select(&mut group);
    group.start(2).await;
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn release_that_is_too_old_starts_no_new_epoch() {
    let mut group = Group::prepare(&[Embedded]);
    let (public, private) = new_key(&group, "recovery");
    Build::next().select(&mut group);
    group.create_group_with(&["--recovery-key", &public]).await;
    wait_for_level(&group, Release::BUILT.next().newest_level).await;
    group.json(0, &["backup", "create", "keys.backup"]).await;
    group.stop(0).await;
    Build::present().select(&mut group);
    let check_refused = async |group: &Group, command: &[&str]| {
        let output = group.run(0, command).await;
        assert_eq!(output.code, i32::from(Exit::Refused.code()), "{command:?}: {}", output.text());
        let reason = format!("keyraft {} is too old", Release::BUILT);
        assert!(output.stderr.contains(&reason), "{command:?}: {}", output.text());
    };

    // As if it had crashed before it stored the level, so that only its log shows it.
    let data = group.members[0].data();
    let identity: Identity =
        atomic_file::read(&data.join("identity"), 1 << 20).expect("reads").expect("exists");
    let identity = Identity { level: Release::BUILT.newest_level, ..identity };
    data_dir::save(&data, &identity).expect("is written");
    check_refused(&group, &["force-quorum", "--discard-other-members"]).await;
    check_refused(&group, &["force-restore", "--recovery-key", &private]).await;
    assert!(data_dir::load(&data).is_ok_and(|stored| stored == identity), "the identity was changed");

    std::fs::remove_dir_all(&data).expect("is removed");
    check_refused(&group, &restore("keys.backup", &private)).await;
    data_dir::check_vacant(&data).expect("no member was created");
}

const ARCHIVE: &str = "member.tar.gz";
pub(crate) const VERIFY: &[&str] =
    &["key", "verify", "kept", "--in", "domain-secret", "--signature", "kept.sig"];
pub(crate) const SIGN: &[&str] = &["key", "sign", "kept", "--in", "domain-secret", "--out", "kept.sig"];

pub(crate) async fn run(group: &Group, command: &[&str]) {
    let output = group.run(0, command).await;
    assert_eq!(output.code, 0, "{command:?}: {}", output.text());
}

pub(crate) fn tar(group: &Group, action: &str, archive: &Path, files: &[&str]) {
    let mut tar = Command::new("tar");
    tar.args([action, "--gzip", "--no-same-owner", "--file"]).arg(archive).args(files);
    assert!(tar.current_dir(group.path("")).status().expect("tar runs").success());
}

/// Stores the data directory of a member with a checkpoint, log entries after it, and a signature.
async fn record_member(archive: &Path) {
    let mut group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    group.json(0, &["key", "create", "ec:p256", "--label", "kept"]).await;
    run(&group, SIGN).await;
    keyraft_tests::stores::write_checkpoints(&group).await;
    group.json(0, &["key", "create", "aes:256", "--label", "last"]).await;
    group.stop(0).await;
    tar(&group, "--create", archive, &["a/data", "kept.sig"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_all_releases_open() {
    if let Some(archive) = recording(ARCHIVE) {
        record_member(&archive).await;
    }
    for archive in recorded(ARCHIVE) {
        let mut group = Group::prepare(&[Embedded]);
        tar(&group, "--extract", &archive, &[]);
        // Its certificate has expired, as it will have when this test runs in a year.
        group.members[0].clock = Some("+400d");
        group.start(0).await;
        group.wait_in_sync().await;
        for command in [VERIFY, SIGN, VERIFY, &["key", "show", "last"], &["key", "create", "aes:128"]] {
            run(&group, command).await;
        }
        let config = group.path("client.toml");
        let text = format!("[[group]]\nsockets = [{:?}]\n", group.members[0].dir.join("sock"));
        std::fs::write(&config, text).expect("is written");
        // The login proves that the PIN is still known.
        Build::present().application(&config);
    }
}
