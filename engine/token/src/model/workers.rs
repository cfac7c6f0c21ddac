//! Executes the tasks of a simulated token, instead of threads: asynchronous tasks of the caller's runtime,
//! as many at once as there would be threads. Each waits for the token's simulated duration, during which it
//! counts as being in progress, and then completes immediately.

use super::super::ModuleSource;
use super::super::token_state::TokenInner;
use super::ModelToken;
use crate::workers::session_pool::{Queue, WorkerSession};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;

/// The tasks of an open token.
pub(in super::super) struct ModelWorkers {
    queue: Arc<Queue>,
    token: Arc<ModelToken>,
    busy: AtomicUsize,
    /// None once it is closed.
    owner: Mutex<Option<Owner>>,
}

/// Keeps the token open. The fields are dropped in this order.
#[derive(Clone)]
struct Owner {
    inner: Arc<TokenInner>,
    _alive: Arc<watch::Sender<()>>,
}

/// Counts a running task until it is dropped.
struct RunningTask(Arc<ModelWorkers>);

impl Drop for RunningTask {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ModelWorkers {
    /// Creates one for a simulated token. None for a token with threads.
    pub fn of(
        source: &ModuleSource,
        (inner, queue, alive): (&Arc<TokenInner>, &Arc<Queue>, &Arc<watch::Sender<()>>),
    ) -> Option<Arc<Self>> {
        let ModuleSource::Model(token) = source else { return None };
        Some(Arc::new(Self {
            queue: queue.clone(),
            token: token.clone(),
            busy: AtomicUsize::new(0),
            owner: Mutex::new(Some(Owner { inner: inner.clone(), _alive: alive.clone() })),
        }))
    }

    /// True if the token's calls take virtual time.
    pub fn is_slow(&self) -> bool {
        self.token.pace.is_slow()
    }

    /// Closes the token as soon as the last running task has ended.
    pub fn close(&self) {
        self.owner.lock().take();
    }

    /// Executes the waiting tasks. Outside of a runtime, they wait for the next one.
    pub fn start_worker(self: &Arc<Self>) {
        let Some(owner) = self.owner.lock().clone() else { return };
        if self.busy.load(Ordering::Relaxed) < limits::TOKEN_THREADS
            && tokio::runtime::Handle::try_current().is_ok()
        {
            self.busy.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(work(owner, RunningTask(self.clone())));
        }
    }
}

async fn work(owner: Owner, busy: RunningTask) {
    let (inner, workers) = (&owner.inner, &busy.0);
    let mut worker = WorkerSession::default();
    while let Some(job) = workers.queue.take() {
        if job.has_waiting_caller() {
            let _call = inner.state.calls.begin(job.kind(), Clock.now());
            workers.token.pace.pass().await;
            job.run(inner, &mut worker);
        }
    }
}
