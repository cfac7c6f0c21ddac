//! How a command reaches its group. The library sends the requests, and repeats them.

pub mod operator; // over the network, with an operator's certificate

pub use keyraft::operations::{Call as MemberClient, Objects, Requests};

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use keyraft_client::{CallError, Connection};
use keyraft_core::clock::Clock;
use keyraft_core::domain::ObjectId;
use keyraft_engine::transport::{LinkError, check_socket_path};
use keyraft_protocol::typed::TypedRequest;
use keyraft_protocol::{Answer, ApiError, AuditRequest, ClientRequest, FailureKind, GroupStatus};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use crate::exit::{CommandError, Exit, Result};
use crate::serve::supervisor::RestartNote;

/// How many independent requests a command has in progress. Each takes a connection, and changes share the syncs of the log.
pub(crate) const REQUESTS_AT_ONCE_MAX: usize = 8;

/// Waits for a blocking connection. The threads are not those of the caller's runtime, which would wait for an
/// abandoned call before the program ends.
pub(crate) async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    static THREADS: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().build().expect("only a driver for IO could fail"));
    THREADS.spawn_blocking(call).await.map_err(|error| ApiError::new(FailureKind::Internal, error))?
}

/// Sends a request with retries, and returns its result.
pub async fn request<T>(
    client: &MemberClient,
    limit: Duration,
    request: impl Into<TypedRequest<T>>,
) -> Result<T, ApiError> {
    Requests::new(client, limit).request(request.into()).await
}

/// The token objects of the group, with requests to this member that are retried until `limit`.
pub fn objects(client: &MemberClient, limit: Duration) -> Result<Objects<'_>> {
    Ok(Requests::new(client, limit).objects()?)
}

/// The status of the group, according to the member.
pub async fn status(client: &MemberClient, limit: Duration) -> Result<GroupStatus> {
    Ok(Requests::new(client, limit).status().await?)
}

/// Deletes several objects at the same time, such as the keys of a pair. None of them is found while the deletion
/// waits for the members.
pub async fn delete_all(objects: &Objects<'_>, ids: &[ObjectId]) -> Result<(), ApiError> {
    let deletions = ids.iter().map(|object| objects.delete(*object));
    futures::future::join_all(deletions).await.into_iter().collect()
}

// Sends requests to the member on this machine.

/// A member at a Unix socket. No other member could take over, so a call waits for it even while it is silent.
#[derive(Clone)]
pub struct SocketClient {
    connections: Connections,
    member: MemberClient,
}

#[derive(Clone)]
struct Connections {
    path: PathBuf,
    idle: Arc<Mutex<Vec<Connection>>>,
    /// Named to the member for its audit log.
    sudo_user: Option<String>,
}

impl Deref for SocketClient {
    type Target = MemberClient;

    fn deref(&self) -> &MemberClient {
        &self.member
    }
}

impl SocketClient {
    /// Connects when it is first used.
    pub fn new(path: PathBuf) -> Self {
        Self::with_sudo_user(path, None)
    }

    /// The same for a command that a person may have run with sudo or doas.
    pub fn for_person(path: PathBuf) -> Self {
        Self::with_sudo_user(
            path,
            ["SUDO_USER", "DOAS_USER"].iter().find_map(|name| std::env::var(name).ok()),
        )
    }

    fn with_sudo_user(path: PathBuf, sudo_user: Option<String>) -> Self {
        let connections = Connections { path, idle: Arc::default(), sudo_user };
        let shared = connections.clone();
        Self {
            connections,
            member: MemberClient::new(move |request, limit| shared.clone().call(request, limit)),
        }
    }

    /// The path of the socket.
    pub fn path(&self) -> &Path {
        &self.connections.path
    }

    /// Connects. An error if no member is running.
    pub async fn connect(&self) -> Result<MemberClient> {
        self.connect_or_advise(|| None).await
    }

