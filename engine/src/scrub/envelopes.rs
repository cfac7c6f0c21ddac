//! Verifies envelopes, their files and the token's copies of keys, and repairs them.

use std::io;

use keyraft_core::domain::{ContentKey, Envelope, EnvelopeContent, LogIndex, MemberId, ObjectId};
use keyraft_core::limits;
use keyraft_custody::envelope;
use keyraft_protocol::DamagedPart;
use keyraft_state::store::{Inspection, Store};
use keyraft_state::{Phase, State};
use keyraft_token::{CopyVerdict, TokenError, TokenErrorCause};
use tokio::sync::oneshot;

use super::ledger::{self, Obstacle};
use super::{Interruption, Round, Scrubber};
use crate::blocking::spawn_blocking;
use crate::context::{calls, truncated};

// Verifies envelopes and their files, and repairs them with the copies of other members.

/// What is left of a damaged envelope.
enum Remains {
    /// The store still knows its checksum.
    Checksum,
    /// It was altered together with its checksum, or is missing.
    Bytes(Option<Envelope>),
}

impl Scrubber {
    pub(super) async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.cx.state.store();
        spawn_blocking(move || work(&*store)).await?
    }

    fn open(&self, name: ContentKey, envelope: &Envelope) -> Option<EnvelopeContent> {
        let key = self.replica.keys.get_even_if_retired(name.generation)?;
        envelope::open(&key, self.cx.group, name, envelope).ok()
    }

    /// The content of an envelope, after a repair if it needs one. None if it stays damaged. The caller has pinned a
    /// state that names it.
    pub(super) async fn verify_envelope(
        &self,
        name: ContentKey,
        round: &mut Round,
    ) -> Result<Option<EnvelopeContent>, Interruption> {
        let part = DamagedPart::Envelope(name.object);
        let mut new_keys = self.replica.keys.changes();
        let has_key = |(): &()| self.replica.keys.get_even_if_retired(name.generation).is_some();
        if tokio::time::timeout(limits::ATTEMPT, new_keys.wait_for(has_key)).await.is_err() {
            return Err(Interruption(format!(
                "this member has not received the SMK {} yet",
                name.generation
            )));
        }
        let (problem, remains) = match self.with_store(move |store| store.inspect_content(name)).await? {
            Inspection::Intact(envelope) => match self.open(name, &envelope) {
                Some(content) => return Ok(Some(content)),
                None => ("it was altered, and cannot be decrypted".into(), Remains::Bytes(Some(envelope))),
            },
            Inspection::Damaged(what) => (format!("it is damaged ({what})"), Remains::Checksum),
        };
        let repair = async {
            let (from, envelope, content) = self.fetch(name, &remains, round).await?;
            let stored = self.with_store(move |store| store.repair_content(name, &envelope)).await;
            stored.map(|()| (from, content)).map_err(|error| Obstacle::Disk(truncated(&error.to_string())))
        };
        match repair.await {
            Ok((from, content)) => {
                self.note_repaired(part, problem, format!("It was repaired from {}", self.cx.named(from)));
                round.has_repaired_envelopes = true;
                Ok(Some(content))
            }
            Err(obstacle) => {
                let advice = match self.cx.state.read(|state| state.earlier().value_of(name)) {
                    Some(value) => format!(
                        "It is only an earlier content of the value {value}: 'keyraft value purge' erases those"
                    ),
                    None => ledger::advice_for_envelope(&obstacle),
                };
                self.note_unrepaired(part, problem, advice, round);
                Ok(None)
            }
        }
    }

    async fn fetch(
        &self,
        name: ContentKey,
        remains: &Remains,
        round: &mut Round,
    ) -> Result<(MemberId, Envelope, EnvelopeContent), Obstacle> {
        let members = self.cx.other_members();
        if members.is_empty() {
            return Err(Obstacle::OnlyMember);
        }
        let (mut answers, mut may_change) = (Vec::new(), false);
        for member in members {
            let start = self.cx.clock.now();
            let answer = match round.silent.contains(&member) {
                true => None,
                false => self.cx.call_member(member, calls::envelope(name), limits::ATTEMPT).await.ok(),
            };
            round.waited += self.cx.clock.now() - start;
            let is_in_sync = self.cx.state.read(State::in_sync).contains(&member);
            may_change |= answer.is_none() || !is_in_sync;
            let why = match answer {
                None => {
                    round.silent.insert(member);
                    "does not answer"
                }
                Some(None) => "has no intact copy",
                Some(Some(envelope)) => match self.open(name, &envelope) {
                    None => "has no intact copy",
                    Some(content) => {
                        match self.is_original(name, (&envelope, &content), remains, is_in_sync, round).await
                        {
                            Some(true) => return Ok((member, envelope, content)),
                            Some(false) => "has another object under this id",
                            None => {
                                may_change = true;
                                "is not known to have the same history"
                            }
                        }
                    }
                },
            };
            answers.push(format!("{member} {why}"));
        }
        Err(Obstacle::Members { answers, may_change })
    }

    /// Whether an authentic envelope is the one that this member has stored. A member with another history has other
    /// envelopes under the same names, and they are authentic too. None if this cannot be decided now.
    async fn is_original(
        &self,
        name: ContentKey,
        (envelope, content): (&Envelope, &EnvelopeContent),
        remains: &Remains,
        is_from_in_sync_member: bool,
        round: &mut Round,
    ) -> Option<bool> {
        match remains {
            Remains::Checksum => {
                if let Some(matches) = self.cx.state.store().matches_checksum(name, envelope) {
                    return Some(matches);
                }
            }
            Remains::Bytes(Some(altered)) if is_same_encryption(altered, envelope) => return Some(true),
            Remains::Bytes(_) => {}
        }
        // The token may have the last copy of this member's own key, which the import of another one would destroy.
        if content.record.class.is_resident()
            && matches!(
                self.replica.token.compare_copies(name, content).await.ok()?,
                CopyVerdict::Different(_)
            )
        {
            return Some(false);
        }
        (is_from_in_sync_member && self.follows_primary(round).await).then_some(true)
    }

    /// True if this member applies the log of the present primary, like the members in sync.
    async fn follows_primary(&self, round: &mut Round) -> bool {
        match round.follows_primary {
            Some(known) => known,
            None => *round.follows_primary.insert(self.quorum.catch_up(limits::ATTEMPT).await),
        }
    }

    /// Replaces the files in which any read has found damage, so that the next start accepts them.
    pub(super) async fn repair_files(&self, round: &mut Round) -> Result<(), Interruption> {
        let mut unreadable = self.rewrite_files(round).await.unwrap_or_default();
        let is_named = |name: &ContentKey| self.cx.state.read(|state| state.has_content(*name));
        if unreadable.iter().any(is_named) {
            for name in &unreadable {
                let pinned = self.cx.consensus.pin_applied();
                if pinned.state.has_content(*name) {
                    self.verify_envelope(*name, round).await?;
                }
            }
            unreadable = self.rewrite_files(round).await.unwrap_or_default();
        }
        if unreadable.is_empty() || unreadable.iter().any(is_named) {
            return Ok(());
        }
        // Only the last checkpoint needs these envelopes, and no other member may have them any more.
        let problem = format!("the old envelope of object {} is damaged", unreadable[0]);
        let erased = self.cx.consensus.erase_up_to(self.cx.state.read(State::applied)).await;
        if self.rewrite_files(round).await.is_some_and(|left| left.is_empty()) {
            self.note_repaired(DamagedPart::File, problem, "It was deleted".into());
        } else {
            let why = erased
                .err()
                .map_or("a backup or a snapshot still reads it".into(), |error| error.to_string());
            self.note_unrepaired(
                DamagedPart::File,
                problem,
                ledger::advice_for_disk(&truncated(&why)),
                round,
            );
        }
        Ok(())
    }

    /// Returns the damaged envelopes that keep their files from being rewritten. None if the disk refuses.
    async fn rewrite_files(&self, round: &Round) -> Option<Vec<ContentKey>> {
        match self.with_store(|store| store.rewrite_damaged_files()).await {
            Ok(repair) => {
                if repair.unreadable.is_empty() {
                    self.ledger.lock().clear(DamagedPart::File);
                }
                for what in repair.removed_damage {
                    let outcome = "Its envelopes are intact, and were moved to a new file".into();
                    self.note_repaired(DamagedPart::File, format!("it is damaged ({what})"), outcome);
                }
                Some(repair.unreadable)
            }
            Err(error) => {
                let outcome = ledger::advice_for_disk(&truncated(&error.to_string()));
                self.note_unrepaired(DamagedPart::File, "it is damaged".into(), outcome, round);
                None
            }
        }
    }
}

