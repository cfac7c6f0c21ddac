//! Replaces the TLS connections and listeners of a simulated member: its connections to other members, those
//! of a joining member, and the task that accepts requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::{Fingerprint, MemberId, Release};
use keyraft_core::limits::{CONNECT, FRAME_MAX_BYTES, OVERALL};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::transport::pki::{CertSubject, MemberSubject};
use keyraft_engine::transport::{
    Caller, ConnectionId, Directory, Handler, JoinConnector, JoinTarget, LinkError, NoContact, PeerNetwork,
    Peers,
};
use keyraft_protocol::compat::Codec;
use keyraft_protocol::{ApiError, Channel, FailureKind, JoinAnswer, JoinRequest, Request, Response};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::network::{Incoming, Network, PeerAbsences, Route, TokenProof};
use super::shared::{MachineIndex, lock};

/// A member's connections to the others.
pub struct Links {
    network: Network,
    machine: MachineIndex,
    cert_subject: MemberSubject,
    directory: Arc<dyn Directory>,
    absences: Arc<PeerAbsences>,
    /// One for each member and channel.
    connections: Mutex<BTreeMap<(MemberId, Channel), ConnectionId>>,
    closed: AtomicBool,
    /// None for a command that runs while the member is stopped.
    keys: Option<Arc<EnvelopeKeys>>,
    /// See [`Peers::refusal_age`].
    refusing: Mutex<BTreeMap<MemberId, Instant>>,
}

impl Links {
    /// The connections of a process on this machine with this certificate.
    pub fn new(
        network: &Network,
        machine: MachineIndex,
        cert_subject: MemberSubject,
        directory: Arc<dyn Directory>,
    ) -> Self {
        let absences = Arc::new(PeerAbsences::default());
        lock(&absences.machines).insert(cert_subject.member, machine);
        network.register_absences(machine, absences.clone());
        let (connections, closed, keys, refusing) = Default::default();
        let network = network.clone();
        Self { network, machine, cert_subject, directory, absences, connections, closed, keys, refusing }
    }

    /// The same for a running member, whose connections prove its envelope keys.
    pub fn proving(self, keys: Option<Arc<EnvelopeKeys>>) -> Self {
        Self { keys, ..self }
    }

    fn route(
        &self,
        (member, to): (MemberId, MachineIndex),
        channel: Channel,
        connection: ConnectionId,
    ) -> Route {
        let me = self.cert_subject.member;
        let prove = |keys| TokenProof { keys, oldest: self.directory.oldest_proof(me, member) };
        let (caller, proof) = match channel {
            Channel::Comparison => (Caller::Recovering(me), None),
            _ => (Caller::Member(me), self.keys.clone().map(prove)),
        };
        Route { from: self.machine, to, caller, cert_subject: Some(self.cert_subject), proof, connection }
    }

    /// The machine of a member at this address. An address that no machine has is silent.
    async fn connect(
        &self,
        to: MemberId,
        address: &str,
        deadline: Duration,
    ) -> Result<MachineIndex, NoContact> {
        match self.network.machine_with(address) {
            Some(machine) if self.network.member_at(machine) == Some(to) => Ok(machine),
            Some(_) => Err(NoContact::Absent(format!("{to} is not at {address}"))),
            None => {
                tokio::time::sleep(deadline.min(CONNECT)).await;
                Err(NoContact::Silent(format!("no machine answers at {address}")))
            }
        }
    }
}

fn decode_response(answer: &[u8]) -> Result<Response, LinkError> {
    decode(answer, FRAME_MAX_BYTES).map_err(|error| LinkError::Refused(error.to_string()))
}

