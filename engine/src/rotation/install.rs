//! The primary generates the next generation, and encrypts it to the members' tokens and to the recovery keys.

use super::Rotation;
use crate::context::{failpoints, internal, rejection_failure, token_failure};
use keyraft_core::domain::{
    Generation, MemberId, Recipient, RecoveryCopy, Replication, RotationReason, list_recovery_keys,
};
use keyraft_core::events::Event;
use keyraft_custody::envelope::{EnvelopeKey, tags};
use keyraft_protocol::{Answer, ApiResult, CeremonyAnswer};
use keyraft_state::{
    AnswerId, Command, Installation, LockChange, MemberCopy, RecoveryChange, RecoveryInstallation, Rejection,
    RotationChange, Smk, State, TaggedSmk,
};
use keyraft_token::GeneratedSmk;
use std::collections::BTreeMap;
use tracing::info;

/// A member whose token keys have a valid MAC.
struct VerifiedRecipient<'a> {
    member: MemberId,
    keys: &'a Recipient,
    /// The envelope key that it has confirmed, which authenticates its copy.
    shared_key: EnvelopeKey,
}

impl Rotation {
    /// `smk rotate`. Runs at the primary.
    pub async fn rotate_smk(&self, after: Generation) -> ApiResult<Answer> {
        let state = self.cx.state.read(State::clone);
        if state.generation() < Some(after) {
            return Err(rejection_failure(&Rejection::StaleGeneration(after)));
        }
        if state.generation() == Some(after) {
            self.install_generation(&state, RotationReason::Requested, None, None).await?;
        }
        Ok(Answer::Done)
    }

    /// Makes the locked SMK of an answer the current one, with a new generation. Runs at the primary.
    pub async fn install_locked_smk(&self, answer: &CeremonyAnswer, id: AnswerId) -> ApiResult<()> {
        let state = self.cx.state.read(State::clone);
        let new_keys = Some(&answer.request.recovery.new_keys[..]).filter(|keys| !keys.is_empty());
        self.install_generation(&state, RotationReason::Requested, Some((answer, id)), new_keys).await
    }

    /// Gives an ordinary group other recovery keys, unless it has rotated since `state`. Runs at the primary.
    pub async fn install_recovery_keys(&self, state: &State, keys: &[Vec<u8>]) -> ApiResult<()> {
        self.install_generation(state, RotationReason::Requested, None, Some(keys)).await
    }

    /// Starts a rotation if a removal, a new token or the schedule requires one.
    pub(super) async fn rotate_if_due(&self) -> ApiResult<()> {
        let now = self.cx.clock.unix();
        if let Some((reason, state)) =
            self.cx.state.read(|state| Some((state.rotation_due(now)?, state.clone())))
        {
            return self.install_generation(&state, reason, None, None).await;
        }
        if self
            .cx
            .state
            .read(|state| state.options().smk_rotation.millis().is_some() && state.next_rotation().is_none())
        {
            self.propose_rotation(RotationChange::StartSchedule(now)).await?;
        }
        Ok(())
    }

    /// Delivers a generation to a member whose keys were unknown at its installation.
    pub(super) async fn deliver_missing_copy(&self) -> ApiResult<()> {
        let missing = self.cx.state.read(|state| {
            let (member, generation) = state.undelivered_generations().next()?;
            Some((member, state.smks().find(|smk| smk.generation == generation)?.clone(), state.clone()))
        });
        let Some((member, smk, state)) = missing else { return Ok(()) };
        let (generation, recipient) = (smk.generation, self.verify_recipient(&state, member)?);
        let envelope_key = self.keyring.envelope_key(generation)?;
        let wrapped =
            self.token.wrap_smk_for(generation, &smk.self_blob, &recipient.keys.transport_key).await;
        let wrapped = wrapped.map_err(|error| token_failure(self.cx.me, &error))?;
        let copy = Box::new(self.copy_for(&recipient, &smk, wrapped, &envelope_key)?);
        self.propose_rotation(RotationChange::Deliver { member, generation, copy }).await
    }

