//! The simulated network. It delivers requests and answers as bytes, each with its own delay. If a message is
//! lost, its sender is not informed, but waits for its deadline or until the connection is given up, like
//! with a real network.

use super::leaks::PlaintextSearch;
use super::shared::{MachineIndex, OUTSIDE, lock};
use crate::rng::Rng;
use keyraft_client::health::DEAD_AFTER;
use keyraft_core::codec::decode;
use keyraft_core::domain::{Generation, MemberId, Release};
use keyraft_core::limits::{FRAME_MAX_BYTES, SILENCE_MAX, UNACKNOWLEDGED_MAX};
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::transport::pki::MemberSubject;
use keyraft_engine::transport::{Caller, ConnectionId, LinkError};
use keyraft_protocol::{InDoubt, MemberRequest, Request, Response};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Minimum and maximum latency without a fault, milliseconds.
pub const LATENCY_MS: (u64, u64) = (1, 3);
/// Maximum additional delay of a message, milliseconds.
const DELAY_MAX_MS: u64 = 250;
/// The number of lost, duplicated or delayed messages per thousand on an unreliable link.
const LOST_PER_MILLE: u64 = 120;
const DUPLICATED_PER_MILLE: u64 = 200;
const DELAYED_PER_MILLE: u64 = 300;
/// Interval in which lost connections are detected, milliseconds.
const EXPIRY_CHECK_MS: u64 = 20;

/// Receives the encoded answer to a request.
pub type AnswerReceiver = oneshot::Receiver<Result<Vec<u8>, LinkError>>;

/// A request that arrives at a process.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// Its number.
    pub call: u64,
    /// The release of its sender.
    pub release: Release,
    /// Its sender and receiver.
    pub route: Route,
    /// The encoded request.
    pub request: Vec<u8>,
}

/// One side of the proof that two members have an envelope key in common.
#[derive(Clone, Debug)]
pub struct TokenProof {
    /// The keys of this side.
    pub keys: Arc<EnvelopeKeys>,
    /// The oldest generation that it accepts from the other side.
    pub oldest: Generation,
}

/// The sender and the receiver of a request.
#[derive(Clone, Debug)]
pub struct Route {
    /// The sending machine.
    pub from: MachineIndex,
    /// The receiving machine.
    pub to: MachineIndex,
    /// The caller.
    pub caller: Caller,
    /// The member in the caller's certificate.
    pub cert_subject: Option<MemberSubject>,
    /// What a running member proves when it connects.
    pub proof: Option<TokenProof>,
    /// The connection.
    pub connection: ConnectionId,
}

/// A defect of links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkFault {
    /// They lose messages.
    Loss,
    /// They deliver some messages twice.
    Duplication,
    /// They delay some messages, which changes their order.
    Delay,
}

/// A message in transit.
enum Message {
    Request(Incoming),
    Answer {
        call: u64,
        outcome: Result<Vec<u8>, LinkError>,
    },
    /// The connections to a process are broken, and no process listens.
    ProcessExited {
        at: MachineIndex,
        exited: MachineIndex,
    },
}

struct Pending {
    from: MachineIndex,
    to: MachineIndex,
    since: u64,
    reliable: bool,
    /// Since when the request or its answer is lost, milliseconds.
    lost_since: Option<u64>,
    /// Set if it was delivered twice: what is unknown if one copy is lost.
    duplicated: Option<InDoubt>,
    answer: oneshot::Sender<Result<Vec<u8>, LinkError>>,
}

/// What a process learns about other members, apart from answers.
#[derive(Debug, Default)]
pub struct PeerAbsences {
    /// Members whose process does not run.
    pub absent: Mutex<BTreeSet<MemberId>>,
    /// Incremented whenever a member becomes absent.
    pub absences: watch::Sender<u64>,
    /// Where it has last looked for each member. After a rollback or a restore, another machine can have the same id.
    pub machines: Mutex<BTreeMap<MemberId, MachineIndex>>,
}

impl PeerAbsences {
    fn mark_absent(&self, member: MemberId, machine: MachineIndex) {
        if lock(&self.machines).get(&member).is_some_and(|known| *known != machine) {
            return;
        }
        lock(&self.absent).insert(member);
        self.absences.send_modify(|count| *count += 1);
    }

    /// The member has answered.
    pub fn mark_present(&self, member: MemberId) {
        lock(&self.absent).remove(&member);
    }
}

