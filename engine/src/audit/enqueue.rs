//! Hands records to the writer, waits until they are on disk, and says why they are not.

use super::{AuditLog, Class, Outcome, Record};
use keyraft_core::domain::AuditFull;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind};
use std::sync::atomic::Ordering;
use tracing::error;

impl AuditLog {
    /// Returns the record's position for [`Self::wait_until_synced`], or None if it is lost.
    pub(super) fn enqueue_record(&self, class: Class, record: Record) -> Option<u64> {
        let record = self.stamped(record);
        let mut queue = self.queue.lock();
        if queue.is_empty() {
            self.queued.notify_one();
        }
        queue.push(class, record)
    }

    /// Queues the first record of a change. It is written before the change, so that a crash cannot leave one without it.
    pub(super) fn enqueue_intent(&self, record: &mut Record) -> Option<u64> {
        record.request = Some(self.requests.fetch_add(1, Ordering::Relaxed));
        self.add_label(record);
        self.add_fingerprint(record);
        self.enqueue_record(Class::Change, Record { outcome: Outcome::Requested, ..record.clone() })
    }

    /// False if the record is not on disk. Does not wait for a disk that is known to fail.
    pub(super) async fn wait_until_synced(&self, position: Option<u64>) -> bool {
        let Some(position) = position else { return false };
        let synced = self.status.write().wait_for(position);
        self.awaited.notify_one();
        matches!(tokio::time::timeout(limits::AUDIT_SYNC_MAX * 2, synced).await, Ok(Ok(())))
    }

    /// A key is generated while the first record of its request is written. This waits for such records, and must be
    /// called before the key is proposed, or the request is passed to the primary.
    pub async fn wait_for_deferred_intents(&self) {
        let position = self.deferred_intent.load(Ordering::Relaxed);
        if position > self.status.read().synced {
            self.wait_until_synced(Some(position)).await;
        }
    }

    /// Why the audit log is not written and what follows from that, for the operator.
    pub fn audit_finding(&self) -> Option<String> {
        let problem = self.status.read().problem.clone();
        let too_slow = || self.queue.lock().is_congested().then(|| "its disk is too slow".into());
        let problem = problem.or_else(too_slow)?;
        let effect = match self.cx.state.read(|state| state.options().audit_full) {
            AuditFull::Continue => "The member continues, and may lose records: free some space there",
            AuditFull::Stop => {
                "The member refuses what it would have to record: free some space there, or run 'keyraft option set \
                 audit_full continue'"
            }
        };
        Some(format!("the audit log of {} cannot be written: {problem}. {effect}", self.cx.named(self.cx.me)))
    }

    /// Why this member refuses uses of keys for the sake of its audit log.
    pub fn audit_refusal(&self) -> Option<ApiError> {
        self.check_may_record().err().filter(|_| self.cx.state.read(keyraft_state::State::may_record_uses))
    }

    pub(super) fn report_audit_problem(&self, problem: String) {
        self.status.write().set_problem(problem);
        if let Some(finding) = self.audit_finding()
            && self.warnings.should_log(Event::AuditNotWritten, self.cx.clock.now())
        {
            error!(code = Event::AuditNotWritten.code(), dir = %self.dir.display(), "{finding}");
        }
    }

    /// The error for a request whose record is not on disk.
    pub(super) fn not_written(&self) -> ApiError {
        let late =
            || format!("the audit log of {} was not written in time: try again", self.cx.named(self.cx.me));
        ApiError::new(FailureKind::NotInSync, self.audit_finding().unwrap_or_else(late))
    }
}
