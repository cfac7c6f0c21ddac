//! Applies log entries as b75852a did, as far as they affect what is carried over. Today's state machine would
//! decide some of them differently, for example every write after the removal of a member.
//!
//! The limits are those of b75852a, and do not follow today's. A function returns None if it rejects a command.

use super::types::{
    Bootstrap, Card, Command, Group, Member, NewObject, Object, Outcome, Pins, Request, State, Tries,
};
use keyraft_core::domain::{
    ContentKey, Envelope, LogIndex, MemberId, ObjectId, PartialKeys, Principal, RejoinAttempts, RequestId,
    Role, ServingRole, Version,
};
use keyraft_state::{AttemptTag, Finalization, FinalizationResult, Invite, Phase, Refusal, SyncState};
use std::collections::{BTreeMap, BTreeSet};

const MEMBERS_MAX: usize = 32;
const INVITES_MAX: usize = 64;
const APPLICATIONS_MAX: usize = 1024;
const TEXT_MAX_BYTES: usize = 256;
const ENVELOPE_MAX_BYTES: usize = 256 * 1024;
const KEY_TYPES_MAX: usize = 64;
const MECHANISMS_MAX: usize = 1024;
const ID_BLOCK_COUNT: u64 = 256;
const RESERVED_IDS_MAX: usize = 1024;
const FINALIZATIONS_MAX: usize = 256;
const PIN_TRIES_MAX: usize = 10;
const PIN_CLIENTS_MAX: usize = 4096;
const PRIORITY_DEFAULT: u8 = 128;
const NO_SUCH_OBJECT: u32 = 11;

/// The envelopes in the log.
pub(super) type Envelopes = BTreeMap<ContentKey, Envelope>;

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn new_member(card: Card, sync_state: SyncState, serving_role: ServingRole, index: LogIndex) -> Member {
    let (rejoin_attempts, priority) = (RejoinAttempts::default(), PRIORITY_DEFAULT);
    Member { card, sync_state, index, serving_role, rejoin_attempts, priority }
}

fn is_valid_envelope(envelope: &Envelope) -> bool {
    (1..=ENVELOPE_MAX_BYTES).contains(&envelope.sealed.len())
}

fn is_one_or_two(ids: &[ObjectId]) -> bool {
    matches!(ids, [_]) || matches!(ids, [one, other] if one != other)
}

impl State {
    /// The objects that remain when all changes in progress are finished.
    pub fn kept_objects(&self) -> impl Iterator<Item = &Object> {
        self.objects.values().filter(|object| !matches!(object.phase, Phase::Deleting(_)))
    }

    pub fn has_created(&self, id: RequestId) -> bool {
        matches!(self.requests.get(id), Some(Outcome::Creating(_) | Outcome::Created(_)))
    }

