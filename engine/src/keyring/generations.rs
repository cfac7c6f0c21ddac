//! The generations that requests use, and the verified receivers of their keys. A member imports a generation shortly
//! after it has applied its installation, so a request may have to wait for it.

use super::Keyring;
use super::exclusions::may_pass_by_value;
use crate::context::rejection_failure;
use keyraft_core::domain::{CloneRecipients, Generation, LockedSmkId, MemberId, Replication};
use keyraft_core::limits;
use keyraft_custody::envelope::{EnvelopeKey, tags};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::{Rejection, Smk, State};
use keyraft_token::TransferMode;
use std::collections::BTreeSet;

impl Keyring {
    /// The envelope key of a generation, also of one that was retired during the request.
    pub fn envelope_key(&self, generation: Generation) -> ApiResult<EnvelopeKey> {
        self.keys.get_even_if_retired(generation).ok_or_else(|| {
            let text = format!(
                "{} does not have generation {generation} of the SMK: see 'keyraft smk show'",
                self.cx.named(self.cx.me)
            );
            ApiError::new(FailureKind::NotInSync, text)
        })
    }

    /// The generation for everything new. Waits briefly if it is just being replaced.
    pub async fn writable_generation(&self) -> ApiResult<Generation> {
        self.wait_for_generation(State::writable_generation).await
    }

    /// The generations that an admission delivers, each with the SMK wrapped by itself.
    pub async fn generations_for(&self, member: MemberId) -> ApiResult<Vec<(Generation, Vec<u8>)>> {
        // Both come from one state: a member that is removed during its admission must not get the next generation.
        let state = self.cx.state.read(State::clone);
        state.member(member).ok_or_else(|| rejection_failure(&Rejection::NoSuchMember(member)))?;
        self.wait_for_generation(|_| state.generation()).await?;
        Ok(state.smks().map(|smk| (smk.generation, smk.self_blob.clone())).collect())
    }

    /// The keys that the keys of a generation are cloned for, after their MAC was verified. None with an SMK.
    fn clone_recipients(&self, generation: Generation) -> ApiResult<Option<CloneRecipients>> {
        if self.cx.state.read(State::replication) == Replication::Smk {
            return Ok(None);
        }
        let live = self.cx.state.read(|state| state.smks().find(|smk| smk.generation == generation).cloned());
        let Some(Smk { cloning: Some(stored), recovery, .. }) = live else {
            return Err(ApiError::new(FailureKind::NotInSync, Rejection::StaleGeneration(generation)));
        };
        let recovery = Vec::from_iter(recovery.into_iter().map(|copy| copy.recipient));
        let expected = tags::cloned_for(&self.envelope_key(generation)?, stored.tokens, &recovery);
        if !tags::is_equal(&stored.tag, &expected.tag) {
            return Err(self.altered_record(&format!("the list of the tokens of {generation}")));
        }
        Ok(Some(CloneRecipients { tokens: expected.tokens, recovery }))
    }

    /// The offline recovery keys of a state, after their MACs were verified.
    pub fn recovery_keys(&self, state: &State) -> ApiResult<Vec<Vec<u8>>> {
        let Some(smk) = state.smks().last() else { return Ok(Vec::new()) };
        let key = self.envelope_key(smk.generation)?;
        if !smk
            .recovery
            .iter()
            .all(|copy| tags::is_equal(&copy.tag, &tags::recovery_tag(&key, &copy.recipient)))
        {
            return Err(self.altered_record("the recovery key"));
        }
        Ok(smk.recovery_keys())
    }

    /// The locked SMK of a generation, after its MAC was verified. None if the group was not locked then.
    pub fn locked_smk(&self, generation: Generation) -> ApiResult<Option<LockedSmkId>> {
        let (first, stored) = self
            .cx
            .state
            .read(|state| (state.lock().first, state.lock().generations.get(&generation).copied()));
        if first.is_none_or(|first| generation < first) {
            return Ok(None);
        }
        let (id, tag) = stored
            .ok_or_else(|| ApiError::new(FailureKind::NotInSync, Rejection::StaleGeneration(generation)))?;
        if !tags::is_equal(&tag, &tags::locked_smk_tag(&self.envelope_key(generation)?, id)) {
            return Err(self.altered_record(&format!("the locked SMK of {generation}")));
        }
        Ok(Some(id))
    }

    /// How new keys are exported from this member's token, so that every member that can import them does.
    pub fn transfer_mode(&self, generation: Generation) -> ApiResult<TransferMode> {
        let in_memory = self.cx.state.read(|state| {
            let listed = state.members().flat_map(|(_, row)| row.info.profile.by_value_types());
            let listed: BTreeSet<_> = listed.collect();
            listed.into_iter().filter(|algorithm| may_pass_by_value(state, *algorithm)).collect()
        });
        Ok(TransferMode {
            generation,
            in_memory,
            cloning: self.clone_recipients(generation)?,
            locked: self.locked_smk(generation)?,
        })
    }

    /// Waits until `select` finds a generation that this member has imported.
    pub async fn wait_for_generation(
        &self,
        select: impl Fn(&State) -> Option<Generation>,
    ) -> ApiResult<Generation> {
        let (mut applied, mut imported) = (self.cx.state.applied(), self.keys.changes());
        let deadline = tokio::time::Instant::now() + limits::ATTEMPT;
        loop {
            if let Some(generation) = self.cx.state.read(&select).filter(|found| *found <= self.keys.newest())
            {
                return Ok(generation);
            }
            tokio::select! {
                Ok(()) = applied.changed() => {}
                Ok(()) = imported.changed() => {}
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        let text = format!(
            "{} waits for a new generation of the SMK: see 'keyraft smk show'",
            self.cx.named(self.cx.me)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }
}
