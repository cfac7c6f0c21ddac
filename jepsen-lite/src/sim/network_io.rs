//! Lets the failover of `keyraft_client` send requests over the simulated network. So simulated applications
//! use the same code as the PKCS#11 module.

use super::addresses::Segment;
use super::network::{Network, Route};
use super::peers::machine_at;
use super::shared::{MachineIndex, OUTSIDE};
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, Io};
use keyraft_client::topology::ServerList;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::Name;
use keyraft_core::limits::{FRAME_MAX_BYTES, MEMBER_HEARTBEAT};
use keyraft_engine::transport::{Caller, ConnectionId, LinkError};
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, Request, Response};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// What lies between applications and members.
#[derive(Clone)]
pub struct ClientNetwork {
    /// Delivers messages between machines.
    pub network: Network,
    /// Knows the machine behind a virtual address.
    pub segment: Segment,
}

/// The connections of one application to its servers.
pub struct NetworkIo {
    links: ClientNetwork,
    /// The name in its certificate. None for a local user.
    application: Option<Name>,
    servers: Vec<(String, ConnectionId)>,
}

impl NetworkIo {
    /// Connections to servers that are given as `host:port`. A host is a machine or a virtual address.
    pub fn new(links: ClientNetwork, application: Option<Name>, servers: Vec<String>) -> Self {
        let servers = servers.into_iter().map(|server| (server, links.network.connection())).collect();
        Self { links, application, servers }
    }

    /// Its servers.
    pub fn servers(&self) -> impl Iterator<Item = &str> {
        self.servers.iter().map(|(server, _)| server.as_str())
    }

    /// The machine that a server's address leads to now.
    fn machine(&self, server: usize) -> Option<MachineIndex> {
        let (address, _) = &self.servers[server];
        machine_at(address)
            .or_else(|| self.links.segment.machine_at(address.parse::<SocketAddr>().ok()?.ip()))
    }

    fn route(&self, server: usize, request: &ClientRequest) -> Option<Route> {
        // PKCS#11 has no function for the registers of the workload, so an operator reads and compares them.
        let is_for_register = matches!(request, ClientRequest::Operator(_) | ClientRequest::CompareAndSet(_));
        let application = self.application.clone().filter(|_| !is_for_register);
        let caller = application.map_or(Caller::Local { uid: 0, pid: None }, Caller::Application);
        let (to, connection) = (self.machine(server)?, self.servers[server].1);
        Some(Route { from: OUTSIDE, to, caller, cert_subject: None, connection })
    }
}

impl Io for NetworkIo {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let request = match encode(&Request::Client(attempt.request.clone())) {
            Ok(request) => request,
            Err(error) => {
                return AttemptResult::done(Err(ApiError::new(FailureKind::BadRequest, error).into()));
            }
        };
        let Some(route) = self.route(attempt.member, attempt.request) else {
            return result_of(Err(silence(attempt.silence_max.min(time_left(attempt.deadline))).await));
        };
        let machine = route.to;
        let mut answer = self.links.network.send_request(route, request, false);
        loop {
            // A real member reports at this interval that it is working. Whether messages are lost is decided
            // by the network.
            let wait = MEMBER_HEARTBEAT.min(time_left(attempt.deadline));
            match tokio::time::timeout(wait, &mut answer).await {
                // A machine that has lost a virtual address sends nothing from it.
                _ if self.machine(attempt.member) != Some(machine) => {
                    return result_of(Err(
                        silence(attempt.silence_max.min(time_left(attempt.deadline))).await
                    ));
                }
                Ok(result) => return result_of(result.unwrap_or(Err(LinkError::Lost))),
                Err(_) if time_left(attempt.deadline).is_zero() => {
                    return result_of(Err(LinkError::Deadline));
                }
                Err(_) if (attempt.keep_waiting)() => {}
                Err(_) => return AttemptResult::abandoned(),
            }
        }
    }

    async fn probe(&self, member: usize, limit: Duration, _wait: bool) -> Result<bool, CallError> {
        let request = encode(&Request::Client(ClientRequest::Status))
            .map_err(|error| ApiError::new(FailureKind::BadRequest, error))?;
        let Some(route) = self.route(member, &ClientRequest::Status) else {
            return Err(call_error(silence(limit).await));
        };
        match self.links.network.call(route, request, limit, false).await {
            Ok(_) => Ok(true),
            Err(error) => Err(call_error(error)),
        }
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn for_servers(&self, list: &ServerList) -> Option<Self> {
        let servers = list.endpoints.iter().map(|endpoint| endpoint.az.clone()).collect();
        Some(Self::new(self.links.clone(), self.application.clone(), servers))
    }
}

/// Waits for an answer that never arrives.
async fn silence(limit: Duration) -> LinkError {
    tokio::time::sleep(limit).await;
    LinkError::Deadline
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(keyraft_core::clock::Clock.now())
}

fn result_of(result: Result<Vec<u8>, LinkError>) -> AttemptResult {
    let member_lost = matches!(result, Err(LinkError::Lost));
    let answer = result.map_err(call_error).and_then(|bytes| answer(&bytes));
    AttemptResult { member_lost, ..AttemptResult::done(answer) }
}

fn answer(bytes: &[u8]) -> Result<Answer, CallError> {
    match decode::<Response>(bytes, FRAME_MAX_BYTES) {
        Ok(Response::Client(answer)) => Ok(answer),
        Ok(Response::Failed(failure)) => Err(failure.into()),
        Ok(Response::Member(_) | Response::Join(_)) | Err(_) => {
            Err(CallError::Lost(io::Error::other("the member sent an unexpected answer")))
        }
    }
}

fn call_error(error: LinkError) -> CallError {
    match error {
        LinkError::Unreachable(why) | LinkError::Refused(why) => {
            CallError::Unreachable(io::Error::new(io::ErrorKind::ConnectionRefused, why.to_string()))
        }
        LinkError::Lost => CallError::Lost(io::ErrorKind::UnexpectedEof.into()),
        LinkError::Deadline => CallError::Lost(io::ErrorKind::TimedOut.into()),
    }
}
