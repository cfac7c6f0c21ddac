//! Complete connections in one process: two members, joining members, local clients, and peers that violate
//! the protocol.

mod applications; // applications with a certificate
mod hostile; // wrong certificates and invalid data
mod names;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::FutureExt;
use keyraft_core::domain::{ApplicationName, ClusterEpoch, Generation, GroupId, LogIndex, Release};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_protocol::frames::frame::{self, NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::{
    Answer, Channel, ClientRequest, Hello, JoinAnswer, JoinRequest, MemberAnswer, MemberRequest, RaftCall,
    SlotAnswer, SlotReply, SlotRequest,
};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::connection::{Connection, PeerMonitor};
use super::token_proof::{Side, TokenProofs};
use super::*;

const GROUP: GroupId = GroupId([7; 8]);
const SERVER: MemberId = MemberId(1);
const CALLER: MemberId = MemberId(2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// A call with this value of `seen` waits for the gate.
const SLOW_CALL: LogIndex = LogIndex(99);

/// A group's CA, and members with certificates.
struct Group {
    id: GroupId,
    authority: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
}

impl Group {
    fn new(id: GroupId) -> Self {
        let (authority, key) = pki::new_authority(id).expect("authority");
        Self { id, authority, key }
    }

    fn member(&self, member: MemberId) -> Identity {
        let key = pki::new_tls_key().expect("key");
        let request = pki::signing_request(&key).expect("request");
        let certificate = pki::sign(&self.authority, &self.key, &request, member, self.id).expect("signed");
        let envelope_keys = Some(envelope_keys(7));
        let identity = Identity { certificate, renewed: Renewed::default(), key, envelope_keys };
        identity.check().expect("belongs together");
        identity
    }
}

/// The envelope keys of a member, derived from this byte.
fn envelope_keys(byte: u8) -> Arc<EnvelopeKeys> {
    let keys = EnvelopeKeys::default();
    keys.insert(Generation(1), EnvelopeKey::from_bytes([byte; 32]));
    Arc::new(keys)
}

fn hello(member: MemberId) -> Hello {
    Hello {
        release: Release::current(),
        group: Some(GROUP),
        epoch: ClusterEpoch(3),
        member: Some(member),
        channel: Channel::Calls,
    }
}

/// Answers a Raft call with its body. Some bodies have a special effect.
#[derive(Default)]
struct Echo {
    removed: Mutex<BTreeSet<MemberId>>,
    listed: Mutex<BTreeSet<ApplicationName>>,
    callers: Mutex<Vec<Caller>>,
    ended: Mutex<Vec<ConnectionId>>,
    running: AtomicUsize,
    gate: Notify,
    no_invitation: AtomicBool,
}

impl Handler for Arc<Echo> {
    fn handle(&self, _: ConnectionId, caller: Caller, request: Request) -> BoxFuture<'static, Response> {
        let echo = self.clone();
        async move {
            echo.callers.lock().push(caller);
            match request {
                Request::Member(MemberRequest::Raft { body, .. }) => match body.as_slice() {
                    b"wait" => {
                        echo.running.fetch_add(1, Ordering::SeqCst);
                        echo.gate.notified().await;
                        Response::Member(MemberAnswer::Raft(body))
                    }
                    b"panic" => panic!("requested by the test"),
                    b"long" => Response::Member(MemberAnswer::Raft(vec![0; limits::FRAME_MAX_BYTES])),
                    _ => Response::Member(MemberAnswer::Raft(body)),
                },
                Request::Member(_) | Request::Process(_) => {
                    Response::Member(MemberAnswer::ReadIndex(LogIndex(5)))
                }
                Request::Client(ClientRequest::Slot(call)) if call.seen == SLOW_CALL => {
                    echo.gate.notified().await;
                    Response::Client(Answer::Done)
                }
                Request::Client(ClientRequest::Management(_)) => {
                    echo.running.fetch_add(1, Ordering::SeqCst);
                    echo.gate.notified().await;
                    Response::Client(Answer::Done)
                }
                Request::Client(_) => Response::Client(Answer::Done),
                Request::Join(_) => {
                    Response::Join(JoinAnswer::Challenge { challenge: vec![1, 2, 3], is_locked: false })
                }
            }
        }
        .boxed()
    }

    /// Answers a use with its data.
    fn try_handle_inline(
        &self,
        _: ConnectionId,
        _: &Caller,
        request: Request,
    ) -> Result<Response, Box<Request>> {
        if let Request::Client(ClientRequest::Slot(call)) = &request
            && let SlotRequest::Use { data, .. } = &call.request
        {
            let reply = SlotReply::new(LogIndex(0), SlotAnswer::Output(data.clone()));
            return Ok(Response::Client(Answer::Slot(Box::new(reply))));
        }
        Err(Box::new(request))
    }

    fn closed(&self, connection: ConnectionId) {
        self.ended.lock().push(connection);
    }

    fn admits(&self, bearer: &pki::CertSubject) -> bool {
        match bearer {
            pki::CertSubject::Member(identity) => !self.removed.lock().contains(&identity.member),
            pki::CertSubject::Operator(identity) => self.listed.lock().contains(&identity.name),
            pki::CertSubject::Application(identity) => self.listed.lock().contains(&identity.name),
        }
    }

    fn expects_joiners(&self) -> bool {
        !self.no_invitation.load(Ordering::Relaxed)
    }
}

/// A serving member, and what is needed to connect to it.
struct Member {
    address: String,
    identity: Identity,
    echo: Arc<Echo>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

async fn serve(group: &Group) -> Member {
    let identity = group.member(SERVER);
    serve_at(TcpListener::bind("127.0.0.1:0").await.expect("binds"), identity)
}

async fn start() -> (Group, Member) {
    let group = Group::new(GROUP);
    let member = serve(&group).await;
    (group, member)
}

/// A member, and the links of another one to it.
async fn linked() -> (Member, Links) {
    let (group, member) = start().await;
    let links = member.links(&group);
    (member, links)
}

async fn connected() -> (Member, Links, Arc<Connection>) {
    let (member, links) = linked().await;
    call_raft(&links, b"warm").await.expect("connected");
    let connection = links.open_connection(SERVER, Channel::Bulk).expect("open");
    (member, links, connection)
}

/// Serves a Unix socket until the returned future is awaited.
fn serve_socket() -> (std::path::PathBuf, Arc<Echo>, impl Future<Output = tempfile::TempDir>) {
    let dir = tempfile::tempdir().expect("folder");
    let (path, echo, stop) =
        (dir.path().join("run/keyraft.sock"), Arc::new(Echo::default()), CancellationToken::new());
    let listener = bind_unix(&path, false).expect("binds");
    let task = tokio::spawn(serve_unix(listener, Arc::new(echo.clone()), Vec::new(), stop.clone()));
    (path, echo, async move {
        stop.cancel();
        timeout(TIMEOUT, task).await.expect("stops in time").expect("no panic");
        dir
    })
}

/// A listener with the server's certificate that the test answers itself, and links to it.
async fn bare_listener() -> (TcpListener, Arc<rustls::ServerConfig>, Links) {
    let group = Group::new(GROUP);
    let identity = group.member(SERVER);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = listener.local_addr().expect("address").to_string();
    let key = pki::fingerprint(&identity.certificate).expect("fingerprint");
    let links = Links::new(group.member(CALLER), hello(CALLER), Arc::new(FixedDirectory(address, key)));
    (listener, tls::server(&identity).expect("config"), links)
}

fn serve_at(listener: TcpListener, identity: Identity) -> Member {
    let address = listener.local_addr().expect("address").to_string();
    let echo = Arc::new(Echo::default());
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let handler = Arc::new(echo.clone());
    let task = tokio::spawn(serve_tcp(listener.into(), identity.clone(), hello(SERVER), handler, stopped));
    Member { address, identity, echo, stop, task }
}

impl Member {
    async fn stop(self) {
        self.stop.cancel();
        timeout(TIMEOUT, self.task).await.expect("stops in time").expect("no panic");
    }

    fn key(&self) -> Fingerprint {
        pki::fingerprint(&self.identity.certificate).expect("fingerprint")
    }

    fn directory(&self) -> Arc<dyn Directory> {
        Arc::new(FixedDirectory(self.address.clone(), self.key()))
    }

    fn links(&self, group: &Group) -> Links {
        Links::new(group.member(CALLER), hello(CALLER), self.directory())
    }

    /// A TLS connection without frames.
    async fn connect_tls(&self, config: Arc<ClientConfig>) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(&self.address).await.expect("connects");
        TlsConnector::from(config).connect(tls::server_name(), stream).await.expect("handshake")
    }

    /// A connection of a member that has sent its hello.
    async fn connect_as_member(&self, group: &Group) -> TlsStream<TcpStream> {
        let mut stream = self.connect_tls(tls::mutual(&group.member(CALLER)).expect("config")).await;
        let proofs = TokenProofs::new(&envelope_keys(7), stream.get_ref().1, Side::Caller).expect("proofs");
        send(&mut stream, NO_REQUEST, &RequestFrame::Hello(hello(CALLER))).await;
        send(&mut stream, NO_REQUEST, &RequestFrame::Proof(proofs.ours.clone())).await;
        assert!(matches!(receive(&mut stream).await, Some((_, ResponseFrame::Welcome(_)))));
        let proof = receive(&mut stream).await;
        assert!(matches!(proof, Some((_, ResponseFrame::Proof(theirs))) if proofs.accept(&theirs)));
        stream
    }
}

struct FixedDirectory(String, Fingerprint);

impl Directory for FixedDirectory {
    fn address(&self, member: MemberId) -> Option<(String, Fingerprint)> {
        (member == SERVER).then(|| (self.0.clone(), self.1))
    }
}

async fn send(stream: &mut TlsStream<TcpStream>, id: u64, request: &RequestFrame<Request>) {
    let frame = frame::encode(id, request, limits::FRAME_MAX_BYTES).expect("encodes");
    stream.write_all(&frame).await.expect("written");
    stream.flush().await.expect("flushed");
}

/// The next frame. None if the connection was closed or lost.
async fn receive(stream: &mut TlsStream<TcpStream>) -> Option<(u64, ResponseFrame<Response>)> {
    let next = timeout(Duration::from_secs(8), monitored_stream::read(stream, limits::FRAME_MAX_BYTES));
    next.await.expect("the peer decides in time").ok().flatten()
}

fn raft(body: &[u8]) -> Request {
    Request::Member(MemberRequest::Raft { call: RaftCall::Append, body: body.to_vec() })
}

async fn call_raft(links: &Links, body: &[u8]) -> Result<Vec<u8>, LinkError> {
    match links.call(SERVER, Channel::Bulk, raft(body), TIMEOUT).await? {
        Response::Member(MemberAnswer::Raft(body)) => Ok(body),
        other => panic!("another answer: {other:?}"),
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(10), "the condition was not met in time");
        sleep(Duration::from_millis(5)).await;
    }
}

