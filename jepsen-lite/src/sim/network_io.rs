//! Lets the failover of `keyraft_client` send requests over the simulated network. So simulated applications
//! use the same code as the PKCS#11 module.

use super::addresses::Segment;
use super::network::{AnswerReceiver, Network, Route};
use super::peers::machine_at;
use super::shared::{MachineIndex, OUTSIDE, lock};
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, Io};
use keyraft_client::topology::ServerList;
use keyraft_client::trust::Trust;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::Name;
use keyraft_core::limits::{FRAME_MAX_BYTES, WORKING_INTERVAL};
use keyraft_engine::transport::{Caller, ConnectionId, LinkError};
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, Request, Response};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// What lies between applications and members.
#[derive(Clone)]
pub struct ClientNetwork {
    /// Delivers messages between machines.
    pub network: Network,
    /// Knows the machine behind a virtual address.
    pub segment: Segment,
}

/// An application with a certificate.
#[derive(Clone)]
pub struct Certified {
    /// The name in the certificate.
    pub name: Name,
    /// The members that it knows. Its processes share them, as real ones do through their cache.
    pub trust: Arc<Trust>,
}

/// The connections of one application to its servers.
pub struct NetworkIo {
    links: ClientNetwork,
    /// None for a local user.
    application: Option<Certified>,
    servers: Vec<(String, ConnectionId)>,
    /// The probes that continue in the background, by server.
    probes: Mutex<BTreeMap<usize, SentRequest>>,
}

/// A request that waits for its answer.
struct SentRequest {
    call: u64,
    machine: MachineIndex,
    answer: AnswerReceiver,
}

impl NetworkIo {
    /// Connections to servers that are given as `host:port`. A host is a machine or a virtual address.
    pub fn new(links: ClientNetwork, application: Option<Certified>, servers: Vec<String>) -> Self {
        let servers = servers.into_iter().map(|server| (server, links.network.connection())).collect();
        Self { links, application, servers, probes: Mutex::default() }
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

    /// True if the application's TLS handshake would fail, because it does not accept the server as a member.
    fn refuses(&self, server: usize) -> bool {
        let Some(application) = &self.application else { return false };
        let presented = self.machine(server).and_then(|machine| self.links.network.certificate_at(machine));
        presented.is_some_and(|certificate| !application.trust.accepts(&[certificate]))
    }

    /// None if no machine has the server's address.
    fn send(&self, server: usize, request: &ClientRequest) -> Result<Option<SentRequest>, CallError> {
        if self.refuses(server) {
            return Err(call_error(LinkError::Refused("the server is not a known member".into())));
        }
        // PKCS#11 has no function for the registers of the workload, so an operator reads and compares them.
        let is_for_register = matches!(request, ClientRequest::Operator(_) | ClientRequest::CompareAndSet(_));
        let application = self.application.as_ref().filter(|_| !is_for_register).map(|own| own.name.clone());
        let caller =
            application.map_or(Caller::Local { uid: 0, pid: None, is_operator: true }, Caller::Application);
        let request = encode(&Request::Client(request.clone()))
            .map_err(|error| ApiError::new(FailureKind::BadRequest, error))?;
        Ok(self.machine(server).map(|machine| {
            let connection = self.servers[server].1;
            let route =
                Route { from: OUTSIDE, to: machine, caller, cert_subject: None, proof: None, connection };
            let (call, answer) = self.links.network.send_request(route, request, false);
            SentRequest { call, machine, answer }
        }))
    }

    /// The result of a request, if it arrives by `until`.
    async fn receive(
        &self,
        server: usize,
        sent: &mut Option<SentRequest>,
        until: Instant,
    ) -> Option<Result<Vec<u8>, LinkError>> {
        if let Some(request) = sent {
            let result = timeout_at(until, &mut request.answer).await.ok();
            if self.machine(server) == Some(request.machine) {
                return result.map(|result| result.unwrap_or(Err(LinkError::Lost)));
            }
            // A machine that has lost a virtual address sends nothing from it.
            *sent = None;
        }
        sleep_until(until).await;
        None
    }
}

impl Io for NetworkIo {
    async fn attempt(&self, mut attempt: Attempt<'_>) -> AttemptResult {
        let mut sent = match self.send(attempt.member, attempt.request) {
            Ok(sent) => sent,
            Err(error) => return AttemptResult::done(Err(error)),
        };
        let (deadline, mut last_heard) = (Instant::from_std(attempt.deadline), Instant::now());
        loop {
            let silence_end =
                last_heard + attempt.hedge.as_ref().map_or(attempt.silence_max, |hedge| hedge.delay);
            let until = (Instant::now() + WORKING_INTERVAL).min(silence_end).min(deadline);
            if let Some(result) = self.receive(attempt.member, &mut sent, until).await {
                return result_of(result);
            }
            if Instant::now() >= deadline {
                return result_of(Err(LinkError::Deadline));
            }
            if sent.as_ref().is_some_and(|sent| self.links.network.is_in_progress(sent.call)) {
                last_heard = Instant::now();
                if !(attempt.keep_waiting)() {
                    return AttemptResult::abandoned();
                }
            } else if until == silence_end {
                let Some(hedge) = attempt.hedge.take() else { return result_of(Err(LinkError::Deadline)) };
                if hedge.attempt.await {
                    return AttemptResult::superseded(true);
                }
            }
        }
    }

    async fn probe(&self, member: usize, limit: Duration, may_wait: bool) -> Result<bool, CallError> {
        let mut sent = lock(&self.probes).remove(&member);
        if may_wait || sent.is_none() {
            sent = self.send(member, &ClientRequest::Status)?;
        }
        match self.receive(member, &mut sent, Instant::now() + limit * u32::from(may_wait)).await {
            Some(result) => result.map(|_| true).map_err(call_error),
            None if may_wait => Err(call_error(LinkError::Deadline)),
            None => {
                lock(&self.probes).extend(sent.map(|sent| (member, sent)));
                Ok(false)
            }
        }
    }

    fn close(&self, member: usize) {
        lock(&self.probes).remove(&member);
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn for_servers(&self, list: &ServerList) -> Option<Self> {
        let servers = list.endpoints.iter().map(|endpoint| endpoint.az.clone()).collect();
        Some(Self::new(self.links.clone(), self.application.clone(), servers))
    }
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
