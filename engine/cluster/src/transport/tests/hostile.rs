//! Unauthenticated callers, wrong certificates, invalid data, and peers that are slow or silent.

use keyraft_core::clock::Clock;
use tokio::net::UnixStream;

use super::*;

async fn refusal_of(stream: &mut TlsStream<TcpStream>, hello: Hello) -> ApiError {
    send(stream, NO_REQUEST, &RequestFrame::Hello(hello)).await;
    let Some((_, ResponseFrame::Refused(failure))) = receive(stream).await else { panic!("not refused") };
    failure
}

#[tokio::test]
async fn wrong_hellos_are_refused_with_the_reason() {
    let (group, member) = start().await;
    type Change = fn(&mut Hello);
    let cases: [(Change, &str); 5] = [
        (|hello| hello.group = Some(GroupId([8; 8])), "certificate is not the one"),
        (|hello| hello.epoch = ClusterEpoch(2), "older epoch 2"),
        (|hello| hello.epoch = ClusterEpoch(4), "older epoch 3"),
        (|hello| hello.member = Some(MemberId(5)), "certificate is m2's"),
        (|hello| hello.release.newest_level.0 = 7, "is too old"),
    ];
    for (change, message) in cases {
        let mut hello = hello(CALLER);
        change(&mut hello);
        let links = Links::new(group.member(CALLER), hello, member.directory());
        let why = refused(call_raft(&links, b"").await.expect_err(message));
        assert!(why.contains(message), "{why}");
    }
    // The server checks the group itself, whatever the caller checks.
    let mut stream = member.connect_tls(tls::mutual(&group.member(CALLER)).expect("config")).await;
    let failure = refusal_of(&mut stream, Hello { group: Some(GroupId([8; 8])), ..hello(CALLER) }).await;
    assert!(failure.message.contains("another group"), "{failure}");
    assert!(receive(&mut stream).await.is_none(), "and the connection is closed");
    assert!(member.echo.callers.lock().is_empty());
    member.stop().await;
}

#[tokio::test]
async fn both_sides_need_the_listed_key() {
    let log = CapturedLog::start();
    let (group, member) = start().await;
    // A caller that has only a member's certificate, which is public, and signs the handshake with another key.
    let mut copied = (*own_certificate(&group.member(CALLER)).expect("is valid").presented()).clone();
    copied.cert = vec![group.member(CALLER).certificate.into()];
    let copied = Arc::new(rustls::sign::SingleCertAndKey::from(copied));
    let mut config = (*tls::anonymous().expect("config")).clone();
    config.client_auth_cert_resolver = copied.clone();
    let alert = member.connect_tls(Arc::new(config)).await.read_u8().await.expect_err("is refused");
    assert!(alert.to_string().contains("DecryptError"), "{alert}");
    log.wait_for(Event::CertificateRefused, "BadSignature").await;
    // The same as a server.
    let mut config = (*tls::server(&member.identity).expect("config")).clone();
    config.cert_resolver = copied;
    let (near, far) = tokio::io::duplex(limits::FRAME_UNPROVEN_MAX_BYTES);
    let connect = TlsConnector::from(tls::anonymous().expect("config")).connect(tls::server_name(), near);
    let (connected, _) = tokio::join!(connect, tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(far));
    assert!(connected.is_err_and(|error| error.to_string().contains("BadSignature")));
    // Another member of the group at the address that the member list has for this one.
    let other = pki::fingerprint(&group.member(SERVER).certificate).expect("fingerprint");
    let directory = Arc::new(FixedDirectory(member.address.clone(), other));
    let links = Links::new(group.member(CALLER), hello(CALLER), directory);
    let why = refused(call_raft(&links, b"").await.expect_err("another key"));
    assert!(why.contains("not the one that the group"), "{why}");
    log.wait_for(Event::ConnectFailed, "not the one that the group").await;
    assert!(member.echo.callers.lock().is_empty());
    member.stop().await;
}

