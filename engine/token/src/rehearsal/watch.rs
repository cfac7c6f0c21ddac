//! Shows what a member would see and do while its device restarts, or stays idle.

use super::steps::{Observer, blocking, limitation};
use crate::{Finding, Result, Token, TokenConfig, TokenError, reconnect};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use std::time::Duration;

/// Runs a member's health checks until the observer stops it, and reports each change. It creates only session
/// objects, because an outage could keep it from removing others.
///
/// # Errors
/// The token cannot be opened, and a member would not try again. So a refused PIN is not repeated.
pub async fn watch(config: &TokenConfig, observer: &dyn Observer) -> Result<()> {
    let (start, mut last) = (Clock.now(), String::new());
    let mut report = |finding: Finding| {
        if finding.detail != last {
            last.clone_from(&finding.detail);
            observer.report(Finding {
                step: format!("watch at {} s", (Clock.now() - start).as_secs()),
                ..finding
            });
        }
    };
    let mut opened = "the token works";
    while !observer.is_stopped() {
        let open = blocking(config, |config| {
            reconnect(&config.source);
            Token::open_throwaway(config, false)
        });
        match open.await {
            Ok(token) => {
                report(Finding::ok("", opened));
                let result =
                    check_until_lost(&token, config.settings.health_interval, observer, &mut report).await;
                token.close().await;
                result?;
            }
            Err(error) if error.may_be_temporary() && !matches!(error, TokenError::Hangs(_)) => {
                report(limitation("", error.to_string(), "A member would wait for its token"));
                pause(limits::LOGIN_LOST_MAX, observer).await;
            }
            Err(error) => return Err(error),
        }
        opened = "the token works after a new login: a member would recover by itself";
    }
    Ok(())
}

/// Returns when a member would open its token anew. A call that hangs is an error, because only a new process ends it.
async fn check_until_lost(
    token: &Token,
    interval: Duration,
    observer: &dyn Observer,
    report: &mut impl FnMut(Finding),
) -> Result<()> {
    let mut failing_since = None;
    while !observer.is_stopped() {
        if let Err(error) = token.check_health().await {
            report(
                token
                    .explain("", &error, "A member would stop serving, and connect again if this lasts")
                    .limited(),
            );
            let failing = Clock.now() - *failing_since.get_or_insert(Clock.now());
            match error {
                TokenError::Hangs(_) if failing >= token.timeouts().restart() => return Err(error),
                TokenError::Hangs(_) => {}
                _ if failing >= error.reopen_after() => break,
                _ => {}
            }
        } else if failing_since.take().is_some() {
            report(Finding::ok("", "the token works again: a member would recover by itself"));
        }
        pause(
            if failing_since.is_some() { interval.min(limits::HEALTH_CHECK_INTERVAL) } else { interval },
            observer,
        )
        .await;
    }
    Ok(())
}

async fn pause(time: Duration, observer: &dyn Observer) {
    let end = Clock.now() + time;
    while Clock.now() < end && !observer.is_stopped() {
        tokio::time::sleep(limits::TOKEN_HANG_CHECK_INTERVAL).await;
    }
}
