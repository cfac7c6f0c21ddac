//! Worker pool of an open token: threads that run its PKCS#11 calls, or tasks for the simulated token.

use super::fair_share::Share;
use super::session_pool::{CallerSessions, Queue, TokenJob, WorkerSession};
use super::watchdog::Work;
use crate::device::slot;
use crate::device::temp_objects::Throwaway;
#[cfg(feature = "test-hooks")]
use crate::model::ModelWorkers;
use crate::token_state::{TokenInner, TokenState};
use crate::{Result, TokenConfig, TokenError};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// An open token and its worker threads. Dropping it closes the token and waits for the threads.
pub(crate) struct WorkerPool {
    pub queue: Arc<Queue>,
    pub caller_sessions: CallerSessions,
    pub state: Arc<TokenState>,
    pub health_interval: Duration,
    /// When a health check last used the owner session.
    pub owner_kept_alive: Arc<Mutex<Instant>>,
    /// The number of key generations and slow signatures in progress, which may block a token for seconds.
    pub generating: AtomicUsize,
    /// The number of tasks and operations since it was opened.
    pub calls: AtomicU64,
    /// Closed when the last thread has closed its session.
    pub alive: watch::Receiver<()>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Executes the tasks of a simulated token instead of threads.
    #[cfg(feature = "test-hooks")]
    pub model_workers: Option<Arc<ModelWorkers>>,
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.close();
        if self.is_model() {
            return;
        }
        // If the process exited while a thread is still closing its session, the library's destructors would
        // run at the same time, which crashes SoftHSM.
        let deadline = Clock.now() + limits::CLOSE_GRACE;
        while (self.alive.has_changed().is_ok() || self.caller_sessions.is_in_use()) && Clock.now() < deadline
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.alive.has_changed().is_err() {
            self.join();
        }
    }
}

impl WorkerPool {
    /// Opens the token and starts the threads.
    pub fn start(config: &TokenConfig, throwaway: Option<Throwaway>) -> Result<Self> {
        let inner = Arc::new(slot::open(config, throwaway)?);
        let (alive_sender, alive) = watch::channel(());
        let alive_sender = Arc::new(alive_sender);
        let state = inner.state.clone();
        let (threads, callers) = match config.settings.session_shares() {
            // Every session then serves every kind of call. A thread switch is nothing beside the call to a device.
            (threads, callers) if state.concurrent_writes => (threads + callers, 0),
            // Each shard can work at the same time as the others.
            (threads, callers) => (threads.max(inner.shards.count()), callers.max(inner.shards.count())),
        };
        let queue = Arc::new(Queue::new(threads));
        let workers = Self {
            queue: queue.clone(),
            caller_sessions: CallerSessions::new(Arc::downgrade(&inner), state.calls.clone(), callers),
            state,
            health_interval: config.settings.health_interval,
            owner_kept_alive: Arc::new(Mutex::new(Clock.now())),
            generating: AtomicUsize::new(0),
            calls: AtomicU64::new(0),
            alive,
            threads: Mutex::default(),
            #[cfg(feature = "test-hooks")]
            model_workers: ModelWorkers::of(&config.source, (&inner, &queue, &alive_sender)),
        };
        if workers.is_model() {
            return Ok(workers);
        }
        for number in 0..threads {
            let (inner, queue, alive_sender) = (inner.clone(), queue.clone(), alive_sender.clone());
            let run = move || {
                let (mut worker, wakeup) = (WorkerSession::default(), Arc::default());
                let mut ended = None;
                while let Some(job) = queue.pop(&wakeup, ended) {
                    ended = Some(job.share());
                    // After a panic the session and the result are lost, but the thread continues.
                    if catch_unwind(AssertUnwindSafe(|| run(job, &inner, &mut worker))).is_err() {
                        worker = WorkerSession::default();
                    }
                }
                // The session is closed before the end of this thread is signalled.
                drop(worker);
                drop(inner);
                drop(alive_sender);
            };
            let started = std::thread::Builder::new().name(format!("token-{number}")).spawn(run);
            workers.threads.lock().push(started.map_err(|error| TokenError::Module {
                path: "threads".into(),
                reason: format!("the operating system starts no thread: {error}"),
            })?);
        }
        Ok(workers)
    }

    /// Counts a call on the caller's thread, or refuses it if only a task can make it.
    pub fn begin_blocking_call(&self) -> Result<()> {
        let needs_task = self.state.concurrent_writes;
        // Virtual time cannot be waited for on a thread.
        #[cfg(feature = "test-hooks")]
        let needs_task = needs_task || self.model_workers.as_ref().is_some_and(|model| model.is_slow());
        if needs_task {
            return Err(TokenError::Busy(self.queue.waiting()));
        }
        self.calls.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// The number of tasks that run at once.
    pub fn size(&self) -> usize {
        self.threads.lock().len().max(1)
    }

    /// Queues a task, ahead of all others if `is_urgent` is true.
    pub fn submit(&self, job: Box<dyn TokenJob>, is_urgent: bool) -> Result<()> {
        self.queue.push(job, is_urgent)?;
        #[cfg(feature = "test-hooks")]
        self.model_workers.iter().for_each(ModelWorkers::start_worker);
        Ok(())
    }

    /// Accepts no more tasks, and closes the token when the running ones have ended.
    pub fn close(&self) {
        self.caller_sessions.close();
        self.queue.close();
        #[cfg(feature = "test-hooks")]
        self.model_workers.iter().for_each(|model_workers| model_workers.close());
    }

    /// Joins the threads. Call it once `alive` is closed: then they have closed their sessions and end
    /// immediately. OpenSSL 3 (used by SoftHSM) frees thread-local data when a thread exits, and crashes if
    /// the process exits at the same time.
    pub fn join(&self) {
        for thread in self.threads.lock().drain(..) {
            // Panics were caught.
            let _ = thread.join();
        }
    }

    /// True if there are no threads.
    fn is_model(&self) -> bool {
        #[cfg(feature = "test-hooks")]
        return self.model_workers.is_some();
        #[cfg(not(feature = "test-hooks"))]
        false
    }
}

/// A task and the channel for its result.
pub(crate) struct Task<T, W> {
    pub kind: Work,
    pub share: Share,
    pub sender: oneshot::Sender<Result<T>>,
    pub work: W,
}

impl<T, W> TokenJob for Task<T, W>
where
    T: Send,
    W: FnOnce(&TokenInner, &mut WorkerSession) -> Result<T> + Send,
{
    fn kind(&self) -> Work {
        self.kind
    }

    fn share(&self) -> Share {
        self.share
    }

    fn has_waiting_caller(&self) -> bool {
        !self.sender.is_closed()
    }

    fn run(self: Box<Self>, inner: &TokenInner, worker: &mut WorkerSession) {
        let _ = self.sender.send((self.work)(inner, worker));
    }
}

/// A task without a result.
pub(crate) struct Detached<W> {
    pub kind: Work,
    pub share: Share,
    pub work: W,
}

impl<W: FnOnce(&TokenInner) + Send> TokenJob for Detached<W> {
    fn kind(&self) -> Work {
        self.kind
    }

    fn share(&self) -> Share {
        self.share
    }

    fn has_waiting_caller(&self) -> bool {
        true
    }

    fn run(self: Box<Self>, inner: &TokenInner, _: &mut WorkerSession) {
        (self.work)(inner);
    }
}

fn run(job: Box<dyn TokenJob>, inner: &TokenInner, worker: &mut WorkerSession) {
    if job.has_waiting_caller() {
        let _call = inner.state.calls.begin(job.kind(), Clock.now());
        job.run(inner, worker);
    }
}
