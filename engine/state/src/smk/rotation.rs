//! Generations of the SMK and the envelope key: installation, delivery to members, rewrapping and retirement.
//!
//! Invariants: nothing is written under a generation that a former member knows. The generation that a member has
//! confirmed last stays live, so any two members have one in common, however long one of them was away.

#[cfg(test)]
pub(crate) mod tests;

use crate::objects::writer::check_envelope;
use crate::{Applied, Effects, Installation, MemberCopy, Rejection, RotationChange, Smk, State, malformed};
use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ContentKey, Envelope, Generation, MemberId, Recipient, Replication, RotationReason,
};
use keyraft_core::limits::{
    GENERATIONS_CEREMONY_MAX, GENERATIONS_MAX, GENERATIONS_UNFORCED_MAX, PUBLIC_KEY_MAX_BYTES, REWRAP_BATCH,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The newest generation that each member is known to have on disk. It has all older live ones too.
    pub confirmed: BTreeMap<MemberId, Generation>,
    /// The keys of the members that have been started with their current token.
    #[serde(deserialize_with = "crate::shared::map")]
    pub recipients: OrdMap<MemberId, Recipient>,
    /// The generations that members have not confirmed yet.
    #[serde(deserialize_with = "crate::shared::map")]
    pub copies: OrdMap<(MemberId, Generation), MemberCopy>,
    /// The newest generation that a former member, or the holder of a former recovery key, knows.
    pub exposed: Option<Generation>,
    /// When and why the current generation was installed. None for the first one.
    pub last: Option<(UnixMillis, RotationReason)>,
    /// The time from which the schedule counts: the last rotation, or else when there first was a schedule.
    pub schedule_start: Option<UnixMillis>,
}

impl Rotation {
    /// Forgets what belongs to a token that a member no longer has.
    pub(crate) fn forget_token_of(&mut self, member: MemberId) {
        self.recipients.remove(&member);
        self.remove_copies(|owner, _| owner == member);
    }

    fn remove_copies(&mut self, is_removed: impl Fn(MemberId, Generation) -> bool) {
        let copies = std::mem::take(&mut self.copies).into_iter();
        self.copies = copies.filter(|((member, generation), _)| !is_removed(*member, *generation)).collect();
    }
}

impl State {
    pub fn rotation(&self) -> &Rotation {
        &self.rotation
    }

    /// True if a generation was installed and is not retired.
    pub fn is_live(&self, generation: Generation) -> bool {
        self.smks.contains_key(&generation)
    }

    /// The generation for everything new. None between the removal of a member and the next installation.
    pub fn writable_generation(&self) -> Option<Generation> {
        self.generation().filter(|current| Some(*current) > self.rotation.exposed)
    }

    /// Checks that something new may be encrypted under a generation.
    ///
    /// # Errors
    /// [`Rejection::StaleGeneration`]: the proposer has to encrypt it again.
    pub fn check_writable(&self, generation: Generation) -> Result<(), Rejection> {
        if self.writable_generation() == Some(generation) {
            Ok(())
        } else {
            Err(Rejection::StaleGeneration(generation))
        }
    }

    /// True if all in-sync members can read what is encrypted under the current generation.
    pub fn is_generation_distributed(&self) -> bool {
        self.in_sync().iter().all(|member| self.rotation.confirmed.get(member).copied() == self.generation())
    }

    /// The oldest generation with which two members may prove their tokens to each other. Both have this one or a
    /// newer one in common, even if this state is outdated.
    pub fn oldest_proof_between(&self, one: MemberId, other: MemberId) -> Generation {
        let confirmed = |member| self.rotation.confirmed.get(&member).copied().unwrap_or_default();
        confirmed(one).min(confirmed(other))
    }

    /// True if anything in the state is encrypted under a generation.
    pub fn uses_generation(&self, generation: Generation) -> bool {
        self.authority().is_some_and(|authority| authority.generation == generation)
            || self.kmip_authorities.stored().any(|authority| authority.generation == generation)
            || self.pins.uses_generation(generation)
            || self.has_contents_under(generation)
            || self.carried_records.uses_generation(generation)
    }

    /// True for an old, live generation that neither a member nor the state needs.
    pub fn can_retire(&self, generation: Generation) -> bool {
        self.is_live(generation)
            && Some(generation) < self.generation()
            && !self.rotation.confirmed.values().any(|confirmed| *confirmed == generation)
            && !self.uses_generation(generation)
    }

