//! Applications with a certificate, over the blocking connection of the PKCS#11 module.

use keyraft_client as client;
use keyraft_core::domain::{ClientId, ManagementChange, Mechanism, ObjectId, Principal, RequestId, UseKind};
use keyraft_protocol::{Change, KeyRef, ManagementRequest, SecretBytes, SlotCall};

use super::*;

fn name(text: &str) -> ApplicationName {
    text.parse().expect("a name")
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    let body = data_encoding::BASE64.encode(der);
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n").into_bytes()
}

/// An application's identity, signed by the group.
fn application(group: &Group, text: &str) -> Identity {
    let key = pki::new_tls_key().expect("key");
    let request = pki::signing_request(&key).expect("request");
    let certificate =
        pki::sign_application(&group.authority, &group.key, &request, &name(text), group.id).expect("signed");
    Identity { certificate, renewed: Renewed::default(), key, envelope_keys: None }
}

fn credentials(group: &Group, identity: &Identity) -> client::Credentials {
    let certificate = pem("CERTIFICATE", &identity.certificate);
    let authority = pem("CERTIFICATE", &group.authority);
    client::Credentials::from_pem(&certificate, &pem("PRIVATE KEY", &identity.key), &authority)
        .expect("belong together")
}

fn slot() -> ClientRequest {
    let who = Principal("a lie".into());
    let call = SlotCall { who, ..SlotCall::new(SlotRequest::Info) };
    ClientRequest::Slot(Box::new(call))
}

/// Runs blocking code while the member runs on this runtime.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("no panic")
}

async fn open(
    group: &Group,
    member: &Member,
    identity: &Identity,
) -> Result<client::Connection, client::CallError> {
    let (address, credentials) = (member.address.clone(), credentials(group, identity));
    run_blocking(move || client::Connection::open_remote(&address, &credentials, TIMEOUT)).await
}

async fn start_with_web() -> (Group, Member) {
    let (group, member) = start().await;
    member.echo.listed.lock().insert(name("web"));
    (group, member)
}

fn forbidden(error: client::CallError) -> String {
    match error {
        client::CallError::Failed(failure) if failure.kind == FailureKind::Forbidden => failure.message,
        other => panic!("not forbidden: {other:?}"),
    }
}

#[tokio::test]
async fn application_may_request_only_slot_and_status() {
    let (group, member) = start_with_web().await;
    let mut connection = open(&group, &member, &application(&group, "web")).await.expect("is accepted");
    run_blocking(move || {
        for request in [slot(), ClientRequest::Status] {
            assert!(matches!(connection.call(&request, TIMEOUT), Ok(Answer::Done)));
        }
        let own = name("web");
        for request in [ClientRequest::Check, ClientRequest::Clients, ClientRequest::RemoveClient(own)] {
            let why = forbidden(connection.call(&request, TIMEOUT).expect_err("is refused"));
            assert!(why.contains("may not send this request"), "{why}");
        }
        assert!(matches!(connection.call(&slot(), TIMEOUT), Ok(Answer::Done)), "the connection remains open");
    })
    .await;
    let callers = member.echo.callers.lock().clone();
    assert_eq!(callers, vec![Caller::Application(name("web")); 3]);
    member.stop().await;
}

#[tokio::test]
async fn application_may_not_send_member_or_join_requests() {
    let group = Group::new(GROUP);
    check_is_no_member(&group, application(&group, "web")).await;
}

#[tokio::test]
async fn operator_may_not_send_member_or_join_requests() {
    let group = Group::new(GROUP);
    let identity = application(&group, "web");
    let request = pki::signing_request(&identity.key).expect("request");
    let certificate =
        pki::sign_operator(&group.authority, &group.key, &request, &name("web"), group.id).expect("signed");
    check_is_no_member(&group, Identity { certificate, ..identity }).await;
}