/// A machine in the network.
#[derive(Default)]
struct Endpoint {
    listener: Option<mpsc::UnboundedSender<Incoming>>,
    absences: Option<Arc<PeerAbsences>>,
    member: Option<MemberId>,
    /// The first TLS certificate of the member that listens, DER.
    certificate: Option<Arc<[u8]>>,
    /// The address at which members reach it.
    address: String,
    /// Since when it is stopped, milliseconds.
    paused_since: Option<u64>,
}

struct Inner {
    /// The current time, milliseconds.
    now: u64,
    rng: Rng,
    /// By the time of arrival, then in the order of sending.
    messages: BTreeMap<(u64, u64), Message>,
    sent: u64,
    calls: u64,
    connections: u64,
    pending: BTreeMap<u64, Pending>,
    endpoints: BTreeMap<MachineIndex, Endpoint>,
    /// Interrupted links with the time of the interruption, milliseconds.
    cut_links: BTreeMap<(MachineIndex, MachineIndex), u64>,
    /// Machines with unreliable links.
    link_faults: BTreeMap<LinkFault, BTreeSet<MachineIndex>>,
    /// The last arrival on each link that keeps the order.
    last_arrivals: BTreeMap<(MachineIndex, MachineIndex), u64>,
    /// Searches all messages for plaintext keys.
    search: Arc<PlaintextSearch>,
}

/// The network. Clones refer to the same one.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Inner>>);

