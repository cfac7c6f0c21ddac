//! The generations in this member's token and identity file. A member does not start if the file names an SMK that
//! the token lacks. So a generation enters the token first, and leaves it last.

use super::Rotation;
use crate::context::{consensus_failure, failpoints, internal, token_failure};
use crate::data_dir::LockedGeneration;
use crate::local_changes::{LocalChangeList, MemberObject};
use crate::{blocking, data_dir};
use keyraft_core::domain::{CloningKey, ContentKey, EnvelopeContent, Generation, Recipient, Replication};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope::{EnvelopeKey, tags};
use keyraft_protocol::{ApiError, ApiResult, RotationRequest};
use keyraft_state::State;
use std::path::Path;
use tracing::info;

impl Rotation {
    /// Imports the oldest generation that this member lacks.
    pub(super) async fn import_generation(&self) -> ApiResult<()> {
        let (token, keys) = (&self.token, &self.keys);
        let next = self.cx.state.read(|state| {
            let smk = state.smks().find(|smk| smk.generation > keys.newest())?;
            Some((smk.clone(), state.rotation().copies.get(&(self.cx.me, smk.generation))?.clone()))
        });
        let Some((smk, copy)) = next else { return Ok(()) };
        let generation = smk.generation;
        let expected = |key| tags::copy_tag(&key, &smk, &copy.smk, &copy.envelope_key);
        if !keys.iter().any(|(_, key)| tags::is_equal(&copy.tag, &expected(key))) {
            return Err(self.keyring.altered_record(&format!("generation {generation} of the SMK")));
        }
        failpoints::point("rotation.installed").await;
        let token_error = |error| token_failure(self.cx.me, &error);
        let key = token.decrypt(&copy.envelope_key).await.map(EnvelopeKey::from_decrypted);
        let key = key.map_err(token_error)?.map_err(internal)?;
        token.import_smk(generation, &copy.smk, &smk.self_blob).await.map_err(token_error)?;
        failpoints::point("rotation.imported").await;
        let row =
            LockedGeneration { generation, self_blob: smk.self_blob, locked_envelope_key: copy.envelope_key };
        save_generation(&self.dir, generation, Some(row)).await?;
        failpoints::point("rotation.saved").await;
        keys.insert(generation, key);
        info!(code = Event::GenerationImported.code(), %generation, "imported a new generation of the SMK");
        Ok(())
    }

    /// Tells the primary this member's newest live generation and its token keys, unless the state has them.
    pub(super) async fn confirm_generation(&self) -> ApiResult<()> {
        let unconfirmed = self.cx.state.read(|state| {
            let (generation, key) =
                self.keys.iter().filter(|(generation, _)| state.is_live(*generation)).last()?;
            let rotation = state.rotation();
            let is_known = *rotation.confirmed.get(&self.cx.me)? >= generation
                && rotation.recipients.contains_key(&self.cx.me);
            (!is_known && !state.lock().replacing.contains(&self.cx.me)).then_some((generation, key))
        });
        let Some(((generation, key), primary)) =
            unconfirmed.zip(self.cx.consensus.current_leadership().leader)
        else {
            return Ok(());
        };
        let own = self
            .token
            .get_or_create_member_keys()
            .await
            .map_err(|error| token_failure(self.cx.me, &error))?;
        let cloning_key = match self.cx.state.read(State::replication) {
            Replication::Smk => None,
            Replication::Cloning => Some(self.cloning_key().await?),
        };
        let tag = tags::recipient_tag(&key, self.cx.me, &own.transport_key, &own.unlock_key, cloning_key);
        let recipient =
            Recipient { transport_key: own.transport_key, unlock_key: own.unlock_key, cloning_key, tag };
        self.send_rotation_request(primary, RotationRequest::Confirm { generation, recipient })
            .await
            .map(drop)
    }

    /// Moves the objects of this member's own slot to its newest generation.
    pub(super) async fn rewrap_member_objects(&self) -> ApiResult<()> {
        let generation = self.keys.newest();
        let is_old = |object: &MemberObject| object.content.generation < generation;
        if !self.local_changes.list().objects().any(is_old) {
            return Ok(());
        }
        let _changing = self.local_changes.lock().await;
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        let mut result = Ok(());
        for object in before.objects() {
            let Some((old, opened)) =
                self.local_changes.get(object.content.object).filter(|_| is_old(object))
            else {
                continue;
            };
            match self.rewrap_envelope(old, EnvelopeContent::clone(&opened.content), generation).await {
                Ok(envelope) => list.put(vec![MemberObject {
                    content: ContentKey { generation, ..old },
                    envelope,
                    ..object.clone()
                }])?,
                Err(failure) => {
                    let text = format!("object {} of the own slot was not rewrapped: {failure}", old.object);
                    result = Err(ApiError { message: text, ..failure });
                }
            }
        }
        if list != *before {
            self.local_changes.replace(&before, list).await?;
        }
        result
    }

    fn own_slot_uses(&self, generation: Generation) -> bool {
        self.local_changes.list().objects().any(|object| object.content.generation == generation)
    }

    /// Removes a generation that the group has retired from the identity file and from the token.
    pub(super) async fn destroy_retired_generation(&self) -> ApiResult<()> {
        let retired = self.cx.state.read(|state| Some((self.retired_generation(state)?, state.applied())));
        let Some((generation, index)) = retired else { return Ok(()) };
        failpoints::point("rotation.retired").await;
        // A restart must not return to a state whose objects need this generation.
        let checkpoint = Box::pin(async {
            self.cx.consensus.persist_applied(index).await.map_err(|error| consensus_failure(&error))
        });
        self.cx.run_until(self.cx.clock.now() + limits::ATTEMPT, checkpoint).await?;
        let _changing = self.local_changes.lock().await;
        if self.own_slot_uses(generation) {
            return Ok(());
        }
        save_generation(&self.dir, generation, None).await?;
        self.keys.retire(generation);
        failpoints::point("rotation.forgotten").await;
        self.token.retire_smk(generation).await.map_err(|error| token_failure(self.cx.me, &error))?;
        info!(code = Event::GenerationDestroyed.code(), %generation, "destroyed a retired generation of the SMK");
        Ok(())
    }

    /// Nothing is destroyed before a quorum has confirmed the state, or before the current generation is imported:
    /// an old one authenticates it.
    fn retired_generation(&self, state: &State) -> Option<Generation> {
        let newest = self.keys.newest();
        if !self.quorum.is_confirmed() || state.generation() != Some(newest) {
            return None;
        }
        let held = self.keys.iter().map(|(generation, _)| generation).chain(self.token.stored_smks());
        held.filter(|old| *old < newest && !state.is_live(*old) && !self.own_slot_uses(*old)).min()
    }

    /// The cloning key of this member's token.
    pub async fn cloning_key(&self) -> ApiResult<CloningKey> {
        self.token.get_or_create_cloning_key().await.map_err(|error| token_failure(self.cx.me, &error))
    }
}

/// Adds or removes a generation in the identity file.
async fn save_generation(dir: &Path, generation: Generation, row: Option<LockedGeneration>) -> ApiResult<()> {
    let dir = dir.to_path_buf();
    let saved = blocking::spawn_blocking(move || {
        data_dir::update(&dir, |identity| {
            identity.generations.retain(|row| row.generation != generation);
            identity.generations.extend(row);
        })
    });
    saved.await.map_err(internal)?.map_err(internal)
}
