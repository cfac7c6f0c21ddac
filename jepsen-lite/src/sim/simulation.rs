//! The simulation: its machines, its network and its time, which only advances when its methods are called.

use super::addresses::Segment;
use super::host::{Host, TICK};
use super::leaks::PlaintextSearch;
use super::machine::Machine;
use super::network::{Network, Route};
use super::shared::OUTSIDE;
use super::{entropy, host};
use crate::environment::Environment;
use crate::history::{Event, Recorder};
use crate::limits;
use crate::rng::Rng;
use futures::FutureExt;
use futures::channel::oneshot;
use keyraft_core::codec::{decode, encode};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_engine::transport::Caller;
use keyraft_protocol::typed::TypedRequest;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, Request, Response};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The complete simulation.
pub struct Simulation {
    /// The network.
    pub network: Network,
    /// The virtual addresses.
    pub segment: Segment,
    /// The members' machines by index.
    pub machines: Vec<Machine>,
    /// The machines that are copies of those.
    pub copies: Vec<Machine>,
    /// The machine of clients and observers, which no fault affects.
    pub client_host: Host,
    now: Duration,
    rng: Rng,
    /// Processes that have exited by themselves since the last check, with the reason.
    pub exits: VecDeque<(usize, String)>,
    /// Records the deletions in tokens and the holders of addresses, once it is set.
    pub recorder: Option<Arc<Recorder>>,
}

impl Simulation {
    /// Creates machines without members. Everything that they write and send is searched for plaintext keys.
    pub fn new(
        machines: usize,
        dir: &Path,
        rng: &mut Rng,
        search: &Arc<PlaintextSearch>,
    ) -> Result<Self, String> {
        let network = Network::new(Rng::new(rng.below(u64::MAX)), search.clone());
        let segment = Segment::default();
        let mut client_host = Host::default();
        client_host.start(async {})?;
        Ok(Self {
            machines: (0..machines)
                .map(|index| Machine::new(index, dir, &network, &segment, search))
                .collect::<Result<_, _>>()?,
            copies: Vec::new(),
            network,
            segment,
            client_host,
            now: entropy::elapsed(),
            rng: Rng::new(rng.below(u64::MAX)),
            exits: VecDeque::new(),
            recorder: None,
        })
    }

    /// Starts the process of a member.
    pub(super) fn start_member(&mut self, index: usize) -> Result<(), String> {
        self.machines[index].start(self.now)
    }

    /// The time.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Advances the time by one tick.
    ///
    /// # Errors
    /// A process cannot be restarted.
    pub fn step(&mut self) -> Result<(), String> {
        self.network.deliver(self.now);
        for index in self.rng.shuffled((0..=self.machines.len()).collect()) {
            host::set_machine(index);
            match self.machines.get_mut(index) {
                Some(machine) => {
                    machine.host.step();
                    if let Some(recorder) = &self.recorder {
                        for key in machine.token.take_destroyed() {
                            recorder.record(Event::Destroyed { member: index, key: key.0 });
                        }
                    }
                }
                None => self.client_host.step(),
            }
        }
        for copy in &mut self.copies {
            host::set_machine(copy.index);
            copy.host.step();
        }
        if let Some(recorder) = &self.recorder {
            self.segment.record_holders(recorder);
        }
        self.now += TICK;
        entropy::set_now(self.now);
        for machine in &mut self.machines {
            if let Some(why) = machine.supervise(self.now)? {
                self.exits.push_back((machine.index, why));
            }
        }
        Ok(())
    }

    /// Advances the time by this duration.
    pub fn advance(&mut self, time: Duration) -> Result<(), String> {
        let until = self.now + time;
        while self.now < until {
            self.step()?;
        }
        Ok(())
    }

