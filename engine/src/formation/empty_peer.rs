//! Answers at the port of a machine that has no member yet.

use super::exchange::Responder;
use crate::transport::pki::CertSubject;
use crate::transport::{Caller, ConnectionId, Handler};
use futures::future::BoxFuture;
use keyraft_protocol::{ApiError, FailureKind, JoinRequest, PeerAnswer, Request, Response};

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
