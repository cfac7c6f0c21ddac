//! Requests to one member over its socket, like those of keyraft's own client.

pub use keyraft_client::CallError;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::executor::block_on;
use keyraft_client::Connection;
use keyraft_client::objects::SendRequest;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{ClientId, RequestId};
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, FailureKind, GroupStatus, RetryAdvice, typed,
};
use rustix::time::{ClockId, clock_gettime};

use crate::environment::Environment;
use crate::history::lock;
use crate::limits;
use crate::observations::{compare_and_set, compared, read_register};
use crate::op::{Call, Ending};

/// A member with its socket.
#[derive(Debug, derive_new::new)]
pub struct MemberClient {
    socket: PathBuf,
    #[new(default)]
    connection: Option<Connection>,
}

impl MemberClient {
    /// Sends a request, and returns the answer.
    ///
    /// # Errors
    /// There was no answer, or an error.
    pub fn call(&mut self, request: &ClientRequest, limit: Duration) -> Result<Answer, CallError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.socket, limit)?,
        };
        let answer = connection.call(request, limit);
        if matches!(answer, Ok(_) | Err(CallError::Failed(_))) {
            self.connection = Some(connection);
        }
        answer
    }

    /// The same, with a missing answer as a missed deadline.
    pub fn request(&mut self, request: &ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        self.call(request, limit).map_err(|error| match error {
            CallError::Failed(failure) => failure,
            error => ApiError::new(FailureKind::Deadline, error),
        })
    }

    /// The status of the group, according to this member.
    pub fn status(&mut self, limit: Duration) -> Result<GroupStatus, String> {
        let status = typed::status();
        let answer = self.call(&status.request, limit).map_err(|error| error.to_string())?;
        (status.read)(answer).map_err(|failure| failure.message)
    }
}

/// The machine's monotonic clock. All processes share it, so the events of the clients' process can be ordered among the others.
pub fn monotonic_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// The sockets of all members, for one thread, which each request blocks.
pub struct MemberSockets(Vec<Mutex<MemberClient>>);

impl MemberSockets {
    pub fn new(sockets: &[PathBuf]) -> Self {
        Self(sockets.iter().map(|socket| MemberClient::new(socket.clone()).into()).collect())
    }
}

impl Environment for MemberSockets {
    const PAUSE_MAX_MS: u64 = 60;

    fn uid(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }

    async fn send(&self, member: usize, request: ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        lock(&self.0[member]).request(&request, limit)
    }

    async fn sleep(time: Duration) {
        std::thread::sleep(time);
    }

    fn now() -> Duration {
        monotonic_time()
    }
}

// Reads, compares and sets the number of a register over the members' sockets, because PKCS#11 has no
// functions for that. A comparison is repeated at one member
// after another with the same request id, so it is executed once.

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// The members that a client uses, and its client id.
#[derive(Debug, Default)]
pub struct RegisterClient {
    members: Vec<MemberClient>,
    client: Option<ClientId>,
    nonce: u64,
    sequence: u64,
}

impl RegisterClient {
    /// A client of these members. `nonce` must be unique.
    pub fn new(sockets: Vec<PathBuf>, nonce: u64) -> Self {
        Self { members: sockets.into_iter().map(MemberClient::new).collect(), nonce, ..Self::default() }
    }

    /// Reads the number of an object.
    pub fn read(&mut self, key: u64) -> Ending {
        block_on(read_register(RegisterReader(Mutex::new(self)), key))
    }

    /// Sets the number to `to` if it is `from`.
    pub fn cas(&mut self, call: &Call, from: u64, to: u64) -> Ending {
        let Some(client) = self.client_id() else { return Ending::Failed("no member answers".into()) };
        self.sequence += 1;
        let change =
            Change { request: RequestId { client, sequence: self.sequence }, watermark: self.sequence };
        match self.retry(&compare_and_set(call, from, to, change)) {
            Ok(answer) => compared(answer),
            Err((failure, _)) if failure.is_not_found() => Ending::Absent,
            Err((failure, true)) => Ending::Unknown(failure.message),
            Err((failure, false)) => Ending::Failed(failure.message),
        }
    }

    /// The client id, which is created by the first request.
    fn client_id(&mut self) -> Option<ClientId> {
        if self.client.is_none() {
            let status =
                self.members.iter_mut().find_map(|member| member.status(limits::OBSERVATION_TIMEOUT).ok())?;
            self.client = Some(ClientId { born: status.applied, nonce: self.nonce });
        }
        self.client
    }

    /// The answer, or the last error, and whether an attempt may have been executed.
    fn retry(&mut self, request: &ClientRequest) -> Result<Answer, (ApiError, bool)> {
        let end = Clock.now() + Duration::from_millis(limits::CALL_TIMEOUT_MS);
        let (mut sent, mut why) = (false, String::new());
        for attempt in 0.. {
            let time_left = end.saturating_duration_since(Clock.now());
            let count = self.members.len().max(1);
            let Some(member) = self.members.get_mut(attempt % count).filter(|_| !time_left.is_zero()) else {
                break;
            };
            match member.call(request, time_left.min(limits::OBSERVATION_TIMEOUT)) {
                Ok(answer) => return Ok(answer),
                Err(CallError::Unreachable(error)) => why = error.to_string(),
                Err(CallError::Failed(failure)) if failure.retry_advice() == RetryAdvice::Fail => {
                    return Err((failure, true));
                }
                Err(error) => (sent, why) = (true, error.to_string()),
            }
            std::thread::sleep(PAUSE.min(time_left));
        }
        Err((ApiError::new(FailureKind::Deadline, why), sent))
    }
}

/// The requests of a read, which may be repeated at any member.
struct RegisterReader<'a>(Mutex<&'a mut RegisterClient>);

impl SendRequest for RegisterReader<'_> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let mut client = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        client.retry(&request).map_err(|(failure, _)| failure)
    }
}
