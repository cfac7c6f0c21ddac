//! The PINs of the group: wrong ones are counted for each client, the next primary knows the counters, and a
//! client with a ticket does not need the PIN.

use cryptoki_sys::{
    CKR_FUNCTION_REJECTED, CKR_PIN_INCORRECT, CKR_PIN_LOCKED, CKR_USER_NOT_LOGGED_IN,
    CKR_USER_PIN_NOT_INITIALIZED,
};
use futures::future::join_all;
use keyraft_core::domain::{ClientId, GroupOption, LogIndex, RequestId};
use keyraft_node::engine::SocketClient;
use keyraft_node::member_client::MemberClient;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, FailureKind, Principal, Role, SecretBytes, SlotAnswer, SlotCall,
    SlotRequest, Ticket,
};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::write_private;
use keyraft_tests::{Group, STEP_LIMIT, acquire_group_permit, eventually};
use std::time::Duration;
use zeroize::Zeroizing;

/// After this time, a request is in the socket of a stopped member.
const REQUEST_SENT: Duration = Duration::from_millis(50);

fn secret(text: &str) -> SecretBytes {
    SecretBytes(Zeroizing::new(text.as_bytes().to_vec()))
}

fn request(sequence: u64) -> RequestId {
    RequestId { client: ClientId { born: LogIndex(1), nonce: 77 }, sequence }
}

async fn slot_request(
    socket: &SocketClient,
    ticket: Option<&Ticket>,
    request: SlotRequest,
) -> Result<SlotAnswer, u64> {
    let caller = Principal("a wrong name".into());
    let call = SlotCall { who: caller, ticket: ticket.cloned(), tries: 1, ..SlotCall::new(request) };
    let answer = match send_call(socket, call.clone()).await {
        // A member does not retry an application's request after a lost connection. The client does, and so
        // does the module.
        Err(ApiError { kind: FailureKind::MemberLost, .. }) => {
            send_call(socket, SlotCall { members_lost: 1, ..call }).await
        }
        // The same applies if an election replaces the primary while it delays the answer to a wrong PIN.
        Err(ApiError { kind: FailureKind::Deadline, .. }) => send_call(socket, call).await,
        result => result,
    };
    match answer {
        Ok(answer) => Ok(answer),
        Err(ApiError { kind: FailureKind::Pkcs11 { code }, .. }) => Err(code),
        Err(failure) => panic!("{failure:?}"),
    }
}

pub(super) async fn send_call(socket: &SocketClient, call: SlotCall) -> Result<SlotAnswer, ApiError> {
    match socket.call(ClientRequest::Slot(Box::new(call)), STEP_LIMIT).await? {
        Answer::Slot(reply) => Ok(reply.answer),
        other => panic!("another answer: {other:?}"),
    }
}

/// The number of this client's wrong PINs.
async fn failed_attempts(socket: &SocketClient) -> u32 {
    match slot_request(socket, None, SlotRequest::Info).await {
        Ok(SlotAnswer::Info(info)) => info.user_pin.tries,
        other => panic!("another answer: {other:?}"),
    }
}

pub(super) async fn login(socket: &SocketClient, role: Role, pin: &str, attempt: u64) -> Result<Ticket, u64> {
    let request = SlotRequest::Login { role, pin: secret(pin), attempt: request(attempt) };
    match slot_request(socket, None, request).await? {
        SlotAnswer::Ticket(ticket) => Ok(ticket),
        other => panic!("no ticket: {other:?}"),
    }
}

async fn set_pin(group: &Group, role: &str, pin: &str) {
    let path = group.path("new-pin");
    write_private(&path, pin);
    let path = path.display().to_string();
    group.json(0, &["pin", "set", "--role", role, "--pin-file", &path]).await;
}

/// The index of a member that is not the primary, and that of the primary.
async fn follower_and_primary(group: &Group) -> (usize, usize) {
    let at = group.primary(0).await;
    (usize::from(at == 0), at)
}

#[tokio::test]
async fn login_attempts_and_logins_survive_the_loss_of_the_primary() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded, Embedded, Embedded]).await;
    let (follower, primary) = follower_and_primary(&group).await;
    let nobody = login(&group.members[follower].socket, Role::User, "1234", 1).await;
    assert_eq!(nobody, Err(CKR_USER_PIN_NOT_INITIALIZED));
    set_pin(&group, "user", "right-1").await;
    // An acknowledged change is committed. This member shows it once it has applied it.
    group.wait_applied().await;
    assert!(group.status(follower).await.user_pin);

    let ticket = login(&group.members[follower].socket, Role::User, "right-1", 2).await.expect("logs in");
    assert!(ticket.who.0.starts_with("uid:"), "{ticket:?}");
    // The same attempt counts once, whatever happened to the first answer.
    for _ in 0..3 {
        assert_eq!(
            login(&group.members[follower].socket, Role::User, "wrong", 3).await,
            Err(CKR_PIN_INCORRECT)
        );
    }
    // The module may move a slow login to another member and back. The repeated requests are not checked
    // again one after another, which would add one log entry for each.
    let socket = &group.members[primary].socket;
    group.wait_applied().await;
    let before = group.status(primary).await.applied;
    let repeats = (0..30).map(|_| login(socket, Role::User, "wrong", 3));
    assert_eq!(join_all(repeats).await, vec![Err(CKR_PIN_INCORRECT); 30]);
    let entries = group.status(primary).await.applied.0 - before.0;
    assert!(entries < 20, "30 repetitions have added {entries} log entries");
    assert_eq!(failed_attempts(socket).await, 1);
    let guess = async |attempt: u64| {
        let socket = &group.members[follower].socket;
        assert_eq!(login(socket, Role::User, "wrong", attempt).await, Err(CKR_PIN_INCORRECT), "{attempt}");
    };
    for attempt in 4..=7 {
        guess(attempt).await;
    }
    // An attempt whose caller has stopped waiting is neither checked nor counted. It waits for the sixth wrong
    // PIN, whose answer is delayed by seconds after it was counted.
    let expired = async {
        eventually(async || match failed_attempts(socket).await {
            6 => Ok(()),
            tries => Err(format!("{tries} attempts are counted")),
        })
        .await;
        let request = SlotRequest::Login { role: Role::User, pin: secret("wrong"), attempt: request(99) };
        send_call(socket, SlotCall { tries: 1, time_left_ms: 1, ..SlotCall::new(request) }).await
    };
    let ((), expired) = tokio::join!(guess(8), expired);
    assert!(matches!(expired, Err(ApiError { kind: FailureKind::Deadline, .. })), "{expired:?}");
    assert_eq!(failed_attempts(socket).await, 6);
    for attempt in 9..=12 {
        guess(attempt).await;
    }
    group.kill(primary);
    let socket = &group.members[follower].socket;
    assert_eq!(login(socket, Role::User, "right-1", 13).await, Err(CKR_PIN_LOCKED));
    let renewed = slot_request(socket, Some(&ticket), SlotRequest::Renew).await;
    assert!(matches!(renewed, Ok(SlotAnswer::Ticket(_))), "{renewed:?}");
}

