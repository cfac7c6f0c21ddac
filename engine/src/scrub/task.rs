//! The loop of the scrub: when it works, how fast, and on what.

use super::ledger::{Ledger, Position};
use super::token_copies::KeyOutcome;
use super::{Interruption, Round, Scrubber};
use crate::blocking::spawn_blocking;
use crate::context::truncated;
use keyraft_core::domain::{ContentKey, ObjectId};
use keyraft_core::events::Event;
use keyraft_core::{atomic_file, limits};
use keyraft_protocol::{Damage, DamagedPart};
use std::sync::Arc;
use tracing::{error, info, warn};

impl Scrubber {
    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let (clock, mut saved) = (self.cx.clock, self.ledger.lock().clone());
        let (mut pause, mut round) = (limits::SCRUB_CHECK_INTERVAL, Round::default());
        let mut next_check = clock.now();
        // The last request that the running scrub answers.
        let mut answered = None;
        loop {
            let _ = tokio::time::timeout(pause, self.requested.notified()).await;
            let request = {
                let mut requests = self.requests.lock();
                requests.is_urgent.take().map(|is_urgent| (is_urgent, requests.next - 1))
            };
            let is_check_due = clock.now() >= next_check;
            if is_check_due || request.is_some() {
                round = Round::default();
            }
            let is_due = |ledger: &Ledger| ledger.position.is_none() && ledger.is_due(clock.unix());
            if request.is_some() || is_due(&self.ledger.lock()) {
                answered = request.map(|(_, last)| last).or(answered);
                self.begin().await;
            }
            let is_urgent = request.is_some_and(|(is_urgent, _)| is_urgent);
            if is_check_due && !is_urgent {
                let start = clock.now();
                // An interruption is reported by the next step of a scrub, and the findings stay until then.
                let _ = self.retry_repairs(&mut round).await;
                let (min, max) = (limits::SCRUB_CHECK_INTERVAL, limits::SCRUB_CHECK_INTERVAL_MAX);
                next_check = start + round.pause_after(clock.now() - start, min, max);
            }
            let (start, was_running) = (clock.now(), self.ledger.lock().position.is_some());
            let result = if was_running { self.work(is_urgent, &mut round).await } else { Ok(false) };
            let has_ended = was_running && !matches!(result, Ok(false));
            pause = match was_running && !has_ended {
                true => round.pause_after(
                    clock.now() - start,
                    limits::SCRUB_PAUSE_MIN,
                    limits::SCRUB_CHECK_INTERVAL,
                ),
                false => limits::SCRUB_CHECK_INTERVAL,
            };
            self.note_result(result);
            if is_check_due || has_ended {
                self.save(&mut saved).await;
            }
            if let Some(last) = answered.take_if(|_| has_ended) {
                self.reports.push((last, self.ledger.lock().full_report()));
                self.reported.send_replace(());
            }
        }
    }

    async fn begin(&self) {
        let state = self.cx.state.read(Clone::clone);
        let total = state.content_count() as u64;
        let last = spawn_blocking(move || state.contents().last().map(|name| name.object)).await;
        self.ledger.lock().begin(last.unwrap_or(Some(ObjectId(u64::MAX))), total);
    }

    /// Does one step, or all if `is_urgent`. True if the scrub is complete.
    async fn work(&self, is_urgent: bool, round: &mut Round) -> Result<bool, Interruption> {
        let (end, mut count) = (self.cx.clock.now() + limits::SCRUB_STEP, 0);
        let is_paused = |count| {
            count >= limits::SCRUB_STEP_OBJECTS_MAX
                || count > 0 && self.cx.clock.now() >= end
                || self.replica.token.is_generating()
        };
        while is_urgent || !is_paused(count) {
            let position = self.ledger.lock().position;
            let Some(position) = position else { return Ok(true) };
            let next = self.advance(position, round).await?;
            if next.is_none() {
                // The objects that were deleted meanwhile are not damaged any more.
                self.retry_repairs(round).await?;
                return Ok(true);
            }
            self.ledger.lock().position = next;
            count += 1;
            // In a simulation, nothing above has to wait.
            tokio::task::yield_now().await;
        }
        Ok(false)
    }

    /// Verifies the next file or object. None if there is none.
    async fn advance(
        &self,
        mut position: Position,
        round: &mut Round,
    ) -> Result<Option<Position>, Interruption> {
        if let Some(from) = position.file {
            position.file = self.with_store(move |store| store.scan_file(from)).await?;
            if position.file.is_none() {
                self.repair_files(round).await?;
            }
            return Ok(Some(position));
        }
        let next = self.cx.state.read(|state| state.contents_after(position.after).next());
        let Some(ContentKey { object, .. }) = next.filter(|name| Some(name.object) <= position.last) else {
            return Ok(None);
        };
        round.is_at_object = true;
        let outcome = self.verify_object(object, round).await;
        round.is_at_object = false;
        let outcome = outcome?;
        let report = &mut self.ledger.lock().report;
        report.envelopes += 1;
        match outcome {
            Some(KeyOutcome::Compared) => report.compared += 1,
            Some(KeyOutcome::Reimported) => report.reimported += 1,
            Some(KeyOutcome::NotInToken) => report.not_in_token += 1,
            None => {}
        }
        (position.after, position.progress.done) = (Some(object), position.progress.done + 1);
        Ok(Some(position))
    }

    /// The result is None for an object that no token holds, and for a damaged envelope: then the token is not touched.
    async fn verify_object(
        &self,
        object: ObjectId,
        round: &mut Round,
    ) -> Result<Option<KeyOutcome>, Interruption> {
        let pinned = self.cx.consensus.pin_applied();
        let live = pinned.state.object(object).map(|row| (row.content, row.class.is_resident()));
        let (name, is_key) =
            live.or_else(|| Some((pinned.state.deleted().kept(object)?.content, false))).unzip();
        let content = match name {
            Some(name) => self.verify_envelope(name, round).await?,
            None => {
                self.ledger.lock().clear(DamagedPart::Envelope(object));
                None
            }
        };
        drop(pinned);
        match name.zip(content).filter(|_| is_key == Some(true)) {
            Some((name, content)) => self.verify_copies(name, &content, round).await.map(Some),
            None => {
                self.ledger.lock().clear(DamagedPart::TokenCopy(object));
                Ok(None)
            }
        }
    }

    /// Examines what is known or suspected to be damaged. Without any, it touches neither the disk nor the token.
    async fn retry_repairs(&self, round: &mut Round) -> Result<(), Interruption> {
        let mut objects = self.ledger.lock().damaged_objects();
        let failures = self.progress.reconcile_failures().into_iter().filter(|(_, failure)| !failure.refused);
        objects.extend(failures.map(|(object, _)| object).take(limits::SCRUB_FINDINGS_MAX));
        let mut result = Ok(());
        for object in objects {
            result = self.verify_object(object, round).await.map(drop);
            if result.is_err() {
                break;
            }
        }
        // A failed token must not keep the files damaged.
        self.repair_files(round).await?;
        if std::mem::take(&mut round.has_repaired_envelopes) && !self.progress.reconcile_failures().is_empty()
        {
            self.reconcile().await;
        }
        result
    }

    fn note_result(&self, result: Result<bool, Interruption>) {
        let mut ledger = self.ledger.lock();
        match result {
            Ok(false) => ledger.interrupted = None,
            Ok(true) => {
                ledger.interrupted = None;
                let objects = ledger.position.map_or(0, |position| position.progress.done);
                ledger.finish(self.cx.clock.unix());
                info!(
                    code = Event::ScrubFinished.code(),
                    objects,
                    repaired = ledger.report.repaired_count,
                    unrepaired = ledger.status().unrepaired,
                    "this member has verified its envelopes and its token"
                );
            }
            Err(Interruption(reason)) => {
                if ledger.interrupted.replace(truncated(&reason)).is_none() {
                    warn!(
                        code = Event::ScrubInterrupted.code(),
                        reason,
                        "the verification of the envelopes and the token is interrupted, and continues later"
                    );
                }
            }
        }
    }

    /// Writes the ledger if it has changed. If that fails, a restart only repeats some work.
    async fn save(&self, saved: &mut Ledger) {
        let (ledger, file) = (self.ledger.lock().clone(), self.file.clone());
        if ledger == *saved {
            return;
        }
        let write = move || atomic_file::write(&file, &ledger, limits::SCRUB_FILE_MAX_BYTES).map(|()| ledger);
        match spawn_blocking(write).await {
            Ok(Ok(ledger)) => *saved = ledger,
            result => {
                tracing::debug!(error = ?result.map(Result::err), "the position of the scrub was not saved")
            }
        }
    }

    fn damage(&self, part: DamagedPart, problem: String, outcome: String) -> Damage {
        let entry = match part {
            DamagedPart::Envelope(object) | DamagedPart::TokenCopy(object) => {
                self.replica.index.entry(object)
            }
            DamagedPart::File => None,
        };
        let label = entry.map(|entry| truncated(&entry.label)).filter(|label| !label.is_empty());
        Damage { part, label, problem, outcome }
    }

    pub(super) fn note_repaired(&self, part: DamagedPart, problem: String, outcome: String) {
        let damage = self.damage(part, problem, outcome);
        warn!(
            code = Event::DamageRepaired.code(), reason = %Damage { label: None, ..damage.clone() },
            "damage was found and repaired"
        );
        self.ledger.lock().add_repaired(damage);
    }

    pub(super) fn note_unrepaired(&self, part: DamagedPart, problem: String, outcome: String, round: &Round) {
        let damage = self.damage(part, problem, outcome);
        let unlabelled = Damage { label: None, ..damage.clone() };
        if self.ledger.lock().add_unrepaired(damage, round.is_at_object) {
            error!(
                code = Event::DamageNotRepaired.code(), reason = %unlabelled,
                "damage was found and could not be repaired"
            );
        }
    }
}