    pub(super) fn apply(
        &mut self,
        index: LogIndex,
        command: Command,
        envelopes: &mut Envelopes,
    ) -> Option<()> {
        require(index > self.applied)?;
        self.applied = index;
        require(self.group.is_none() == matches!(command, Command::Bootstrap(_)))?;
        match command {
            Command::Bootstrap(bootstrap) => self.bootstrap(index, *bootstrap),
            Command::Invite { id, secret_hash, expires, at, serving_role } => {
                self.invites.retain(|_, invite| invite.expires > at);
                require(!self.invites.contains_key(&id) && expires > at && self.invites.len() < INVITES_MAX)?;
                self.invites.insert(id, Invite { secret_hash, expires, serving_role });
            }
            Command::Admit { invite, at, card } => {
                self.invites.retain(|_, invite| invite.expires > at);
                require(self.members.len() < MEMBERS_MAX && self.accepts_card(&card, None))?;
                let role = self.invites.remove(&invite)?.serving_role;
                let member = new_member(*card, SyncState::OutOfSync(None), role, index);
                self.members.insert(MemberId(self.next_member), member);
                self.next_member += 1;
            }
            Command::Announce { member, card } => {
                require(self.accepts_card(&card, Some(member)))?;
                self.members.get_mut(&member)?.card = *card;
            }
            Command::RemoveMember { member } => {
                require(!self.is_last_in_sync(member))?;
                self.members.remove(&member);
                self.reserved.remove(&member);
            }
            Command::EnterInSync { member } => {
                let state = &mut self.members.get_mut(&member)?.sync_state;
                require(matches!(state, SyncState::OutOfSync(_)))?;
                *state = SyncState::Entering(index);
            }
            Command::ReachInSync { member, reached } => {
                let state = &mut self.members.get_mut(&member)?.sync_state;
                require(matches!(state, SyncState::Entering(entered) if reached >= *entered))?;
                *state = SyncState::InSync;
            }
            Command::LeaveInSync { member, reason } => {
                require(!self.is_last_in_sync(member))?;
                self.members.get_mut(&member)?.sync_state = SyncState::OutOfSync(Some(reason));
            }
            Command::SetServingRole { member, serving_role } => {
                let mut others = self.members.iter().filter(|(id, _)| **id != member);
                let has_active = others.any(|(_, other)| other.serving_role == ServingRole::Active);
                require(serving_role == ServingRole::Active || has_active)?;
                self.members.get_mut(&member)?.serving_role = serving_role;
            }
            Command::SetPriority { member, priority } => self.members.get_mut(&member)?.priority = priority,
            Command::ReserveIds { member, count } => self.reserve_ids(member, count)?,
            Command::Create { request, objects } => self.create(index, &request, objects, envelopes)?,
            Command::Replace { request, object } => self.replace(index, &request, object, envelopes)?,
            Command::Remove { request, objects } => self.remove(index, &request, objects)?,
            Command::Finalize(finalizations) => {
                require(finalizations.len() <= FINALIZATIONS_MAX)?;
                for finalization in finalizations {
                    self.finalize(index, finalization);
                }
            }
            Command::CompareFailed { request, object, version } => {
                require(
                    self.requests.accepts(&request, index) && self.active(object)?.content.version == version,
                )?;
                self.requests.record(&request, index, Outcome::Differs(object));
            }
            Command::SetOption(option) => {
                option.check().ok()?;
                self.options.set(option);
            }
            Command::SetPin { role, hash, follows, .. } => self.pins.set(role, hash, follows)?,
            Command::CountPinAttempt { who, role, attempt, tag } => {
                self.pins.count_attempt(index, (who, role), attempt, tag)?;
            }
            Command::ClearPin { who, role } => drop(self.pins.tries.remove(&(who, role))),
            Command::AddClient { name, tls } => {
                let is_new = self.applications.iter().all(|(other, key)| *other != name && *key != tls);
                require(is_new && self.applications.len() < APPLICATIONS_MAX)?;
                self.applications.insert(name, tls);
            }
            Command::RemoveClient { name } => {
                self.applications.remove(&name);
            }
            Command::CountRetry { .. }
            | Command::RequestReadmission { .. }
            | Command::ConfirmFence { .. } => {}
        }
        Some(())
    }

    fn bootstrap(&mut self, index: LogIndex, bootstrap: Bootstrap) {
        let Bootstrap { group, epoch, label, card, smk, authority, options } = bootstrap;
        self.group = Some(Group { id: group, epoch, label, authority });
        self.options = options;
        self.smks.insert(smk.generation, smk);
        self.members.insert(MemberId(1), new_member(card, SyncState::InSync, ServingRole::Active, index));
        (self.next_member, self.next_object) = (2, 1);
    }

    fn accepts_card(&self, card: &Card, of: Option<MemberId>) -> bool {
        let (profile, token) = (&card.profile, &card.profile.identity);
        let texts =
            [&token.manufacturer, &token.model, &token.serial, &token.label, &card.name, &card.address];
        let mut others = self.members.iter().filter(|(id, _)| Some(**id) != of);
        !(card.name.is_empty() || card.address.is_empty() || card.transport_key.is_empty())
            && texts.iter().all(|text| text.len() <= TEXT_MAX_BYTES)
            && profile.key_types.len().max(profile.key_types_in_memory.len()) <= KEY_TYPES_MAX
            && profile.mechanisms.len() <= MECHANISMS_MAX
            && others.all(|(_, other)| other.card.name != card.name && other.card.address != card.address)
    }