#[tokio::test]
async fn joining_member_checks_the_pinned_key_and_may_only_join() {
    let (group, member) = start().await;
    let joiner = JoinClient::connect(&member.address, member.key()).await.expect("connects");
    assert_eq!((joiner.member().group, joiner.member().member), (GROUP, SERVER));
    let answer =
        joiner.call(JoinRequest::Prove { proof: vec![1], token: None }, TIMEOUT).await.expect("answered");
    assert!(
        matches!(answer, JoinAnswer::Challenge { challenge, is_locked: false } if challenge == [1, 2, 3])
    );
    assert_eq!(member.echo.callers.lock().as_slice(), [Caller::Unproven]);
    let pin = pki::fingerprint(&group.member(SERVER).certificate).expect("fingerprint");
    let failure = JoinClient::connect(&member.address, pin).await.err().expect("another key");
    assert_eq!(failure.kind, FailureKind::Forbidden);
    let stream = member.connect_tls(tls::anonymous().expect("config")).await;
    let (connection, _) =
        Connection::open(stream, &super::Hello::anonymous(), PeerMonitor::Pings, None).await.expect("opens");
    for request in [raft(b"x"), Request::Client(ClientRequest::Clients)] {
        let answer = connection.call(&request, Instant::now() + TIMEOUT).await;
        let Ok(Response::Failed(failure)) = answer else { panic!("not refused") };
        assert_eq!(failure.kind, FailureKind::Forbidden);
    }
    let mut stream = member.connect_tls(tls::anonymous().expect("config")).await;
    let failure = refusal_of(&mut stream, hello(CALLER)).await;
    assert!(failure.message.contains("must show its certificate"), "{failure}");
    let long = JoinRequest::Prove { proof: vec![0; limits::FRAME_UNPROVEN_MAX_BYTES], token: None };
    let failure = joiner.call(long, TIMEOUT).await.expect_err("too long for an unauthenticated caller");
    assert_eq!(failure.kind, FailureKind::Deadline, "the connection is lost");
    let failure = JoinClient::connect("127.0.0.1:1", member.key()).await.err().expect("nobody there");
    assert_eq!(failure.retry_advice(), RetryAdvice::RetryElsewhere);
    member.stop().await;
}

#[tokio::test]
async fn invalid_data_closes_only_the_connection_of_its_sender() {
    let log = CapturedLog::start();
    let (group, member) = start().await;
    let links = member.links(&group);
    let oversize = u32::try_from(limits::FRAME_MAX_BYTES).expect("small").to_be_bytes();
    let cases: [&[u8]; 5] = [
        &oversize,
        &[0; 4],
        &[0, 0, 0, 2, 99, 99],
        &[0, 0, 0, 5, 1, 1, 2, 99, 99],
        b"GET / HTTP/1.1\r\n\r\n",
    ];
    for garbage in cases {
        let mut stream = member.connect_as_member(&group).await;
        stream.write_all(garbage).await.expect("written");
        stream.flush().await.expect("flushed");
        assert!(receive(&mut stream).await.is_none(), "{garbage:?}");
        assert_eq!(call_raft(&links, b"well").await, Ok(b"well".to_vec()));
    }
    log.wait_for(Event::InvalidDataReceived, "exceeds the limit").await;
    let mut hello_twice = member.connect_as_member(&group).await;
    send(&mut hello_twice, NO_REQUEST, &RequestFrame::Hello(hello(CALLER))).await;
    assert!(receive(&mut hello_twice).await.is_none());
    // No TLS.
    let mut plain = TcpStream::connect(&member.address).await.expect("connects");
    plain.write_all(b"hello?hello?hello?").await.expect("written");
    let mut rest = Vec::new();
    timeout(TIMEOUT, plain.read_to_end(&mut rest)).await.expect("closed").ok();
    assert_eq!(call_raft(&links, b"well").await, Ok(b"well".to_vec()));
    member.stop().await;
}

#[tokio::test]
async fn partial_frames_and_slow_callers_time_out() {
    let (group, member) = start().await;
    let begun = Instant::now();
    let mut silent = TcpStream::connect(&member.address).await.expect("connects");
    let mut slow = member.connect_tls(tls::mutual(&group.member(CALLER)).expect("config")).await;
    let mut partial = member.connect_as_member(&group).await;
    partial.write_all(&[0, 0, 1, 0, 1, 2]).await.expect("written");
    partial.flush().await.expect("flushed");
    let send_slowly = async {
        slow.write_all(&4096_u32.to_be_bytes()).await.expect("the length of a frame is written");
        // Sending a byte now and then does not keep a connection without a hello open.
        while slow.write_all(&[0]).await.is_ok() && slow.flush().await.is_ok() {
            sleep(Duration::from_millis(100)).await;
            assert!(begun.elapsed() < limits::SILENCE_MAX * 2, "still open");
        }
        assert!(begun.elapsed() >= limits::CONNECT, "it was closed before the timeout");
    };
    let closed = async { silent.read(&mut [0; 8]).await.map_or(0, |read| read) };
    let (read, ()) = tokio::join!(timeout(limits::CONNECT * 2, closed), send_slowly);
    assert_eq!(read.expect("closed"), 0);
    assert!(receive(&mut partial).await.is_none(), "silence in mid frame ends it");
    assert!(begun.elapsed() < limits::SILENCE_MAX * 2);
    wait_until(|| member.echo.ended.lock().len() == 1).await;
    member.stop().await;
}

