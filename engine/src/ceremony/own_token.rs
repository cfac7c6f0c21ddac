//! What every member of a locked group does with its token between ceremonies.

use super::Ceremonies;
use crate::context::{consensus_failure, failpoints};
use futures::FutureExt;
use keyraft_core::domain::{Fingerprint, Generation, LockedSmkId, TokenReport, list_ways_out};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, CeremonyStep, FailureKind};
use keyraft_state::State;
use keyraft_token::{Token, TokenError};
use std::collections::BTreeSet;
use tracing::{info, warn};

/// Tries the ways out of a token. The report names no locked SMK yet.
pub(crate) async fn examine_token(token: &Token) -> Result<TokenReport, TokenError> {
    Ok(TokenReport {
        token: Fingerprint::of(&token.get_or_create_member_keys().await?.unlock_key),
        ways_out: token.ways_out().await?,
        held: BTreeSet::new(),
        own_slot: BTreeSet::new(),
    })
}

impl Ceremonies {
    pub(super) async fn maintain_token(&self) -> ApiResult<()> {
        self.verify_smks(&mut *self.verified.lock().await).await?;
        let (is_member, first) =
            self.cx.state.read(|state| (state.member(self.cx.me).is_some(), state.lock().first));
        if !is_member || !self.quorum.is_confirmed() {
            return Ok(());
        }
        let destroyed = self.destroy_obsolete_smk().await;
        let Some(first) = first else { return destroyed };
        let reported = self.report_token().await.and(self.report_erasure().await);
        destroyed.and(reported).and(self.finish_locking(first).await)
    }

    /// Tells the primary that neither the files nor the token have an unlocked version of a key that was locked.
    async fn report_erasure(&self) -> ApiResult<()> {
        let erased = self.cx.consensus.erased_up_to();
        let is_due = self.cx.state.read(|state| {
            let is_replaced = |(object, _)| {
                let current = state.object(object).map(|row| row.content.version);
                self.token.imported_version(object).is_none_or(|imported| Some(imported) == current)
            };
            let erasure = state.erasure();
            erasure.erased_by(self.cx.me) < erased.min(erasure.locked)
                && erasure.locked_keys().filter(|(_, index)| *index <= erased).all(is_replaced)
        });
        if is_due { self.tell_primary(CeremonyStep::Erased(erased)).await } else { Ok(()) }
    }

    /// The locked SMKs that keys of this member's own slot are under.
    pub(super) fn own_slot_smks(&self) -> BTreeSet<LockedSmkId> {
        let list = self.local_changes.list();
        list.objects()
            .filter_map(|object| self.local_changes.get(object.content.object)?.1.content.locked_smk())
            .collect()
    }

    /// The token stops listing one that a crash has left incomplete.
    async fn verify_smks(&self, verified: &mut BTreeSet<LockedSmkId>) -> ApiResult<()> {
        let held = BTreeSet::from_iter(self.token.locked_smks());
        verified.retain(|id| held.contains(id));
        for id in &held - &*verified {
            if let Some(smk) = self.cx.state.read(|state| state.lock().smks.get(&id).cloned())
                && self.token.verify_locked_smk(&smk).await.map_err(self.token_failure())?
            {
                verified.insert(id);
            }
        }
        Ok(())
    }

    /// Tells the primary what the token really has, unless the state says so. It may be an old copy.
    pub(super) async fn report_token(&self) -> ApiResult<()> {
        let examine = || async {
            let report = examine_token(&self.token).await.map_err(self.token_failure())?;
            if !report.ways_out.is_empty() {
                let reason = list_ways_out(&report.ways_out);
                warn!(
                    code = Event::TokenHasWaysOut.code(),
                    reason, "this token does not keep locked keys from a stolen host"
                );
            }
            ApiResult::Ok(report)
        };
        let examined = self.examined.get_or_try_init(examine).await?.clone();
        let mut verified = self.verified.lock().await;
        self.verify_smks(&mut verified).await?;
        let held = BTreeSet::from_iter(self.token.locked_smks());
        let report = TokenReport { own_slot: &self.own_slot_smks() & &held, held, ..examined };
        if self
            .cx
            .state
            .read(|state| state.lock().tokens.get(&self.cx.me).is_some_and(|known| known.report == report))
        {
            return Ok(());
        }
        self.tell_primary(CeremonyStep::Report(report)).await
    }

