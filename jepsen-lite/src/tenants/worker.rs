//! Executes and records calls in tenants.

use super::call::{Action, Ending, TenantCall};
use super::plan::{TENANTS, TenantKeys};
use super::requests::Requests;
use crate::history::{Event, Function, worker_event};
use crate::limits;
use crate::rng::Rng;
use crate::workload::WorkloadConfig;
use keyraft_core::domain::{ClientId, ClientRole, LogIndex, MemberId};
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind, RetryAdvice, typed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The workers during the faults. One with this index prepares the run, and observes its end.
pub const WORKERS: usize = 2;
/// Attempts of a change. They outlast most faults, because a grant with an unknown outcome excuses all later calls.
const ATTEMPTS_MAX: usize = 100;
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What differs between simulated and real runs.
pub trait Environment {
    /// The longest pause between two calls, milliseconds.
    const PAUSE_MAX_MS: u64;

    /// The user id that members see at their sockets.
    fn uid(&self) -> u32;
    /// Sends a request once, to the socket of a member.
    fn send(
        &mut self,
        member: usize,
        request: ClientRequest,
        limit: Duration,
    ) -> impl Future<Output = ApiResult<Answer>>;
    /// Waits.
    fn sleep(time: Duration) -> impl Future<Output = ()>;
    /// Adds an event to the history.
    fn record(&self, event: Event);
}

/// Makes one call at a time.
pub struct TenantWorker<E> {
    environment: E,
    index: usize,
    members: usize,
    rng: Rng,
    requests: Requests,
}

impl<E: Environment> TenantWorker<E> {
    /// The worker with this index.
    pub fn new(environment: E, config: &WorkloadConfig, index: usize) -> Self {
        let mut rng = Rng::new(!config.seed ^ ((index as u64) << 32));
        let id = ClientId { born: LogIndex(1), nonce: rng.below(u64::MAX) };
        let requests = Requests::new(id, environment.uid(), config.seed);
        Self { environment, index, members: config.members, rng, requests }
    }

    /// Creates the tenants in a new and healthy group.
    ///
    /// # Errors
    /// The group refuses a step.
    pub async fn create_tenants(mut self) -> Result<(), String> {
        for tenant in 1..=TENANTS {
            for request in self.requests.create_tenant(tenant) {
                let answer = self.environment.send(0, request, limits::COMMAND_TIMEOUT).await;
                answer.map_err(|why| {
                    format!("creating a partition, which only the workloads tenants and mix need: {why}")
                })?;
            }
        }
        Ok(())
    }

    /// Makes random calls while `is_running`.
    pub async fn run(mut self, keys: &Mutex<TenantKeys>, is_running: impl Fn() -> bool) {
        let keys = || keys.lock().unwrap_or_else(PoisonError::into_inner);
        let mut due =
            vec![TenantCall::new(Action::Grant(Some(ClientRole::Officer)), 1 + self.index as u32, None)];
        while is_running() {
            let Some(call) = due.pop() else {
                E::sleep(Duration::from_millis(self.rng.below(E::PAUSE_MAX_MS))).await;
                let member = self.rng.below(self.members as u64) as usize;
                due.push(TenantCall { member, ..keys().next_call(&mut self.rng) });
                continue;
            };
            if call.by_client && !self.requests.is_logged_in(call.tenant) {
                self.execute(TenantCall { action: Action::Login, key: None, ..call }, None, &is_running)
                    .await;
            }
            let ending = self.execute(call, None, &is_running).await;
            due.extend(keys().follow_up(call, &ending, self.members));
        }
    }

    /// Every member lists the existing and the kept keys of each tenant, and uses the existing ones.
    pub async fn record_final_state(mut self, is_running: impl Fn() -> bool) {
        for member in 0..self.members {
            let status = typed::status();
            let answer =
                self.environment.send(member, status.request, limits::FINAL_OBSERVATION_TIMEOUT).await;
            // The checkers report what is missing.
            let Ok(id) = answer.and_then(status.read).map(|status| status.answered_by) else { continue };
            for tenant in 1..=TENANTS {
                let call = |action, key| TenantCall {
                    member,
                    is_final: true,
                    ..TenantCall::new(action, tenant, key)
                };
                let mut due = vec![call(Action::Find, None), call(Action::ListDeleted, None)];
                while let Some(next) = due.pop() {
                    let ending = self.execute(next, Some(id), &is_running).await;
                    if next.action == Action::Find {
                        due.extend(ending.keys().iter().map(|key| call(Action::Use, Some(*key))));
                    } else {
                        due.extend(ending.keys().last().map(|last| call(Action::ListDeleted, Some(*last))));
                    }
                }
            }
        }
    }

    /// A change is repeated with the same id at one member after another.
    async fn execute(
        &mut self,
        call: TenantCall,
        at: Option<MemberId>,
        is_running: &impl Fn() -> bool,
    ) -> Ending {
        let (request, limit) = (self.requests.request(call, at), limits::OBSERVATION_TIMEOUT);
        self.environment.record(worker_event(Function::TenantCall, self.index, &call));
        let mut answer = self.environment.send(call.member, request.clone(), limit).await;
        let mut attempts = 1;
        while answer.as_ref().is_err_and(|failure| failure.retry_advice() != RetryAdvice::Fail)
            && (call.action.changes() || call.is_final)
            && attempts < ATTEMPTS_MAX
            && is_running()
        {
            E::sleep(RETRY_PAUSE).await;
            answer =
                self.environment.send((call.member + attempts) % self.members, request.clone(), limit).await;
            attempts += 1;
        }
        if attempts > 1 {
            // A refusal says nothing about the earlier attempts.
            answer = answer.map_err(|failure| ApiError { kind: FailureKind::Deadline, ..failure });
        }
        let ending = self.requests.ending(call, answer);
        self.environment.record(worker_event(Function::TenantEnding, self.index, &ending));
        ending
    }
}
