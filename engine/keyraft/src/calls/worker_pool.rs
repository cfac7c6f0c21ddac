//! The threads that execute the async calls to one group. Each group has its own, so one that does not answer holds up
//! nothing else. They use only wakers, and so work with any async runtime.

use crate::Error;
use keyraft_client::clock::Clock;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// Calls to one group that are executed at the same time. That is enough to fill the batches of the log, and below the
/// connections that a member with 1,024 open files allows one client.
const WORKERS_MAX: usize = 32;
/// A thread ends after this time without a call.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// How often the timer checks whether calls still wait.
const TIMER_INTERVAL: Duration = Duration::from_millis(100);

/// Threads are started when they are needed, and end with the pool.
pub(crate) struct WorkerPool(Arc<Shared>);

struct Shared {
    thread_name: &'static str,
    workers_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// In the order of arrival. Each job belongs to a future and leaves with it, so callers bound the queue.
    queue: BTreeMap<u64, Job>,
    arrivals: u64,
    workers: usize,
    /// Wakes the workers that have no job. The last one gets the next job: its stack is still in the cache, it finds its
    /// own connection, and the workers that only a peak of calls has needed can end.
    idle: Vec<Arc<Condvar>>,
    has_timer: bool,
    is_closed: bool,
}

/// A job may hold the last reference to its pool, so it is never dropped under the lock.
struct Job {
    queued: Instant,
    wait_max: Duration,
    /// Executes the call, or fails it with the given error.
    end: Box<dyn FnOnce(Result<(), Error>) + Send>,
}

struct Reply<T> {
    outcome: Option<std::thread::Result<Result<T, Error>>>,
    waker: Option<Waker>,
}

/// Takes the job of a cancelled call out of the queue.
struct Queued<'a>(&'a Shared, u64);

impl Default for WorkerPool {
    fn default() -> Self {
        Self::new("keyraft-call", WORKERS_MAX)
    }
}

impl WorkerPool {
    pub fn new(thread_name: &'static str, workers_max: usize) -> Self {
        Self(Arc::new(Shared { thread_name, workers_max, state: Mutex::default() }))
    }

    /// Executes a function for which nobody waits. The caller has to bound their number.
    pub fn run_detached(&self, function: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let end = Box::new(move |_: Result<(), Error>| function());
        self.push(Job { queued: Clock.now(), wait_max: Duration::MAX, end }).map(std::mem::forget)
    }

    /// Executes a function, unless it waits longer than `wait_max` for a thread, or the future is dropped before it
    /// has one. Its panic continues in the caller.
    pub async fn run<T: Send + 'static>(
        &self,
        wait_max: Duration,
        function: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let reply = Arc::new(Mutex::new(Reply { outcome: None, waker: None }));
        let sender = reply.clone();
        let end = Box::new(move |admitted: Result<(), Error>| {
            let outcome = catch_unwind(AssertUnwindSafe(|| admitted.and_then(|()| function())));
            let mut reply = sender.lock();
            reply.outcome = Some(outcome);
            let waker = reply.waker.take();
            drop(reply);
            if let Some(waker) = waker {
                waker.wake();
            }
        });
        let _queued = self.push(Job { queued: Clock.now(), wait_max, end })?;
        let outcome = poll_fn(|context| {
            let mut reply = reply.lock();
            reply.waker = Some(context.waker().clone());
            reply.outcome.take().map_or(Poll::Pending, Poll::Ready)
        });
        outcome.await.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn push(&self, job: Job) -> Result<Queued<'_>, Error> {
        let mut state = self.0.state.lock();
        let idle = state.idle.pop();
        if idle.is_none() {
            match (state.workers < self.0.workers_max).then(|| self.spawn(self.0.thread_name, Shared::work)) {
                Some(Ok(())) => state.workers += 1,
                Some(Err(error)) if state.workers == 0 => {
                    return Err(Error::Unavailable(format!(
                        "no thread can be started for the call: {error}"
                    )));
                }
                _ if state.has_timer => {}
                _ => {
                    // A worker is often about to return. Without a first pause, each such call would start a timer.
                    let pause = job.wait_max.min(TIMER_INTERVAL);
                    state.has_timer = self.spawn("keyraft-timer", move |shared| shared.expire(pause)).is_ok();
                }
            }
        }
        state.arrivals += 1;
        let number = state.arrivals;
        state.queue.insert(number, job);
        // The worker would otherwise be handed the lock, and hold up the next call until it gets a processor.
        drop(state);
        if let Some(worker) = idle {
            worker.notify_one();
        }
        Ok(Queued(&self.0, number))
    }

    fn spawn(&self, name: &str, task: impl FnOnce(&Shared) + Send + 'static) -> std::io::Result<()> {
        let shared = self.0.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || task(&shared)).map(drop)
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        for worker in &state.idle {
            worker.notify_one();
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let job = self.0.state.lock().queue.remove(&self.1);
        drop(job);
    }
}

