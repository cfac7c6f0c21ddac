//! Many callers, and the connections that they cannot use up.

use super::*;
use tokio::net::UnixStream;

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
    let operator = connect_operator(&path).await;
    assert!(matches!(ask_status(&operator).await, Ok(Response::Client(Answer::Done))));
    wait_until(|| !idle[0].is_open()).await;
    assert!(applications.iter().all(Connection::is_open), "no application lost its connection");
    stop.await;
}
