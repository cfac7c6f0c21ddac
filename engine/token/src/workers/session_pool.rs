//! The sessions of a token, the queue of tasks for its worker threads, and the session pool for callers that
//! execute PKCS#11 calls on their own thread.

use super::fair_share::{Running, Share};
use super::watchdog::{RunningCalls, Work};
use crate::device::session::Session;
use crate::token_state::{TokenInner, broken};
use crate::{Result, TokenError};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// No session is relied on after it was idle for this long. Utimaco ends sessions after 15 idle minutes.
const IDLE_MAX: Duration = Duration::from_secs(240);

/// A task that needs a session.
pub(crate) trait TokenJob: Send {
    fn kind(&self) -> Work;

    fn share(&self) -> Share {
        Share::default()
    }

    /// False once nobody waits for the result any more because of a timeout.
    fn has_waiting_caller(&self) -> bool;

    fn run(self: Box<Self>, inner: &TokenInner, worker: &mut WorkerSession);
}

/// The session of a worker thread. It is opened when it is first needed, and closed after an error, because a
/// failed operation can leave it in a state in which every call returns CKR_OPERATION_ACTIVE.
#[derive(Default)]
pub(crate) struct WorkerSession(Option<(Session, Instant)>);

impl WorkerSession {
    pub fn with<T>(&mut self, inner: &TokenInner, work: impl FnOnce(&Session) -> Result<T>) -> Result<T> {
        let now = Clock.now();
        let session = match self.0.take() {
            Some((session, used)) if now < used + IDLE_MAX => session,
            // Opening a session changes the token's session table, so it counts as a write.
            idle => inner.write_own(|| {
                drop(idle);
                inner.open_session().map_err(broken)
            })?,
        };
        let result = work(&session);
        if result.is_ok() {
            self.0 = Some((session, now));
        } else {
            inner.write_own(|| drop(session));
        }
        result
    }
}

/// Uses the owner session if that is due. It cannot be replaced like the others, because its objects end with it. The
/// caller holds the shared lock, which keeps the session's other users away.
pub(crate) fn keep_owner_alive(inner: &TokenInner, last_time: &Mutex<Instant>) {
    let now = Clock.now();
    if let Some(mut last_time) = last_time.try_lock().filter(|last_time| now >= **last_time + IDLE_MAX) {
        *last_time = now;
        // No library answers this from a cache. If the session is lost, the health check misses its objects.
        let _ = inner.owner_session.random(16);
    }
}

pub(crate) struct Queue {
    inner: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Box<dyn TokenJob>>,
    /// The number of tasks at the front that go before all others.
    urgent: usize,
    running: Running,
    closed: bool,
    /// The threads that wait for a task. The last one has worked most recently, so its memory is still in the caches.
    idle: Vec<Arc<Condvar>>,
}

impl QueueState {
    fn next_job(&self) -> Option<usize> {
        if self.urgent > 0 { Some(0) } else { self.running.choose(self.jobs.iter().map(|job| job.share())) }
    }

    fn remove(&mut self, position: usize) -> Option<Box<dyn TokenJob>> {
        self.urgent = self.urgent.saturating_sub(1);
        self.jobs.remove(position)
    }

    /// Takes out the tasks whose callers have given up. Slow ones could otherwise fill the queue.
    fn remove_abandoned(&mut self) -> VecDeque<Box<dyn TokenJob>> {
        let others = self.jobs.split_off(self.urgent);
        let (awaited, abandoned): (VecDeque<_>, _) =
            others.into_iter().partition(|job| job.has_waiting_caller());
        self.jobs.extend(awaited);
        abandoned
    }
}

impl Queue {
    pub fn new(threads: usize) -> Self {
        Self {
            inner: Mutex::new(QueueState { running: Running::on_threads(threads), ..QueueState::default() }),
        }
    }

    /// The number of tasks that no thread has started yet.
    pub fn waiting(&self) -> usize {
        self.inner.lock().jobs.len()
    }

    pub fn push(&self, job: Box<dyn TokenJob>, is_urgent: bool) -> Result<()> {
        // Dropped after the lock, because a task may queue another one then.
        let _abandoned;
        let mut state = self.inner.lock();
        if state.closed {
            return Err(TokenError::Closed);
        }
        if state.jobs.len() >= limits::TOKEN_QUEUE_MAX {
            _abandoned = state.remove_abandoned();
        }
        if is_urgent {
            state.urgent += 1;
            state.jobs.push_front(job);
        } else if state.jobs.len() < limits::TOKEN_QUEUE_MAX {
            state.jobs.push_back(job);
        } else {
            return Err(TokenError::Busy(state.jobs.len()));
        }
        let thread = state.idle.pop();
        drop(state);
        thread.inspect(|thread| _ = thread.notify_one());
        Ok(())
    }