async fn check_is_no_member(group: &Group, identity: Identity) {
    let member = serve(group).await;
    member.echo.listed.lock().insert(name("web"));
    let mut stream = member.connect_tls(tls::mutual(&identity).expect("config")).await;
    send(&mut stream, NO_REQUEST, &RequestFrame::Hello(Hello::application())).await;
    assert!(matches!(receive(&mut stream).await, Some((_, ResponseFrame::Welcome(_)))));
    let join = Request::Join(JoinRequest::Prove { proof: vec![1], token: None });
    for (id, request) in [(1, raft(b"x")), (2, Request::Member(MemberRequest::ReadIndex)), (3, join)] {
        send(&mut stream, id, &RequestFrame::Request(request)).await;
        let Some((answered_id, ResponseFrame::Response(Response::Failed(failure)))) =
            receive(&mut stream).await
        else {
            panic!("{id} is answered");
        };
        assert_eq!((answered_id, failure.kind), (id, FailureKind::Forbidden));
    }
    // It cannot claim to be a member either.
    let mut stream = member.connect_tls(tls::mutual(&identity).expect("config")).await;
    send(&mut stream, NO_REQUEST, &RequestFrame::Hello(hello(CALLER))).await;
    assert!(matches!(receive(&mut stream).await, Some((_, ResponseFrame::Refused(_)))));
    assert!(member.echo.callers.lock().is_empty());
    member.stop().await;
}

/// Sends a call that waits for the gate, receives keepalives, opens the gate, and receives the
/// answer.
fn check_keepalives(mut connection: client::Connection, gate: &Notify) {
    let ClientRequest::Slot(mut call) = slot() else { panic!("is one") };
    call.seen = SLOW_CALL;
    // The gate opens only after the keepalives, so a short limit of silence would only measure the machine.
    let (deadline, quiet) = (keyraft_core::clock::Clock.now() + 2 * TIMEOUT, TIMEOUT);
    let mut sent = connection.send(&ClientRequest::Slot(call), deadline, quiet).expect("is sent");
    for _ in 0..4 {
        let received = connection.receive(&mut sent, deadline, quiet).expect("the member is alive");
        assert!(matches!(received, client::Received::Working), "{received:?}");
    }
    gate.notify_one();
    loop {
        match connection.receive(&mut sent, deadline, quiet).expect("is answered") {
            client::Received::Working => {}
            client::Received::Answer(answer) => break assert!(matches!(answer, Answer::Done)),
        }
    }
    assert!(matches!(connection.call(&slot(), TIMEOUT), Ok(Answer::Done)), "the connection remains open");
}

#[tokio::test]
async fn long_call_is_distinguished_from_a_dead_member_over_tcp() {
    let (group, member) = start_with_web().await;
    let connection = open(&group, &member, &application(&group, "web")).await.expect("is accepted");
    let echo = member.echo.clone();
    run_blocking(move || check_keepalives(connection, &echo.gate)).await;
    member.stop().await;
}

#[tokio::test]
async fn long_call_is_distinguished_from_a_dead_member_over_unix() {
    let (path, echo, stop) = serve_socket();
    run_blocking(move || {
        let connection = client::Connection::open(&path, TIMEOUT).expect("opens");
        check_keepalives(connection, &echo.gate);
    })
    .await;
    stop.await;
}

#[tokio::test]
async fn uses_of_any_length_are_answered_inline_until_a_removal() {
    let (group, member) = start_with_web().await;
    let mut connection = open(&group, &member, &application(&group, "web")).await.expect("is accepted");
    let echo = member.echo.clone();
    run_blocking(move || {
        let mut call = |data| {
            let (key, mechanism) = (KeyRef::Object(ObjectId(1)), Mechanism::plain(0));
            let call = SlotCall::new(SlotRequest::Use { key, kind: UseKind::Sign, mechanism, data });
            connection.call(&ClientRequest::Slot(Box::new(call)), TIMEOUT)
        };
        for length in [0, 4096, 1 << 14, 1 << 15, 1 << 16, 1 << 20, 1] {
            let data = SecretBytes(Vec::from_iter((0..=250).cycle().take(length)).into());
            let Ok(Answer::Slot(reply)) = call(data.clone()) else { panic!("{length} bytes are answered") };
            assert!(matches!(reply.answer, SlotAnswer::Output(output) if output == data));
        }
        echo.listed.lock().clear();
        call(SecretBytes(vec![1].into())).expect_err("is removed");
    })
    .await;
    assert!(member.echo.callers.lock().is_empty());
    member.stop().await;
}

