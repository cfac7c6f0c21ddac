//! The token of one member hangs, fails, returns wrong errors, crashes its process or is slow, while the
//! group is used. The member leaves the in-sync set, no request fails, and once the token works the member
//! recovers automatically.

use keyraft_client::objects::Purpose;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, MemberId, UseKind};
use keyraft_core::limits;
use keyraft_node::demo::signature_check;
use keyraft_node::exit::Exit;
use keyraft_node::mechanism;
use keyraft_node::process::is_alive;
use keyraft_protocol::{FailureKind, GroupStatus};
use keyraft_storage::Storage;
use keyraft_tests::TokenKind::{Embedded, Protected, Shim, SoftHsm};
use keyraft_tests::clients::{add_client, group_with};
use keyraft_tests::commands::make_primary;
use keyraft_tests::keys::{
    CreatedKey, DATA, any_member, check_usable, create, create_at, list, objects, show, use_key,
    wait_replicated,
};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::signers::Signers;
use keyraft_tests::test_application::{config_with, log_in, program};
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, eventually};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const EC: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
/// The duration of each fault.
const FAULT: Duration = Duration::from_secs(5);
/// The member with the faulty token.
const FAULTY: usize = 1;
/// A rule that affects nothing but the health check.
const HEALTH_CHECK_FAILS: &str = "C_GetTokenInfo fail 0x5";

/// Continuous signatures, each verified outside of the tokens. A failure ends the test.
struct Load {
    stop: Arc<AtomicBool>,
    signatures: Arc<AtomicUsize>,
    callers: JoinSet<()>,
}

impl Load {
    /// Starts callers that know all members, and some that only know the affected one if its process
    /// survives.
    async fn begin(group: &Group, key: &CreatedKey, include_faulty_alone: bool) -> Self {
        let row = Arc::new(show(&group.members[0].socket, key.public().expect("is a pair")).await);
        let object = key.token_object();
        let paths: Vec<PathBuf> = group.members.iter().map(|m| m.socket.path().to_path_buf()).collect();
        let mut targets: Vec<(Vec<PathBuf>, usize)> = (0..4).map(|first| (paths.clone(), first)).collect();
        targets.extend(include_faulty_alone.then(|| (vec![paths[FAULTY].clone()], 0)));
        let (stop, signatures) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let mut callers = JoinSet::new();
        for (paths, first) in targets {
            let (row, stop, signatures) = (row.clone(), stop.clone(), signatures.clone());
            callers.spawn(async move {
                let named = mechanism::default_for(Some(EC), Purpose::Sign).expect("EC keys sign");
                let data = named.token_input(DATA.to_vec());
                let client = any_member(paths, first);
                while !stop.load(Ordering::Relaxed) {
                    let call = use_key(&client, object, UseKind::Sign, named, &data, None);
                    let result =
                        tokio::time::timeout(limits::OVERALL, call).await.expect("no call times out");
                    let (signature, _) = result.unwrap_or_else(|e| panic!("a signature failed: {e}"));
                    assert!(
                        signature_check::is_valid_signature(&row, named, DATA, &signature),
                        "the signature is bad"
                    );
                    signatures.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(25)).await;
                }
            });
        }
        Self { stop, signatures, callers }
    }

    async fn wait_for_signatures(&self) {
        let count = || self.signatures.load(Ordering::Relaxed);
        let expected = count() + 20;
        eventually(async || (count() >= expected).then_some(()).ok_or("too few signatures".into())).await;
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.callers.join_all().await;
    }
}

/// What another member reports, once the state of the affected one is as expected.
async fn wait_for_faulty_member(group: &Group, in_sync: bool) -> GroupStatus {
    let faulty = group.members[FAULTY].id;
    eventually(async || {
        let status = group.status(0).await;
        let row = status.members.iter().find(|m| m.member == faulty).expect("is in the member list");
        let is_primary_expected = status.primary.is_some_and(|primary| in_sync || primary != faulty);
        if row.in_sync == in_sync && is_primary_expected { Ok(status) } else { Err(format!("{status:#?}")) }
    })
    .await
}

