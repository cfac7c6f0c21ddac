//! What the engine asks to find out whether a token works or hangs.

use crate::Token;
use crate::workers::session_pool::keep_owner_alive;
use crate::workers::watchdog::Work;
use crate::{Result, TokenError, TokenErrorCause, TokenTimeouts};
use keyraft_core::clock::Clock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

impl Token {
    /// Requests a health check if an error suggests that the token is broken.
    pub(crate) fn request_health_check(&self, error: &TokenError) {
        if error.cause() == TokenErrorCause::Failed {
            self.workers.state.calls.failure_suspected.notify_one();
        }
    }

    /// Checks whether a call hangs at the token, and returns how long it has been in progress. While one
    /// hangs, other calls are refused, and those in progress are aborted with [`TokenError::Hangs`]. This has
    /// to be called regularly, because nothing else detects it.
    pub fn check_for_hung_call(&self) -> Option<Duration> {
        self.workers
            .state
            .calls
            .check_hanging(Clock.now())
            .inspect(|_| self.workers.caller_sessions.wake_waiting())
    }

    /// How long its calls may take.
    pub fn timeouts(&self) -> TokenTimeouts {
        self.workers.state.calls.timeouts
    }

    /// The configured time between health checks.
    pub fn health_interval(&self) -> Duration {
        self.workers.health_interval
    }

    /// True if a call was hanging when [`Token::check_for_hung_call`] was last called.
    pub fn is_hung(&self) -> bool {
        self.workers.state.calls.is_hung()
    }

    /// Reports that the token may be broken: another one executed what it refused.
    pub fn report_suspected_failure(&self) {
        self.workers.state.calls.failure_suspected.notify_one();
    }

    /// Waits until an error suggests that the token is broken.
    pub async fn failure_suspected(&self) {
        self.workers.state.calls.failure_suspected.notified().await;
    }

    /// Checks the health of the token with a real operation, ahead of all waiting tasks. An open session
    /// alone proves nothing.
    ///
    /// # Errors
    /// The token fails, or does not respond in time. It has longer while it generates a key, which blocks some tokens.
    pub async fn check_health(&self) -> Result<()> {
        let busy = self.workers.generating.load(Ordering::Relaxed) > 0;
        let (timeouts, kept_alive) = (self.timeouts(), self.workers.owner_kept_alive.clone());
        let limit = timeouts.health_check().max(if busy { timeouts.generate } else { Duration::ZERO });
        let limit = self.workers.state.calls.limit_of_running(Work::GenerateLarge).unwrap_or(limit);
        let check = self.run_task(Work::HealthCheck, move |inner, worker| {
            worker.with(inner, |session| {
                let _shared = inner.object_lock.read();
                keep_owner_alive(inner, &kept_alive);
                inner.run_health_check(session)
            })
        });
        match tokio::time::timeout(limit, check).await {
            Ok(result) => result,
            Err(_) => Err(TokenError::Hangs(limit.as_secs())),
        }
    }

    pub(crate) async fn generating<T>(&self, work: impl Future<Output = T>) -> T {
        /// Decremented even if the caller gives up.
        struct Guard<'a>(&'a AtomicUsize);
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.workers.generating.fetch_add(1, Ordering::Relaxed);
        let _guard = Guard(&self.workers.generating);
        work.await
    }
}
