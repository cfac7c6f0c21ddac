//! The slots of single members (`ha_only = false`): objects that are created or deleted there are changed on
//! that member only, until `synchronize` undoes the changes or applies them to the group.

use crate::faults::start_application;
use keyraft_core::domain::ServingRole;
use keyraft_core::limits;
use keyraft_tests::clients::{Target, group};
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{Group, TokenKind, eventually};
use std::time::Duration;

const KEY_HANDLE_INVALID: &str = "0x60";
const FUNCTION_REJECTED: &str = "0x200";

/// An application that uses the slot with this label.
fn start_with(target: &Target, label: &str) -> TestApplication {
    start_application(&Target { label: label.into(), ..target.clone() })
}

fn with_members(group: &Group) -> Target {
    with_members_and_timeout(group, limits::OVERALL)
}

fn with_members_and_timeout(group: &Group, timeout: Duration) -> Target {
    let keys = format!("ha_only = false\ntimeout_ms = {}", timeout.as_millis());
    Target::group_as("a group and its members", group, "members.toml", 0..group.members.len(), &keys)
}

/// Applications that use the slots of the group and of members b and c. Member b deletes and creates keys in
/// its own slot.
struct MemberSlots {
    group: TestApplication,
    b: TestApplication,
    c: TestApplication,
    /// Sessions of the three applications.
    sessions: [String; 3],
    /// A key of the group.
    shared_key: String,
    /// Zeros encrypted with it.
    shared_ciphertext: String,
    /// A key that only member b has.
    local_key: String,
    /// Zeros encrypted with it.
    local_ciphertext: String,
}

impl MemberSlots {
    fn create(target: &Target) -> Self {
        let (mut group, mut b, mut c) =
            (start_with(target, "test"), start_with(target, "test/b"), start_with(target, "test/c"));
        let sessions = [group.login(), b.login(), c.login()];
        let [group_session, b_session, _] = &sessions;
        let shared_key = group.request_ok(&format!("aes {group_session} token shared"));
        let local_key = b.request_ok(&format!("aes {b_session} token alone"));
        let shared_ciphertext = group.request_ok(&format!("encrypt {group_session} {shared_key}"));
        let local_ciphertext = b.request_ok(&format!("encrypt {b_session} {local_key}"));
        assert_ne!(shared_ciphertext, local_ciphertext);
        Self { group, b, c, sessions, shared_key, shared_ciphertext, local_key, local_ciphertext }
    }

    /// The application at this index, in the order of the sessions.
    fn application(&mut self, index: usize) -> &mut TestApplication {
        [&mut self.group, &mut self.b, &mut self.c][index]
    }

    fn find(&mut self, index: usize, label: &str) -> String {
        let command = format!("find {} {label}", self.sessions[index]);
        self.application(index).request_ok(&command)
    }