#[tokio::test]
async fn stopping_member_answers_the_call_that_came_with_the_hello() {
    let (group, member) = start_with_web().await;
    let mut stream = member.connect_tls(tls::mutual(&application(&group, "web")).expect("config")).await;
    let call =
        ClientRequest::Slot(Box::new(SlotCall { seen: SLOW_CALL, ..SlotCall::new(SlotRequest::Info) }));
    send(&mut stream, NO_REQUEST, &RequestFrame::Hello(Hello::application())).await;
    send(&mut stream, 1, &RequestFrame::Request(Request::Client(call))).await;
    wait_until(|| !member.echo.callers.lock().is_empty()).await;
    member.stop.cancel();
    sleep(limits::WORKING_CHECK_INTERVAL).await;
    member.echo.gate.notify_one();
    while !matches!(receive(&mut stream).await.expect("is answered"), (1, ResponseFrame::Response(_))) {}
    member.stop().await;
}

#[tokio::test]
async fn unlisted_and_foreign_applications_are_refused() {
    let (group, member) = start_with_web().await;
    let why = forbidden(open(&group, &member, &application(&group, "db")).await.expect_err("is not listed"));
    assert!(why.contains("'db'") && why.contains("is not one that this member knows"), "{why}");
    let foreign = Group::new(GROUP);
    assert!(open(&foreign, &member, &application(&group, "web")).await.is_err(), "it trusts another CA");
    // A certificate of this CA for another group.
    let other = Group { id: GroupId([9; 8]), authority: group.authority.clone(), key: group.key.clone() };
    let why = forbidden(open(&group, &member, &application(&other, "web")).await.expect_err("is another's"));
    assert!(why.contains("another group"), "{why}");
    // An application that answers instead of a member is refused.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let impostor = serve_at(listener, application(&group, "web"));
    let error = open(&group, &impostor, &application(&group, "web")).await.expect_err("is no member");
    assert!(matches!(error, client::CallError::Unreachable(_)), "{error}");
    impostor.stop().await;
    assert!(member.echo.callers.lock().is_empty());
    member.stop().await;
}

#[tokio::test]
async fn removed_application_is_disconnected() {
    let (group, member) = start_with_web().await;
    let identity = application(&group, "web");
    let mut connection = open(&group, &member, &identity).await.expect("is accepted");
    // The connection stays open while it is idle.
    sleep(limits::SILENCE_MAX + Duration::from_secs(1)).await;
    let mut connection = run_blocking(move || {
        assert!(matches!(connection.call(&slot(), TIMEOUT), Ok(Answer::Done)));
        connection
    })
    .await;
    member.echo.listed.lock().clear();
    wait_until(|| member.echo.ended.lock().len() == 1).await;
    let error = run_blocking(move || connection.call(&slot(), TIMEOUT).expect_err("is closed")).await;
    assert!(matches!(error, client::CallError::Failed(_) | client::CallError::Lost(_)), "{error}");
    forbidden(open(&group, &member, &identity).await.expect_err("is removed"));
    member.stop().await;
}

