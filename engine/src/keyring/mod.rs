//! The generations of the SMK that a member has, and what it encrypts and decrypts with their envelope keys.
//!
//! A rotation leaves several generations alive at once. An envelope is opened with the generation that it names, and
//! everything new is sealed under the one that the state calls writable. The state can be ahead of the token, so a
//! request may wait briefly for a generation.
//!
//! Some records of the state say who receives keys: the recovery keys, the recipients of cloned keys, and the locked
//! SMK. Write access to a store must not be enough to add a receiver, so their MACs are verified before they are used.
//!
//! `dependencies` is pure. It decides which members can hold a key and in which form it reaches them, and what follows
//! from that for the loss of a member.

mod dependencies; // keys and mechanisms that only some members have
mod lock_status; // whether a locked group keeps its promise (pure)
mod retirements; // records the labels that keys leave
mod smk_status; // the generations in `status` (pure)
mod use_samples; // how often keys encrypt

pub(crate) use dependencies::{
    check_joining_token, check_rewrappable, excluded_members, find_dependencies, may_pass_by_value,
    passes_by_value_implicitly,
};
pub(crate) use lock_status::lock_status;
pub(crate) use smk_status::smk_status;

use std::collections::BTreeSet;
use std::sync::Arc;

use keyraft_core::domain::{
    AttributeRecord, AttributeType, CloneRecipients, ContentKey, Envelope, EnvelopeContent, Generation,
    LockedSmkId, MemberId, ObjectId, Replication, SessionObjectId,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope::{self, EnvelopeKey, tags};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Sealed};
use keyraft_state::command::RequestContext;
use keyraft_state::{KeptObject, Rejection, Smk, State};
use keyraft_token::TransferMode;

use crate::context::{Context, internal, rejection_failure};
use crate::envelope::EnvelopeKeys;
use crate::telemetry::LogThrottle;
use crate::transport::random_bytes;
use crate::virtual_slot::index::EntryHasher;
use crate::virtual_slot::{Entry, sealed};

/// The error for a session object whose SMK this member no longer has. One that has run for longer may have it.
pub(crate) fn retired_smk(code: u64) -> ApiError {
    ApiError::pkcs11(code, "the session object's SMK was retired: create it again").doubtful()
}

/// A member's envelope keys, as requests use them.
#[derive(derive_new::new)]
pub(crate) struct Keyring {
    cx: Arc<Context>,
    keys: Arc<EnvelopeKeys>,
    /// Limits the log lines about records that may be forged.
    #[new(default)]
    altered_records: LogThrottle<String>,
    #[new(default)]
    pub uses: use_samples::UseSamples,
}

impl Keyring {
    /// The context of a request, by which a repeated id with other parameters is detected.
    pub fn request_context(
        &self,
        id: keyraft_core::domain::RequestId,
        watermark: u64,
        parameters: &impl serde::Serialize,
    ) -> ApiResult<RequestContext> {
        let bytes = keyraft_core::codec::encode_secret(parameters)
            .map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
        // The MAC is in the log, and the parameters may contain a short secret, so a plain hash would not do.
        let generation = self.keys.newest();
        let mac = self.envelope_key(generation)?.mac(b"keyraft request parameters", &[&bytes]);
        Ok(RequestContext { id, watermark, parameters: std::array::from_fn(|at| mac[at]), generation })
    }

    pub fn record(&self, name: ContentKey) -> ApiResult<AttributeRecord> {
        Ok(self.content(name)?.record)
    }

    /// The secret and private keys among these kept objects. No index has them, so this reads the store.
    pub fn kept_keys<'a>(
        &self,
        rows: impl Iterator<Item = &'a KeptObject>,
    ) -> ApiResult<Vec<(ObjectId, Arc<Entry>)>> {
        let hasher = EntryHasher::default();
        let read = |name: ContentKey| {
            Ok((name.object, Arc::new(hasher.entry_of_content(name.version, &self.content(name)?))))
        };
        rows.filter(|row| row.class.is_resident()).map(|row| read(row.content)).collect()
    }

    pub fn content(&self, name: ContentKey) -> ApiResult<EnvelopeContent> {
        let envelope = self
            .cx
            .state
            .content(name)
            .map_err(|e| internal(format!("the store cannot read object {name}: {e}")))?
            .ok_or_else(|| internal(format!("the store lacks the content of object {name}")))?;
        let key = self.envelope_key(name.generation)?;
        envelope::open(&key, self.cx.group, name, &envelope).map_err(internal)
    }

    /// Decrypts a session object. An invalid one is reported with `code`.
    pub fn open_sealed(
        &self,
        name: SessionObjectId,
        sealed: &Sealed,
        code: u64,
    ) -> ApiResult<EnvelopeContent> {
        match self.envelope_key(sealed.generation) {
            Ok(_) => {}
            // Another member may have imported it already.
            Err(failure) if sealed.generation > self.keys.newest() => return Err(failure),
            Err(_) => return Err(retired_smk(code)),
        }
        let content = sealed::open(&self.keys, self.cx.group, name, sealed).map_err(|error| {
            ApiError::pkcs11(code, format!("the session object is not one of this group's: {error}"))
        })?;
        self.check_not_forged(&content, sealed.generation, code)?;
        Ok(content)
    }

    /// Refuses a trusted object from outside the group if a former member knows its generation. That member can
    /// forge one, and would export newer keys with it.
    pub fn check_not_forged(
        &self,
        content: &EnvelopeContent,
        generation: Generation,
        code: u64,
    ) -> ApiResult<()> {
        if !content.record.flag(AttributeType::TRUSTED)
            || Some(generation) > self.cx.state.read(|state| state.rotation().exposed)
        {
            return Ok(());
        }
        if self.altered_records.should_log("a trusted object".into(), self.cx.clock.now()) {
            tracing::warn!(
                code = Event::TrustedSessionObjectRefused.code(), %generation,
                "refused a trusted object of a generation that a removed member knows"
            );
        }
        Err(ApiError::pkcs11(
            code,
            "the trusted object is older than the removal of a member: create it again",
        ))
    }

    /// Logs that a record has a wrong MAC, and returns the error.
    pub fn altered_record(&self, what: &str) -> ApiError {
        let remedy = match self.cx.members().len() {
            1 => "Restore the group on another machine with 'keyraft backup restore'",
            _ => "Remove this member",
        };
        let text = format!(
            "the store of {} was altered: {what} has a wrong MAC, and is not used. {remedy}",
            self.cx.named(self.cx.me)
        );
        if self.altered_records.should_log(what.to_string(), self.cx.clock.now()) {
            tracing::error!(code = Event::RotationRecordAltered.code(), "{text}");
        }
        ApiError::new(FailureKind::Refused, text)
    }

    pub fn seal_content(&self, name: ContentKey, content: &EnvelopeContent) -> ApiResult<Envelope> {
        let (key, nonce) = (self.envelope_key(name.generation)?, random_bytes().map_err(internal)?);
        self.uses.count_envelope(name.generation);
        envelope::seal(&key, self.cx.group, name, content, nonce).map_err(internal)
    }
}

// The generations that requests use, and the verified receivers of their keys. A member imports a generation shortly
// after it has applied its installation, so a request may have to wait for it.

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
