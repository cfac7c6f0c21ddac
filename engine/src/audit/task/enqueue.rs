//! Hands records to the writer, waits until they are on disk, and says why they are not.

use crate::audit::{AuditLog, Class, Outcome, Record};
use keyraft_core::domain::AuditFull;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, AuditHead, FailureKind};
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tracing::error;

impl AuditLog {
    /// Returns the record's position for [`Self::wait_until_synced`], or None if it is lost.
    pub(crate) fn enqueue_record(&self, class: Class, record: Record) -> Option<u64> {
        let record = self.stamped(record);
        let mut queue = self.queue.lock();
        if queue.is_empty() {
            self.queued.notify_one();
        }
        queue.push(class, record)
    }

    /// Queues the first record of a change. It is written before the change, so that a crash cannot leave one without it.
    pub(crate) fn enqueue_intent(&self, record: &mut Record) -> Option<u64> {
        record.request = Some(self.requests.fetch_add(1, Ordering::Relaxed));
        self.add_label(record);
        self.add_fingerprint(record);
        self.enqueue_record(Class::Change, Record { outcome: Outcome::Requested, ..record.clone() })
    }

    /// False if the record is not on disk. Does not wait for a disk that is known to fail.
    pub(crate) async fn wait_until_synced(&self, position: Option<u64>) -> bool {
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

    pub(crate) fn report_audit_problem(&self, problem: String) {
        self.status.write().set_problem(problem);
        if let Some(finding) = self.audit_finding()
            && self.warnings.should_log(Event::AuditNotWritten, self.cx.clock.now())
        {
            error!(code = Event::AuditNotWritten.code(), dir = %self.dir.display(), "{finding}");
        }
    }

    /// The error for a request whose record is not on disk.
    pub(crate) fn not_written(&self) -> ApiError {
        let late =
            || format!("the audit log of {} was not written in time: try again", self.cx.named(self.cx.me));
        ApiError::new(FailureKind::NotInSync, self.audit_finding().unwrap_or_else(late))
    }
}

#[derive(Default)]
pub(crate) struct WriteStatus {
    /// The number of records that were synced since the start.
    pub synced: u64,
    /// The last of them.
    pub head: Option<AuditHead>,
    /// Why the next ones are not.
    pub problem: Option<String>,
    /// True when the member writes its last records.
    pub is_closed: bool,
    /// The positions of the records that requests wait for. Empty while there is a problem.
    waiting: Vec<(u64, oneshot::Sender<()>)>,
}

impl WriteStatus {
    /// The receiver gets a value when the record is synced, and is closed if there is a problem before that.
    pub fn wait_for(&mut self, position: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if position <= self.synced {
            let _ = sender.send(());
        } else if self.problem.is_none() {
            self.waiting.push((position, sender));
        }
        receiver
    }

    pub fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the requests that waited for these records, to be woken outside of the lock.
    pub fn add_synced(&mut self, count: usize, head: AuditHead) -> Vec<oneshot::Sender<()>> {
        let synced = self.synced + count as u64;
        (self.synced, self.head) = (synced, Some(head));
        self.waiting.extract_if(.., |(position, _)| *position <= synced).map(|(_, sender)| sender).collect()
    }

    pub fn set_problem(&mut self, problem: String) {
        self.problem = Some(problem);
        self.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError::{Closed, Empty};

    #[test]
    fn request_waits_until_its_own_record_is_synced_or_there_is_a_problem() {
        let mut status = WriteStatus::default();
        let [mut third, mut second] = [3, 2].map(|position| status.wait_for(position));
        for sender in status.add_synced(2, AuditHead { kept_from: 1, seq: 2, hash: [0; 32] }) {
            sender.send(()).expect("is awaited");
        }
        assert_eq!((second.try_recv(), third.try_recv(), status.is_awaited()), (Ok(()), Err(Empty), true));
        status.set_problem("the disk is full".into());
        assert_eq!(third.try_recv(), Err(Closed));
        assert_eq!([2, 3].map(|position| status.wait_for(position).try_recv()), [Ok(()), Err(Closed)]);
        assert!(!status.is_awaited());
    }
}