impl Peers for Links {
    fn call(
        &self,
        to: MemberId,
        channel: Channel,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Response, LinkError>> {
        async move {
            if self.closed.load(Ordering::Relaxed) {
                return Err(LinkError::Unreachable("this member is stopping".into()));
            }
            let Some((address, _)) = self.directory.address(to) else {
                return Err(LinkError::Unreachable(format!("{to} is not a member of the group")));
            };
            let machine = self.connect(to, &address, deadline).await;
            let machine = machine.map_err(|why| LinkError::Unreachable(why.to_string()))?;
            lock(&self.absences.machines).insert(to, machine);
            let connection =
                *lock(&self.connections).entry((to, channel)).or_insert_with(|| self.network.connection());
            let route = self.route((to, machine), channel, connection);
            let request = encode(&request).map_err(|error| LinkError::Refused(error.to_string()))?;
            let answer = self.network.call(route, request, deadline, false).await;
            match answer {
                Ok(_) if channel != Channel::Comparison => _ = lock(&self.refusing).remove(&to),
                Err(LinkError::Refused(_)) => _ = lock(&self.refusing).insert(to, Instant::now()),
                _ => {}
            }
            let answer = answer?;
            // The last answer of a process can arrive after the notice of its exit, which TCP does not permit.
            if self.network.is_listening(machine) {
                self.absences.mark_present(to);
            }
            decode_response(&answer)
        }
        .boxed()
    }

    fn call_at<'a>(
        &'a self,
        to: MemberId,
        address: &'a str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, NoContact>> {
        async move {
            let machine = self.connect(to, address, deadline).await?;
            let route = self.route((to, machine), Channel::Calls, self.network.connection());
            let request = encode(&request).map_err(|error| NoContact::Silent(error.to_string()))?;
            let answer = self.network.call(route, request, deadline, false).await;
            answer.and_then(|answer| decode_response(&answer)).map_err(|error| match error {
                LinkError::Unreachable(why) => NoContact::Absent(why),
                other => NoContact::Silent(other.to_string()),
            })
        }
        .boxed()
    }

    fn is_absent(&self, member: MemberId) -> bool {
        lock(&self.absences.absent).contains(&member)
    }

    fn refusal_age(&self, member: MemberId) -> Option<Duration> {
        lock(&self.refusing).get(&member).map(Instant::elapsed)
    }

    fn absences(&self) -> watch::Receiver<u64> {
        self.absences.absences.subscribe()
    }

    fn forget(&self, member: MemberId) {
        self.absences.mark_present(member);
        lock(&self.refusing).remove(&member);
        lock(&self.connections).retain(|(to, _), _| *to != member);
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }
}

/// The port of every member.
pub const PORT: u16 = 7400;

/// The address that a member reports.
pub fn address(machine: MachineIndex) -> String {
    format!("m{machine}:{PORT}")
}

/// The address that a member reports after this number of moves.
pub fn moved_address(machine: MachineIndex, moves: usize) -> String {
    format!("m{machine}:{}", usize::from(PORT) + moves)
}

/// The machine with the host name of this address. Applications and joining members follow its moves.
pub fn machine_at(address: &str) -> Option<MachineIndex> {
    address.strip_prefix('m')?.split_once(':')?.0.parse().ok()
}

/// The connections of a joining member.
pub struct SimJoinConnector {
    /// The network.
    pub network: Network,
    /// The machine of the joining member.
    pub machine: MachineIndex,
}

struct SimJoinTarget {
    network: Network,
    route: Route,
}

impl JoinConnector for SimJoinConnector {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        _key: Fingerprint,
    ) -> BoxFuture<'a, Result<Box<dyn JoinTarget>, ApiError>> {
        let to = machine_at(address);
        async move {
            let unreachable =
                || ApiError::from(LinkError::Unreachable(format!("there is no machine at {address}")));
            let to = to.ok_or_else(unreachable)?;
            let connection = self.network.connection();
            let route = Route {
                from: self.machine,
                to,
                caller: Caller::Unproven,
                cert_subject: None,
                proof: None,
                connection,
            };
            Ok(Box::new(SimJoinTarget { network: self.network.clone(), route }) as Box<dyn JoinTarget>)
        }
        .boxed()
    }
}

impl PeerNetwork for SimJoinConnector {
    fn connect_unverified<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Result<Box<dyn JoinTarget>, ApiError>> {
        self.connect(address, Fingerprint([0; 32]))
    }

    fn listen(&self, _: std::net::SocketAddr, handler: Arc<dyn Handler>) -> BoxFuture<'_, std::io::Error> {
        Box::pin(async move {
            // No member has this id, so the members find none of them here.
            let requests = self.network.listen(self.machine, MemberId(0));
            serve(self.network.clone(), handler, Listener::new(Arc::default()), requests).await;
            std::future::pending().await
        })
    }
}