fn refused(error: LinkError) -> String {
    match error {
        LinkError::Refused(why) => why,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn members_use_one_connection_per_channel() {
    let (member, links) = linked().await;
    assert_eq!(call_raft(&links, b"body").await, Ok(b"body".to_vec()));
    let answer = links.call(SERVER, Channel::Heartbeat, raft(b"beat"), TIMEOUT).await;
    assert!(matches!(answer, Ok(Response::Member(MemberAnswer::Raft(_)))));
    assert_eq!(member.echo.callers.lock().as_slice(), vec![Caller::Member(CALLER); 2]);
    assert!(links.open_connection(SERVER, Channel::Bulk).is_some());
    assert!(links.open_connection(SERVER, Channel::Heartbeat).is_some());
    assert!(links.open_connection(SERVER, Channel::Calls).is_none());
    let error = links.call(MemberId(9), Channel::Bulk, raft(b""), TIMEOUT).await.expect_err("unknown");
    assert!(matches!(error, LinkError::Unreachable(why) if why.contains("not a member of the group")));
    let echo = member.echo.clone();
    links.close();
    wait_until(|| echo.ended.lock().len() == 2).await;
    assert!(matches!(call_raft(&links, b"late").await, Err(LinkError::Unreachable(_))));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_concurrent_calls_get_their_own_answers() {
    let (group, member) = start().await;
    let links = Arc::new(member.links(&group));
    let calls = (0..10_000u32).map(|number| {
        let links = links.clone();
        tokio::spawn(async move {
            let body = [&number.to_be_bytes()[..], &vec![7; number as usize % 300]].concat();
            let answer = links.call(SERVER, Channel::Bulk, raft(&body), Duration::from_secs(60)).await;
            assert!(matches!(answer, Ok(Response::Member(MemberAnswer::Raft(same))) if same == body));
        })
    });
    for call in calls.collect::<Vec<_>>() {
        call.await.expect("answered");
    }
    let connection = links.open_connection(SERVER, Channel::Bulk).expect("open");
    assert_eq!(connection.waiting(), (0, 0));
    member.stop().await;
}

#[tokio::test]
async fn timed_out_and_dropped_calls_leave_nothing_behind() {
    let (member, links) = linked().await;
    call_raft(&links, b"warm").await.expect("connected");
    let short = Duration::from_millis(50);
    let late = links.call(SERVER, Channel::Bulk, raft(b"wait"), short).await;
    assert_eq!(late.map(|_| ()), Err(LinkError::Deadline));
    let dropped = timeout(short, call_raft(&links, b"wait")).await;
    assert!(dropped.is_err());
    let connection = links.open_connection(SERVER, Channel::Bulk).expect("open");
    assert_eq!(connection.waiting(), (0, 0));
    // Late answers of aborted calls have no effect.
    member.echo.gate.notify_waiters();
    assert_eq!(call_raft(&links, b"next").await, Ok(b"next".to_vec()));
    member.stop().await;
}

#[tokio::test]
async fn slow_answer_does_not_delay_others() {
    let (member, links) = linked().await;
    let slow = call_raft(&links, b"wait");
    let quick = async {
        let answer = call_raft(&links, b"quick").await;
        wait_until(|| member.echo.running.load(Ordering::SeqCst) == 1).await;
        member.echo.gate.notify_waiters();
        answer
    };
    let (slow, quick) = tokio::join!(slow, quick);
    assert_eq!((slow, quick), (Ok(b"wait".to_vec()), Ok(b"quick".to_vec())));
    member.stop().await;
}

#[tokio::test]
async fn lost_peer_is_detected_at_once_and_reconnected() {
    let (group, member) = start().await;
    let (identity, address) = (member.identity.clone(), member.address.clone());
    let links = member.links(&group);
    let begun = Instant::now();
    let (lost, ()) = tokio::join!(call_raft(&links, b"wait"), async {
        wait_until(|| member.echo.running.load(Ordering::SeqCst) == 1).await;
        member.stop().await;
    });
    assert_eq!(lost, Err(LinkError::Lost));
    assert!(begun.elapsed() < TIMEOUT, "long before the deadline");
    let error = call_raft(&links, b"gone").await.expect_err("nobody listens");
    assert!(matches!(error, LinkError::Unreachable(_)), "{error}");
    assert!(!error.may_have_happened());
    let restarted = serve_at(TcpListener::bind(&address).await.expect("binds"), identity);
    sleep(2 * limits::RECONNECT_MAX).await;
    assert_eq!(call_raft(&links, b"back").await, Ok(b"back".to_vec()));
    restarted.stop().await;
}

#[tokio::test]
async fn closed_connection_is_detected_while_idle() {
    let (member, _links, connection) = connected().await;
    member.stop().await;
    wait_until(|| !connection.is_open()).await;
}

#[tokio::test]
async fn removed_member_is_disconnected_and_refused() {
    let (member, links, connection) = connected().await;
    member.echo.removed.lock().insert(CALLER);
    wait_until(|| !connection.is_open()).await;
    let why = refused(call_raft(&links, b"again").await.expect_err("removed"));
    assert!(why.contains("is not a member of this group as this member knows it"), "{why}");
    // The reason is returned until the next attempt, without connecting each time.
    assert_eq!(refused(call_raft(&links, b"again").await.expect_err("removed")), why);
    member.stop().await;
}

#[tokio::test]
async fn idle_connection_stays_open() {
    let (member, links, before) = connected().await;
    sleep(limits::SILENCE_MAX + Duration::from_secs(1)).await;
    assert!(before.is_open());
    links.forget(SERVER);
    assert!(!before.is_open(), "forget() closes it");
    assert_eq!(call_raft(&links, b"anew").await, Ok(b"anew".to_vec()));
    member.stop().await;
}

#[tokio::test]
async fn local_clients_are_identified_by_the_kernel() {
    let (path, echo, stop) = serve_socket();
    let connection = connect_operator(&path).await;
    assert!(matches!(ask_status(&connection).await, Ok(Response::Client(Answer::Done))));
    let uid = rustix::process::geteuid().as_raw();
    let pid = i32::try_from(std::process::id()).ok();
    assert_eq!(echo.callers.lock().as_slice(), [Caller::Local { uid, pid, is_operator: true }]);
    let answer = connection.call(&raft(b"x"), Instant::now() + TIMEOUT).await;
    assert!(matches!(answer, Ok(Response::Failed(failure)) if failure.kind == FailureKind::Forbidden));
    let _dir = stop.await;
    assert!(ask_status(&connection).await.is_err());
    assert!(tokio::net::UnixStream::connect(&path).await.is_err());
}

async fn connect_operator(path: &std::path::Path) -> Connection {
    let stream = tokio::net::UnixStream::connect(path).await.expect("connects");
    Connection::open(stream, &Hello::anonymous(), PeerMonitor::Kernel, None).await.expect("opens").0
}

async fn ask_status(connection: &Connection) -> Result<Response, LinkError> {
    connection.call(&Request::Client(ClientRequest::Status), Instant::now() + TIMEOUT).await
}

/// Prints the number of calls per second over TLS on the loopback interface: `cargo test --release -p
/// keyraft-engine -- --ignored throughput`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a figure, not a check"]
async fn throughput() {
    let (group, member) = start().await;
    let links = Arc::new(member.links(&group));
    call_raft(&links, b"warm").await.expect("connected");
    for in_flight in [1u32, 64] {
        let begun = Instant::now();
        let callers = (0..in_flight).map(|_| {
            let links = links.clone();
            tokio::spawn(async move {
                let mut calls = 0u32;
                while begun.elapsed() < Duration::from_secs(3) {
                    call_raft(&links, &[7; 256]).await.expect("answered");
                    calls += 1;
                }
                calls
            })
        });
        let mut calls = 0;
        for caller in callers.collect::<Vec<_>>() {
            calls += caller.await.expect("no panic");
        }
        let rate = f64::from(calls) / begun.elapsed().as_secs_f64();
        println!("{in_flight} in flight, 256 bytes: {rate:.0} calls/s");
    }
    member.stop().await;
}

// The log lines of one test. Its runtime has one thread, so they are the lines of that thread.

thread_local! {
    static LINES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// What this thread has logged since [`CapturedLog::start`].
pub struct CapturedLog;

impl CapturedLog {
    /// The subscriber is global, because tracing caches for all threads whether a line has one.
    pub fn start() -> Self {
        static SUBSCRIBE: Once = Once::new();
        SUBSCRIBE.call_once(|| {
            let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(|| Self).finish();
            tracing::subscriber::set_global_default(subscriber).expect("is the only subscriber");
            tracing::callsite::rebuild_interest_cache();
        });
        LINES.take();
        Self
    }

    /// Waits for a line with this event and text.
    pub async fn wait_for(&self, event: Event, text: &str) {
        let matches = |line: &str| line.contains(event.code()) && line.contains(text);
        wait_until(|| LINES.with_borrow(|lines| String::from_utf8_lossy(lines).lines().any(matches))).await;
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A thread that is ending has no buffer any more.
        let _ = LINES.try_with(|lines| lines.borrow_mut().extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