    /// The primary keeps nothing of the generation. It imports its own copy from the log, like every member.
    async fn install_generation(
        &self,
        state: &State,
        reason: RotationReason,
        answer: Option<(&CeremonyAnswer, AnswerId)>,
        new_keys: Option<&[Vec<u8>]>,
    ) -> ApiResult<()> {
        self.cx.check_no_conflicts()?;
        let next = if answer.is_some() { state.next_ceremony_generation() } else { state.next_generation() };
        let generation = next.map_err(|rejection| rejection_failure(&rejection))?;
        // After a restore, the token may have an SMK that the state does not know. Its number must not be reused.
        let stored = self.token.stored_smks().into_iter().max().unwrap_or_default();
        let generation = generation.max(Generation(stored.0.saturating_add(1)));
        let current = self.keyring.wait_for_generation(|_| state.generation()).await?;
        let inherited = self.keyring.locked_smk(current)?;
        let new = answer.and_then(|(answer, _)| answer.new.clone());
        let locked = new.or_else(|| state.locked_smks().find(|smk| Some(smk.id()) == inherited).cloned());
        let mut members = state.required();
        members.extend(state.rotation().recipients.keys());
        let recipients = members
            .into_iter()
            .map(|member| self.verify_recipient(state, member))
            .collect::<Result<Vec<_>, _>>()?;
        let recovery_keys =
            new_keys.map_or_else(|| self.keyring.recovery_keys(state), |keys| Ok(keys.to_vec()))?;

        let public_keys = recipients
            .iter()
            .map(|recipient| &recipient.keys.transport_key)
            .chain(&recovery_keys)
            .cloned()
            .collect();
        let GeneratedSmk { self_blob, wrapped } = self.generate_smk(state.replication(), public_keys).await?;
        let envelope_key = EnvelopeKey::generate().map_err(internal)?;
        let cloning = (state.replication() == Replication::Cloning).then(|| {
            let tokens = recipients.iter().filter_map(|recipient| recipient.keys.cloning_key).collect();
            tags::cloned_for(&envelope_key, tokens, &recovery_keys)
        });
        let recovery = recovery_keys.iter().zip(&wrapped[recipients.len()..]);
        let recovery = recovery.map(|(to, smk)| self.recovery_copy(to, smk.clone(), &envelope_key));
        let smk = Smk { generation, self_blob, recovery: recovery.collect::<ApiResult<_>>()?, cloning };
        let mut copies = BTreeMap::new();
        for (recipient, wrapped) in recipients.iter().zip(wrapped) {
            copies.insert(recipient.member, self.copy_for(recipient, &smk, wrapped, &envelope_key)?);
        }

        failpoints::point("rotation.generated").await;
        let installation = Installation { smk, copies, at: self.cx.clock.unix(), reason };
        let locked = locked.map(|smk| TaggedSmk { tag: tags::locked_smk_tag(&envelope_key, smk.id()), smk });
        let earlier = match new_keys {
            Some(keys) => Some(self.encrypt_live_generations(state, keys).await?),
            None => None,
        };
        self.propose(install_command(installation, locked, answer, earlier)).await?;
        if let Some(keys) = new_keys {
            let listed =
                Vec::from_iter(keys.iter().map(|key| keyraft_core::domain::Fingerprint::of(key).to_string()))
                    .join(" ");
            self.audit.audit_event(
                "recovery-key install",
                format!("{generation}: {}", list_recovery_keys(keys, "and")),
                &[("generation", &generation), ("recovery_keys", &listed)],
            );
        }
        info!(code = Event::GenerationInstalled.code(), %generation, %reason, "the SMK was rotated");
        self.audit.audit_event(
            "smk install",
            format!("{generation}: {reason}"),
            &[("generation", &generation)],
        );
        Ok(())
    }

