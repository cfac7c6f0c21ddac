//! Verifies the token's copies of a key, and has wrong ones replaced.

use super::{Interruption, Round, Scrubber, ledger};
use crate::context::truncated;
use keyraft_core::domain::{ContentKey, EnvelopeContent, LogIndex, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::DamagedPart;
use keyraft_state::Phase;
use keyraft_token::{CopyVerdict, TokenError, TokenErrorCause};
use tokio::sync::oneshot;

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