#[tokio::test]
async fn call_to_a_silent_member_ends_at_the_deadline() {
    let group = Group::new(GROUP);
    // A server that accepts connections and sends nothing.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = silent.local_addr().expect("address").to_string();
    let credentials = credentials(&group, &application(&group, "web"));
    let begun = Instant::now();
    let opened = run_blocking(move || client::Connection::open_remote(&address, &credentials, TIMEOUT)).await;
    let error = opened.expect_err("no answer");
    assert!(error.is_timeout(), "{error}");
    assert!(begun.elapsed() < 2 * limits::CONNECT, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn probe_goes_on_after_a_silent_address() {
    let (group, member) = start_with_web().await;
    // A listener with a full queue ignores new connections.
    let socket = tokio::net::TcpSocket::new_v4().expect("opens");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("binds");
    let listener = socket.listen(0).expect("listens");
    let silent = listener.local_addr().expect("has an address");
    let _queued = TcpStream::connect(silent).await.expect("connects");
    let addresses = vec![silent, member.address.parse().expect("is an address")];
    let credentials = credentials(&group, &application(&group, "web"));
    run_blocking(move || {
        let mut probe = client::PendingConnect::to_addresses(addresses, &credentials).expect("begins");
        let begun = Instant::now();
        while probe.poll(limits::CONNECT).expect("does not fail").is_none() {
            assert!(begun.elapsed() < 2 * TIMEOUT, "the second address is not tried");
            std::thread::sleep(Duration::from_millis(10));
        }
    })
    .await;
    member.stop().await;
}

// Operators whose access ends while a request is in progress.

/// A member, and a connection on which the operator `ann` has asked to remove an operator.
async fn removing(operator: &str) -> (Member, TlsStream<TcpStream>) {
    let (group, member) = start().await;
    let (ann, key) = ("ann".parse().expect("a name"), pki::new_tls_key().expect("key"));
    let request = pki::signing_request(&key).expect("request");
    let certificate =
        pki::sign_operator(&group.authority, &group.key, &request, &ann, group.id).expect("signed");
    let identity = Identity { certificate, renewed: Renewed::default(), key, envelope_keys: None };
    member.echo.listed.lock().insert(ann);
    let mut stream = member.connect_tls(tls::mutual(&identity).expect("config")).await;
    send(&mut stream, NO_REQUEST, &RequestFrame::Hello(Hello::application())).await;
    assert!(matches!(receive(&mut stream).await, Some((_, ResponseFrame::Welcome(_)))));
    send(&mut stream, 1, &removal_of(operator)).await;
    wait_until(|| member.echo.running.load(Ordering::SeqCst) == 1).await;
    (member, stream)
}

fn removal_of(operator: &str) -> RequestFrame<Request> {
    let id = Change {
        request: RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 },
        watermark: 0,
    };
    let change = ManagementChange::RemoveOperator(operator.parse().expect("a name"));
    RequestFrame::Request(Request::Client(ClientRequest::Management(
        ManagementRequest::Change { id, change }.into(),
    )))
}

async fn receive_answer(stream: &mut TlsStream<TcpStream>) -> Option<(u64, ResponseFrame<Response>)> {
    loop {
        match receive(stream).await {
            Some((_, ResponseFrame::Working)) => {}
            other => return other,
        }
    }
}

#[tokio::test]
async fn own_removal_is_answered_before_the_connection_ends_and_runs_alone() {
    let (member, mut stream) = removing("ann").await;
    send(&mut stream, 2, &removal_of("bob")).await;
    member.echo.listed.lock().clear();
    sleep(limits::PING_EVERY * 3).await;
    assert_eq!(member.echo.running.load(Ordering::SeqCst), 1);
    member.echo.gate.notify_one();
    let answer = receive_answer(&mut stream).await;
    assert!(matches!(answer, Some((1, ResponseFrame::Response(Response::Client(Answer::Done))))));
    while receive_answer(&mut stream).await.is_some() {}
    member.stop().await;
}

#[tokio::test]
async fn other_change_in_progress_is_neither_refused_nor_awaited() {
    let (member, mut stream) = removing("bob").await;
    // It cannot keep the connection open for the first request.
    send(&mut stream, 2, &removal_of("ann")).await;
    member.echo.listed.lock().clear();
    assert!(receive_answer(&mut stream).await.is_none());
    assert_eq!(member.echo.running.load(Ordering::SeqCst), 1);
    member.stop().await;
}
