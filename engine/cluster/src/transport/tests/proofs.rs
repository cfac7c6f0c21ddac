//! A copy of a member's certificate and TLS key, without the token that decrypts its envelope key.

use super::*;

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
