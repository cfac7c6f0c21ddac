//! Passes tasks to the token's threads, each within its client's share, until the token is closed.

use crate::Token;
use crate::token_state::TokenInner;
use crate::workers::fair_share::{Pace, Share};
use crate::workers::session_pool::WorkerSession;
use crate::workers::watchdog::Work;
use crate::workers::worker_pool::{Detached, Task};
use crate::{Result, TokenError};
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

impl Token {
    /// A handle whose calls count against a client's share of the token. 0 is the member itself.
    pub fn for_client(&self, client: u64) -> Self {
        Self { workers: self.workers.clone(), share: Share { client, ..self.share } }
    }

    /// A handle for calls whose keys make them take at least this long.
    pub fn at_pace(mut self, pace: Pace) -> Self {
        self.share.pace = pace.max(self.share.pace);
        self
    }

    /// Runs a task on the token's threads. While a call hangs, tasks are refused and waiting ones are
    /// aborted, except for the health check.
    pub(crate) async fn run_task<T: Send + 'static>(
        &self,
        kind: Work,
        work: impl FnOnce(&TokenInner, &mut WorkerSession) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.workers.calls.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let calls = &self.workers.state.calls;
        let is_health_check = kind == Work::HealthCheck;
        if !is_health_check {
            calls.refuse_hanging()?;
        }
        let share = Share { pace: kind.pace().max(self.share.pace), ..self.share };
        self.workers.submit(Box::new(Task { kind, share, sender, work }), is_health_check)?;
        let mut hangs = calls.hangs();
        let result = tokio::select! {
            biased;
            receiver = receiver => receiver.map_err(|_| TokenError::Closed)?,
            Ok(time) = hangs.wait_for(Option::is_some), if !is_health_check => {
                return Err(TokenError::Hangs(time.unwrap_or_default().as_secs()));
            }
        };
        // The caller of a failed health check handles it. The next check runs as scheduled.
        result.inspect_err(|error| {
            if !is_health_check {
                self.request_health_check(error)
            }
        })
    }

    /// Queues a task that nobody waits for, unless the queue is full or closed.
    pub(crate) fn run_detached(&self, kind: Work, work: impl FnOnce(&TokenInner) + Send + 'static) {
        let _ = self.workers.submit(Box::new(Detached { kind, share: self.share, work }), false);
    }

    /// The same ahead of all other tasks, even if the queue is full.
    pub(crate) fn run_urgently(&self, kind: Work, work: impl FnOnce(&TokenInner) + Send + 'static) {
        let _ = self.workers.submit(Box::new(Detached { kind, share: Share::default(), work }), true);
    }

    /// The number of tasks that wait for the token's threads, and of calls since it was opened.
    pub fn load(&self) -> (usize, u64) {
        (self.workers.queue.waiting(), self.workers.calls.load(Ordering::Relaxed))
    }

    /// Closes the token: running tasks complete, waiting ones fail with [`TokenError::Closed`], and the
    /// sessions are closed. If a thread hangs in the token, it is abandoned after
    /// [`limits::HEALTH_CHECK_TIMEOUT`].
    pub async fn close(self) {
        self.workers.close();
        let mut alive = self.workers.alive.clone();
        let closed = async { while alive.changed().await.is_ok() {} };
        if tokio::time::timeout(limits::HEALTH_CHECK_TIMEOUT, closed).await.is_ok() {
            self.workers.join();
        } else {
            tracing::error!(
                code = Event::TokenNotClosed.code(),
                "the token hangs: its threads are left running"
            );
        }
    }
}