    /// Returns when this member has applied the step.
    async fn tell_primary(&self, step: CeremonyStep) -> ApiResult<()> {
        let primary = self.cx.consensus.current_leadership().leader;
        let primary =
            primary.ok_or_else(|| ApiError::new(FailureKind::NoQuorum, "the group has no primary now"))?;
        self.send_step(primary, step, limits::ATTEMPT).await?;
        self.catch_up_with_state().await
    }

    /// Does not wait for the index of objects. That can need a generation which this member gets only after these steps.
    async fn catch_up_with_state(&self) -> ApiResult<()> {
        self.quorum.share_confirmed_index(limits::ATTEMPT).boxed().await.map(drop)
    }

    /// Destroys a locked SMK that was retired, or whose ceremony ended without installing it.
    async fn destroy_obsolete_smk(&self) -> ApiResult<()> {
        let is_obsolete = |smk: &LockedSmkId| {
            self.cx.state.read(|state| state.lock().is_obsolete(*smk)) && !self.own_slot_smks().contains(smk)
        };
        let Some(smk) = self.token.locked_smks().into_iter().find(is_obsolete) else { return Ok(()) };
        self.catch_up().await?;
        if !is_obsolete(&smk) {
            return Ok(());
        }
        failpoints::point("ceremony.obsolete").await;
        self.persist_state().await?;
        let _changing = self.local_changes.lock().await;
        if is_obsolete(&smk) {
            self.token.retire_locked_smk(smk).await.map_err(self.token_failure())?;
            info!(code = Event::LockedSmkDestroyed.code(), %smk, "destroyed a locked SMK that the group does not use");
        }
        Ok(())
    }

    /// A restart must not return to a state that needs what is destroyed next.
    async fn persist_state(&self) -> ApiResult<()> {
        let index = self.cx.state.read(State::applied);
        let checkpoint = async {
            self.cx.consensus.persist_applied(index).await.map_err(|error| consensus_failure(&error))
        };
        self.cx.run_until(self.cx.clock.now() + limits::ATTEMPT, Box::pin(checkpoint)).await
    }

    /// Destroys what still opens the generations before `first`: their session copies, and the transport key that
    /// unwraps them from old logs. The group first stops encrypting to that key, so no later generation is lost.
    async fn finish_locking(&self, first: Generation) -> ApiResult<()> {
        let me = self.cx.me;
        let is_due = |state: &State| state.has_old_transport_key(me) && !state.has_unlocked_generation();
        if !self.cx.state.read(is_due)
            || self.token.stored_smks().iter().any(|generation| *generation < first)
        {
            return Ok(());
        }
        self.token.drop_retired_smks(first).await.map_err(self.token_failure())?;
        // The answer to the last step of an earlier attempt may have been lost.
        self.catch_up_with_state().await?;
        let state = self.cx.state.read(State::clone);
        if !state.lock().replacing.contains(&me) {
            if !state.can_retire_transport_key(me) {
                return Ok(());
            }
            self.tell_primary(CeremonyStep::RetireTransportKey).await?;
        }
        failpoints::point("ceremony.transport_retired").await;
        let mut key =
            self.token.get_or_create_member_keys().await.map_err(self.token_failure())?.transport_key;
        if state.lock().old_transport_keys.get(&me) == Some(&key) {
            key = self.token.replace_transport_key().await.map_err(self.token_failure())?;
        }
        failpoints::point("ceremony.transport_replaced").await;
        self.tell_primary(CeremonyStep::SetTransportKey(key)).await?;
        info!(
            code = Event::TransportKeyReplaced.code(),
            "the token has nothing from before the group was locked any more"
        );
        Ok(())
    }
}