impl Network {
    /// A network without faults. All messages are searched for plaintext keys.
    pub fn new(rng: Rng, search: Arc<PlaintextSearch>) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            now: 0,
            rng,
            messages: BTreeMap::new(),
            sent: 0,
            calls: 0,
            connections: 0,
            pending: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            cut_links: BTreeMap::new(),
            link_faults: BTreeMap::new(),
            last_arrivals: BTreeMap::new(),
            search,
        })))
    }

    /// A new connection id.
    pub fn connection(&self) -> ConnectionId {
        let mut inner = lock(&self.0);
        inner.connections += 1;
        ConnectionId(inner.connections)
    }

    /// A process starts to listen as this member.
    pub fn listen(&self, machine: MachineIndex, member: MemberId) -> mpsc::UnboundedReceiver<Incoming> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut inner = lock(&self.0);
        let endpoint = inner.endpoints.entry(machine).or_default();
        endpoint.listener = Some(sender);
        endpoint.member = Some(member);
        receiver
    }

    /// Sets the certificate that the process on a machine presents until it ends.
    pub fn present(&self, machine: MachineIndex, certificate: &[u8]) {
        lock(&self.0).endpoints.entry(machine).or_default().certificate = Some(certificate.into());
    }

    /// None while no member runs there.
    pub fn certificate_at(&self, machine: MachineIndex) -> Option<Arc<[u8]>> {
        lock(&self.0).endpoints.get(&machine)?.certificate.clone()
    }

    /// Gives a machine its address.
    pub fn set_address(&self, machine: MachineIndex, address: String) {
        lock(&self.0).endpoints.entry(machine).or_default().address = address;
    }

    /// The machine that has this address now.
    pub fn machine_with(&self, address: &str) -> Option<MachineIndex> {
        lock(&self.0).endpoints.iter().find_map(|(machine, at)| (at.address == address).then_some(*machine))
    }

    /// Removes a machine for good. Nobody is informed.
    pub fn remove(&self, machine: MachineIndex) {
        lock(&self.0).endpoints.remove(&machine);
    }

    /// Registers a process for information about absent members.
    pub fn register_absences(&self, machine: MachineIndex, absences: Arc<PeerAbsences>) {
        lock(&self.0).endpoints.entry(machine).or_default().absences = Some(absences);
    }

    /// A process has ended: its connections break, and all members that can reach its machine are informed.
    pub fn disconnect(&self, machine: MachineIndex) {
        let mut inner = lock(&self.0);
        let endpoint = inner.endpoints.entry(machine).or_default();
        endpoint.listener = None;
        endpoint.certificate = None;
        endpoint.absences = None;
        inner.pending.retain(|_, pending| pending.from != machine);
        let broken: Vec<(u64, MachineIndex)> = inner
            .pending
            .iter()
            .filter(|(_, pending)| pending.to == machine)
            .map(|(call, pending)| (*call, pending.from))
            .collect();
        for (call, from) in broken {
            inner.send(machine, from, Message::Answer { call, outcome: Err(LinkError::Lost) }, true);
        }
        let others: Vec<MachineIndex> =
            inner.endpoints.keys().copied().filter(|other| *other != machine).collect();
        for other in others {
            inner.send(machine, other, Message::ProcessExited { at: other, exited: machine }, true);
        }
    }

    /// Stops or continues a process.
    pub fn pause(&self, machine: MachineIndex, paused: bool) {
        let mut inner = lock(&self.0);
        let since = inner.now;
        inner.endpoints.entry(machine).or_default().paused_since = paused.then_some(since);
    }

    /// Sets the interrupted links, each from the first machine to the second.
    pub fn set_cut_links(&self, links: &BTreeSet<(MachineIndex, MachineIndex)>) {
        let mut inner = lock(&self.0);
        let now = inner.now;
        inner.cut_links.retain(|link, _| links.contains(link));
        for link in links {
            inner.cut_links.entry(*link).or_insert(now);
        }
    }

    /// Sets the machines whose links have this defect.
    pub fn set_link_fault(&self, fault: LinkFault, members: BTreeSet<MachineIndex>) {
        lock(&self.0).link_faults.insert(fault, members);
    }

    /// The member on a machine.
    pub fn member_at(&self, machine: MachineIndex) -> Option<MemberId> {
        lock(&self.0).endpoints.get(&machine).and_then(|endpoint| endpoint.member)
    }

    /// True while a process on this machine accepts requests.
    pub fn is_listening(&self, machine: MachineIndex) -> bool {
        lock(&self.0).endpoints.get(&machine).is_some_and(|endpoint| endpoint.listener.is_some())
    }

    /// The machine of a member.
    pub fn machine_of(&self, member: MemberId) -> Option<MachineIndex> {
        let inner = lock(&self.0);
        inner.endpoints.iter().find_map(|(machine, at)| (at.member == Some(member)).then_some(*machine))
    }

    /// Sends a request. Returns its number, and the receiver of its answer. `reliable` is true for observers,
    /// which no fault affects.
    pub fn send_request(&self, route: Route, request: Vec<u8>, reliable: bool) -> (u64, AnswerReceiver) {
        let (answer, receiver) = oneshot::channel();
        let mut inner = lock(&self.0);
        inner.calls += 1;
        let (call, since) = (inner.calls, inner.now);
        let Route { from, to, .. } = route;
        let pending = Pending { from, to, since, reliable, lost_since: None, duplicated: None, answer };
        inner.pending.insert(call, pending);
        inner.search.check_request(from, to, &request);
        inner.send(
            from,
            to,
            Message::Request(Incoming { call, release: Release::current(), route, request }),
            reliable,
        );
        (call, receiver)
    }

    /// True if the sender of a request would hear that the receiver is working on it.
    pub fn is_in_progress(&self, call: u64) -> bool {
        let inner = lock(&self.0);
        inner.pending.get(&call).is_some_and(|pending| {
            pending.lost_since.is_none()
                && !inner.cut_links.contains_key(&(pending.to, pending.from))
                && inner.endpoints.get(&pending.to).is_some_and(|endpoint| endpoint.paused_since.is_none())
        })
    }

    /// Sends a request, and waits for its answer.
    ///
    /// # Errors
    /// Like with real connections, at the latest at the deadline.
    pub async fn call(
        &self,
        route: Route,
        request: Vec<u8>,
        deadline: Duration,
        reliable: bool,
    ) -> Result<Vec<u8>, LinkError> {
        let (_, answer) = self.send_request(route, request, reliable);
        match tokio::time::timeout(deadline, answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(LinkError::Lost),
            Err(_) => Err(LinkError::Deadline),
        }
    }

    /// A process answers a request.
    pub fn answer(&self, call: u64, outcome: Result<Vec<u8>, LinkError>) {
        let mut inner = lock(&self.0);
        let route = inner.pending.get(&call).map(|pending| (pending.from, pending.to, pending.reliable));
        if let Some((from, to, reliable)) = route {
            if let Ok(answer) = &outcome {
                inner.search.check_answer(to, from, answer);
            }
            inner.send(to, from, Message::Answer { call, outcome }, reliable);
        }
    }

    /// False if a message between members is lost and its connection is not given up yet. Until then, a
    /// member may still be isolated although all faults have ended.
    pub fn is_healed(&self) -> bool {
        let inner = lock(&self.0);
        !inner.pending.values().any(|pending| pending.lost_since.is_some() && pending.from != OUTSIDE)
    }

    /// Delivers all messages that have arrived by this time.
    pub fn deliver(&self, now: Duration) {
        let mut inner = lock(&self.0);
        let inner = &mut *inner;
        inner.now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        while let Some(entry) = inner.messages.first_entry().filter(|entry| entry.key().0 <= inner.now) {
            let message = entry.remove();
            inner.deliver_message(message);
        }
        if inner.now.is_multiple_of(EXPIRY_CHECK_MS) {
            inner.expire_connections();
        }
    }
}

