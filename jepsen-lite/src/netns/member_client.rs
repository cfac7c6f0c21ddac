//! Requests to one member over its socket, like those of keyraft's own client.

use crate::observations::{KeyUseResult, list_keys, objects_at};
use futures::executor::block_on;
pub use keyraft_client::CallError;
use keyraft_client::Connection;
use keyraft_client::objects::SendRequest;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, GroupStatus, ObjectRow, typed};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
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

    /// All keys with all attributes, according to this member, which has this id.
    pub fn list(&mut self, id: MemberId, limit: Duration) -> Result<Vec<ObjectRow>, String> {
        let objects = objects_at(Blocking { member: Mutex::new(self), limit }, id);
        block_on(list_keys(&objects))
    }

    /// Uses a key at this member only, which has this id.
    pub fn use_key(&mut self, object: i64, id: MemberId, limit: Duration) -> KeyUseResult {
        let objects = objects_at(Blocking { member: Mutex::new(self), limit }, id);
        block_on(KeyUseResult::of(&objects, object))
    }
}

/// Waits for each answer in the calling thread.
struct Blocking<'a> {
    member: Mutex<&'a mut MemberClient>,
    limit: Duration,
}

impl SendRequest for Blocking<'_> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let mut member = self.member.lock().unwrap_or_else(PoisonError::into_inner);
        member.request(&request, self.limit)
    }
}