    fn is_last_in_sync(&self, member: MemberId) -> bool {
        let in_sync = self.members.iter().filter(|(_, row)| row.sync_state == SyncState::InSync);
        in_sync.map(|(id, _)| *id).eq([member])
    }

    fn active(&self, id: ObjectId) -> Option<&Object> {
        self.objects.get(&id).filter(|object| object.phase == Phase::Active)
    }

    fn of_members(&self, mut excluded: BTreeMap<MemberId, Refusal>) -> BTreeMap<MemberId, Refusal> {
        excluded.retain(|member, _| self.members.contains_key(member));
        excluded
    }

    fn reserve_ids(&mut self, member: MemberId, count: u64) -> Option<()> {
        require(self.members.contains_key(&member))?;
        let first = self.next_object;
        self.next_object = first.checked_add(count.min(ID_BLOCK_COUNT))?;
        let reserved = self.reserved.entry(member).or_default();
        reserved.extend((first..self.next_object).map(ObjectId));
        while reserved.len() > RESERVED_IDS_MAX {
            reserved.pop_first();
        }
        Some(())
    }

    fn create(
        &mut self,
        index: LogIndex,
        request: &Request,
        objects: Vec<NewObject>,
        envelopes: &mut Envelopes,
    ) -> Option<()> {
        let ids: Vec<ObjectId> = objects.iter().map(|object| object.content.object).collect();
        let is_valid = |new: &NewObject| {
            new.content.version == Version(1)
                && is_valid_envelope(&new.envelope)
                && new.excluded.len() <= MEMBERS_MAX
                && (new.excluded.is_empty() || self.options.partial_keys == PartialKeys::Allow)
                && self.smks.contains_key(&new.content.generation)
                && self.reserved.values().any(|ids| ids.contains(&new.content.object))
        };
        require(
            self.requests.accepts(request, index) && is_one_or_two(&ids) && objects.iter().all(is_valid),
        )?;
        for NewObject { content, class, envelope, excluded } in objects {
            for reserved in self.reserved.values_mut() {
                reserved.remove(&content.object);
            }
            let excluded = if class.is_resident() { self.of_members(excluded) } else { BTreeMap::new() };
            let phase = Phase::Creating(request.id);
            self.objects.insert(content.object, Object { content, class, phase, excluded, index });
            envelopes.insert(content, envelope);
        }
        self.requests.record(request, index, Outcome::Creating(ids));
        Some(())
    }

    fn replace(
        &mut self,
        index: LogIndex,
        request: &Request,
        new: NewObject,
        envelopes: &mut Envelopes,
    ) -> Option<()> {
        let id = new.content.object;
        let old = self.active(id)?;
        require(self.requests.accepts(request, index) && is_valid_envelope(&new.envelope))?;
        require(old.content.version.0.checked_add(1) == Some(new.content.version.0))?;
        require(old.class == new.class && self.smks.contains_key(&new.content.generation))?;
        let object = self.objects.get_mut(&id)?;
        envelopes.remove(&object.content);
        (object.content, object.index) = (new.content, index);
        envelopes.insert(new.content, new.envelope);
        self.requests.record(request, index, Outcome::Replaced(id));
        Some(())
    }

    fn remove(&mut self, index: LogIndex, request: &Request, ids: Vec<ObjectId>) -> Option<()> {
        require(self.requests.accepts(request, index) && is_one_or_two(&ids))?;
        if let Some(missing) = ids.iter().find(|id| self.active(**id).is_none()) {
            self.requests.record(request, index, Outcome::Rejected(NO_SUCH_OBJECT, *missing));
            return None;
        }
        for id in &ids {
            self.objects.get_mut(id)?.phase = Phase::Deleting(request.id);
        }
        self.requests.record(request, index, Outcome::Removing(ids));
        Some(())
    }

