//! Names this process in all of its requests to other members. A copy sends none.

use super::Discovery;
use crate::transport::{LinkError, NoContact, PeerCall, Peers};
use futures::future::BoxFuture;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Channel, ProcessRequest, Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The connections of this process to the other members.
pub struct ProcessPeers {
    pub links: Arc<dyn Peers>,
    pub discovery: Arc<Discovery>,
}

impl Peers for ProcessPeers {
    fn call(&self, to: MemberId, channel: Channel, request: Request, deadline: Duration) -> PeerCall<'_> {
        let process = self.discovery.own.read().describe();
        if process.is_copy {
            return Box::pin(async { Err(LinkError::Refused("this process is a copy of a member".into())) });
        }
        let request = match request {
            Request::Member(request) if channel != Channel::Comparison => {
                Request::Process(ProcessRequest::Call(process, request))
            }
            other => other,
        };
        self.links.call(to, channel, request, deadline)
    }

    fn call_at<'a>(
        &'a self,
        to: MemberId,
        address: &'a str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, NoContact>> {
        self.links.call_at(to, address, request, deadline)
    }

    fn is_absent(&self, member: MemberId) -> bool {
        self.links.is_absent(member)
    }

    fn refusal_age(&self, member: MemberId) -> Option<Duration> {
        self.links.refusal_age(member)
    }

    fn lookup_problem(&self, member: MemberId) -> Option<String> {
        self.links.lookup_problem(member)
    }

    fn absences(&self) -> watch::Receiver<u64> {
        self.links.absences()
    }

    fn forget(&self, member: MemberId) {
        self.links.forget(member);
    }

    fn close(&self) {
        self.links.close();
    }
}