/// True if two envelopes come from the same encryption: they have the same random nonce, or the same GCM tag.
fn is_same_encryption(one: &Envelope, other: &Envelope) -> bool {
    let tag = |envelope: &Envelope| envelope.sealed.last_chunk::<16>().copied();
    one.nonce == other.nonce || tag(one).is_some_and(|one| Some(one) == tag(other))
}

// Verifies the token's copies of a key, and has wrong ones replaced.

/// How often a key is compared before an error of a healthy token counts.
const SCRUB_TRIES: u32 = 3;

/// What was done for a key.
pub(super) enum KeyOutcome {
    Compared,
    Reimported,
    NotInToken,
}

impl Scrubber {
    /// The entry that last changed a key, if the token should hold exactly this content. The reconciler is still at work
    /// on keys that are being created or deleted.
    fn held_since(&self, name: ContentKey) -> Option<LogIndex> {
        let since = self.cx.state.read(|state| {
            let row = state.object(name.object)?;
            (row.content == name && row.phase == Phase::Active && row.is_held_by(self.cx.me))
                .then_some(row.index)
        });
        since.filter(|_| !self.replica.local_changes.is_deleted(name.object))
    }

    /// `content` is that of an authentic envelope.
    pub(super) async fn verify_copies(
        &self,
        name: ContentKey,
        content: &EnvelopeContent,
        round: &Round,
    ) -> Result<KeyOutcome, Interruption> {
        let (part, mut problem, mut tries) = (DamagedPart::TokenCopy(name.object), None, 0);
        let result = loop {
            tries += 1;
            match self.compare_and_replace(name, content, &mut problem).await {
                // The token lacks a locked SMK, or the key is not cloned for it yet. `status` says both.
                Err(error) if error.cause() == TokenErrorCause::Missing => break Ok(KeyOutcome::NotInToken),
                Err(_) if tries < SCRUB_TRIES => tokio::time::sleep(limits::RETRY_PAUSE).await,
                result => break result,
            }
        };
        match (result, problem) {
            (Ok(KeyOutcome::NotInToken), None) => self.verify_absence(name, round).await,
            (Ok(KeyOutcome::NotInToken), Some(problem)) => {
                self.reimport(name, problem, round).await;
                Ok(KeyOutcome::Compared)
            }
            (Ok(outcome), problem) => {
                match problem {
                    Some(problem) => self.note_repaired(part, problem, "It was imported again".into()),
                    None => self.ledger.lock().clear(part),
                }
                Ok(outcome)
            }
            (Err(error), problem) => {
                // A failed or overloaded token says nothing about this key.
                let health = self.replica.token.check_health().await;
                if problem.is_none() && (health.is_err() || error.cause() == TokenErrorCause::Limit) {
                    return Err(Interruption(format!("the token does not answer as it should: {error}")));
                }
                let error = truncated(&error.to_string());
                let problem = match problem {
                    Some(problem) => format!("{problem}, and was not replaced ({error})"),
                    None => format!("it cannot be compared with its envelope ({error})"),
                };
                self.note_unrepaired(part, problem, self.token_advice(), round);
                Ok(KeyOutcome::Compared)
            }
        }
    }

