//! The scrub finds damage before a key is needed. A member reads most envelopes only when it imports them, and the
//! reconciler compares only versions. So without it, a damaged file or a key that was replaced in the token would show
//! at the next start or use, when the good copies may be gone too.
//!
//! One task does all the work, slowly once a day, or at full speed for `check --deep`. It verifies the store's files,
//! and for each object it opens the envelope, and has the token compare its copies with the envelope's key by using
//! both. Its position and its findings are kept in a file. If that is lost, some work is repeated.
//!
//! A damaged envelope is fetched from another member. That it is authentic is not enough: a member with another history
//! has other envelopes under the same names, and importing one could destroy the last copy of this member's key. So the
//! scrub accepts only what it can show to be the original. Afterwards the damaged file is rewritten, because a start
//! would refuse it. The token is not touched for an envelope that stays damaged, and a wrong copy is destroyed only
//! after the right one was imported.
//!
//! What cannot be repaired stays a finding, with advice, and is tried again. docs/how-to/operate.md has the operator's
//! view.

mod envelopes; // verifies and repairs envelopes and the token's copies
mod ledger; // the position and the findings (pure)

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{ContentKey, Envelope, MemberId, ObjectId};
use keyraft_core::events::Event;
use keyraft_core::{atomic_file, limits};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Comparison, Damage, DamagedPart, FailureKind, ScrubAnswer, ScrubReport,
    ScrubRequest, ScrubStatus,
};
use keyraft_state::store::Inspection;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::{error, info, warn};

use crate::blocking::spawn_blocking;
use crate::context::{Context, calls, internal, truncated};
use crate::quorum::Quorum;
use crate::reconciler::{Progress, Replica};
use crate::telemetry::Ring;
use envelopes::KeyOutcome;
use ledger::{Ledger, Position};

/// How long a member waits for the end of a scrub before it answers with the progress.
const SCRUB_WAIT: Duration = Duration::from_secs(1);
/// The file in the data directory that keeps the [`Ledger`] across restarts.
const FILE: &str = "scrub";

pub(crate) struct Scrubber {
    cx: Arc<Context>,
    replica: Arc<Replica>,
    progress: Arc<Progress>,
    quorum: Arc<Quorum>,
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
    file: PathBuf,
    ledger: Mutex<Ledger>,
    requests: Mutex<Requests>,
    requested: Notify,
    /// The latest reports, each with the last request that it answers.
    reports: Ring<(u64, ScrubReport)>,
    reported: watch::Sender<()>,
}

/// The requests to begin a scrub. One scrub answers all that came before its beginning.
struct Requests {
    /// Lower numbers are those of an earlier process.
    first: u64,
    next: u64,
    /// True if a request waits for a scrub at full speed, false if all are content with a slow one.
    is_urgent: Option<bool>,
}

impl Scrubber {
    pub fn new(
        cx: Arc<Context>,
        replica: Arc<Replica>,
        progress: Arc<Progress>,
        quorum: Arc<Quorum>,
        comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
        dir: PathBuf,
    ) -> Self {
        let (file, owner, first) = (dir.join(FILE), (cx.group, cx.epoch, cx.me), cx.clock.unix().0);
        // Without a readable file of its own, the member begins a scrub, which finds everything again.
        let saved = keyraft_core::atomic_file::read(&file, limits::SCRUB_FILE_MAX_BYTES).ok().flatten();
        let ledger =
            saved.filter(|saved: &Ledger| saved.owner == owner).unwrap_or_else(|| Ledger::new(owner));
        Self {
            cx,
            replica,
            progress,
            quorum,
            comparisons,
            file,
            ledger: Mutex::new(ledger),
            requests: Mutex::new(Requests { first, next: first, is_urgent: None }),
            requested: Notify::new(),
            reports: Ring::new(limits::SCRUB_REPORTS_MAX),
            reported: watch::Sender::new(()),
        }
    }

    pub async fn execute(&self, request: ScrubRequest) -> ApiResult<Answer> {
        Ok(Answer::Scrub(match request {
            ScrubRequest::Status => {
                ScrubAnswer::Status(self.cx.ask_all(calls::scrub_status, || self.status()).await)
            }
            ScrubRequest::Begin { is_background } => {
                let mut requests = self.requests.lock();
                requests.is_urgent = requests.is_urgent.max(Some(!is_background));
                requests.next += 1;
                self.requested.notify_one();
                ScrubAnswer::Begun(requests.next - 1)
            }
            ScrubRequest::Wait(number) => self.wait(number).await?,
        }))
    }