impl JoinTarget for SimJoinTarget {
    fn call(&self, request: JoinRequest, deadline: Duration) -> BoxFuture<'_, Result<JoinAnswer, ApiError>> {
        async move {
            let request = encode(&Request::Join(request))
                .map_err(|error| ApiError::new(FailureKind::BadRequest, error))?;
            let answer = self.network.call(self.route.clone(), request, deadline, false).await?;
            match decode_response(&answer)? {
                Response::Join(answer) => Ok(answer),
                Response::Failed(failure) => Err(failure),
                Response::Member(_) | Response::Client(_) => Err(ApiError::unexpected_answer()),
            }
        }
        .boxed()
    }
}

/// Answers incoming requests, many at once, as long as the process runs.
pub async fn serve(
    network: Network,
    handler: Arc<dyn Handler>,
    mut listener: Listener,
    mut requests: mpsc::UnboundedReceiver<Incoming>,
) {
    while let Some(incoming) = requests.recv().await {
        match listener.admit(&*handler, &incoming.route) {
            Ok(caller) => _ = tokio::spawn(answer(network.clone(), handler.clone(), caller, incoming)),
            Err(refusal) => network.answer(incoming.call, Err(refusal)),
        }
    }
}

async fn answer(network: Network, handler: Arc<dyn Handler>, caller: Caller, incoming: Incoming) {
    let Incoming { call, release, route: Route { connection, .. }, request } = incoming;
    let Ok(request) = decode::<Request>(&request, FRAME_MAX_BYTES) else {
        return network.answer(call, Err(LinkError::Lost));
    };
    // A simulated sender has no hello with the receiver's release, so the conversions of both sides happen here.
    let codec = Codec::new(release.newest_level.min(Release::current().newest_level));
    let request = match request {
        Request::Client(request) => {
            codec.write_client_request(&request).map(|sent| Request::Client(sent.clone()))
        }
        request => codec.write_request(request),
    };
    let response = match request.map(|request| handler.try_handle_inline(connection, &caller, request)) {
        Err(refusal) => Ok(Response::Failed(refusal)),
        Ok(Ok(response)) => Ok(response),
        // The same timeout as in the real listener.
        Ok(Err(request)) => tokio::time::timeout(OVERALL, handler.handle(connection, caller, *request)).await,
    };
    if let Ok(response) = response {
        let response = codec.write_response(response);
        network.answer(call, encode(&response).map_err(|error| LinkError::Refused(error.to_string())));
    }
}

// What the listener of a simulated member checks before a request reaches its handler.

impl TokenProof {
    fn accepts(&self, other: &Self) -> bool {
        let mut accepted = self.keys.iter().filter(|(generation, _)| *generation >= self.oldest);
        accepted.any(|(_, own)| other.keys.iter().any(|(_, key)| key.mac(b"", &[]) == own.mac(b"", &[])))
    }
}

/// The listener of one process.
pub struct Listener {
    keys: Arc<EnvelopeKeys>,
    /// As with TLS, a proof holds for as long as its connection.
    proved: BTreeSet<ConnectionId>,
}

impl Listener {
    /// For a process with these keys.
    pub fn new(keys: Arc<EnvelopeKeys>) -> Self {
        Self { keys, proved: BTreeSet::new() }
    }

    /// The caller of a request.
    pub fn admit(&mut self, handler: &dyn Handler, route: &Route) -> Result<Caller, LinkError> {
        let Some(subject) = route.cert_subject else { return Ok(route.caller.clone()) };
        if !handler.admits(&CertSubject::Member(subject)) {
            return match route.caller {
                // Only comparisons have this caller.
                Caller::Recovering(_) => Ok(Caller::Unproven),
                _ => Err(LinkError::Refused("it is not a member of the group".into())),
            };
        }
        if let Some(theirs) = route.proof.as_ref().filter(|_| !self.proved.contains(&route.connection)) {
            let ours = TokenProof { keys: self.keys.clone(), oldest: handler.oldest_proof(subject.member) };
            if !ours.accepts(theirs) || !theirs.accepts(&ours) {
                return Err(LinkError::Refused("the members have no envelope key in common".into()));
            }
            self.proved.insert(route.connection);
        }
        Ok(route.caller.clone())
    }
}