    /// Sets `problem` if a copy is wrong.
    async fn compare_and_replace(
        &self,
        name: ContentKey,
        content: &EnvelopeContent,
        problem: &mut Option<String>,
    ) -> Result<KeyOutcome, TokenError> {
        let token = &self.replica.token;
        if self.held_since(name).is_none() || token.imported_version(name.object) != Some(name.version) {
            return Ok(KeyOutcome::NotInToken);
        }
        match token.compare_copies(name, content).await? {
            CopyVerdict::NoCopy => return Ok(KeyOutcome::NotInToken),
            CopyVerdict::Same => return Ok(KeyOutcome::Compared),
            CopyVerdict::Incomparable => {
                return token.replace_copies(name, content).await.map(|()| KeyOutcome::Reimported);
            }
            CopyVerdict::Missing => *problem = Some("it is missing".into()),
            CopyVerdict::Different(how) => *problem = Some(how.into()),
        }
        token.replace_copies(name, content).await?;
        match token.compare_copies(name, content).await? {
            CopyVerdict::NoCopy => Ok(KeyOutcome::NotInToken),
            CopyVerdict::Same | CopyVerdict::Incomparable => Ok(KeyOutcome::Compared),
            CopyVerdict::Missing | CopyVerdict::Different(_) => {
                Err(TokenError::Differs("so does a new copy"))
            }
        }
    }

    fn is_lacking(&self, name: ContentKey) -> bool {
        self.replica.token.imported_version(name.object) != Some(name.version)
            && self.held_since(name).is_some()
    }

    /// Finds a key that the token lost during a use, of which the reconciler has not learned.
    async fn verify_absence(&self, name: ContentKey, round: &Round) -> Result<KeyOutcome, Interruption> {
        let is_reconciled = self.held_since(name).is_some_and(|since| since <= self.progress.reached());
        if is_reconciled && self.is_lacking(name) && !self.is_known_to_reconciler(name.object) {
            self.reimport(name, "it is missing".into(), round).await;
            return Ok(KeyOutcome::Compared);
        }
        self.ledger.lock().clear(DamagedPart::TokenCopy(name.object));
        Ok(KeyOutcome::NotInToken)
    }

    /// True if the reconciler reports this key itself, and retries it if that is useful.
    fn is_known_to_reconciler(&self, object: ObjectId) -> bool {
        self.progress.refusal(object).is_some() || self.progress.has_failed(object)
    }

    async fn reimport(&self, name: ContentKey, problem: String, round: &Round) {
        if self.is_lacking(name) {
            self.reconcile().await;
        }
        let part = DamagedPart::TokenCopy(name.object);
        match self.is_lacking(name) {
            // It was deleted or changed meanwhile, so nothing shows a repair.
            false if self.held_since(name).is_none() => {}
            true => self.note_unrepaired(
                part,
                format!("{problem}, and was not replaced"),
                self.token_advice(),
                round,
            ),
            false => self.note_repaired(part, problem, "It was imported again".into()),
        }
    }

    /// Lets the reconciler import what the token lacks. If that takes long, it continues on its own.
    pub(super) async fn reconcile(&self) {
        let (sender, done) = oneshot::channel();
        let compare = async { self.comparisons.send(sender).await.ok().zip(done.await.ok()) };
        let _ = tokio::time::timeout(limits::COMPARISON, compare).await;
    }

    fn token_advice(&self) -> String {
        ledger::advice_for_token(self.cx.other_members().is_empty()).into()
    }
}