    /// The same for a caller that may know how the member is started.
    pub async fn connect_or_advise(&self, start: impl FnOnce() -> Option<String>) -> Result<MemberClient> {
        let denied = |e: std::io::Error| e.kind() == std::io::ErrorKind::PermissionDenied;
        let client = self.connections.clone();
        let opened = on_thread(move || client.open()).await;
        let connection = opened.map_err(|failure| match failure.kind {
            _ if std::os::unix::net::UnixStream::connect(self.path()).is_err_and(denied) => {
                let (user, path) = (rustix::process::geteuid().as_raw(), self.path().display());
                let remedy = "add the user id to member.socket_users of that member, or run this command as \
                              root";
                CommandError::refused(format!("user {user} may not use the socket {path}"), remedy)
            }
            FailureKind::Forbidden | FailureKind::BadRequest => failure.into(),
            _ => {
                let remedy = match RestartNote::read(self.path()) {
                    Some(reason) => {
                        format!("it is started again by itself. Its last attempt ended with: {reason}")
                    }
                    None if RestartNote::is_supervised(self.path()) => {
                        "the member is starting: try again in a few seconds".into()
                    }
                    None => {
                        let start = start()
                            .unwrap_or_else(|| "start the member as usual, or with 'keyraft serve'".into());
                        format!("{start}, or specify another socket with --socket")
                    }
                };
                let what = format!("no member answers at {}", failure.message);
                CommandError::new(Exit::Unreachable, what, remedy)
            }
        })?;
        self.connections.idle.lock().push(connection);
        Ok(self.member.clone())
    }
}

impl Connections {
    fn open(&self) -> Result<Connection, ApiError> {
        check_socket_path(&self.path).map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
        Connection::open_for_commands(&self.path).and_then(|connection| self.name_person(connection)).map_err(
            |error| {
                let path = self.path.display();
                let why = match error {
                    CallError::Failed(failure) if failure.kind == FailureKind::Forbidden => {
                        return ApiError::new(failure.kind, format!("{path}: refused: {}", failure.message));
                    }
                    error if error.is_timeout() => "not reachable: no answer in time".into(),
                    error => error.to_string(),
                };
                let text = format!("{path}: {why}. Is the member running, and is this its socket?");
                // Nothing was sent, so the request can be repeated.
                ApiError::new(FailureKind::NotPrimary { primary: None }, text)
            },
        )
    }

    fn name_person(&self, mut connection: Connection) -> Result<Connection, CallError> {
        let Some(name) = self.sudo_user.clone() else { return Ok(connection) };
        match connection
            .call(&ClientRequest::Audit(AuditRequest::SudoUser(name)), keyraft_core::limits::OVERALL)
        {
            // A member refuses it if it is older, or if the caller is no operator.
            Ok(_) | Err(CallError::Failed(_)) => Ok(connection),
            Err(error) => Err(error),
        }
    }

    /// None if the member had closed the connection, so that it has not received the request.
    fn call_on(
        &self,
        mut connection: Connection,
        request: &ClientRequest,
        deadline: Instant,
    ) -> Result<Option<Answer>, ApiError> {
        let result = match connection.send(request, deadline, Duration::MAX) {
            Err(error @ CallError::Lost(_)) if !error.is_timeout() => return Ok(None),
            sent => sent.and_then(|pending| connection.wait(pending, deadline, Duration::MAX)),
        };
        let result = match result {
            Ok(answer) => Ok(Some(answer)),
            Err(CallError::Failed(failure)) => Err(failure),
            Err(error) if error.is_timeout() => return Err(LinkError::Deadline.into()),
            Err(_) => return Err(LinkError::Lost.into()),
        };
        self.idle.lock().push(connection);
        result
    }