impl Inner {
    fn has_fault(&self, fault: LinkFault, from: MachineIndex, to: MachineIndex) -> bool {
        self.link_faults.get(&fault).is_some_and(|members| members.contains(&from) || members.contains(&to))
    }

    /// Sends or loses a message.
    fn send(&mut self, from: MachineIndex, to: MachineIndex, message: Message, reliable: bool) {
        if self.cut_links.contains_key(&(from, to)) {
            self.mark_lost(&message);
            return;
        }
        let mut chance = |of: u64| !reliable && self.rng.below(1000) < of;
        let (lost, duplicated, delayed) =
            (chance(LOST_PER_MILLE), chance(DUPLICATED_PER_MILLE), chance(DELAYED_PER_MILLE));
        if lost && self.has_fault(LinkFault::Loss, from, to) {
            self.mark_lost(&message);
            return;
        }
        // A second answer to a request would be ignored.
        if duplicated
            && self.has_fault(LinkFault::Duplication, from, to)
            && let Message::Request(incoming) = &message
        {
            if let Some(pending) = self.pending.get_mut(&incoming.call) {
                pending.duplicated = Some(in_doubt(&incoming.request));
            }
            let delivery_ms = self.now + LATENCY_MS.0 + self.rng.below(DELAY_MAX_MS);
            self.enqueue(delivery_ms, Message::Request(incoming.clone()));
        }
        let latency = LATENCY_MS.0 + self.rng.below(LATENCY_MS.1 - LATENCY_MS.0 + 1);
        let delivery_ms = if delayed && self.has_fault(LinkFault::Delay, from, to) {
            self.now + latency + self.rng.below(DELAY_MAX_MS)
        } else {
            let last = self.last_arrivals.entry((from, to)).or_default();
            *last = (self.now + latency).max(*last);
            *last
        };
        self.enqueue(delivery_ms, message);
    }

    fn mark_lost(&mut self, message: &Message) {
        let call = match message {
            Message::Request(incoming) => incoming.call,
            Message::Answer { call, .. } => *call,
            Message::ProcessExited { .. } => return,
        };
        if let Some(pending) = self.pending.get_mut(&call) {
            pending.lost_since = Some(self.now);
        }
    }

    fn enqueue(&mut self, delivery_ms: u64, message: Message) {
        self.sent += 1;
        self.messages.insert((delivery_ms, self.sent), message);
    }

    fn deliver_message(&mut self, message: Message) {
        match message {
            Message::Request(incoming) => {
                let Incoming { call, route: Route { from, to, .. }, .. } = incoming;
                let endpoint = self.endpoints.get(&to);
                let delivered = endpoint
                    .and_then(|endpoint| endpoint.listener.as_ref())
                    .is_some_and(|to| to.send(incoming).is_ok());
                if !delivered {
                    let outcome = Err(LinkError::Unreachable("connection refused".into()));
                    self.send(to, from, Message::Answer { call, outcome }, true);
                }
            }
            Message::Answer { call, outcome } => {
                let Some(pending) = self.pending.remove(&call) else { return };
                if let Err(LinkError::Unreachable(_)) = &outcome {
                    self.mark_absent(pending.from, pending.to);
                }
                let outcome = match pending.duplicated {
                    Some(in_doubt) => outcome_of_copy(outcome, in_doubt),
                    None => outcome,
                };
                // The caller may have stopped waiting.
                let _ = pending.answer.send(outcome);
            }
            Message::ProcessExited { at, exited } => {
                if self.endpoints.get(&exited).is_some_and(|endpoint| endpoint.listener.is_none()) {
                    self.mark_absent(at, exited);
                }
            }
        }
    }