    /// The lowest number of a generation that can be installed now.
    ///
    /// # Errors
    /// [`Rejection::TooManyGenerations`] until old ones are retired.
    pub fn next_generation(&self) -> Result<Generation, Rejection> {
        let limit =
            if self.writable_generation().is_some() { GENERATIONS_UNFORCED_MAX } else { GENERATIONS_MAX };
        self.next_generation_within(limit)
    }

    /// The same for a generation with a new locked SMK.
    pub fn next_ceremony_generation(&self) -> Result<Generation, Rejection> {
        self.next_generation_within(GENERATIONS_CEREMONY_MAX)
    }

    fn next_generation_within(&self, limit: usize) -> Result<Generation, Rejection> {
        let next = self.generation().ok_or(Rejection::NotBootstrapped)?.0.checked_add(1);
        next.filter(|_| self.smks.len() < limit).map(Generation).ok_or(Rejection::TooManyGenerations)
    }

    pub fn next_rotation(&self) -> Option<UnixMillis> {
        Some(UnixMillis(self.rotation.schedule_start?.0.saturating_add(self.options.smk_rotation.millis()?)))
    }

    /// Why the primary has to start a rotation now, if it has to.
    pub fn rotation_due(&self, now: UnixMillis) -> Option<RotationReason> {
        if self.generation() != self.writable_generation() {
            return Some(RotationReason::MemberRemoved);
        }
        if self.has_new_clone_recipient() {
            return Some(RotationReason::NewToken);
        }
        if self.is_generation_used_up() {
            return Some(RotationReason::Scheduled);
        }
        // A start far in the future comes from a wrong clock, and must not suspend the schedule.
        let elapsed = self.rotation.schedule_start?.0.abs_diff(now.0);
        (elapsed >= self.options.smk_rotation.millis()?).then_some(RotationReason::Scheduled)
    }

    /// The generations that were installed after a member's admission and before it registered its keys.
    pub fn undelivered_generations(&self) -> impl Iterator<Item = (MemberId, Generation)> {
        let Rotation { confirmed, recipients, copies, .. } = &self.rotation;
        let unconfirmed = recipients.keys().flat_map(move |member| {
            let newer = self.smks.keys().filter(move |generation| Some(*generation) > confirmed.get(member));
            newer.map(move |generation| (*member, *generation))
        });
        unconfirmed.filter(move |name| !copies.contains_key(name))
    }

    /// A new member receives all live generations with its admission.
    pub(crate) fn record_admitted_generation(&mut self, member: MemberId) {
        let current = self.generation();
        self.rotation.confirmed.extend(current.map(|generation| (member, generation)));
    }

    /// Stops all writes under the current generation, because this member takes it along.
    pub(crate) fn record_former_member(&mut self, member: MemberId) {
        self.rotation.exposed = self.generation();
        // A CA that this member knows would be no remedy against it.
        self.kmip_authorities.next = None;
        self.rotation.confirmed.remove(&member);
        self.remove_from_lock(member);
        self.rotation.forget_token_of(member);
    }

    pub(crate) fn change_rotation(&mut self, change: RotationChange) -> Applied {
        match change {
            // It was prepared before the group was locked.
            RotationChange::Install(new) if self.is_locked() => {
                Err(Rejection::StaleGeneration(new.smk.generation))
            }
            RotationChange::Install(installation) => {
                self.install_generation(*installation, self.next_generation()?)
            }
            RotationChange::Deliver { member, generation, copy } => {
                self.check_copy(member, &copy)?;
                if !self.undelivered_generations().any(|name| name == (member, generation)) {
                    return Err(Rejection::StaleGeneration(generation));
                }
                self.rotation.copies.insert((member, generation), *copy);
                Ok(Effects::default())
            }
            RotationChange::Confirm { member, generation, recipient } => {
                self.confirm_generation(member, generation, recipient)
            }
            RotationChange::Rewrap(contents) => self.rewrap_objects(contents),
            RotationChange::Retire(generation) => {
                if !self.can_retire(generation) {
                    return Err(Rejection::StaleGeneration(generation));
                }
                self.smks.remove(&generation);
                self.retire_in_lock(generation);
                self.rotation.remove_copies(|_, of| of == generation);
                Ok(Effects { group_data_changed: true, ..Effects::default() })
            }
            RotationChange::SetRecoveryKeys(change) => self.set_recovery_keys(*change),
            RotationChange::CountUses(counts) => self.count_uses(counts),
            RotationChange::StartSchedule(at) => {
                self.rotation.schedule_start.get_or_insert(at);
                Ok(Effects::default())
            }
        }
    }

