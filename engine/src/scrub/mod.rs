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
//! What cannot be repaired stays a finding, with advice, and is tried again. docs/reference/scrub.md has the operator's
//! view.

mod envelopes; // verifies envelopes and their files, and fetches good copies
mod ledger; // the position and the findings (pure)
mod task; // the loop, and its pace
mod token_copies; // verifies the copies in the token

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::domain::{ContentKey, Envelope, MemberId};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Comparison, FailureKind, ScrubAnswer, ScrubReport, ScrubRequest, ScrubStatus,
};
use keyraft_state::store::Inspection;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::context::{Context, calls, internal};
use crate::quorum::Quorum;
use crate::reconciler::{Progress, Replica};
use crate::telemetry::Ring;
use ledger::Ledger;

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