    fn mark_absent(&self, at: MachineIndex, exited: MachineIndex) {
        let absences = self.endpoints.get(&at).and_then(|endpoint| endpoint.absences.as_ref());
        let member = self.endpoints.get(&exited).and_then(|endpoint| endpoint.member);
        if let (Some(absences), Some(member)) = (absences, member) {
            absences.mark_absent(member, exited);
        }
    }

    /// Ends requests whose connection a real process would have given up by now.
    fn expire_connections(&mut self) {
        let now = self.now;
        let has_expired = |since: Option<u64>, call: u64, limit: Duration| {
            since.is_some_and(|since| {
                now.saturating_sub(since.max(call)) >= u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)
            })
        };
        let lost: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, pending)| {
                let (from, to) = (pending.from, pending.to);
                let cut =
                    self.cut_links.get(&(from, to)).or_else(|| self.cut_links.get(&(to, from))).copied();
                let paused = self.endpoints.get(&to).and_then(|endpoint| endpoint.paused_since);
                let silence = if from == OUTSIDE { DEAD_AFTER } else { SILENCE_MAX };
                // A process retransmits lost data until its connection is given up. An application has its
                // own timeouts.
                let lost = pending.lost_since.filter(|_| from != OUTSIDE);
                has_expired(cut, pending.since, UNACKNOWLEDGED_MAX)
                    || has_expired(lost, pending.since, UNACKNOWLEDGED_MAX)
                    || has_expired(paused, pending.since, silence)
            })
            .map(|(call, _)| *call)
            .collect();
        for call in lost {
            if let Some(pending) = self.pending.remove(&call) {
                // Applications distinguish silence from a broken connection.
                let why = if pending.from == OUTSIDE { LinkError::Deadline } else { LinkError::Lost };
                let _ = pending.answer.send(Err(why));
            }
        }
        // Removes requests whose callers have stopped waiting.
        self.pending.retain(|_, pending| !pending.answer.is_closed());
    }
}

/// What is unknown about a request that was delivered twice.
fn in_doubt(request: &[u8]) -> InDoubt {
    match decode::<Request>(request, FRAME_MAX_BYTES) {
        Ok(Request::Client(request)) => request.in_doubt(),
        Ok(Request::Process(keyraft_protocol::ProcessRequest::Call(_, MemberRequest::Forward(request)))) => {
            request.in_doubt()
        }
        Ok(Request::Member(_) | Request::Join(_) | Request::Process(_)) | Err(_) => InDoubt::Creation,
    }
}

/// Real connections do not deliver anything twice. A request arrives twice if a connection breaks and the
/// caller repeats it. Such a caller knows that an error of one copy says nothing about the other one.
fn outcome_of_copy(outcome: Result<Vec<u8>, LinkError>, of: InDoubt) -> Result<Vec<u8>, LinkError> {
    match outcome.as_deref().map(|bytes| decode::<Response>(bytes, FRAME_MAX_BYTES)) {
        Ok(Ok(Response::Failed(failure))) if failure.clone().or_indeterminate(of) != failure => {
            Err(LinkError::Lost)
        }
        // The other copy may arrive later, when a process listens.
        Err(LinkError::Unreachable(_)) => Err(LinkError::Lost),
        _ => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::MARK_BYTES;

    #[test]
    fn call_lost_in_a_partition_fails_even_after_it_heals() {
        let network = Network::new(Rng::new(1), Arc::new(PlaintextSearch::new([0; MARK_BYTES])));
        let _requests = network.listen(1, MemberId(2));
        let route = |from: MachineIndex| Route {
            from,
            to: 1,
            caller: Caller::Unproven,
            cert_subject: None,
            proof: None,
            connection: network.connection(),
        };
        for (from, is_member) in [(0, true), (OUTSIDE, false)] {
            network.set_cut_links(&BTreeSet::from([(from, 1)]));
            let (_, mut answer) = network.send_request(route(from), Vec::new(), false);
            network.set_cut_links(&BTreeSet::new());
            assert_eq!(network.is_healed(), !is_member);
            let later =
                lock(&network.0).now + u64::try_from(UNACKNOWLEDGED_MAX.as_millis()).expect("is short");
            network.deliver(Duration::from_millis(later - EXPIRY_CHECK_MS));
            assert_eq!(network.is_healed(), !is_member);
            network.deliver(Duration::from_millis(later));
            assert!(network.is_healed());
            // An application has its own timeouts.
            assert_eq!(matches!(answer.try_recv(), Ok(Err(LinkError::Lost))), is_member);
        }
    }
}
