//! When a member is started anew, and after which pause.

use std::time::Duration;

use futures::future::BoxFuture;
use keyraft_core::events::Event;
use keyraft_core::limits;

use super::MemberConfig;
use super::token_login::try_token;
use crate::pauses::Pauses;
use crate::reconciler::Progress;

// Decides when a token whose failure lasts is opened anew. That takes a restart of the member, which does not vote
// until its token is open. So it waits until a new session works, and meanwhile votes and forwards requests.

/// Runs [`try_token`] with a new connection. A library that has lost its connection may never find the token again.
/// None if no new connection is possible.
pub type TokenProbe = dyn Fn() -> BoxFuture<'static, Option<Result<(), String>>> + Sync;

/// Resolves with the failure once it has lasted although a new session works.
pub(super) async fn wait_until_reopening_is_due(
    progress: &Progress,
    config: &MemberConfig,
    probe: &TokenProbe,
) -> String {
    let mut failure = progress.lasting_failure();
    let new_pauses = || Pauses::new(limits::HEALTH_CHECK_INTERVAL, limits::RESTART_MAX);
    let (mut pauses, mut logged) = (new_pauses(), None);
    loop {
        if failure.borrow_and_update().is_none() {
            (pauses, logged) = (new_pauses(), None);
            // `progress` has the sender, so this ends only with a change.
            let _ = failure.changed().await;
            continue;
        }
        let result = match try_in_this_process(config).await {
            Ok(()) => Ok(()),
            failed => probe().await.unwrap_or(failed),
        };
        let Err(obstacle) = result else {
            // The token may have just returned, with its sessions.
            tokio::time::sleep(limits::HEALTH_CHECK_INTERVAL * 2).await;
            let reason = failure.borrow().clone();
            if let Some(reason) = reason {
                return format!("the token answers, but still fails its health check: {reason}");
            }
            continue;
        };
        if logged.as_ref() != Some(&obstacle) {
            tracing::warn!(
                code = Event::WaitingForToken.code(),
                "the member waits for its token: {obstacle}"
            );
        }
        logged = Some(obstacle);
        tokio::time::sleep(pauses.next_pause()).await;
    }
}

async fn try_in_this_process(config: &MemberConfig) -> Result<(), String> {
    let limit = config.token.settings.timeouts.open;
    match tokio::time::timeout(limit, try_token(config)).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("its library did not answer within {} s", limit.as_secs())),
    }
}

/// The pause before a restart. It doubles until the member stays up.
#[derive(Debug)]
pub struct RestartBackoff(Pauses);

impl Default for RestartBackoff {
    fn default() -> Self {
        Self(Pauses::new(limits::RESTART_MIN, limits::RESTART_MAX))
    }
}

impl RestartBackoff {
    /// The pause after the member has run for this long.
    pub fn next(&mut self, uptime: Duration) -> Duration {
        if uptime >= limits::RESTART_PAUSE_RESET {
            *self = Self::default();
        }
        self.0.next_pause()
    }
}
