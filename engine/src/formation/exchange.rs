//! Both sides of a request between the holders of a join secret, also at the port of a machine that has no member yet.

use crate::transport::pki::CertSubject;
use crate::transport::{Caller, ConnectionId, Handler, PeerNetwork, random_bytes};
use futures::future::BoxFuture;
use keyraft_core::limits;
use keyraft_custody::admission::{Binding, JoinSecret};
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, JoinAnswer, JoinRequest, PeerAnswer, PeerRequest, Request, Response,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Sends a request to a peer. Only an answer is known to come from a holder of the secret, and no error is.
pub async fn ask(
    network: &dyn PeerNetwork,
    secret: &JoinSecret,
    address: &str,
    request: &PeerRequest,
) -> ApiResult<PeerAnswer> {
    let peer = network.connect_unverified(address).await?;
    let JoinAnswer::Greeted(challenge) = peer.call(JoinRequest::Greet, limits::CONNECT).await? else {
        return Err(ApiError::unexpected_answer());
    };
    let nonce = random_bytes().map_err(internal)?;
    let sealed = secret.seal(Binding::Request(&challenge), request, nonce).map_err(internal)?;
    match peer.call(JoinRequest::WithSecret(sealed.clone()), limits::OVERALL).await? {
        JoinAnswer::WithSecret(answer) => {
            secret.open(Binding::Answer(&sealed), &answer).map_err(|_| other_secret())
        }
        _ => Err(ApiError::unexpected_answer()),
    }
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Internal, error)
}

fn other_secret() -> ApiError {
    ApiError::new(FailureKind::Forbidden, "it has another join secret")
}

#[derive(Clone)]
pub struct Responder {
    secret: JoinSecret,
    /// With the number of a connection, this gives a challenge that never recurs and need not be stored.
    process: [u8; 16],
    /// The connections that have had their one request. Whoever relays a connection could otherwise repeat it.
    used: Arc<Mutex<BTreeSet<ConnectionId>>>,
}

impl Responder {
    pub fn new(secret: JoinSecret) -> ApiResult<Self> {
        Ok(Self { secret, process: random_bytes().map_err(internal)?, used: Arc::default() })
    }

    pub fn forget(&self, closed: ConnectionId) {
        self.used.lock().remove(&closed);
    }

    /// Answers a step. `execute` gets only the requests that prove the secret.
    pub async fn respond<F: Future<Output = PeerAnswer>>(
        &self,
        connection: ConnectionId,
        step: JoinRequest,
        execute: impl FnOnce(PeerRequest) -> F,
    ) -> ApiResult<JoinAnswer> {
        let mut challenge = [0; 24];
        challenge[..16].copy_from_slice(&self.process);
        challenge[16..].copy_from_slice(&connection.0.to_be_bytes());
        let JoinRequest::WithSecret(sealed) = step else { return Ok(JoinAnswer::Greeted(challenge)) };
        let request = self.secret.open(Binding::Request(&challenge), &sealed).map_err(|_| other_secret())?;
        if !self.used.lock().insert(connection) {
            return Err(ApiError::new(FailureKind::Busy, "this connection has had its request"));
        }
        let (answer, nonce) = (execute(request).await, random_bytes().map_err(internal)?);
        self.secret
            .seal(Binding::Answer(&sealed), &answer, nonce)
            .map(JoinAnswer::WithSecret)
            .map_err(internal)
    }
}

/// Gives every holder of the join secret the same answer.
#[derive(Clone)]
pub struct EmptyPeer(pub Responder, pub PeerAnswer);

impl Handler for EmptyPeer {
    fn handle(&self, connection: ConnectionId, _: Caller, request: Request) -> BoxFuture<'static, Response> {
        let Self(responder, answer) = self.clone();
        Box::pin(async move {
            let Request::Join(step @ (JoinRequest::Greet | JoinRequest::WithSecret(_))) = request else {
                return Response::Failed(ApiError::new(
                    FailureKind::NotInSync,
                    "this machine waits for its peers",
                ));
            };
            let answered = responder.respond(connection, step, |_| async { answer }).await;
            answered.map_or_else(Response::Failed, Response::Join)
        })
    }

    fn closed(&self, connection: ConnectionId) {
        self.0.forget(connection);
    }

    fn admits(&self, _: &CertSubject) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_is_executed_once_and_only_on_its_connection() {
        let secret = JoinSecret::new(&[b'x'; 32]).expect("is long enough");
        let responder = Responder::new(secret.clone()).expect("has random bytes");
        let send = |number, step| {
            responder.respond(ConnectionId(number), step, |_| async { PeerAnswer::IsRemoved(true) })
        };
        let Ok(JoinAnswer::Greeted(challenge)) = send(1, JoinRequest::Greet).await else {
            panic!("is not greeted")
        };
        let request = PeerRequest::Enroll("job".parse().expect("is a name"), Vec::new(), None);
        let sealed = secret.seal(Binding::Request(&challenge), &request, [0; 12]).expect("seals");
        for (connection, is_answered) in [(2, false), (1, true), (1, false)] {
            assert_eq!(send(connection, JoinRequest::WithSecret(sealed.clone())).await.is_ok(), is_answered);
        }
    }
}