    async fn wait(&self, number: u64) -> ApiResult<ScrubAnswer> {
        let is_known = |requests: &Requests| (requests.first..requests.next).contains(&number);
        if !is_known(&self.requests.lock()) {
            let text =
                format!("{} has restarted since the check began: run it again", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let find = || self.reports.last(usize::MAX, |(last, _)| *last >= number).into_iter().next();
        let mut reported = self.reported.subscribe();
        let _ = tokio::time::timeout(SCRUB_WAIT, reported.wait_for(|()| find().is_some())).await;
        Ok(match find() {
            Some((_, report)) => ScrubAnswer::Ended(Box::new(report)),
            None => ScrubAnswer::Running(self.status().running.unwrap_or_default()),
        })
    }

    pub fn status(&self) -> ScrubStatus {
        self.ledger.lock().status()
    }

    /// One line for each damage that is not repaired.
    pub fn findings(&self) -> Vec<String> {
        self.ledger.lock().findings()
    }

    /// An envelope for another member's repair. None unless this member's state names it, and it is intact.
    pub async fn envelope_for_repair(&self, name: ContentKey) -> ApiResult<Option<Envelope>> {
        if !self.cx.state.read(|state| state.has_content(name)) {
            return Ok(None);
        }
        Ok(match self.with_store(move |store| store.inspect_content(name)).await.map_err(internal)? {
            Inspection::Intact(envelope) => Some(envelope),
            Inspection::Damaged(_) => None,
        })
    }
}

// What a scrub carries from one object to the next.

/// Why a scrub cannot continue now.
struct Interruption(pub String);

impl From<std::io::Error> for Interruption {
    fn from(error: std::io::Error) -> Self {
        Self(format!("the store cannot be read: {error}"))
    }
}

/// What is remembered from one object to the next, so that many damaged ones do not each wait for the same timeout.
#[derive(Default)]
struct Round {
    pub silent: BTreeSet<MemberId>,
    pub follows_primary: Option<bool>,
    pub has_repaired_envelopes: bool,
    /// The time spent waiting for other members since the last pause. It costs applications nothing.
    pub waited: Duration,
    /// True while the scrub is at an object, which it is only once.
    pub is_at_object: bool,
}

impl Round {
    /// The pause after a step that took this long.
    pub fn pause_after(&mut self, time: Duration, min: Duration, max: Duration) -> Duration {
        let work = time.saturating_sub(std::mem::take(&mut self.waited));
        work.saturating_mul(limits::SCRUB_PAUSE_FACTOR).clamp(min, max)
    }
}

// The loop of the scrub: when it works, how fast, and on what.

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
        let envelopes = self.cx.state.read(|state| state.contents_of(object).count().max(1)) as u64;
        let report = &mut self.ledger.lock().report;
        report.envelopes += envelopes;
        match outcome {
            Some(KeyOutcome::Compared) => report.compared += 1,
            Some(KeyOutcome::Reimported) => report.reimported += 1,
            Some(KeyOutcome::NotInToken) => report.not_in_token += 1,
            None => {}
        }
        (position.after, position.progress.done) = (Some(object), position.progress.done + envelopes);
        Ok(Some(position))
    }

    /// The result is None for an object that no token holds, and for a damaged envelope: then the token is not touched.
    async fn verify_object(
        &self,
        object: ObjectId,
        round: &mut Round,
    ) -> Result<Option<KeyOutcome>, Interruption> {
        let pinned = self.cx.consensus.pin_applied();
        let key = pinned.state.object(object).filter(|row| row.class.is_resident()).map(|row| row.content);
        let (mut content, mut is_intact) = (None, true);
        // The present content comes first. They share one finding, which a later repair must not clear.
        for name in Vec::from_iter(pinned.state.contents_of(object)).into_iter().rev() {
            let Some(verified) = self.verify_envelope(name, round).await? else {
                is_intact = false;
                break;
            };
            content = content.or((Some(name) == key).then_some(verified));
        }
        if is_intact {
            self.ledger.lock().clear(DamagedPart::Envelope(object));
        }
        drop(pinned);
        match key.zip(content) {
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

    fn note_repaired(&self, part: DamagedPart, problem: String, outcome: String) {
        let damage = self.damage(part, problem, outcome);
        warn!(
            code = Event::DamageRepaired.code(), reason = %Damage { label: None, ..damage.clone() },
            "damage was found and repaired"
        );
        self.ledger.lock().add_repaired(damage);
    }

    fn note_unrepaired(&self, part: DamagedPart, problem: String, outcome: String, round: &Round) {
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