    /// Advances the time until a condition holds, which `what` describes.
    ///
    /// # Errors
    /// It does not hold within [`limits::RECOVERY_TIMEOUT`], or like [`Simulation::step`].
    pub fn advance_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.now + limits::RECOVERY_TIMEOUT;
        while !holds(self) {
            if self.now >= end {
                return Err(format!("timeout while waiting until {what}"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Runs a task that must succeed, because the group is healthy. `what` describes it.
    ///
    /// # Errors
    /// It fails or takes too long, or like [`Simulation::step`].
    pub fn complete<T: Send + 'static, E: std::fmt::Debug + Send + 'static>(
        &mut self,
        what: &str,
        task: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, String> {
        let result = self.run_task(task, limits::COMMAND_TIMEOUT)?;
        result.ok_or_else(|| format!("{what} takes too long"))?.map_err(|error| format!("{what}: {error:?}"))
    }

    /// The same for an operator's request to the first member.
    pub fn command<T>(&mut self, what: &str, typed: TypedRequest<T>) -> Result<T, String> {
        let reply = send_operator_request(self.network.clone(), 0, typed.request, limits::COMMAND_TIMEOUT);
        (typed.read)(self.complete(what, reply)?).map_err(|error| format!("{what}: {error}"))
    }

    /// Advances the time until a task outside of the members is complete. None if that takes longer than
    /// `limit`.
    pub fn run_task<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
        limit: Duration,
    ) -> Result<Option<T>, String> {
        let (output, result) = oneshot::channel();
        self.client_host.spawn(task.map(|done| drop(output.send(done))));
        self.wait_for(result, limit)
    }

    fn wait_for<T>(&mut self, mut task: oneshot::Receiver<T>, limit: Duration) -> Result<Option<T>, String> {
        let deadline = self.now + limit;
        while self.now < deadline {
            self.step()?;
            if let Ok(Some(done)) = task.try_recv() {
                return Ok(Some(done));
            }
        }
        Ok(None)
    }

    /// Runs a task on a machine instead of its member. None if that takes longer than `limit`.
    pub fn run_task_on<T: Send + 'static>(
        &mut self,
        index: usize,
        task: impl Future<Output = T> + Send + 'static,
        limit: Duration,
    ) -> Result<Option<T>, String> {
        let (output, result) = oneshot::channel();
        let machine = self.machines.get_mut(index).ok_or_else(|| format!("there is no machine {index}"))?;
        machine.run(task.map(|done| drop(output.send(done))))?;
        let done = self.wait_for(result, limit)?;
        self.machines[index].kill();
        Ok(done)
    }

    /// Sends an operator's request to a member, and advances the time until it is answered.
    ///
    /// # Errors
    /// Like [`Simulation::step`]. The inner error means that the member did not execute it.
    pub fn operator_request(
        &mut self,
        index: usize,
        request: ClientRequest,
        limit: Duration,
    ) -> Result<Result<Answer, ApiError>, String> {
        let reply = send_operator_request(self.network.clone(), index, request, limit);
        let no_answer = ApiError::new(FailureKind::Deadline, "no answer in time");
        Ok(self.run_task(reply, limit + TICK)?.unwrap_or(Err(no_answer)))
    }
}

impl Environment for Network {
    const PAUSE_MAX_MS: u64 = 500;

    fn uid(&self) -> u32 {
        0
    }

    async fn send(&self, member: usize, request: ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        send_operator_request(self.clone(), member, request, limit).await
    }

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn now() -> Duration {
        entropy::elapsed()
    }
}

/// Sends an operator's request to a member from its own machine, so that no network fault affects it.
///
/// # Errors
/// The member returned an error, or did not answer.
pub async fn send_operator_request(
    network: Network,
    index: usize,
    request: ClientRequest,
    limit: Duration,
) -> Result<Answer, ApiError> {
    send_as(Caller::Local { uid: 0, pid: None, is_operator: true }, network, index, request, limit).await
}

/// The same for any caller.
///
/// # Errors
/// The member returned an error, or did not answer.
pub async fn send_as(
    caller: Caller,
    network: Network,
    index: usize,
    request: ClientRequest,
    limit: Duration,
) -> Result<Answer, ApiError> {
    let no_answer = |why: &dyn std::fmt::Display| ApiError::new(FailureKind::Deadline, why);
    let route = Route {
        from: OUTSIDE,
        to: index,
        caller,
        cert_subject: None,
        proof: None,
        connection: network.connection(),
    };
    let request = encode(&Request::Client(request)).map_err(|error| no_answer(&error))?;
    let answer = network.call(route, request, limit, true).await.map_err(|error| no_answer(&error))?;
    match decode::<Response>(&answer, FRAME_MAX_BYTES).map_err(|error| no_answer(&error))? {
        Response::Client(answer) => Ok(answer),
        Response::Failed(failure) => Err(failure),
        Response::Member(_) | Response::Join(_) => Err(ApiError::unexpected_answer()),
    }
}