    async fn call(self, request: ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        let request = Arc::new(request);
        loop {
            let (idle, client) = (self.idle.lock().pop(), self.clone());
            let is_new = idle.is_none();
            let connection = match idle {
                Some(connection) => connection,
                None => on_thread(move || client.open()).await?,
            };
            let (client, request, deadline) = (self.clone(), request.clone(), Clock.now() + limit);
            let call = on_thread(move || client.call_on(connection, &request, deadline));
            // The kernel ends a long wait for a socket up to an eighth late.
            match tokio::time::timeout(limit, call).await.map_err(|_| LinkError::Deadline)?? {
                Some(answer) => return Ok(answer),
                None if is_new => return Err(LinkError::Lost.into()),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use keyraft_core::domain::{ClientId, LogIndex, RequestId};
    use keyraft_core::limits::{FRAME_MAX_BYTES, OVERALL};
    use keyraft_protocol::frames::blocking::FrameStream;
    use keyraft_protocol::frames::frame::{self, RequestFrame, ResponseFrame};
    use keyraft_protocol::{Change, Channel, Hello, OperatorCall, Request, Response, SlotRequest};

    use super::*;

    /// Returns these errors, then an answer. Records the requests.
    struct ScriptedMember {
        member: MemberClient,
        requests: Arc<Mutex<Vec<ClientRequest>>>,
    }

    fn scripted(failures: &[FailureKind]) -> ScriptedMember {
        let (failures, requests) = (Mutex::new(failures.to_vec()), Arc::new(Mutex::new(Vec::new())));
        let received = requests.clone();
        let member = MemberClient::new(move |request, _| {
            received.lock().push(request);
            std::future::ready(
                failures.lock().pop().map_or(Ok(Answer::Done), |kind| Err(ApiError::new(kind, "no"))),
            )
        });
        ScriptedMember { member, requests }
    }

    async fn delete(client: &ScriptedMember, limit: Duration) -> Result<Answer, ApiError> {
        let id = ClientId { born: LogIndex(5), nonce: 1 };
        let change = Change { request: RequestId { client: id, sequence: 1 }, watermark: 1 };
        let destroy = SlotRequest::Destroy { change, object: ObjectId(1) };
        let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: destroy, time_left_ms: 0 };
        request(&client.member, limit, ClientRequest::Operator(Box::new(call))).await
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_retried_after_temporary_errors() {
        let client = scripted(&[FailureKind::NoQuorum, FailureKind::Deadline, FailureKind::TokenFailed]);
        assert!(delete(&client, Duration::from_secs(5)).await.is_ok());
        assert_eq!(client.requests.lock().len(), 4);
    }

    #[tokio::test]
    async fn requests_contain_the_remaining_time_of_the_caller() {
        let client = scripted(&[FailureKind::NoQuorum]);
        assert!(delete(&client, Duration::from_secs(5)).await.is_ok());
        let waits: Vec<Duration> = client.requests.lock().iter().map(ClientRequest::time_left).collect();
        assert!(waits[0] <= Duration::from_secs(5) && waits[0] > Duration::from_secs(4), "{waits:?}");
        assert!(waits[1] < waits[0], "{waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn refused_request_is_not_retried() {
        let client = scripted(&[FailureKind::Refused]);
        let failure = delete(&client, Duration::from_secs(5)).await.expect_err("is refused");
        assert_eq!(failure.kind, FailureKind::Refused);
        assert_eq!(client.requests.lock().len(), 1);
    }

    #[tokio::test]
    async fn retries_end_at_the_deadline() {
        let client = scripted(&vec![FailureKind::NoQuorum; 10_000]);
        let failure = delete(&client, Duration::from_millis(100)).await.expect_err("gives up");
        assert_eq!(failure.kind, FailureKind::NoQuorum);
        assert!(client.requests.lock().len() < 10);
    }

    /// Accepts one connection, reads one request, and closes it.
    fn serve_once(listener: &UnixListener, answer: Option<Answer>) {
        let mut frames = FrameStream::new(listener.accept().expect("accepts").0);
        let answer = answer.map(|answer| ResponseFrame::Response(Response::Client(answer)));
        for reply in [Some(ResponseFrame::Welcome(Hello::anonymous())), answer] {
            let (id, read) =
                frames.read::<RequestFrame<Request>>(FRAME_MAX_BYTES).expect("reads").expect("a frame");
            assert!(matches!(
                read,
                RequestFrame::Hello(Hello { channel: Channel::Calls, .. }) | RequestFrame::Request(_)
            ));
            let Some(reply) = reply else { return };
            frames.write(&frame::encode(id, &reply, FRAME_MAX_BYTES).expect("encodes")).expect("writes");
        }
    }

    #[tokio::test]
    async fn closed_connection_is_replaced_but_a_received_request_is_not_sent_again() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let client = SocketClient::new(dir.path().join("socket"));
        let listener = Arc::new(UnixListener::bind(client.path()).expect("binds"));
        for failure in [None, None, Some(ApiError::from(LinkError::Lost))] {
            let (listener, answer) = (listener.clone(), failure.is_none().then_some(Answer::Done));
            let member = std::thread::spawn(move || serve_once(&listener, answer));
            assert_eq!(client.call(ClientRequest::Recover, OVERALL).await.err(), failure);
            member.join().expect("was called as by an operator");
        }
    }

    #[test]
    fn unusable_socket_is_explained() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let open = |name: &str| {
            SocketClient::new(dir.path().join(name)).connections.open().expect_err("nobody serves")
        };
        assert!(open("socket").message.contains("Is the member running"));
        assert_eq!(open(&"x".repeat(200)).kind, FailureKind::BadRequest);
    }
}
