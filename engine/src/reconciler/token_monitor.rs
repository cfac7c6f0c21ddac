//! Detects a token that hangs or fails, and its recovery.

use super::import_progress::Progress;
use crate::timer::ticks;
use futures::future::BoxFuture;
use keyraft_core::clock::MemberClock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Comparison, TokenHealth};
use keyraft_token::{Token, TokenError};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::info;

/// What was last observed about a token.
struct TokenMonitor {
    /// The time of the last check.
    last_check: Instant,
    /// The time of the next health check.
    next_check: Instant,
    /// Since when every health check has failed.
    failing_since: Option<Instant>,
}

/// Monitors the token until `stop`. Marks it as failed when a call hangs or the health check fails, and as
/// healthy again once neither is true. The health check runs regularly, and soon after an error that may
/// indicate a broken token. If only a new process can use the token again, this process is told to exit.
pub async fn watch_token(
    token: Token,
    progress: Arc<Progress>,
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
    clock: MemberClock,
    stop: CancellationToken,
) {
    let mut tick = ticks(limits::TOKEN_HANG_CHECK_INTERVAL);
    let mut monitor = TokenMonitor { last_check: clock.now(), next_check: clock.now(), failing_since: None };
    let mut running_check = None;
    loop {
        let health = tokio::select! {
            _ = tick.tick() => None,
            () = token.failure_suspected() => {
                monitor.next_check = clock.now();
                None
            }
            health = wait_for_health_check(&mut running_check) => Some(health),
            () = stop.cancelled() => return,
        };
        if health.is_some() {
            running_check = None;
        }
        let now = clock.now();
        let slept = now.saturating_duration_since(std::mem::replace(&mut monitor.last_check, now));
        if slept >= limits::ATTEMPT / 2 {
            // If the whole process was suspended, every call seems to hang. Check once more before deciding.
            tick.reset();
            continue;
        }
        if let Some(time) = token.check_for_hung_call() {
            // Abandon the running health check: it is queued behind the hung call, or is the hung call
            // itself.
            running_check = None;
            monitor.next_check = now;
            report_token_failure(
                &progress,
                format!("a call of its library has not returned for {} s", time.as_secs()),
            );
            if time >= token.timeouts().restart() {
                progress.give_up(format!(
                    "a call of the token's library has not returned for {} s",
                    time.as_secs()
                ));
            }
            continue;
        }
        if let Some(health) = health {
            // A long interval must not delay the recovery.
            let pause = if health.is_ok() { token.health_interval() } else { limits::HEALTH_CHECK_INTERVAL };
            monitor.next_check = now + pause;
            process_health_check(health, &progress, &comparisons, &mut monitor, now);
        }
        if running_check.is_none() && now >= monitor.next_check {
            // The health check has its own timeout, which takes into account that the token may be generating
            // a key.
            let token = token.clone();
            running_check = Some(Box::pin(async move { token.check_health().await }));
        }
    }
}

type HealthCheck = BoxFuture<'static, Result<(), TokenError>>;

/// Waits for the end of the health check. Never returns if none is running.
async fn wait_for_health_check(running_check: &mut Option<HealthCheck>) -> Result<(), TokenError> {
    match running_check {
        Some(running_check) => running_check.await,
        None => std::future::pending().await,
    }
}

fn process_health_check(
    health: Result<(), TokenError>,
    progress: &Progress,
    comparisons: &mpsc::Sender<oneshot::Sender<Comparison>>,
    monitor: &mut TokenMonitor,
    now: Instant,
) {
    let error = match health {
        Ok(()) => {
            monitor.failing_since = None;
            progress.set_lasting_failure(None);
            if progress.note_token(TokenHealth::Healthy) {
                info!(
                    code = Event::TokenRecovered.code(),
                    "the token works again: this member imports what it missed and serves again"
                );
                // Failed objects are retried at once. Nobody waits for the result, and a comparison that is
                // already requested has the same effect.
                let _ = comparisons.try_send(oneshot::channel().0);
            }
            return;
        }
        // It was closed in order to reconnect. The failure before that says more.
        Err(TokenError::Closed) if progress.lasting_failure().borrow().is_some() => return,
        Err(error) => error,
    };
    let failing = now.saturating_duration_since(*monitor.failing_since.get_or_insert(now));
    if failing >= error.reopen_after() {
        progress.set_lasting_failure(Some(error.to_string()));
    }
    report_token_failure(progress, error.to_string());
}

fn report_token_failure(progress: &Progress, reason: String) {
    if progress.set_token_failed(&reason) {
        tracing::error!(
            code = Event::TokenFailed.code(),
            reason,
            "the token failed: this member serves no keys until it works again. If it does not recover by \
             itself, repair or replace it, then run 'keyraft recover' and start the member again"
        );
    }
}
