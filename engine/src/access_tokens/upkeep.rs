//! Commits the logins and renewals that a member holds, and drops expired tokens.

use super::{AccessTokens, is_rejection};
use crate::context::Tasks;
use crate::timer::next_tick;
use futures::future::join_all;
use keyraft_core::domain::TokenChange;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_state::{Command, State};
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, info};

const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The primary drops expired tokens after this many intervals in a row with a quorum. After an outage, the last member
/// needs that time to commit its renewals of tokens that look expired.
const DROP_INTERVALS: u32 = 60;
/// Tokens that one entry drops.
const DROPPED_PER_ENTRY_MAX: usize = 4096;
/// Held changes that are committed at the same time.
const COMMITS_MAX: usize = 64;

impl AccessTokens {
    pub(crate) fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        tasks.spawn(self.clone().upkeep_loop());
        tasks.spawn(self.clone().refresh_keys_loop());
    }

    async fn upkeep_loop(self: Arc<Self>) {
        let is_used =
            |state: &State| !state.access_tokens().is_empty() || state.jwt_bindings().next().is_some();
        let mut intervals_as_primary = 0;
        loop {
            let has_primary = self.cx.has_primary_contact();
            if self.cx.state.read(is_used) {
                self.time.compare_if_due(&self.cx).await;
            }
            if has_primary {
                self.commit_held().await;
            }
            intervals_as_primary = if has_primary && self.cx.leads() { intervals_as_primary + 1 } else { 0 };
            if intervals_as_primary >= DROP_INTERVALS {
                intervals_as_primary = 0;
                self.drop_expired().await;
            }
            next_tick(UPKEEP_INTERVAL).await;
        }
    }

    async fn commit_held(&self) {
        loop {
            let pending = self.held.read().pending(COMMITS_MAX);
            if pending.is_empty()
                || join_all(pending.into_iter().map(|it| self.commit_one(it))).await.contains(&false)
            {
                return;
            }
        }
    }

    /// False if it has to be tried again.
    async fn commit_one(&self, change: TokenChange) -> bool {
        match self.commit(change.clone(), limits::OVERALL).await {
            Ok(()) => {}
            Err(failure) if is_rejection(&failure) => info!(
                code = Event::HeldLoginEnded.code(), %change,
                "the group has refused a login or renewal that this member accepted without a quorum: {failure}"
            ),
            Err(_) => return false,
        }
        self.held.write().settle(&change);
        true
    }

    async fn drop_expired(&self) {
        let Some(times) = self.time.by_both_agreements(&self.cx.clock) else { return };
        let expired = self.cx.state.read(|state| {
            let tokens = state.access_tokens().after(None).map(|row| &row.token);
            let expired = tokens.filter(|token| !times.iter().any(|now| token.is_current(*now)));
            Vec::from_iter(expired.map(|token| (token.accessor, token.expires)))
        });
        for part in expired.chunks(DROPPED_PER_ENTRY_MAX) {
            if let Err(error) = self.cx.propose_simple(Command::Tokens(TokenChange::Drop(part.into()))).await
            {
                debug!(%error, "expired access tokens are dropped later");
                return;
            }
        }
    }
}
