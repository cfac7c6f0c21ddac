//! Requests to the member in this process.

use super::runtime::block_on;
use crate::calls::worker_pool::WorkerPool;
use keyraft_client::CallError;
use keyraft_client::clock::Clock;
use keyraft_client::failover::{AttemptEnd, AttemptResult};
use keyraft_client::limits;
use keyraft_client::protocol::{Answer, ApiError, ClientRequest, FailureKind};
use keyraft_engine::member::{Engine, Monitor, Service};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// A member gives up at its caller's deadline, and says why. This is how long that answer is awaited.
const LAST_ANSWER_WAIT: Duration = Duration::from_millis(100);

/// The member in this process, until it is stopped. Keys refer to it, and must not keep its data directory open.
#[derive(Clone)]
pub(crate) struct LocalMember {
    state: Arc<RwLock<State>>,
    has_changed: Arc<Notify>,
    /// Each request has a receiver, and ends when a value is sent.
    requests: watch::Sender<()>,
    pub workers: Arc<WorkerPool>,
}

#[derive(Clone)]
enum State {
    Running(Service, Monitor),
    Restarting,
    Stopped,
}

impl State {
    fn running(engine: &Engine) -> Self {
        Self::Running(engine.service(), engine.monitor())
    }
}

impl LocalMember {
    pub fn new(engine: &Engine) -> Self {
        let state = Arc::new(RwLock::new(State::running(engine)));
        Self {
            state,
            has_changed: Arc::default(),
            requests: watch::Sender::default(),
            workers: Arc::default(),
        }
    }

    /// Executes a request. An error if the member does not run.
    pub async fn call(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let mut cancelled = self.requests.subscribe();
        tokio::select! {
            biased;
            answer = self.execute(request) => answer,
            _ = cancelled.changed() => {
                Err(ApiError::new(FailureKind::Deadline, "the member in this process stopped before it answered"))
            }
        }
    }

    async fn execute(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let (changed, state) = (self.has_changed.notified(), self.state.read().clone());
        match state {
            // A watch has nothing to finish, and is told at once.
            State::Running(service, _) if is_long_poll(&request) => tokio::select! {
                answer = Box::pin(service.call(request)) => answer,
                () = changed => Err(ApiError::new(FailureKind::Busy, "the member in this process is stopping")),
            },
            State::Running(service, _) => service.call(request).await,
            State::Restarting => {
                Err(ApiError::new(FailureKind::Busy, "the member in this process is restarting"))
            }
            State::Stopped => {
                Err(ApiError::new(FailureKind::Refused, "the member in this process was stopped"))
            }
        }
    }

    /// Sets where requests go, unless the member was stopped. None while it restarts.
    pub fn replace(&self, engine: Option<&Engine>) {
        let mut state = self.state.write();
        if !matches!(*state, State::Stopped) {
            *state = engine.map_or(State::Restarting, State::running);
        }
        self.has_changed.notify_waiters();
    }

    /// Executes a request for a thread that may block.
    pub fn attempt(&self, request: ClientRequest, deadline: Instant) -> AttemptResult {
        let (member, limit) = (self.clone(), deadline.saturating_duration_since(Clock.now()));
        match block_on(limit + LAST_ANSWER_WAIT, async move { member.call(request).await }) {
            Ok(answer) => AttemptResult::done(answer.map_err(CallError::Failed)),
            Err(_) => AttemptResult { end: AttemptEnd::Unfinished, answer_lost: true, member_lost: false },
        }
    }

    /// True if it uses keys, or is a standby member that could.
    pub fn serves(&self) -> bool {
        matches!(&*self.state.read(), State::Running(_, monitor) if monitor.health().refuses.is_none())
    }

    pub fn is_formed(&self) -> bool {
        matches!(&*self.state.read(), State::Running(_, monitor) if monitor.is_formed())
    }

    pub fn is_stopped(&self) -> bool {
        matches!(*self.state.read(), State::Stopped)
    }

    /// Later requests fail.
    pub fn stop(&self) {
        *self.state.write() = State::Stopped;
        self.has_changed.notify_waiters();
    }

    /// Cancels the requests that a stopped engine has left, because they keep the data directory open.
    pub fn cancel_requests(&self) {
        self.requests.send_replace(());
    }

    /// Stops the engine, and waits until its requests are gone.
    pub async fn stop_engine(&self, engine: Engine) {
        engine.stop().await;
        self.cancel_requests();
        let _ = tokio::time::timeout(limits::ATTEMPT, self.requests.closed()).await;
    }
}

/// The groups of a member in this process call it as operators.
fn is_long_poll(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest::Operator(call) if call.request.values().is_some_and(|it| !it.wait().is_zero()))
}
