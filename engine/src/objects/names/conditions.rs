//! Proposes a creation or a new name only if certain names are not in use.
//!
//! Labels are encrypted in the log, so the state machine cannot check a condition. The primary does, for one request at
//! a time, and proposes the entry in the term of that check.

use super::{Names, is_in};
use crate::context::consensus_failure;
use keyraft_core::domain::{AttributeValue as V, ObjectId};
use keyraft_policy::Permit;
use keyraft_policy::key_values::may_match;
use keyraft_protocol::{ApiResult, Condition};
use keyraft_state::{Command, CommandResult, Phase, RequestContext, RequestState};
use std::time::Instant;
use tokio::sync::MutexGuard;

impl Names {
    /// Waits until no other condition, new name or move is under way, and the index has all earlier ones. Returns the term
    /// for which that holds.
    pub async fn lock(&self) -> ApiResult<(MutexGuard<'_, ()>, u64)> {
        let term = self.cx.consensus.current_leadership().term;
        let turn = self.naming.lock().await;
        // The lock's last holder may have been cancelled with its proposal under way. This one is applied after it.
        self.propose_in(term, Command::Finalize { finalizations: Vec::new() }).await?;
        self.quorum.wait_read_index().await.map(|_| (turn, term))
    }

    async fn propose_in(&self, term: u64, command: Command) -> ApiResult<CommandResult> {
        Ok(self.cx.consensus.propose_in(term, command).await.map_err(|error| consensus_failure(&error))?.1)
    }

    /// Proposes a creation or a new name if its condition holds. Otherwise the result is that no objects were created, also
    /// if the creation was refused: its caller wants the object that exists.
    pub async fn propose_if(
        &self,
        condition: &Condition,
        permit: &Permit<'_>,
        context: &RequestContext,
        creation: ApiResult<Command>,
        until: Instant,
    ) -> ApiResult<CommandResult> {
        let (turn, term) = self.cx.run_until(until, Box::pin(self.lock())).await?;
        if let Some(state) = self.cx.repeated(context)? {
            return Ok(CommandResult::Request(state));
        }
        let Some((object, phase)) = self.find_obstacle(condition, permit) else {
            return self.propose_in(term, creation?).await;
        };
        drop(turn);
        // The caller will search for it.
        if let Phase::Creating(request) = phase {
            self.primary.wait_finished(request, RequestState::Creating(vec![object])).await?;
        }
        Ok(CommandResult::Request(RequestState::Created(Vec::new())))
    }

    /// An object that violates a condition. Those that are still being created count.
    fn find_obstacle(&self, condition: &Condition, permit: &Permit<'_>) -> Option<(ObjectId, Phase)> {
        self.cx.state.read(|state| {
            let object = condition.unused.iter().find_map(|(attribute, value)| {
                let template = [(*attribute, V::Bytes(value.clone()))].into();
                let counts = |id| {
                    is_in(state, permit.partition(), id)
                        && !condition.except.contains(&id)
                        && state.object(id).is_some_and(|row| may_match(&template, row.class, permit))
                };
                self.index.search(&template, permit.sees_private(), None, 1, counts).objects.pop()
            })?;
            Some((object, state.object(object)?.phase.clone()))
        })
    }
}
