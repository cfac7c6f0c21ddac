//! Ways around the guards of a key. [`State`](super::state::State) says which of them may succeed.

use super::model::Outcome;
use super::run::{Check, Checked, Life};
use super::script::Step;
use super::state::{Change, Place};
use super::view::{BLOCK, encrypt};
use cryptoki_sys::{CKK_AES, CKM_AES_ECB, CKM_AES_KEY_GEN, CKM_AES_KEY_WRAP_KWP, CKO_SECRET_KEY};
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ContentKey, Feature, Mechanism, ObjectId, UseKind,
};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ApiError, CreateMethod, KeyRef, Persistence, SecretBytes, SlotRequest};

impl Life<'_> {
    /// `key lock`, for a step that begins with a machine and a place. It fails in a group that is not locked.
    pub fn lock_key(&mut self, step: &Step) -> Checked {
        let (at, place) = (step.machine(0), step.place(1));
        let unlocked = self.unlocked_version(at, &place);
        let line = format!("key lock {} --partition {}", place.label, place.partition);
        let outcome =
            self.change_by(at, &Change::Lock(place), false, |life| life.command(at, &line).map(drop))?;
        if outcome == Outcome::Done {
            self.unlocked_versions.extend(unlocked);
        }
        Ok(())
    }

    /// `key restrict`, for such a step. Below its feature level, the group refuses it for a protected key.
    pub fn restrict_key(&mut self, step: &Step) -> Checked {
        let view = self.confirmed.get(&step.machine(0));
        if !view.is_some_and(|view| view.status.supports(Feature::ProtectedRestrictions)) {
            return Ok(());
        }
        self.change_key(step, "restrict", Change::Restrict(step.place(1)))
    }

    /// The present version of an extractable key, if the simulated disk of an OK group shows it.
    fn unlocked_version(&self, at: usize, place: &Place) -> Option<ContentKey> {
        let view = self.confirmed.get(&at).filter(|_| self.is_ok)?;
        let key = view.state.keys_at(place).find(|key| key.permits.extractable)?;
        let (object, _) = view.handles.iter().find(|(_, value)| **value == key.value)?;
        self.site.stored_contents(at).into_iter().filter(|stored| stored.object == *object).max()
    }

    /// While `status` says that the promise of a locked group holds, no member stores a version from before `key lock`.
    pub fn check_erasure(&mut self) -> Checked {
        // A disk that was rolled back has those versions until its member has caught up.
        if self.model.may_have_forked || self.is_damaged {
            self.unlocked_versions.clear();
        }
        let holds =
            |status: &&serde_json::Value| status["lock"]["holds"] == true && status["confirmed"] == true;
        let Some(status) = self.statuses.values().find(holds).filter(|_| !self.unlocked_versions.is_empty())
        else {
            return Ok(());
        };
        for machine in self.listed(status) {
            let is_unlocked = |stored: &ContentKey| {
                self.unlocked_versions
                    .iter()
                    .any(|old| old.object == stored.object && stored.version <= old.version)
            };
            if let Some(stored) = self.site.stored_contents(machine).into_iter().find(is_unlocked) {
                return Check::Verdict
                    .fails(format!("the promise holds, but m{machine} stores the unlocked {stored}"));
            }
        }
        self.count("checks of erased versions");
        Ok(())
    }
}

/// Decrypts with a session copy of a key, or with the key unwrapped again. Returns the ciphertext.
pub async fn decrypt_indirectly(
    user: &ObjectClient<Requests<'_>>,
    key: ObjectId,
    by_copy: bool,
) -> Result<Vec<u8>, ApiError> {
    let create = async |by: CreateMethod| {
        let request =
            |change| Ok(SlotRequest::Create { change, keep: Persistence::Session, by: by.clone().into() });
        user.change(request)
            .await?
            .created()?
            .pop()
            .map(|created| created.key)
            .ok_or_else(ApiError::unexpected_answer)
    };
    let (key_ref, decrypts) = (KeyRef::Object(key), (A::DECRYPT, V::Bool(true)));
    let other = if by_copy {
        create(CreateMethod::Copy { of: key_ref, template: [decrypts].into() }).await?
    } else {
        let (mechanism, template) =
            (Mechanism::plain(CKM_AES_KEY_GEN), [(A::VALUE_LEN, V::Number(32))].into());
        let wrapping = create(CreateMethod::Generate { mechanism, template }).await?;
        let mechanism = Mechanism::plain(CKM_AES_KEY_WRAP_KWP);
        let wrap =
            SlotRequest::Wrap { mechanism: mechanism.clone(), wrapping: wrapping.clone(), key: key_ref };
        let wrapped = user.call(wrap).await?.output()?.0.to_vec();
        let template =
            [(A::CLASS, V::Number(CKO_SECRET_KEY)), (A::KEY_TYPE, V::Number(CKK_AES)), decrypts].into();
        create(CreateMethod::Unwrap { mechanism, unwrapping: wrapping, wrapped, template }).await?
    };
    let ciphertext = encrypt(user, key).await?;
    let (mechanism, data) = (Mechanism::plain(CKM_AES_ECB), SecretBytes(ciphertext.clone().into()));
    let plaintext = user
        .call(SlotRequest::Use { key: other, kind: UseKind::Decrypt, mechanism, data })
        .await?
        .output()?;
    if *plaintext.0 == BLOCK { Ok(ciphertext) } else { Err(ApiError::unexpected_answer()) }
}