    /// The members whose tokens must import or delete an object.
    fn must_act(&self, id: ObjectId) -> BTreeSet<MemberId> {
        let Some(object) = self.objects.get(&id).filter(|object| object.class.is_resident()) else {
            return BTreeSet::new();
        };
        let required =
            self.members.iter().filter(|(_, row)| !matches!(row.sync_state, SyncState::OutOfSync(_)));
        required.map(|(id, _)| *id).filter(|member| !object.excluded.contains_key(member)).collect()
    }

    fn finalize(&mut self, index: LogIndex, Finalization { request, result }: Finalization) -> Option<()> {
        let (outcome, removed) = match (self.requests.get(request)?.clone(), result) {
            (Outcome::Creating(ids), FinalizationResult::Done { holders, mut excluded }) => {
                let is_allowed = self.options.partial_keys == PartialKeys::Allow;
                excluded.retain(|member, _| is_allowed && !holders.contains(member));
                self.publish(&ids, &holders, &self.of_members(excluded))?;
                (Outcome::Created(ids), Vec::new())
            }
            (Outcome::Creating(ids), FinalizationResult::Aborted(refusal)) => {
                (Outcome::Aborted(refusal), ids)
            }
            (Outcome::Removing(ids), FinalizationResult::Done { holders, .. }) => {
                require(ids.iter().all(|id| self.must_act(*id).is_subset(&holders)))?;
                (Outcome::Removed(ids.clone()), ids)
            }
            _ => return None,
        };
        for id in removed {
            self.objects.remove(&id);
        }
        self.requests.finish(request, index, outcome);
        Some(())
    }

    fn publish(
        &mut self,
        ids: &[ObjectId],
        holders: &BTreeSet<MemberId>,
        excluded: &BTreeMap<MemberId, Refusal>,
    ) -> Option<()> {
        for id in ids {
            let required = self.must_act(*id);
            let is_held =
                required.iter().all(|member| holders.contains(member) || excluded.contains_key(member))
                    && !required.is_disjoint(holders);
            require(is_held || !self.objects.get(id)?.class.is_resident())?;
        }
        for id in ids {
            let object = self.objects.get_mut(id)?;
            object.phase = Phase::Active;
            if object.class.is_resident() {
                for (member, refusal) in excluded {
                    object.excluded.entry(*member).or_insert_with(|| refusal.clone());
                }
            }
        }
        Some(())
    }
}

impl Pins {
    fn set(&mut self, role: Role, hash: Option<String>, follows: u32) -> Option<()> {
        let pin = if role == Role::User { &mut self.user } else { &mut self.security_officer };
        require(
            hash.iter().all(|hash| (1..=TEXT_MAX_BYTES).contains(&hash.len())) && pin.version == follows,
        )?;
        (pin.version, pin.hash) = (follows.checked_add(1)?, hash);
        self.tries.retain(|(_, other), _| *other != role);
        Some(())
    }

    fn count_attempt(
        &mut self,
        index: LogIndex,
        client: (Principal, Role),
        attempt: RequestId,
        tag: AttemptTag,
    ) -> Option<()> {
        let pin = if client.1 == Role::User { &self.user } else { &self.security_officer };
        require((1..=TEXT_MAX_BYTES).contains(&client.0.0.len()) && pin.hash.is_some())?;
        let is_open = |tries: &Tries| tries.attempts.len() < PIN_TRIES_MAX;
        if !self.tries.contains_key(&client) && self.tries.len() >= PIN_CLIENTS_MAX {
            let open = self.tries.iter().filter(|(_, tries)| is_open(tries));
            let idle = open.min_by_key(|(_, tries)| tries.last)?.0.clone();
            self.tries.remove(&idle);
        }
        let tries = self.tries.entry(client).or_default();
        match tries.attempts.iter().find(|(counted, _)| *counted == attempt) {
            Some((_, counted)) => require(*counted == tag)?,
            None => {
                require(is_open(tries))?;
                tries.attempts.push((attempt, tag));
            }
        }
        tries.last = index;
        Some(())
    }
}
