//! Locked groups: the locked SMK of each generation, the tokens that have it, and the running ceremony.
//!
//! Invariants: every generation after a locked one is locked. A new locked SMK becomes current only during its own
//! ceremony, and every removal before that ends the ceremony. So a former member never gets a newer one.

#[cfg(test)]
mod tests;

use crate::smk::rotation::check_lengths;
use crate::{
    AnswerId, Applied, Ceremony, Effects, Installation, LockChange, LockRejection, Rejection, State,
    TaggedSmk, malformed,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CeremonyId, CeremonyPurpose, Generation, LeaveReason, LockedSmk, LockedSmkId, MemberId, Replication,
    TokenReport, WayOut,
};
use keyraft_core::limits::{FORMER_MEMBERS_MAX, LOCKED_SMKS_MAX, MEMBERS_MAX, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What a locked group has in addition to an ordinary one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The locked SMK of each live generation that has one, with [`TaggedSmk::tag`].
    pub generations: BTreeMap<Generation, (LockedSmkId, [u8; 32])>,
    /// The locked SMKs that are live, or that a member still has.
    pub smks: BTreeMap<LockedSmkId, LockedSmk>,
    /// The first generation that was locked.
    pub first: Option<Generation>,
    /// When the current locked SMK was installed.
    pub installed: Option<UnixMillis>,
    /// The members for which it may have been wrapped.
    offered: BTreeSet<MemberId>,
    /// True if one of those is no member any more.
    pub is_exposed: bool,
    pub tokens: BTreeMap<MemberId, ReportedToken>,
    /// The names whose next token is accepted.
    pub accepted_names: BTreeSet<String>,
    /// The names of all members that ever had a locked SMK in a token with ways out.
    pub weak_holders: BTreeMap<String, BTreeSet<WayOut>>,
    pub ceremony: Option<Ceremony>,
    /// The last ceremony of each member, until it has confirmed that it has no keys of it.
    pub unclosed: BTreeMap<MemberId, CeremonyId>,
    /// The answer that was applied since the last ceremony began.
    pub applied: Option<AnswerId>,
    /// The lasting transport keys that open deliveries of the SMKs from before the group was locked.
    pub old_transport_keys: BTreeMap<MemberId, Vec<u8>>,
    /// The members that are replacing theirs.
    pub replacing: BTreeSet<MemberId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedToken {
    /// What the member has found.
    pub report: TokenReport,
    /// The ways out that an operator has accepted for this very token.
    accepted: BTreeSet<WayOut>,
}

impl ReportedToken {
    /// True if it has a way out that no operator has accepted.
    pub fn needs_acceptance(&self) -> bool {
        !self.report.ways_out.is_subset(&self.accepted)
    }

    fn accept(&mut self) {
        self.accepted.clone_from(&self.report.ways_out);
    }
}

impl Lock {
    pub fn current(&self) -> Option<LockedSmkId> {
        self.generations.last_key_value().map(|(_, (id, _))| *id)
    }

    /// True if a live generation names it.
    pub fn is_live(&self, smk: LockedSmkId) -> bool {
        self.generations.values().any(|(id, _)| *id == smk)
    }

    /// The running ceremony, until its answer is applied.
    pub fn unanswered(&self) -> Option<&Ceremony> {
        self.ceremony.as_ref().filter(|_| self.applied.is_none())
    }

    /// The same, if it has this id.
    pub fn awaiting(&self, id: CeremonyId) -> Result<&Ceremony, Rejection> {
        Ok(self.unanswered().filter(|ceremony| ceremony.id == id).ok_or(LockRejection::NotRunning(id))?)
    }

    /// True for a locked SMK that is not live and never will be, if a token had it before this state.
    pub fn is_obsolete(&self, smk: LockedSmkId) -> bool {
        let may_be_new = self.unanswered().is_some_and(|ceremony| ceremony.purpose.creates_smk());
        !self.is_live(smk) && (self.smks.contains_key(&smk) || !may_be_new)
    }

    fn has(&self, member: MemberId, smk: LockedSmkId) -> bool {
        self.tokens.get(&member).is_some_and(|token| token.report.held.contains(&smk))
    }

    fn insert(&mut self, generation: Generation, TaggedSmk { smk, tag }: TaggedSmk) {
        self.first.get_or_insert(generation);
        self.generations.insert(generation, (smk.id(), tag));
        self.smks.insert(smk.id(), smk);
    }

    fn record_answer(&mut self, answer: AnswerId) {
        self.applied = Some(answer);
        self.ceremony.take_if(|ceremony| !ceremony.purpose.opens_smks());
    }

    /// A record outlasts its generations, because a ceremony needs it for the own slot of a member that was away.
    fn forget_unused_smks(&mut self) {
        let mut smks = std::mem::take(&mut self.smks);
        smks.retain(|id, _| self.is_live(*id) || self.tokens.keys().any(|member| self.has(*member, *id)));
        self.smks = smks;
    }
}

impl State {
    /// Empty in an ordinary group.
    pub fn lock(&self) -> &Lock {
        &self.lock
    }

    /// True if the current generation has a locked SMK.
    pub fn is_locked(&self) -> bool {
        self.lock.first.is_some()
    }

    /// True if a stolen host would not yield a key that is locked from now on: no token with ways out has had the locked
    /// SMK, or may get it.
    pub fn keeps_locked_keys(&self) -> bool {
        let lock = &self.lock;
        let is_weak = |token: &ReportedToken| !token.report.ways_out.is_empty() && !token.needs_acceptance();
        self.is_locked()
            && lock.weak_holders.is_empty()
            && lock.accepted_names.is_empty()
            && !lock.tokens.values().any(is_weak)
    }

    /// The locked SMK of a live generation.
    pub fn locked_smk(&self, generation: Generation) -> Option<&LockedSmk> {
        self.lock.smks.get(&self.lock.generations.get(&generation)?.0)
    }

    /// The live locked SMKs, each once.
    pub fn locked_smks(&self) -> impl Iterator<Item = &LockedSmk> {
        self.lock.smks.iter().filter(|(id, _)| self.lock.is_live(**id)).map(|(_, smk)| smk)
    }

    /// True if a member needs a ceremony before it can have all keys.
    pub fn lacks_locked_smk(&self, member: MemberId) -> bool {
        self.needs_locked_smk(|smk| !self.lock.has(member, smk))
    }

    /// True if existing keys, or those that are created next, need a locked SMK that `is_selected`.
    pub fn needs_locked_smk(&self, is_selected: impl Fn(LockedSmkId) -> bool) -> bool {
        let mut selected = self.lock.generations.iter().filter(|(_, (id, _))| is_selected(*id));
        self.lock.current().is_some_and(&is_selected)
            || selected.any(|(generation, _)| self.has_keys_under(*generation))
    }

    /// True while keys of the group, or of a member's own slot, are under an old locked SMK.
    pub fn uses_old_locked_smk(&self) -> bool {
        let is_old = |smk| Some(smk) != self.lock.current();
        self.lock.tokens.values().any(|token| token.report.own_slot.iter().copied().any(is_old))
            || self.needs_locked_smk(is_old)
    }

    /// True while a generation from before the group was locked is live.
    pub fn has_unlocked_generation(&self) -> bool {
        self.smks.len() > self.lock.generations.len()
    }

    /// True if a member still has to replace its lasting transport key.
    pub fn has_old_transport_key(&self, member: MemberId) -> bool {
        let both = self.lock.old_transport_keys.get(&member).zip(self.member(member));
        both.is_some_and(|(old, row)| *old == row.info.transport_key)
    }

    /// Why a member that [lacks a locked SMK](Self::lacks_locked_smk) leaves the in-sync set.
    pub fn awaits_ceremony() -> LeaveReason {
        LeaveReason::awaits_ceremony()
    }

    /// Refuses a token with ways out for the member of this name, unless an operator has accepted it.
    pub fn check_token(&self, name: &str, report: &TokenReport) -> Result<(), Rejection> {
        let known = self.member_named(name).and_then(|member| self.lock.tokens.get(&member));
        if reported(known, report.clone()).needs_acceptance() && !self.lock.accepted_names.contains(name) {
            return Err(LockRejection::TokenNotAccepted {
                name: name.into(),
                ways_out: report.ways_out.clone(),
            }
            .into());
        }
        Ok(())
    }

    /// Checks that this kind of group can have a ceremony of this purpose.
    pub fn check_purpose(&self, purpose: CeremonyPurpose) -> Result<(), Rejection> {
        let rejection = match (purpose == CeremonyPurpose::Lock, self.is_locked()) {
            _ if purpose == CeremonyPurpose::Copy => return Ok(()),
            (false, false) => LockRejection::NotLocked,
            (true, true) => LockRejection::AlreadyLocked,
            _ if self.replication() == Replication::Cloning => LockRejection::Cloning,
            _ if self.smks().any(|smk| smk.recovery.is_empty()) => LockRejection::NoRecoveryKey,
            _ => return Ok(()),
        };
        Err(rejection.into())
    }

    /// Checks that the receivers may get the answer, and that its new locked SMK can then be installed.
    pub fn check_receivers(&self, ceremony: &Ceremony) -> Result<(), Rejection> {
        if ceremony.purpose == CeremonyPurpose::Copy && !self.is_locked() {
            return Ok(());
        }
        for member in &ceremony.receivers {
            let row = self.member(*member).ok_or(Rejection::NoSuchMember(*member))?;
            let token = self.lock.tokens.get(member).ok_or(Rejection::RecipientChanged(*member))?;
            self.check_token(&row.info.name, &token.report)?;
        }
        if !ceremony.purpose.creates_smk() {
            return Ok(());
        }
        check_covers(ceremony, self.required())?;
        if self.in_sync().is_disjoint(&ceremony.receivers) {
            return Err(LockRejection::NoneInSync.into());
        }
        self.next_ceremony_generation().map(drop)
    }

    /// Records the token that a restore has filled, after the operator has accepted its ways out.
    pub fn record_restored_token(&mut self, member: MemberId, report: TokenReport) {
        let report = TokenReport { held: self.locked_smks().map(LockedSmk::id).collect(), ..report };
        self.lock_mut().tokens.insert(member, ReportedToken { accepted: report.ways_out.clone(), report });
    }

    pub(crate) fn lock_mut(&mut self) -> &mut Lock {
        Arc::make_mut(&mut self.lock)
    }

    fn member_named(&self, name: &str) -> Option<MemberId> {
        self.members().find(|(_, row)| row.info.name == name).map(|(member, _)| member)
    }

    fn token_named(&mut self, name: &str) -> Option<&mut ReportedToken> {
        let member = self.member_named(name)?;
        self.lock_mut().tokens.get_mut(&member)
    }

    pub(crate) fn change_lock(&mut self, change: LockChange) -> Applied {
        // The steps check and change in turn, and a rejection must change nothing.
        let mut next = self.clone();
        match change {
            LockChange::Init(locked, at) => next.lock_new_group(locked, at)?,
            LockChange::Report(member, report) => next.record_token(member, report)?,
            LockChange::Accept(name) => next.accept_token(name)?,
            LockChange::Begin(ceremony, accepted) => next.begin_ceremony(ceremony, accepted)?,
            LockChange::Install { installation, locked, answer } => {
                next.install_locked(*installation, locked, answer)?;
            }
            LockChange::InstallForNewKeys { new, locked, answer, earlier } => {
                next.install_locked_for_new_keys(*new, locked, answer, &earlier)?;
            }
            LockChange::Received(answer) => {
                if self.lock.awaiting(answer.ceremony)?.purpose.creates_smk() {
                    return Err(malformed("the answer brings a new locked SMK"));
                }
                next.lock_mut().record_answer(answer);
            }
            LockChange::End(id) => drop(next.lock_mut().ceremony.take_if(|ceremony| ceremony.id == id)),
            LockChange::RetireTransportKey(member) => next.retire_transport_key(member)?,
            LockChange::SetTransportKey(member, key) => next.set_transport_key(member, key)?,
            LockChange::Erased(member, up_to) => next.record_erasure(member, up_to)?,
            LockChange::Closed(closed) => {
                next.lock_mut().unclosed.retain(|member, id| closed.get(member).copied() != Some(*id));
            }
        }
        *self = next;
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    fn lock_new_group(&mut self, locked: TaggedSmk, at: UnixMillis) -> Result<(), Rejection> {
        self.check_purpose(CeremonyPurpose::Lock)?;
        check_lengths(locked.smk.parts())?;
        let is_new = self.object_ids.next == 1 && self.members.len() == 1 && self.smks.len() == 1;
        let generation = self.generation().filter(|_| is_new).ok_or(Rejection::AlreadyBootstrapped)?;
        let members = self.required();
        let lock = self.lock_mut();
        lock.insert(generation, locked);
        (lock.installed, lock.offered) = (Some(at), members);
        Ok(())
    }

    fn record_token(&mut self, member: MemberId, report: TokenReport) -> Result<(), Rejection> {
        let name = self.member(member).ok_or(Rejection::NoSuchMember(member))?.info.name.clone();
        if report.held.len().max(report.own_slot.len()) > LOCKED_SMKS_MAX {
            return Err(malformed("a token has too many locked SMKs"));
        }
        let was_waiting = self.lacks_locked_smk(member);
        let lock = self.lock_mut();
        let known = lock.tokens.get(&member).filter(|known| known.report.token == report.token);
        let (is_new, mut token) = (known.is_none(), reported(known, report));
        // A new token uses an acceptance up even if it needs none, so that no later one inherits it.
        if (is_new || token.needs_acceptance()) && lock.accepted_names.remove(&name) {
            token.accept();
        }
        lock.tokens.insert(member, token);
        lock.forget_unused_smks();
        self.record_holders();
        // The operator who has applied the answer need not also ask for the member's return.
        if was_waiting && !self.lacks_locked_smk(member) {
            self.members.request_readmission(self.applied, member)?;
        }
        Ok(())
    }

    /// Remembers what still matters about the holders of live locked SMKs after they are gone.
    fn record_holders(&mut self) {
        let before = self.lock.clone();
        for (member, ReportedToken { report, .. }) in &before.tokens {
            let Some(name) = self.member(*member).map(|row| row.info.name.clone()) else { continue };
            let lock = self.lock_mut();
            if before.current().is_some_and(|smk| report.held.contains(&smk)) {
                lock.offered.insert(*member);
            }
            if !report.ways_out.is_empty()
                && report.held.iter().any(|smk| before.is_live(*smk))
                && lock.weak_holders.len() < FORMER_MEMBERS_MAX
            {
                lock.weak_holders.entry(name).or_default().extend(&report.ways_out);
            }
        }
    }

    fn accept_token(&mut self, name: String) -> Result<(), Rejection> {
        if !(1..=TEXT_MAX_BYTES).contains(&name.len()) {
            return Err(malformed("the member's name is empty or too long"));
        }
        if let Some(token) = self.token_named(&name).filter(|token| token.needs_acceptance()) {
            token.accept();
            return Ok(());
        }
        // Mistyped names must not fill the list for good. A name that is dropped has to be accepted again.
        let names = &mut self.lock_mut().accepted_names;
        if names.len() >= MEMBERS_MAX && !names.contains(&name) {
            names.pop_first();
        }
        names.insert(name);
        Ok(())
    }

    pub(super) fn begin_ceremony(
        &mut self,
        ceremony: Ceremony,
        accepted: BTreeSet<String>,
    ) -> Result<(), Rejection> {
        self.check_purpose(ceremony.purpose)?;
        self.check_writable(ceremony.generation)?;
        if let Some(running) = &self.lock.ceremony
            && (running.purpose != ceremony.purpose || self.lock.applied.is_some())
        {
            return Err(LockRejection::Running(running.id, running.purpose).into());
        }
        if let Some(unknown) = ceremony.without.iter().find(|member| self.member(**member).is_none()) {
            return Err(Rejection::NoSuchMember(*unknown));
        }
        if ceremony.purpose.creates_smk() {
            check_covers(&ceremony, self.members.keys().copied())?;
        }
        for name in accepted {
            self.token_named(&name).ok_or(LockRejection::NoSuchName(name))?.accept();
        }
        self.check_receivers(&ceremony)?;
        let lock = self.lock_mut();
        // A receiver can use an answer that is never applied.
        lock.offered.extend(&ceremony.receivers);
        lock.unclosed.extend(ceremony.receivers.iter().map(|member| (*member, ceremony.id)));
        (lock.ceremony, lock.applied) = (Some(ceremony), None);
        Ok(())
    }

    pub(super) fn install_locked(
        &mut self,
        installation: Installation,
        locked: TaggedSmk,
        answer: Option<AnswerId>,
    ) -> Result<(), Rejection> {
        let (generation, id) = (installation.smk.generation, locked.smk.id());
        check_lengths(locked.smk.parts())?;
        match answer {
            Some(answer) => self.replace_locked_smk(answer, id, installation.at)?,
            None if self.lock.current() == Some(id) => {}
            None => return Err(Rejection::StaleGeneration(generation)),
        }
        let lowest = if answer.is_some() { self.next_ceremony_generation() } else { self.next_generation() };
        self.install_generation(installation, lowest?)?;
        self.lock_mut().insert(generation, locked);
        self.record_holders();
        Ok(())
    }

    fn replace_locked_smk(
        &mut self,
        answer: AnswerId,
        new: LockedSmkId,
        at: UnixMillis,
    ) -> Result<(), Rejection> {
        let ceremony = self.lock.awaiting(answer.ceremony)?.clone();
        if !ceremony.purpose.creates_smk() || self.lock.smks.contains_key(&new) {
            return Err(malformed("the answer brings no new locked SMK"));
        }
        if self.new_recovery_keys(ceremony.id).is_some_and(|keys| keys != self.recovery_keys()) {
            return Err(malformed("the answer is not for the new recovery keys"));
        }
        self.check_receivers(&ceremony)?;
        if let Some(member) = ceremony.receivers.iter().find(|member| !self.lock.has(**member, new)) {
            return Err(Rejection::RecipientChanged(*member));
        }
        for member in self.required().difference(&ceremony.receivers) {
            self.members.leave_in_sync(self.applied, *member, Self::awaits_ceremony())?;
        }
        let lock = self.lock_mut();
        (lock.installed, lock.offered, lock.is_exposed) = (Some(at), ceremony.receivers, false);
        lock.record_answer(answer);
        Ok(())
    }

    /// The member must have all generations, because a copy for its old key may be the only one.
    pub fn can_retire_transport_key(&self, member: MemberId) -> bool {
        self.has_old_transport_key(member)
            && !self.has_unlocked_generation()
            && self.rotation.confirmed.get(&member).copied() == self.generation()
    }

    fn retire_transport_key(&mut self, member: MemberId) -> Result<(), Rejection> {
        if !self.can_retire_transport_key(member) {
            return Err(Rejection::RecipientChanged(member));
        }
        self.rotation.forget_token_of(member);
        self.lock_mut().replacing.insert(member);
        Ok(())
    }

    fn set_transport_key(&mut self, member: MemberId, key: Vec<u8>) -> Result<(), Rejection> {
        check_lengths([&key])?;
        if self.lock_mut().replacing.remove(&member) {
            self.lock_mut().old_transport_keys.remove(&member);
            self.members.get_mut(&member).ok_or(Rejection::NoSuchMember(member))?.info.transport_key = key;
        }
        Ok(())
    }

    pub(crate) fn retire_in_lock(&mut self, generation: Generation) {
        if !self.is_locked() {
            return;
        }
        if self.lock_mut().generations.remove(&generation).is_none() {
            // Only now, because it was also delivered to the tokens that came after the group was locked.
            let keys = self.members().map(|(member, row)| (member, row.info.transport_key.clone())).collect();
            self.lock_mut().old_transport_keys = keys;
        }
        self.lock_mut().forget_unused_smks();
    }

    pub(crate) fn check_not_last_holder(&self, member: MemberId) -> Result<(), Rejection> {
        let holders = |smk| self.members.keys().filter(move |holder| self.lock.has(**holder, smk));
        if self.needs_locked_smk(|smk| holders(smk).eq([&member])) {
            return Err(LockRejection::LastHolder(member).into());
        }
        Ok(())
    }

    /// Ends an unanswered ceremony: this member may open its answer, and knows the key that authenticates it.
    pub(crate) fn remove_from_lock(&mut self, member: MemberId) {
        let lock = self.lock_mut();
        lock.is_exposed |= lock.offered.remove(&member) && lock.first.is_some();
        if lock.applied.is_none() {
            lock.ceremony = None;
        }
        lock.tokens.remove(&member);
        lock.unclosed.remove(&member);
        lock.old_transport_keys.remove(&member);
        lock.replacing.remove(&member);
        lock.forget_unused_smks();
    }

    /// Members that this state does not know may have the locked SMK, and may have used the acceptances.
    pub(crate) fn begin_epoch_in_lock(&mut self) {
        let lock = self.lock_mut();
        (lock.is_exposed, lock.ceremony, lock.applied) = (lock.first.is_some(), None, None);
        lock.accepted_names.clear();
    }
}

/// A token with its new report. Another token inherits no acceptance.
fn reported(known: Option<&ReportedToken>, report: TokenReport) -> ReportedToken {
    let same = known.filter(|known| known.report.token == report.token);
    ReportedToken { accepted: same.map(|known| known.accepted.clone()).unwrap_or_default(), report }
}

fn check_covers(
    ceremony: &Ceremony,
    members: impl IntoIterator<Item = MemberId>,
) -> Result<(), LockRejection> {
    let named = &ceremony.receivers | &ceremony.without;
    members.into_iter().find(|member| !named.contains(member)).map(LockRejection::LeftOut).map_or(Ok(()), Err)
}