#[tokio::test]
async fn only_requests_over_the_limit_are_refused() {
    let (group, member) = start().await;
    let mut stream = member.connect_as_member(&group).await;
    for id in 1..=limits::IN_FLIGHT_MAX as u64 + 3 {
        send(&mut stream, id, &RequestFrame::Request(raft(b"wait"))).await;
    }
    for _ in 0..3 {
        let Some((id, ResponseFrame::Response(Response::Failed(failure)))) = receive(&mut stream).await
        else {
            panic!("not refused")
        };
        assert!(id > limits::IN_FLIGHT_MAX as u64);
        assert_eq!(failure.kind, FailureKind::Busy);
    }
    wait_until(|| member.echo.running.load(Ordering::SeqCst) == limits::IN_FLIGHT_MAX).await;
    member.echo.gate.notify_waiters();
    for _ in 0..limits::IN_FLIGHT_MAX {
        assert!(matches!(
            receive(&mut stream).await,
            Some((_, ResponseFrame::Response(Response::Member(_))))
        ));
    }
    member.stop().await;
}

#[tokio::test]
async fn panics_and_too_long_answers_return_an_error() {
    let (member, links) = linked().await;
    for body in [&b"panic"[..], b"long"] {
        let answer = links.call(SERVER, Channel::Bulk, raft(body), TIMEOUT).await;
        let Ok(Response::Failed(failure)) = answer else { panic!("not failed") };
        assert_eq!(failure.kind, FailureKind::Internal);
    }
    let long = vec![0; limits::FRAME_MAX_BYTES];
    assert!(refused(call_raft(&links, &long).await.expect_err("too long")).contains("exceeds the limit"));
    let most = vec![7; limits::FRAME_MAX_BYTES - 64];
    assert_eq!(call_raft(&links, &most).await, Ok(most));
    member.stop().await;
}

#[tokio::test]
async fn connection_to_a_silent_peer_is_closed() {
    let (listener, config, links) = bare_listener().await;
    // Sends a valid hello, then never reads again, like a process that hangs.
    let hung = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("accepts");
        let mut stream = tokio_rustls::TlsAcceptor::from(config).accept(stream).await.expect("handshake");
        let proofs = TokenProofs::new(&envelope_keys(7), stream.get_ref().1, Side::Listener).expect("proofs");
        let _: Option<(u64, RequestFrame<Request>)> =
            monitored_stream::read(&mut stream, 1000).await.expect("hello");
        for reply in [ResponseFrame::<Response>::Welcome(hello(SERVER)), ResponseFrame::Proof(proofs.ours)] {
            let frame = frame::encode(NO_REQUEST, &reply, limits::FRAME_MAX_BYTES).expect("encodes");
            stream.write_all(&frame).await.expect("written");
        }
        stream.flush().await.expect("flushed");
        std::future::pending::<()>().await;
        drop(stream);
    });
    let begun = Instant::now();
    let lost = links.call(SERVER, Channel::Bulk, raft(b"x"), Duration::from_secs(60)).await;
    assert_eq!(lost.map(|_| ()), Err(LinkError::Lost));
    assert!(begun.elapsed() >= limits::SILENCE_MAX && begun.elapsed() < limits::SILENCE_MAX * 2);
    hung.abort();
}

// A copy of a member's certificate and TLS key, without the token that decrypts its envelope key.

/// Sends a hello and a proof. Returns the answers up to the end of the connection or the answer to the first
/// request.
async fn open_with_proof(
    stream: &mut TlsStream<TcpStream>,
    channel: Channel,
    proof: Option<Vec<[u8; 32]>>,
) -> ResponseFrame<Response> {
    send(stream, NO_REQUEST, &RequestFrame::Hello(Hello { channel, ..hello(CALLER) })).await;
    match proof {
        Some(proof) => send(stream, NO_REQUEST, &RequestFrame::Proof(proof)).await,
        None => send(stream, 1, &RequestFrame::Request(raft(b"x"))).await,
    }
    receive(stream).await.expect("answered").1
}

fn not_proved(reply: &ResponseFrame<Response>) -> bool {
    matches!(reply, ResponseFrame::Refused(failure) if failure.message.contains("does not prove that it has the group's envelope key"))
}