    /// The key that b created is usable there and does not exist anywhere else. The key that b deleted is
    /// missing only there.
    fn check_local_changes(&mut self, through_b: &mut TestApplication) {
        let [group_session, b_session, c_session] = self.sessions.clone();
        let (local_key, shared_key) = (self.local_key.clone(), self.shared_key.clone());
        assert_eq!(self.find(1, "alone"), format!("[{local_key}]"));
        assert_eq!(self.b.request_ok(&format!("encrypt {b_session} {local_key}")), self.local_ciphertext);
        for index in [0, 2] {
            assert_eq!(self.find(index, "alone"), "[]", "application {index} finds a key that only b has");
        }
        let encrypt = format!("encrypt {group_session} {local_key}");
        assert_eq!(self.group.request_error(&encrypt), KEY_HANDLE_INVALID);
        assert_eq!(self.c.request_error(&format!("encrypt {c_session} {local_key}")), KEY_HANDLE_INVALID);

        assert_eq!(self.find(1, "shared"), "[]");
        assert_eq!(self.b.request_error(&format!("encrypt {b_session} {shared_key}")), KEY_HANDLE_INVALID);
        for index in [0, 2] {
            assert_eq!(self.find(index, "shared"), format!("[{shared_key}]"));
        }
        let encrypt = format!("encrypt {group_session} {shared_key}");
        assert_eq!(self.group.request_ok(&encrypt), self.shared_ciphertext);
        assert_eq!(self.c.request_ok(&format!("encrypt {c_session} {shared_key}")), self.shared_ciphertext);
        // The slot of the group works even at b, which forwards the operation to another member.
        let session = through_b.login();
        assert_eq!(through_b.request_ok(&format!("encrypt {session} {shared_key}")), self.shared_ciphertext);
        through_b.request_ok(&format!("close {session}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_changes_at_one_member_are_undone() {
    check_local_changes_are_undone(TokenKind::Embedded).await;
}

/// With token objects, a deleted object does not return after a restart either.
#[tokio::test(flavor = "multi_thread")]
async fn direct_changes_at_one_member_are_undone_on_softhsm() {
    check_local_changes_are_undone(TokenKind::SoftHsm).await;
}

async fn check_local_changes_are_undone(kind: TokenKind) {
    let mut group = group(kind).await;
    let target = with_members(&group);
    let through_b = Target::group_as("the group through b", &group, "b.toml", 1..2, "");
    let mut slots = MemberSlots::create(&target);
    let [_, b_session, _] = slots.sessions.clone();
    // The group's key is also on b, until b deletes it.
    assert_eq!(
        slots.b.request_ok(&format!("encrypt {b_session} {}", slots.shared_key)),
        slots.shared_ciphertext
    );
    slots.b.request_ok(&format!("destroy {b_session} {}", slots.shared_key));
    let mut application_through_b = start_with(&through_b, "test");
    slots.check_local_changes(&mut application_through_b);
    // Creating and deleting an object leaves no change.
    let short = slots.b.request_ok(&format!("ec {b_session} token short"));
    slots.b.request_ok(&format!("sign {b_session} {short}"));
    slots.b.request_ok(&format!("destroy {b_session} {short}"));
    assert_eq!(slots.b.request_error(&format!("sign {b_session} {short}")), KEY_HANDLE_INVALID);
    // The coverage lacks the reason if b answers too late.
    eventually(async || {
        let covered = group.json(0, &["coverage"]).await.to_string();
        if covered.contains("own slot") { Ok(()) } else { Err(covered) }
    })
    .await;

    group.kill(1);
    group.start(1).await;
    group.wait_in_sync().await;
    slots.check_local_changes(&mut application_through_b);
    drop(application_through_b);

    group.json(0, &["synchronize"]).await;
    assert_eq!(slots.find(1, "alone"), "[]");
    assert_eq!(
        slots.b.request_error(&format!("encrypt {b_session} {}", slots.local_key)),
        KEY_HANDLE_INVALID
    );
    assert_eq!(slots.find(1, "shared"), format!("[{}]", slots.shared_key));
    assert_eq!(
        slots.b.request_ok(&format!("encrypt {b_session} {}", slots.shared_key)),
        slots.shared_ciphertext
    );
    // A handle is never used again.
    let next = slots.b.request_ok(&format!("aes {b_session} token next"));
    assert_ne!(next, slots.local_key);
    group.json(2, &["synchronize"]).await;
    let log = group.members[1].log();
    assert!(log.contains("the local changes of this member are undone or adopted"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_changes_at_one_member_are_adopted() {
    let group = group(TokenKind::Embedded).await;
    group.json(0, &["option", "set", "direct_changes", "adopt"]).await;
    let target = with_members(&group);
    let mut slots = MemberSlots::create(&target);
    let [_, b_session, _] = slots.sessions.clone();
    slots.b.request_ok(&format!("ec {b_session} token pair"));
    slots.b.request_ok(&format!("destroy {b_session} {}", slots.shared_key));
    group.json(2, &["synchronize"]).await;
    let sessions = slots.sessions.clone();
    assert_eq!(slots.find(0, "shared"), "[]", "the deletion was adopted");
    assert_eq!(
        slots.group.request_error(&format!("encrypt {} {}", sessions[0], slots.shared_key)),
        KEY_HANDLE_INVALID
    );
    let found = slots.find(0, "alone");
    assert_ne!(found, format!("[{}]", slots.local_key), "the adopted key has a new handle");
    let key = found.trim_matches(['[', ']']).to_string();
    let expected = slots.local_ciphertext.clone();
    for (index, session) in sessions.iter().enumerate() {
        assert_eq!(slots.find(index, "alone"), found);
        let command = format!("encrypt {session} {key}");
        let ciphertext = slots.application(index).request_ok(&command);
        assert_eq!(ciphertext, expected, "application {index} uses another key");
    }
    assert_eq!(
        slots.b.request_error(&format!("encrypt {} {}", sessions[1], slots.local_key)),
        KEY_HANDLE_INVALID
    );
    let pair = slots.find(2, "pair");
    let private = pair.trim_matches(['[', ']']).split(", ").last().expect("two handles").to_string();
    assert_eq!(pair.split(", ").count(), 2, "{pair}");
    slots.c.request_ok(&format!("sign {} {private}", sessions[2]));
    // There are no changes left.
    let output = group.run(1, &["check"]).await;
    assert!(!output.text().contains("alone"), "{}", output.text());
}

#[tokio::test(flavor = "multi_thread")]
async fn member_slot_has_a_token_while_the_member_answers() {
    let mut group = group(TokenKind::Embedded).await;
    // The last call waits for the whole timeout.
    let target = with_members_and_timeout(&group, Duration::from_secs(8));
    let so_pin = target.so_pin.clone();
    let (mut group_application, mut member_application) =
        (start_with(&target, "test"), start_with(&target, "test/c"));
    assert_eq!(group_application.request_ok("slots"), "[0, 1, 2, 3]");
    assert_eq!(
        (group_application.request_ok("slot"), member_application.request_ok("slot")),
        ("0".into(), "3".into())
    );
    let (serial, member) = (group_application.request_ok("serial"), member_application.request_ok("serial"));
    assert!(member.starts_with(&serial[..10]) && member.ends_with("m00003"), "{member} of {serial}");
    let session = member_application.login();
    member_application.request_ok(&format!("aes {session} session fleeting"));
    member_application.request_ok(&format!("logout {session}"));
    // The PINs are those of the group.
    member_application.request_ok(&format!("login-so {session} {so_pin}"));
    assert_eq!(member_application.request_error(&format!("init-pin {session} another-pin")), "0x200");
    member_application.request_ok(&format!("logout {session}"));
    member_application.request_ok(&format!("login {session}"));
    group.kill(2);
    // The module caches for a second whether a member is running.
    group_application.wait_for_answer("slots", "ok [0, 1, 2]");
    member_application.wait_for_answer("open", "error 0xe0 C_OpenSession");
    // No other member answers instead.
    assert_eq!(
        member_application.request_error(&format!("find {session} corner")),
        "0x32",
        "CKR_DEVICE_REMOVED"
    );
}

/// Waits until the third member itself knows its role.
async fn wait_for_role(group: &Group, serving_role: ServingRole) {
    eventually(async || {
        let role = group.status(2).await.members[2].serving_role;
        if role == serving_role { Ok(()) } else { Err(format!("it is {role:?}, not {serving_role:?}")) }
    })
    .await;
}

/// No other member can execute calls for the slot of a standby member, so it refuses immediately.
#[tokio::test(flavor = "multi_thread")]
async fn slot_of_a_standby_member_refuses_calls_at_once() {
    let group = group(TokenKind::Embedded).await;
    // A call that is retried takes the whole timeout, so the test would get no answer.
    let target = with_members_and_timeout(&group, keyraft_tests::test_application::ANSWER_LIMIT * 2);
    let mut application = start_with(&target, "test/c");
    let session = application.login();
    application.request_ok(&format!("aes {session} token before"));
    let id = group.members[2].id.to_string();
    group.json(0, &["member", "standby", &id]).await;
    wait_for_role(&group, ServingRole::Standby).await;
    assert_eq!(application.request_error(&format!("aes {session} token after")), FUNCTION_REJECTED);
    assert_eq!(application.request_error(&format!("find {session} before")), FUNCTION_REJECTED);
    group.json(0, &["member", "activate", &id]).await;
    wait_for_role(&group, ServingRole::Active).await;
    let key = application.request_ok(&format!("aes {session} token after"));
    assert_eq!(application.request_ok(&format!("find {session} after")), format!("[{key}]"));
}

/// The same over TLS: a member with an address has a slot too.
#[tokio::test(flavor = "multi_thread")]
async fn remote_member_has_its_own_slot() {
    let group = group(TokenKind::Embedded).await;
    let dir = group.path("web");
    group.json(0, &["client", "add", "web", "--out", &dir.display().to_string()]).await;
    // A member refuses the new client until it has applied the change, and its slot has no other member.
    group.wait_applied().await;
    let conf = dir.join("client.toml");
    let text = std::fs::read_to_string(&conf).expect("was written");
    std::fs::write(&conf, format!("{text}\nha_only = false\n")).expect("is written");
    let environment = vec![("KEYRAFT_CONFIG".to_string(), conf.display().to_string())];
    let target = Target { environment, ..with_members(&group) };
    let (mut b, mut c) = (start_with(&target, "test/b"), start_with(&target, "test/c"));
    let (b_session, c_session) = (b.login(), c.login());
    let key = b.request_ok(&format!("aes {b_session} token elsewhere"));
    b.request_ok(&format!("encrypt {b_session} {key}"));
    assert_eq!(b.request_ok(&format!("find {b_session} elsewhere")), format!("[{key}]"));
    assert_eq!(c.request_ok(&format!("find {c_session} elsewhere")), "[]");
}