    /// Waits for the next task. None once the queue is closed. Each thread has its own `wakeup`, and names the task
    /// that it has ended.
    pub fn pop(&self, wakeup: &Arc<Condvar>, ended: Option<Share>) -> Option<Box<dyn TokenJob>> {
        let mut state = self.inner.lock();
        ended.inspect(|ended| state.running.end(*ended));
        loop {
            if state.closed {
                return None;
            }
            if let Some(job) = state.next_job().and_then(|position| state.remove(position)) {
                state.running.begin(job.share());
                // The end of a slow task may have let another one go.
                if !state.idle.is_empty() && state.next_job().is_some() {
                    state.idle.pop().inspect(|thread| _ = thread.notify_one());
                }
                return Some(job);
            }
            // The condition variables of parking_lot do not wake without a notification.
            state.idle.push(wakeup.clone());
            wakeup.wait(&mut state);
        }
    }

    /// The next task, if there is one.
    #[cfg(feature = "test-hooks")]
    pub fn take(&self) -> Option<Box<dyn TokenJob>> {
        self.inner.lock().remove(0)
    }

    pub fn close(&self) {
        let mut state = self.inner.lock();
        state.closed = true;
        // Dropping the tasks tells their callers that the token was closed.
        state.jobs.clear();
        state.urgent = 0;
        state.idle.drain(..).for_each(|thread| _ = thread.notify_one());
    }
}

/// Sessions for callers that run on their own threads.
pub(crate) struct CallerSessions {
    inner: Weak<TokenInner>,
    calls: Arc<RunningCalls>,
    size: usize,
    pool: Mutex<SessionPool>,
}

#[derive(Default)]
struct SessionPool {
    idle: Vec<WorkerSession>,
    running: Running,
    waiting: VecDeque<(Share, Arc<Condvar>)>,
    closed: bool,
}

impl SessionPool {
    /// The waiting caller that goes next.
    fn next(&self) -> Option<&(Share, Arc<Condvar>)> {
        self.running
            .choose(self.waiting.iter().map(|(share, _)| *share))
            .map(|position| &self.waiting[position])
    }

    fn wake_next(&self) {
        self.next().inspect(|(_, caller)| _ = caller.notify_one());
    }

    /// A caller may pass those of its own client, which spares a switch of threads, but not those of another.
    fn may_pass(&self, share: Share) -> bool {
        self.next().is_none_or(|(next, _)| next.client == share.client)
    }
}

impl CallerSessions {
    pub fn new(inner: Weak<TokenInner>, calls: Arc<RunningCalls>, size: usize) -> Self {
        Self { inner, calls, size, pool: Mutex::default() }
    }

    /// None once the token is closed.
    pub fn token(&self) -> Option<Arc<TokenInner>> {
        self.inner.upgrade()
    }

    /// Runs `work` with a free session. Waits for one for at most the time of a use, and not at all while a
    /// call hangs.
    pub fn with<T>(
        &self,
        share: Share,
        work: impl FnOnce(&TokenInner, &mut WorkerSession) -> Result<T>,
    ) -> Result<T> {
        let inner = self.token().ok_or(TokenError::Closed)?;
        let mut worker = self.borrow(share)?;
        let result = {
            let _call = self.calls.begin(Work::Use, Clock.now());
            catch_unwind(AssertUnwindSafe(|| work(&inner, &mut worker)))
        };
        let mut pool = self.pool.lock();
        pool.running.end(share);
        // After a panic the session is not reused.
        if result.is_ok() && !pool.closed {
            pool.idle.push(worker);
        }
        pool.wake_next();
        drop(pool);
        result.unwrap_or(Err(TokenError::Closed))
    }

    fn borrow(&self, share: Share) -> Result<WorkerSession> {
        let deadline = Clock.now() + self.calls.timeouts.use_key;
        let (mut pool, mut queued) = (self.pool.lock(), None);
        let result = loop {
            if let Err(error) =
                if pool.closed { Err(TokenError::Closed) } else { self.calls.refuse_hanging() }
            {
                break Err(error);
            }
            if pool.running.count() < self.size && pool.may_pass(share) {
                pool.running.begin(share);
                break Ok(pool.idle.pop().unwrap_or_default());
            }
            let own = queued.get_or_insert_with(|| {
                let own = Arc::new(Condvar::new());
                pool.waiting.push_back((share, own.clone()));
                own
            });
            if pool.running.count() < self.size {
                pool.wake_next();
            }
            if own.wait_until(&mut pool, deadline).timed_out() {
                break Err(TokenError::Busy(pool.running.count()));
            }
        };
        if let Some(own) = queued {
            pool.waiting.retain(|(_, other)| !Arc::ptr_eq(other, &own));
        }
        if pool.running.count() < self.size {
            pool.wake_next();
        }
        result
    }

    /// Wakes waiting callers, which are refused while a call hangs.
    pub fn wake_waiting(&self) {
        self.pool.lock().waiting.iter().for_each(|(_, caller)| _ = caller.notify_one());
    }

    pub fn is_in_use(&self) -> bool {
        self.pool.lock().running.count() > 0
    }

    pub fn close(&self) {
        let mut pool = self.pool.lock();
        pool.closed = true;
        pool.idle.clear();
        drop(pool);
        self.wake_waiting();
    }
}