#[tokio::test]
async fn a_copied_identity_is_refused_without_the_envelope_key() {
    let (group, member) = start().await;
    let mut copied = group.member(CALLER);
    copied.envelope_keys = Some(envelope_keys(8));
    let links = Links::new(copied.clone(), hello(CALLER), member.directory());
    let why = refused(call_raft(&links, b"").await.expect_err("another envelope key"));
    assert!(why.contains("does not prove that it has the group's envelope key"), "{why}");

    let config = tls::mutual(&copied).expect("config");
    let proofs = |stream: &TlsStream<TcpStream>, side| {
        TokenProofs::new(&envelope_keys(7), stream.get_ref().1, side).expect("proofs").ours
    };
    let honest = member.connect_as_member(&group).await;
    // A proof from another connection, the proof of the listener itself, and none.
    let replayed = proofs(&honest, Side::Caller);
    let mut stream = member.connect_tls(config.clone()).await;
    assert!(not_proved(&open_with_proof(&mut stream, Channel::Calls, Some(replayed)).await));
    let mut stream = member.connect_tls(config.clone()).await;
    let reflected = proofs(&stream, Side::Listener);
    assert!(not_proved(&open_with_proof(&mut stream, Channel::Calls, Some(reflected)).await));
    for channel in [Channel::Heartbeat, Channel::Bulk, Channel::Calls, Channel::Slot] {
        let mut stream = member.connect_tls(config.clone()).await;
        assert!(not_proved(&open_with_proof(&mut stream, channel, None).await), "{channel:?}");
    }
    assert!(member.echo.callers.lock().is_empty(), "no request was handled");
    drop(honest);
    member.stop().await;
}

#[tokio::test]
async fn a_member_with_a_new_token_may_only_ask_to_be_readmitted() {
    let (group, member) = start().await;
    let mut renewed = group.member(CALLER);
    renewed.envelope_keys = None;
    let links = Links::new(renewed, hello(CALLER), member.directory());
    let forward = MemberRequest::Forward(Box::new(ClientRequest::Status));
    for request in [raft(b"x"), Request::Member(forward), Request::Client(ClientRequest::Status)] {
        let answer = links.call(SERVER, Channel::Calls, request, TIMEOUT).await;
        let Ok(Response::Failed(failure)) = answer else { panic!("not refused: {answer:?}") };
        assert_eq!(failure.kind, FailureKind::Forbidden);
    }
    assert!(member.echo.callers.lock().is_empty());
    let request =
        MemberRequest::RejoinWithNewToken(Box::new(JoinRequest::Prove { proof: vec![1], token: None }));
    links.call(SERVER, Channel::Calls, Request::Member(request), TIMEOUT).await.expect("is answered");
    assert_eq!(member.echo.callers.lock().as_slice(), [Caller::Recovering(CALLER)]);
    // A removed member is refused too.
    member.echo.removed.lock().insert(CALLER);
    let renewed = Identity { envelope_keys: None, ..group.member(CALLER) };
    let links = Links::new(renewed, hello(CALLER), member.directory());
    let why = refused(call_raft(&links, b"").await.expect_err("removed"));
    assert!(why.contains("is not a member of this group as this member knows it"), "{why}");
    member.stop().await;
}

/// Other members send nothing to a process at a member's address that has only its identity file.
#[tokio::test]
async fn requests_are_not_sent_to_a_copied_identity() {
    let (listener, config, links) = bare_listener().await;
    let requests = Arc::new(AtomicUsize::new(0));
    let request_count = requests.clone();
    let impostor = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("accepts");
            let accepted = tokio_rustls::TlsAcceptor::from(config.clone()).accept(stream).await;
            let mut stream = accepted.expect("handshake");
            let read = async |stream: &mut TlsServer| {
                monitored_stream::read::<RequestFrame<Request>, _>(stream, limits::FRAME_MAX_BYTES)
                    .await
                    .ok()
                    .flatten()
            };
            let Some((_, RequestFrame::Hello(_))) = read(&mut stream).await else { panic!("no hello") };
            let Some((_, RequestFrame::Proof(theirs))) = read(&mut stream).await else { panic!("no proof") };
            // Sends the caller's own proof back.
            for reply in [ResponseFrame::<Response>::Welcome(hello(SERVER)), ResponseFrame::Proof(theirs)] {
                let frame = frame::encode(NO_REQUEST, &reply, limits::FRAME_MAX_BYTES).expect("encodes");
                stream.write_all(&frame).await.expect("written");
            }
            stream.flush().await.expect("flushed");
            if read(&mut stream).await.is_some() {
                request_count.fetch_add(1, Ordering::SeqCst);
            }
        }
    });
    let why = refused(call_raft(&links, b"secret").await.expect_err("an impostor"));
    assert!(why.contains("does not prove that it has the group's envelope key"), "{why}");
    assert_eq!(requests.load(Ordering::SeqCst), 0, "no request reached it");
    impostor.abort();
}