fn ids(group: &Group) -> Vec<MemberId> {
    group.members.iter().map(|m| m.id).collect()
}

/// Applies faults to the primary's token for a while under load. The member leaves the in-sync set, and
/// returns automatically without a restart of its process.
async fn recover_after_fault(rules: &str) {
    let group = Group::form(&[Embedded, Shim, Embedded]).await;
    let key = create_at(&group.members[0].socket, "used", EC).await.expect("is created");
    make_primary(&group, FAULTY).await;
    let process = group.members[FAULTY].process().expect("runs");
    let load = Load::begin(&group, &key, true).await;
    load.wait_for_signatures().await;

    let start = Clock.now();
    group.members[FAULTY].set_token_faults(rules);
    wait_for_faulty_member(&group, false).await;
    let meanwhile = create_at(&group.members[FAULTY].socket, "meanwhile", EC).await.expect("is created");
    tokio::time::sleep((start + FAULT).saturating_duration_since(Clock.now())).await;
    load.wait_for_signatures().await;
    group.members[FAULTY].set_token_faults("");
    group.wait_in_sync().await;
    load.end().await;

    assert_eq!(group.members[FAULTY].process(), Some(process), "it is the same process");
    let log = group.members[FAULTY].log();
    assert_eq!(log.matches("the token failed").count(), 1, "{log}");
    assert_eq!(log.matches("the token works again").count(), 1, "{log}");
    for key in [&key, &meanwhile] {
        check_usable(&group.members[0].socket, key, group.members[FAULTY].id, &ids(&group)).await;
    }
    wait_replicated(&group.members[0].socket, group.members.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_recovers_after_its_token_hung() {
    recover_after_fault("C_Sign hang").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_recovers_after_its_token_returned_errors() {
    recover_after_fault("C_Sign fail 0x30").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_error_of_a_forwarded_call_needs_a_second_token() {
    let group = Group::form(&[Shim, Embedded, Embedded]).await;
    let web = add_client(&group).await;
    group.json(2, &["member", "standby", "m3"]).await;
    let standby = format!("members = ['{}']\nfixed_members = true", group.status(0).await.members[2].address);
    let (mut application, session) = log_in(&config_with(&web, "forwarded", &standby));
    let sign = format!("sign {session} {}", application.request_ok(&format!("ec {session} token key")));
    // A token that fails only once passes the test that follows.
    group.members[0].set_token_faults("C_Sign fail 0x6 times 1");
    application.request_ok(&sign);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_recovers_after_its_token_was_removed() {
    recover_after_fault("* fail 0x32").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permanently_hung_token_restarts_only_its_member() {
    let group = Group::form(&[Embedded, Shim, Embedded]).await;
    let key = create_at(&group.members[0].socket, "used", EC).await.expect("is created");
    let process = group.members[FAULTY].process().expect("runs");
    let load = Load::begin(&group, &key, false).await;
    let start = Clock.now();
    group.members[FAULTY].set_token_faults("C_Sign hang");
    eventually(async || match group.members[FAULTY].process() {
        Some(now) if now != process => Ok(()),
        now => Err(format!("process {now:?} still runs")),
    })
    .await;
    assert!(Clock.now() - start >= limits::TOKEN_HANG_MAX, "the member waited for its token");
    // The new process uses the same token, and waits until it works.
    group.members[FAULTY].set_token_faults("");
    group.wait_in_sync().await;
    load.end().await;
    let log = group.members[FAULTY].log();
    assert_eq!(log.matches("restarting the member's process").count(), 1, "{log}");
    check_usable(&group.members[0].socket, &key, group.members[FAULTY].id, &ids(&group)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crashing_pkcs11_library_restarts_only_its_member() {
    let mut group = Group::form(&[Embedded, Shim, Embedded]).await;
    let key = create_at(&group.members[0].socket, "used", EC).await.expect("is created");
    make_primary(&group, FAULTY).await;
    let process = group.members[FAULTY].process().expect("runs");
    let load = Load::begin(&group, &key, false).await;
    group.members[FAULTY].set_token_faults("C_Sign abort");
    wait_for_faulty_member(&group, false).await;
    let meanwhile = create_at(&group.members[0].socket, "meanwhile", EC).await.expect("is created");
    group.members[FAULTY].set_token_faults("");
    group.wait_in_sync().await;
    load.end().await;
    assert_ne!(group.members[FAULTY].process().expect("runs"), process);
    let log = group.members[FAULTY].log();
    assert!(log.contains("restarting the member's process") && log.contains("signal 6"), "{log}");
    for key in [&key, &meanwhile] {
        check_usable(&group.members[0].socket, key, group.members[FAULTY].id, &ids(&group)).await;
    }
    // Its supervisor still forwards SIGTERM, and exits with the member.
    group.stop(FAULTY).await;
}

/// An operator's request that crashes every primary is not retried forever.
#[tokio::test(flavor = "multi_thread")]
async fn request_that_crashes_members_crashes_at_most_two() {
    let group = Group::form(&[Shim; 5]).await;
    make_primary(&group, FAULTY).await;
    // Any voter can win an election, also the member that receives the request. With a failed token it then passes the
    // leadership on, and neither creates the key nor crashes.
    let first = &group.members[0];
    first.set_token_faults(HEALTH_CHECK_FAILS);
    wait_logged([first], &["the token failed"]).await;
    group.members[1..].iter().for_each(|member| member.set_token_faults("C_GenerateKeyPair abort"));
    let failure = create_at(&first.socket, "crashes members", EC).await.expect_err("is given up");
    assert_eq!(failure.kind, FailureKind::Suspect, "{failure}");
    let crashed = || group.members.iter().filter(|member| member.log().contains("signal 6")).count();
    eventually(async || if crashed() >= 2 { Ok(()) } else { Err(format!("{} members crashed", crashed())) })
        .await;
    tokio::time::sleep(limits::MEMBER_DEAD).await;
    assert_eq!(crashed(), 2);
    assert!(first.log().contains("KR1608"), "{}", first.log());
}

/// A member consists of two processes: the kernel ends the member's process with its parent, and the parent
/// restarts it if it was killed.
#[tokio::test(flavor = "multi_thread")]
async fn member_exits_with_its_supervisor_but_not_vice_versa() {
    let (mut group, config) = group_with(&[Embedded, SoftHsm, Embedded]).await;
    let mut application = Signers::start(Command::new(program()), &config, 8);
    let process = group.members[FAULTY].process().expect("runs");
    group.signal(FAULTY, Signal::KILL);
    eventually(async || match group.members[FAULTY].process() {
        Some(now) if now != process => Ok(()),
        now => Err(format!("process {now:?} is not a new one")),
    })
    .await;
    group.wait_in_sync().await;
    application.wait_for_signatures().await;
    application.finish();

    let process = group.members[FAULTY].process().expect("runs");
    group.kill(FAULTY);
    assert!(!is_alive(process), "process {process} outlived its supervisor");
    group.start(FAULTY).await;
    group.wait_in_sync().await;
}

/// Another process, such as `keyraft check`, uses the data directory when the member's process is restarted.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_member_waits_for_its_data_directory() {
    let group = Group::form(&[Embedded]).await;
    let data = group.members[0].data();
    let storage = eventually(async || {
        let process = group.members[0].process().and_then(|process| i32::try_from(process).ok());
        if let Some(process) = process.and_then(Pid::from_raw) {
            // It may have ended in the meantime.
            let _ = kill_process(process, Signal::KILL);
        }
        Storage::open(&data).map_err(|error| error.to_string())
    })
    .await;
    tokio::time::sleep(limits::DATA_DIR_LOCK_WAIT * 2).await;
    drop(storage);
    group.wait_in_sync().await;
}

/// Keys are created before the regular health check has noticed that the token is broken.
#[tokio::test(flavor = "multi_thread")]
async fn broken_token_refuses_no_key_whatever_it_returns() {
    let group = Group::form(&[Embedded, Shim, Embedded]).await;
    // CKR_OBJECT_HANDLE_INVALID and CKR_TEMPLATE_INCONSISTENT, which healthy tokens return too.
    for (primary, rule) in [(FAULTY, "C_GenerateKeyPair fail 0x82"), (0, "C_UnwrapKey fail 0xd1")] {
        make_primary(&group, primary).await;
        group.members[FAULTY].set_token_faults(&format!("{HEALTH_CHECK_FAILS}\n{rule}"));
        let key =
            create_at(&group.members[0].socket, rule, EC).await.unwrap_or_else(|e| panic!("{rule}: {e}"));
        wait_for_faulty_member(&group, false).await;
        group.members[FAULTY].set_token_faults("");
        group.wait_in_sync().await;
        check_usable(&group.members[0].socket, &key, group.members[FAULTY].id, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_token_generates_no_key() {
    let group = Group::form(&[Shim]).await;
    let member = &group.members[0];
    let process = member.process().expect("runs");
    member.set_token_faults(&format!("{HEALTH_CHECK_FAILS}\nC_GenerateKeyPair abort"));
    wait_logged([member], &["the token failed"]).await;
    let created = create(&objects(&member.socket, Duration::from_secs(2)), "not generated", EC).await;
    assert!(created.is_err());
    assert!(is_alive(process), "the token was asked to generate a key");
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_cannot_be_read_are_not_taken_for_missing_or_incomplete() {
    let mut group = Group::form(&[Shim]).await;
    let key = create_at(&group.members[0].socket, "kept", EC).await.expect("is created");
    group.members[0].set_token_faults("C_GetAttributeValue fail 0x30");
    let adopted = group.run(0, &["key", "adopt"]).await;
    assert_ne!(adopted.code, 0, "{}", adopted.text());
    group.stop(0).await;

    let ids =
        || softhsm_objects(&group.members[0]).into_iter().map(|object| object.id).collect::<BTreeSet<_>>();
    let before = ids();
    let checked = group.run(0, &["check"]).await;
    assert_ne!(checked.code, 0, "{}", checked.text());
    assert_eq!(ids(), before, "opening the token has destroyed objects");

    group.members[0].set_token_faults("C_GetAttributeValue fail 0x30 times 1");
    group.start(0).await;
    group.wait_in_sync().await;
    check_usable(&group.members[0].socket, &key, group.members[0].id, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn import_falsely_reported_as_failed_is_not_repeated() {
    let mut group = Group::form(&[Embedded, Shim, Embedded]).await;
    // For each key, a token object is unwrapped, and a session copy at its first use. Both calls fail in turn.
    for (name, rules) in
        [("first", "C_UnwrapKey lie 0x30 times 1"), ("second", "C_UnwrapKey lie 0x30 from 2 times 1")]
    {
        group.members[FAULTY].set_token_faults(rules);
        let key =
            create_at(&group.members[0].socket, name, EC).await.unwrap_or_else(|e| panic!("{name}: {e}"));
        group.wait_in_sync().await;
        check_usable(&group.members[0].socket, &key, group.members[FAULTY].id, &[]).await;
    }
    group.members[FAULTY].set_token_faults("");
    group.wait_in_sync().await;
    wait_replicated(&group.members[0].socket, group.members.len()).await;
    group.json(FAULTY, &["check"]).await;
    let keys = list(&group.members[FAULTY].socket).await.len();
    assert_eq!(keys, 4, "two pairs");
    group.stop(FAULTY).await;
    let objects = softhsm_objects(&group.members[FAULTY]);
    // The group, followed by object, version and generation, separated by dots.
    let group_objects = objects.iter().filter(|object| object.id.matches('.').count() == 2).count();
    assert_eq!(group_objects, 2, "one object for each private key: {objects:?}");
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn slow_token_does_not_count_as_failed() {
    let group = Group::form(&[Embedded, Shim, Embedded]).await;
    let key = create_at(&group.members[0].socket, "used", EC).await.expect("is created");
    let load = Load::begin(&group, &key, true).await;
    group.members[FAULTY].set_token_faults("* delay 200");
    tokio::time::sleep(FAULT).await;
    let slow = create_at(&group.members[0].socket, "slow", EC).await.expect("is created");
    group.wait_in_sync().await;
    check_usable(&group.members[0].socket, &slow, group.members[FAULTY].id, &ids(&group)).await;
    group.members[FAULTY].set_token_faults("");
    load.end().await;
    assert!(!group.members[FAULTY].log().contains("the token failed"), "{}", group.members[FAULTY].log());
}

/// SoftHSM's error does not say that the ciphertext is wrong, so the member tests its token, which takes many calls.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_ciphertext_does_not_make_a_slow_token_count_as_failed() {
    let (group, aes) = (Group::form(&[Shim]).await, KeyAlgorithm::Aes { bits: 256 });
    let member = &group.members[0];
    let key = create_at(&member.socket, "used", aes).await.expect("is created").token_object();
    let named = mechanism::default_for(Some(aes), Purpose::Encrypt).expect("encrypts");
    let decrypt = || use_key(&member.socket, key, UseKind::Decrypt, named, &[0; 32], None);
    let refusal = decrypt().await.expect_err("is refused");
    assert!(refusal.message.contains("the ciphertext was altered"), "{refusal}");

    member.set_token_faults("* delay 100");
    tokio::time::timeout(limits::ATTEMPT, decrypt()).await.expect_err("takes longer than a use may");
    tokio::time::sleep(FAULT).await;
    assert!(!member.log().contains("the token failed"), "{}", member.log());
}

/// A device that executes one call at a time, and more threads than it can serve within the timeout of an
/// attempt. All of them wait, and none receives the error that the token has failed.
#[tokio::test(flavor = "multi_thread")]
async fn sequential_token_does_not_count_as_failed() {
    let (group, config) = group_with(&[Shim]).await;
    let mut application = Signers::start(Command::new(program()), &config, 8);
    // Each thread signs about five times. The device fails if repeated calls take more than half of its work.
    group.members[0].set_token_faults("C_Sign fail 0x30 from 81\nC_Sign serve 300");
    // The device needs ten seconds for these signatures, which is twice the timeout of a health check.
    for _ in 0..2 {
        application.wait_for_signatures().await;
    }
    application.finish();
    let log = group.members[0].log();
    assert!(!log.contains("the token failed"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_logs_in_by_protected_authentication_path() {
    let mut group = Group::form(&[Protected, SoftHsm, Protected]).await;
    let key = create_at(&group.members[1].socket, "used", EC).await.expect("is created");
    for member in &group.members {
        check_usable(&member.socket, &key, member.id, &ids(&group)).await;
    }
    group.kill(2);
    group.start(2).await;
    group.wait_in_sync().await;
    // A token without a protected authentication path needs a PIN, and one with it cannot be created here.
    let config = group.members[1].dir.join("keyraft.toml");
    let text = std::fs::read_to_string(&config).expect("reads");
    group.stop(1).await;
    std::fs::write(&config, text.replace("pin_file = \"pin\"", "login = \"protected\"")).expect("writes");
    for (arguments, exit, expected) in [
        (&["serve"][..], Exit::CheckFailed, "has no protected authentication path"),
        (&["check"], Exit::CheckFailed, "has no protected authentication path"),
        (&["recover", "--create-token", "--token-so-pin-file", "so-pin"], Exit::Usage, "the vendor's tool"),
    ] {
        let output = group.run(1, arguments).await;
        assert_eq!(output.code, i32::from(exit.code()), "{arguments:?}: {}", output.text());
        assert!(output.text().contains(expected), "{arguments:?}: {}", output.text());
    }
}
