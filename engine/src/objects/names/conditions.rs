//! Creates several objects with one log entry, and only if their names are not in use.
//!
//! Labels are encrypted in the log, so the state machine cannot check a condition. The primary does, for one batch at a
//! time, and proposes the batch in the term of that check.

use super::is_in;
use crate::context::{consensus_failure, internal};
use crate::objects::Objects;
use crate::virtual_slot::template::{self, ImportedObject};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, ObjectClass,
    ObjectId,
};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::key_values::may_match;
use keyraft_protocol::{ApiResult, Batch, BatchPart, Condition};
use keyraft_state::{Command, CommandResult, Phase, RequestContext, RequestState};
use std::time::Instant;
use tokio::sync::MutexGuard;

impl Objects {
    /// Waits until no other condition, new name or move is under way, and the index has all earlier ones. Returns the term
    /// for which that holds.
    pub(crate) async fn lock_names(&self) -> ApiResult<(MutexGuard<'_, ()>, u64)> {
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
    pub(crate) async fn propose_if(
        &self,
        condition: &Condition,
        permit: &Permit<'_>,
        context: &RequestContext,
        creation: ApiResult<Command>,
        until: Instant,
    ) -> ApiResult<CommandResult> {
        let (turn, term) = self.cx.run_until(until, Box::pin(self.lock_names())).await?;
        if let Some(state) = self.cx.repeated(context)? {
            return Ok(CommandResult::Request(state));
        }
        let Some((object, phase)) = self.find_obstacle(condition, permit) else {
            return self.propose_in(term, creation?).await;
        };
        drop(turn);
        // The caller will search for it.
        if let Phase::Creating(request) = phase {
            self.wait_finished(request, RequestState::Creating(vec![object])).await?;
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

pub(crate) fn check_form(Batch { parts, condition }: &Batch) -> Result<(), String> {
    let (count, max) = (parts.iter().map(BatchPart::count).sum::<usize>(), limits::OBJECTS_PER_BATCH_MAX);
    if !(1..=max).contains(&count) {
        return Err(format!("these are {count} objects, and 1 to {max} can be created together: split them"));
    }
    // The time limits are those for one key.
    if parts.len() > 1 && parts.iter().any(|part| part.mechanism().is_some()) {
        return Err("a generated key cannot be created together with other objects".into());
    }
    // A search for an empty value reads the whole index, so there must be few of them.
    let is_name =
        |(attribute, _): &(A, _)| matches!(*attribute, A::LABEL | A::ID | A::PUBLIC_KEY_INFO | A::VALUE);
    if condition.unused.len() > limits::CONDITION_VALUES_MAX || !condition.unused.iter().all(is_name) {
        return Err("the condition has too many values, or others than labels, ids and contents".into());
    }
    Ok(())
}

/// None if the token has reported no public key.
pub(crate) fn public_key_of(
    private: &AttributeRecord,
    template: &Attributes,
) -> ApiResult<Option<EnvelopeContent>> {
    let spki = private.bytes(A::PUBLIC_KEY_INFO);
    let Some(algorithm) = private.algorithm.filter(|_| !spki.is_empty()) else { return Ok(None) };
    let mut template = template.clone();
    template.extend([
        (A::CLASS, V::Number(ObjectClass::PublicKey.number())),
        (A::KEY_TYPE, V::Number(algorithm.key_type())),
        (A::PUBLIC_KEY_INFO, V::Bytes(spki.to_vec())),
    ]);
    match template::create(&template)? {
        ImportedObject::Plain(record) => Ok(Some(EnvelopeContent { record, wrapped: None })),
        ImportedObject::Key(..) => Err(internal("a public key has a secret value")),
    }
}