#[tokio::test]
async fn login_is_not_renewed_after_its_pin_has_changed() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded, Embedded, Embedded]).await;
    // `set` uses the first member.
    let follower = if group.primary(0).await == 1 { 2 } else { 1 };
    set_pin(&group, "user", "first").await;
    let ticket = login(&group.members[0].socket, Role::User, "first", 1).await.expect("logs in");
    // The request is in the follower's socket before the follower can have applied the change.
    group.pause(follower);
    set_pin(&group, "user", "second").await;
    let (renewed, ()) = tokio::join!(
        slot_request(&group.members[follower].socket, Some(&ticket), SlotRequest::Renew),
        async {
            tokio::time::sleep(REQUEST_SENT).await;
            group.resume(follower);
        }
    );
    assert!(matches!(renewed, Err(CKR_USER_NOT_LOGGED_IN)), "{renewed:?}");
}

#[tokio::test]
async fn member_without_quorum_allows_few_login_attempts() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded, Embedded, Embedded]).await;
    set_pin(&group, "user", "right-1").await;
    // A member that has left the in-sync set after a stall would not answer alone.
    group.wait_in_sync().await;
    group.kill(1);
    group.kill(2);
    let socket = &group.members[0].socket;
    assert!(login(socket, Role::User, "right-1", 1).await.is_ok());
    for attempt in 2..=4 {
        assert_eq!(login(socket, Role::User, "wrong", attempt).await, Err(CKR_PIN_INCORRECT));
    }
    assert_eq!(login(socket, Role::User, "right-1", 5).await, Err(CKR_PIN_LOCKED));
}

#[tokio::test]
async fn pins_are_changed_and_the_token_is_reinitialized() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded]).await;
    let socket = &group.members[0].socket;
    set_pin(&group, "so", "officer").await;
    let officer = login(socket, Role::SecurityOfficer, "officer", 1).await.expect("logs in");
    let change = |sequence| Change { request: request(sequence), watermark: 0 };
    let init = |sequence, pin: &str| SlotRequest::InitPin { change: change(sequence), pin: secret(pin) };
    assert!(matches!(slot_request(socket, None, init(2, "first")).await, Err(CKR_USER_NOT_LOGGED_IN)));
    assert!(slot_request(socket, Some(&officer), init(2, "first")).await.is_ok());

    let user = login(socket, Role::User, "first", 3).await.expect("logs in");
    let change_pin =
        || SlotRequest::SetPin { change: change(4), old: secret("first"), new: secret("second") };
    // Repeating the request after a lost answer is the same change, and the login continues.
    for _ in 0..2 {
        let answer = slot_request(socket, Some(&user), change_pin()).await;
        let Ok(SlotAnswer::Ticket(new_ticket)) = answer else { panic!("no ticket: {answer:?}") };
        assert!(slot_request(socket, Some(&new_ticket), SlotRequest::Renew).await.is_ok());
    }
    assert!(matches!(
        slot_request(socket, Some(&user), SlotRequest::Renew).await,
        Err(CKR_USER_NOT_LOGGED_IN)
    ));
    assert_eq!(login(socket, Role::User, "first", 5).await, Err(CKR_PIN_INCORRECT));

    group.json(0, &["key", "create", "ec:p256", "--label", "pair"]).await;
    let empty = |sequence| SlotRequest::InitToken { change: change(sequence), pin: secret("officer") };
    assert!(matches!(slot_request(socket, None, empty(6)).await, Err(CKR_FUNCTION_REJECTED)));
    assert_eq!(group.status(0).await.objects, 2);
    let allow = ClientRequest::SetOption(GroupOption::AllowInitToken(true));
    assert!(matches!(socket.call(allow, STEP_LIMIT).await, Ok(Answer::Done)));
    assert!(slot_request(socket, None, empty(7)).await.is_ok());
    let after = group.status(0).await;
    assert_eq!((after.objects, after.user_pin, after.so_pin), (0, false, true));
}
