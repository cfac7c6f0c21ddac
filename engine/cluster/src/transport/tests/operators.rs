//! Operators whose access ends while a request is in progress.

use super::*;
use keyraft_core::domain::{ClientId, ManagementChange, RequestId};
use keyraft_protocol::{Change, ManagementRequest};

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