impl Shared {
    fn work(&self) {
        let has_work = Arc::new(Condvar::new());
        let (mut state, mut is_needed) = (self.state.lock(), true);
        loop {
            if let Some((_, job)) = state.queue.pop_first() {
                MutexGuard::unlocked(&mut state, || job.end());
                is_needed = true;
            } else if is_needed && !state.is_closed {
                state.idle.push(has_work.clone());
                is_needed = !has_work.wait_for(&mut state, IDLE_MAX).timed_out();
                state.idle.retain(|other| !Arc::ptr_eq(other, &has_work));
            } else {
                state.workers -= 1;
                return;
            }
        }
    }

    /// Fails late calls while all workers are busy, because a backup or a large key can occupy one for long.
    fn expire(&self, first_pause: Duration) {
        std::thread::sleep(first_pause);
        let mut state = self.state.lock();
        while let Some(first) = state.queue.first_entry() {
            match first.get().wait_left() {
                Duration::ZERO => {
                    let job = first.remove();
                    MutexGuard::unlocked(&mut state, || job.end());
                }
                left => MutexGuard::unlocked(&mut state, || std::thread::sleep(left.min(TIMER_INTERVAL))),
            }
        }
        state.has_timer = false;
    }
}

impl Job {
    fn wait_left(&self) -> Duration {
        self.wait_max.saturating_sub(Clock.now().saturating_duration_since(self.queued))
    }

    fn end(self) {
        let admitted = match self.wait_left() {
            Duration::ZERO => Err(Error::Unavailable(format!(
                "the call was not sent: it waited {} ms behind other calls to this group. Check that the group \
                 answers, make fewer calls at once, or set a longer timeout",
                self.wait_max.as_millis()
            ))),
            _ => Ok(()),
        };
        // The caller's waker, and the destructors of what it has passed, may panic too.
        drop(catch_unwind(AssertUnwindSafe(|| (self.end)(admitted))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use tokio::task::JoinSet;

    #[tokio::test]
    async fn panic_reaches_its_caller_and_costs_no_worker() {
        let pool = Arc::new(WorkerPool::default());
        for _ in 0..=WORKERS_MAX {
            let pool = pool.clone();
            let call =
                tokio::spawn(async move { pool.run::<()>(Duration::MAX, || panic!("its text")).await });
            assert_eq!(call.await.expect_err("panics").into_panic().downcast_ref(), Some(&"its text"));
        }
        let (all, mut calls) = (Arc::new(Barrier::new(WORKERS_MAX)), JoinSet::new());
        for _ in 0..WORKERS_MAX {
            let (pool, all) = (pool.clone(), all.clone());
            calls.spawn(async move { pool.run(Duration::MAX, move || Ok(all.wait())).await });
        }
        assert!(calls.join_all().await.iter().all(Result::is_ok));
    }

    #[tokio::test]
    async fn single_caller_keeps_one_worker_after_a_peak() {
        const PEAK: usize = 4;
        let (pool, all) = (WorkerPool::default(), Arc::new(Barrier::new(PEAK)));
        for all in std::iter::repeat_n(all, PEAK) {
            pool.run_detached(move || _ = all.wait()).expect("is queued");
        }
        let mut workers = Vec::new();
        for _ in 0..PEAK {
            while pool.0.state.lock().idle.len() < PEAK {
                std::thread::yield_now();
            }
            workers.push(pool.run(Duration::MAX, || Ok(std::thread::current().id())).await.expect("runs"));
        }
        assert_eq!(workers, [workers[0]; PEAK]);
    }

    #[tokio::test]
    async fn queued_call_times_out_while_no_worker_returns() {
        let (pool, all) = (WorkerPool::default(), Arc::new(Barrier::new(WORKERS_MAX + 1)));
        let occupy = |all: Arc<Barrier>| {
            let end = Box::new(move |_: Result<(), Error>| {
                all.wait();
            });
            pool.push(Job { queued: Clock.now(), wait_max: Duration::MAX, end }).expect("is queued")
        };
        let _busy: Vec<_> = std::iter::repeat_n(all.clone(), WORKERS_MAX).map(occupy).collect();
        let late = pool.run::<()>(Duration::from_millis(20), || panic!("is executed")).await;
        assert!(matches!(late, Err(Error::Unavailable(_))), "{late:?}");
        all.wait();
    }
}