    /// The live generations for other recovery keys.
    async fn encrypt_live_generations(&self, state: &State, keys: &[Vec<u8>]) -> ApiResult<Vec<Smk>> {
        let mut smks = Vec::from_iter(state.smks().cloned());
        for smk in &mut smks {
            let envelope_key = self.keyring.envelope_key(smk.generation)?;
            let verified = self.keyring.transfer_mode(smk.generation)?.cloning;
            smk.cloning = verified.map(|cloning| tags::cloned_for(&envelope_key, cloning.tokens, keys));
            smk.recovery.clear();
            for key in keys {
                let wrapped = self.token.wrap_smk_for(smk.generation, &smk.self_blob, key).await;
                let wrapped = wrapped.map_err(|error| token_failure(self.cx.me, &error))?;
                smk.recovery.push(self.recovery_copy(key, wrapped, &envelope_key)?);
            }
        }
        Ok(smks)
    }

    fn recovery_copy(&self, to: &[u8], smk: Vec<u8>, key: &EnvelopeKey) -> ApiResult<RecoveryCopy> {
        let envelope_key = self.encrypt_envelope_key(key, to)?;
        Ok(RecoveryCopy { recipient: to.to_vec(), smk, envelope_key, tag: tags::recovery_tag(key, to) })
    }

    async fn generate_smk(
        &self,
        replication: Replication,
        recipients: Vec<Vec<u8>>,
    ) -> ApiResult<GeneratedSmk> {
        match replication {
            Replication::Smk => {
                self.token.generate_smk(recipients).await.map_err(|error| token_failure(self.cx.me, &error))
            }
            Replication::Cloning => {
                Ok(GeneratedSmk { self_blob: Vec::new(), wrapped: vec![Vec::new(); recipients.len()] })
            }
        }
    }

    fn verify_recipient<'a>(&self, state: &'a State, member: MemberId) -> ApiResult<VerifiedRecipient<'a>> {
        let registered =
            state.rotation().recipients.get(&member).zip(state.rotation().confirmed.get(&member));
        let (keys, confirmed) =
            registered.ok_or_else(|| rejection_failure(&Rejection::RecipientChanged(member)))?;
        let shared_key = self.keyring.envelope_key(*confirmed)?;
        let expected =
            tags::recipient_tag(&shared_key, member, &keys.transport_key, &keys.unlock_key, keys.cloning_key);
        if !tags::is_equal(&keys.tag, &expected) {
            return Err(self.keyring.altered_record(&format!("the record with the token keys of {member}")));
        }
        Ok(VerifiedRecipient { member, keys, shared_key })
    }

    fn copy_for(
        &self,
        recipient: &VerifiedRecipient<'_>,
        of: &Smk,
        smk: Vec<u8>,
        envelope_key: &EnvelopeKey,
    ) -> ApiResult<MemberCopy> {
        let envelope_key = self.encrypt_envelope_key(envelope_key, &recipient.keys.unlock_key)?;
        let tag = tags::copy_tag(&recipient.shared_key, of, &smk, &envelope_key);
        Ok(MemberCopy { recipient_tag: recipient.keys.tag, smk, envelope_key, tag })
    }

    fn encrypt_envelope_key(&self, key: &EnvelopeKey, to: &[u8]) -> ApiResult<Vec<u8>> {
        key.encrypt_to(&self.token, to).map_err(|error| token_failure(self.cx.me, &error))
    }
}

/// `earlier` has the live generations if the recovery keys change.
fn install_command(
    installation: Installation,
    locked: Option<TaggedSmk>,
    answer: Option<(&CeremonyAnswer, AnswerId)>,
    earlier: Option<Vec<Smk>>,
) -> Command {
    let Some(earlier) = earlier else {
        let (installation, answer) = (Box::new(installation), answer.map(|(_, id)| id));
        return match locked {
            Some(locked) => Command::Lock(Box::new(LockChange::Install { installation, locked, answer })),
            None => Command::Rotation(RotationChange::Install(installation)),
        };
    };
    let new = RecoveryInstallation { installation, earlier };
    let Some((locked, (file, answer))) = locked.zip(answer) else {
        return Command::Rotation(RotationChange::SetRecoveryKeys(RecoveryChange::Install(new).into()));
    };
    let (new, earlier) = (new.into(), file.earlier_smks());
    Command::Lock(Box::new(LockChange::InstallForNewKeys { new, locked, answer, earlier }))
}
