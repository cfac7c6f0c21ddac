//! A local client: a connection to the member on this machine over its Unix socket.

use super::connection::{Connection, PeerMonitor};
use super::{LinkError, handshake, unix};
use keyraft_client::permission_advice;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, Hello, Request, Response};
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

/// The connection of a local client, which many calls can use at once. If it is lost, the client has to
/// connect again.
pub struct Client(Connection);

impl Client {
    /// Connects to the member at this socket, within [`limits::CONNECT`].
    pub async fn connect_unix(path: &Path) -> Result<Self, ApiError> {
        unix::check_length(path).map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
        let connected = async {
            let stream =
                UnixStream::connect(path).await.map_err(|error| match permission_advice(path, &error) {
                    Some(text) => LinkError::Refused(text),
                    None => LinkError::Unreachable(error.to_string()),
                })?;
            let (connection, theirs) =
                Connection::open(stream, &Hello::anonymous(), PeerMonitor::Kernel, None).await?;
            handshake::check_anonymous(&theirs).map_err(LinkError::Refused)?;
            Ok(Self(connection))
        };
        let timed_out =
            || LinkError::Unreachable(format!("no answer within {} ms", limits::CONNECT.as_millis()));
        let connected = timeout(limits::CONNECT, connected).await.unwrap_or_else(|_| Err(timed_out()));
        connected.map_err(|error| {
            let mut failure = ApiError::from(error);
            let hint = match failure.kind {
                FailureKind::Forbidden => "",
                _ => ". Is the member running ('keyraft serve'), and is this its socket?",
            };
            failure.message = format!("{}: {}{hint}", path.display(), failure.message);
            failure
        })
    }

    /// True once the connection is lost.
    pub fn is_closed(&self) -> bool {
        !self.0.is_open()
    }

    /// Sends a request, and waits at most `deadline` for the answer.
    pub async fn call(&self, request: ClientRequest, deadline: Duration) -> Result<Answer, ApiError> {
        request.check_level(self.0.level)?;
        match self.0.call(&Request::Client(request), Instant::now() + deadline).await? {
            Response::Client(answer) => Ok(answer),
            Response::Failed(failure) => Err(failure),
            Response::Member(_) | Response::Join(_) => {
                Err(ApiError::new(FailureKind::Internal, "the member sent an unexpected answer"))
            }
        }
    }
}
