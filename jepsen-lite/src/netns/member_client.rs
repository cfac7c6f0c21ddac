//! Requests to one member over its socket, like those of keyraft's own client.

use crate::environment::Environment;
use crate::history::lock;
pub use keyraft_client::CallError;
use keyraft_client::Connection;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, GroupStatus, typed};
use rustix::time::{ClockId, clock_gettime};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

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