type TlsServer = tokio_rustls::server::TlsStream<TcpStream>;

// Many callers, and the connections that they cannot use up.

/// True if the peer has closed the connection.
async fn is_closed(stream: &mut TcpStream) -> bool {
    timeout(TIMEOUT, stream.read(&mut [0; 8])).await.is_ok_and(|read| read.unwrap_or(0) == 0)
}

#[tokio::test]
async fn unauthenticated_callers_do_not_block_members() {
    let log = CapturedLog::start();
    let (group, member) = start().await;
    let mut silent = Vec::new();
    for _ in 0..2 * limits::CONNECTIONS_UNIDENTIFIED_MAX {
        silent.push(TcpStream::connect(&member.address).await.expect("connects"));
    }
    // A member that has just started, without open connections.
    assert_eq!(call_raft(&member.links(&group), b"in").await, Ok(b"in".to_vec()));
    assert!(is_closed(&mut silent[0]).await, "the oldest was closed");
    log.wait_for(Event::UnauthenticatedConnectionLimit, "127.0.0.1").await;

    let mut joiners = Vec::new();
    for _ in 0..limits::CONNECTIONS_EACH_UNAUTHENTICATED_MAX + 1 {
        joiners.push(JoinClient::connect(&member.address, member.key()).await.expect("connects"));
    }
    let prove = || JoinRequest::Prove { proof: vec![1], token: None };
    joiners[0]
        .call(prove(), TIMEOUT)
        .await
        .expect_err("it was closed for the newest connection from its address");
    joiners.last().expect("some").call(prove(), TIMEOUT).await.expect("the newest is answered");
    assert_eq!(call_raft(&member.links(&group), b"in").await, Ok(b"in".to_vec()));
    member.stop().await;
}

#[tokio::test]
async fn unauthenticated_caller_needs_an_open_invitation() {
    let (_, member) = start().await;
    let prove = || JoinRequest::Prove { proof: vec![1], token: None };
    let invited = JoinClient::connect(&member.address, member.key()).await.expect("connects");
    member.echo.no_invitation.store(true, Ordering::Relaxed);
    let no_invitation = JoinClient::connect(&member.address, member.key()).await.expect("connects");
    no_invitation.call(prove(), TIMEOUT).await.expect("receives the reason why it may not join");
    sleep(limits::UNAUTHENTICATED_LIFE_UNINVITED + Duration::from_millis(500)).await;
    no_invitation.call(prove(), TIMEOUT).await.expect_err("its connection has expired");
    invited.call(prove(), TIMEOUT).await.expect("it continues to join");
    member.stop().await;
}

#[tokio::test]
async fn applications_do_not_use_up_operator_connections() {
    use rustix::process::{Resource::Nofile, Rlimit, getrlimit, setrlimit};
    // Both ends of all connections exceed the usual soft limit of 1,024 files.
    let maximum = getrlimit(Nofile).maximum;
    setrlimit(Nofile, Rlimit { current: maximum, maximum }).expect("is permitted");
    // The listener runs on this thread. With its clock stopped, no connection is idle, however long all of them take to open.
    Clock.advance(Duration::ZERO);
    let (path, _, stop) = serve_socket();

    let mut applications = Vec::new();
    for _ in 0..limits::CONNECTIONS_EACH_APPLICATION_MAX {
        let stream = UnixStream::connect(&path).await.expect("connects");
        let opened = Connection::open(stream, &Hello::application(), PeerMonitor::Kernel, None).await;
        applications.push(opened.expect("is accepted").0);
    }
    let stream = UnixStream::connect(&path).await.expect("connects");
    let surplus = Connection::open(stream, &Hello::application(), PeerMonitor::Kernel, None).await;
    assert!(matches!(surplus, Err(LinkError::Unreachable(why)) if why.contains("connections of user")));

    // Idle connections of operators' own programs are closed for new ones.
    let mut idle = Vec::new();
    for _ in 0..limits::CONNECTIONS_OPERATORS_MAX + 1 {
        idle.push(connect_operator(&path).await);
    }
    // Now the applications are idle too, and still must not give way to an operator.
    Clock.advance(Duration::from_hours(1));
    let operator = connect_operator(&path).await;
    assert!(matches!(ask_status(&operator).await, Ok(Response::Client(Answer::Done))));
    wait_until(|| !idle[0].is_open()).await;
    assert!(applications.iter().all(Connection::is_open), "no application lost its connection");
    stop.await;
}