    pub(crate) fn install_generation(&mut self, installation: Installation, lowest: Generation) -> Applied {
        let Installation { smk, copies, at, reason } = installation;
        let generation = smk.generation;
        if generation < lowest {
            return Err(Rejection::StaleGeneration(generation));
        }
        self.check_replication(&smk)?;
        self.check_recovery_copies(&smk)?;
        if self.smks().any(|old| old.recovery_keys() != smk.recovery_keys()) {
            return Err(malformed("a new generation must be encrypted to the group's recovery key"));
        }
        copies.iter().try_for_each(|(member, copy)| self.check_copy(*member, copy))?;
        if let Some(member) = self.required().into_iter().find(|member| !copies.contains_key(member)) {
            return Err(Rejection::RecipientChanged(member));
        }
        self.smks.insert(generation, smk);
        self.rotation.copies.extend(copies.into_iter().map(|(member, copy)| ((member, generation), copy)));
        self.rotation.last = Some((at, reason));
        self.rotation.schedule_start = Some(at);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    /// Refuses a copy for a member that was removed, or has changed its token, since the copy was made.
    fn check_copy(&self, member: MemberId, copy: &MemberCopy) -> Result<(), Rejection> {
        if self.rotation.recipients.get(&member).is_none_or(|recipient| recipient.tag != copy.recipient_tag) {
            return Err(Rejection::RecipientChanged(member));
        }
        self.check_wrapped_smk(&copy.smk)?;
        check_lengths([&copy.envelope_key])
    }

    pub(super) fn check_recovery_copies(&self, smk: &Smk) -> Result<(), Rejection> {
        smk.recovery.iter().try_for_each(|copy| self.check_wrapped_smk(&copy.smk))?;
        check_lengths(smk.recovery.iter().flat_map(|copy| [&copy.recipient, &copy.envelope_key]))
    }

    fn check_wrapped_smk(&self, wrapped: &Vec<u8>) -> Result<(), Rejection> {
        if wrapped.is_empty() && self.replication() == Replication::Cloning {
            Ok(())
        } else {
            check_lengths([wrapped])
        }
    }

    fn confirm_generation(
        &mut self,
        member: MemberId,
        generation: Generation,
        recipient: Recipient,
    ) -> Applied {
        let row = self.members.get(&member).ok_or(Rejection::NoSuchMember(member))?;
        check_lengths([&recipient.unlock_key])?;
        if row.info.transport_key != recipient.transport_key || self.lock.replacing.contains(&member) {
            return Err(Rejection::RecipientChanged(member));
        }
        if !self.is_live(generation) || Some(&generation) < self.rotation.confirmed.get(&member) {
            return Err(Rejection::StaleGeneration(generation));
        }
        self.rotation.confirmed.insert(member, generation);
        self.rotation.recipients.insert(member, recipient);
        self.rotation.remove_copies(|owner, of| owner == member && of <= generation);
        Ok(Effects::default())
    }

    /// Skips objects that were changed or deleted in the meantime. Versions stay the same, so that no token imports
    /// a key again and no concurrent change of attributes is rejected.
    fn rewrap_objects(&mut self, contents: Vec<(ContentKey, Envelope)>) -> Applied {
        if contents.len() > REWRAP_BATCH {
            return Err(malformed("too many objects are rewrapped in one entry"));
        }
        for (name, envelope) in &contents {
            self.check_writable(name.generation)?;
            check_envelope(envelope)?;
        }
        let mut effects = Effects::default();
        for (name, envelope) in contents {
            let mut is_used = self.rewrap_kept(name, envelope.sealed.len());
            if let Some(object) = self.objects.get_mut(&name.object)
                && object.content.version == name.version
                && object.content.generation < name.generation
            {
                self.generations.set_content(object, name);
                self.count_envelope(
                    name.object,
                    None,
                    self.partitions.placement(name.object),
                    envelope.sealed.len(),
                );
                is_used = true;
            }
            if is_used {
                effects.objects.push(name.object);
                effects.contents.push((name, envelope));
            }
        }
        Ok(effects)
    }
}

pub(crate) fn check_lengths<'a>(keys: impl IntoIterator<Item = &'a Vec<u8>>) -> Result<(), Rejection> {
    if keys.into_iter().any(|key| key.is_empty() || key.len() > PUBLIC_KEY_MAX_BYTES) {
        return Err(malformed("a public or wrapped key is empty or too long"));
    }
    Ok(())
}
