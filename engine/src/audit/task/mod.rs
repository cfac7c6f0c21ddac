//! Writes the audit log in batches, and exchanges its head with the other members.

pub(crate) mod fetch; // sends the files to operators
pub(crate) mod hand_over; // copies the logs of members that leave or have left
pub(crate) mod queue; // records that wait for the disk
pub(crate) mod search; // searches a log for a limited operator

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::join_all;
use keyraft_core::atomic_file::AtomicFileError;
use keyraft_core::domain::{AuditFull, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    ApiError, ApiResult, AuditHead, AuditHeadRequest, AuditHeadUpdate, FailureKind, HeldAuditHeads,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::chain::heads::without_deleted;
use super::chain::kept;
use super::{AuditLog, HeadFile, Record, Writer};
use crate::audit::{self, Class, Outcome};
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal};
use crate::timer::next_tick;

/// How long one batch follows another before the task checks the disk's time and whether the member stops.
const AUDIT_BURST_MAX: Duration = Duration::from_millis(10);
/// Pause after a batch could not be written.
const AUDIT_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What the blocking work keeps between two batches.
#[derive(Default)]
struct Disk {
    /// None until the log could be opened.
    writer: Option<Writer>,
    /// Records that were taken from the queue, and are not synced yet.
    batch: Vec<Record>,
    /// False if [`AuditLog::unwritten`] may exist.
    is_unmarked: bool,
}

impl AuditLog {
    async fn wait_for_batch(&self, is_written: bool) {
        if !is_written {
            return sleep(AUDIT_RETRY_PAUSE).await;
        }
        while self.queue.lock().is_empty() {
            self.queued.notified().await;
        }
        let answered = async {
            self.answered.notified().await;
            sleep(limits::AUDIT_RESULT_DELAY).await;
        };
        tokio::select! {
            // Requests that were woken together add their records first.
            () = self.awaited.notified() => tokio::task::yield_now().await,
            () = answered => {}
            () = sleep(limits::AUDIT_BATCH_DELAY) => {}
        }
    }

    /// Writes the records that wait. False after an error.
    async fn write_queue(self: &Arc<Self>, disk: &Arc<Mutex<Disk>>) -> bool {
        loop {
            let (audit, disk) = (self.clone(), disk.clone());
            let mut work = spawn_blocking(move || audit.write_batches(&mut disk.lock()));
            let result = match timeout(limits::AUDIT_SYNC_MAX, &mut work).await {
                Ok(result) => result,
                Err(_) => {
                    self.report_audit_problem("its disk does not answer".into());
                    work.await
                }
            };
            let count = match result.flatten() {
                Ok(written) => written,
                Err(error) => {
                    self.report_audit_problem(error.to_string());
                    return false;
                }
            };
            let has_resumed = self.status.write().problem.take().is_some();
            if has_resumed {
                info!(code = Event::AuditResumed.code(), "the audit log is written again");
            }
            // Under load the queue is never empty. What arrived during a short batch waits for the next one.
            if self.queue.lock().is_empty() || (count < limits::AUDIT_BATCH_MAX && !has_resumed) {
                return true;
            }
        }
    }

    /// Writes a batch, and further ones while requests wait, so that the disk is not idle while threads wake each other.
    /// Returns the number of records in the last one. Blocks.
    fn write_batches(&self, disk: &mut Disk) -> io::Result<usize> {
        let end = self.cx.clock.now() + AUDIT_BURST_MAX;
        loop {
            let result = self.write_batch(disk);
            self.mark_unwritten(disk, result.is_err());
            let count = result?;
            if !self.status.read().is_awaited() || self.cx.clock.now() >= end {
                return Ok(count);
            }
        }
    }

    /// A process that never writes a record would leave no trace in the log. Blocks.
    fn mark_unwritten(&self, disk: &mut Disk, has_failed: bool) {
        // The failure of the log itself is reported, and a mark that stays only adds a gap.
        if has_failed {
            _ = File::options().append(true).create(true).mode(0o600).open(&self.unwritten);
        } else if !disk.is_unmarked {
            _ = std::fs::remove_file(&self.unwritten);
        }
        disk.is_unmarked = !has_failed;
    }

    /// Returns the number of records. Blocks.
    fn write_batch(&self, disk: &mut Disk) -> io::Result<usize> {
        let writer = match &mut disk.writer {
            Some(writer) => writer,
            closed => closed.insert(Writer::open(&self.dir)?),
        };
        if disk.batch.is_empty() {
            disk.batch = self.queue.lock().take_batch();
            self.record_lost_records();
        }
        // Until then, the option and the member list may be old, so no file is given up.
        let is_confirmed = self.quorum.is_confirmed();
        let head = writer.append(&mut disk.batch, if is_confirmed { self.own_room() } else { u64::MAX })?;
        let count = std::mem::take(&mut disk.batch).len();
        let covered = self.status.write().add_synced(count, head);
        // A request may have stopped waiting.
        covered.into_iter().for_each(|request| _ = request.send(()));
        let synced = self.status.read().synced;
        self.carried.lock().close(synced);
        Ok(count)
    }

    fn record_lost_records(&self) {
        let count = self.queue.lock().push_losses(|record| self.stamped(self.own(record)));
        if count > 0 && self.warnings.should_log(Event::AuditRecordsLost, self.cx.clock.now()) {
            error!(code = Event::AuditRecordsLost.code(), count, "audit records were lost");
        }
    }

    /// Deletes the files that the head has given up. It runs beside the writer, because it reads each of them.
    async fn delete_old_files(&self) {
        let mut deleted_before = 1;
        loop {
            let before = self.needed_from().min(self.status.read().head.map_or(0, |head| head.kept_from));
            if before > deleted_before && self.quorum.is_confirmed() {
                let keep = self.own_room();
                let dir = self.dir.clone();
                match spawn_blocking(move || kept::delete_oldest(&dir, before, keep)).await.flatten() {
                    Ok(true) => continue,
                    Ok(false) => deleted_before = before,
                    Err(error) if self.warnings.should_log(Event::AuditNotDeleted, self.cx.clock.now()) => {
                        warn!(code = Event::AuditNotDeleted.code(), %error, "an old file of the audit log cannot be deleted");
                    }
                    Err(_) => {}
                }
            }
            next_tick(limits::AUDIT_HEAD_INTERVAL).await;
        }
    }

    /// The oldest record that a majority does not know to be given up. Waiting for all would let the log grow without a
    /// limit while a member is down.
    fn needed_from(&self) -> u64 {
        let (holders, published) = (self.cx.other_members(), self.published.lock());
        let expected = holders.iter().map(|member| published.get(member).map_or(0, |head| head.kept_from));
        let mut expected = Vec::from_iter(expected.chain([u64::MAX]));
        expected.sort_unstable();
        expected[(expected.len() - 1) / 2]
    }

    /// Sends the head to the members that do not have it.
    async fn publish_head(&self) {
        let Some(head) = self.status.read().head else { return };
        join_all(self.cx.other_members().into_iter().map(|member| async move {
            if let Err(failure) = self.publish_head_to(member, head).await {
                debug!(%member, %failure, "a member did not store the head of the audit log; trying again");
            }
        }))
        .await;
    }

    async fn publish_head_to(&self, member: MemberId, head: AuditHead) -> ApiResult<()> {
        let previous = self.published.lock().get(&member).copied();
        // A member that leaves sends its last head beside the one that may be on its way.
        if previous.is_some_and(|previous| previous.seq >= head.seq) {
            return Ok(());
        }
        let store = |previous, continues| {
            self.call_holder(member, AuditHeadRequest::Store(AuditHeadUpdate { previous, continues, head }))
        };
        let mut held = store(previous, true).await?.latest;
        if held != Some(head) && !(self.is_leaving() && held.is_some_and(|held| held.seq > head.seq)) {
            // Its head is from before this member's start, so the files may have been changed since.
            held = store(held, self.check_continues(member, held, head).await?).await?.latest;
        }
        if held == Some(head) {
            self.published.lock().insert(member, head);
        }
        Ok(())
    }

    async fn check_continues(
        &self,
        holder: MemberId,
        held: Option<AuditHead>,
        head: AuditHead,
    ) -> ApiResult<bool> {
        let Some(held) = held else { return Ok(true) };
        let mut continues = self.continues(holder, held, head).await?;
        if !continues && held.kept_from < head.kept_from {
            // Files may have been deleted while the holder was away.
            let others = self.held_heads(self.cx.me).await;
            continues = match without_deleted(held, self.cx.me, &others) {
                Some(rest) => self.continues(holder, rest, head).await?,
                None => true,
            };
            // The holder keeps its head until all have answered, so nothing is lost by waiting.
            if !continues && let Some(failure) = others.into_iter().find_map(|(_, answer)| answer.err()) {
                return Err(failure);
            }
        }
        if !continues && self.warnings.should_log(Event::AuditLogChanged, self.cx.clock.now()) {
            error!(
                code = Event::AuditLogChanged.code(), %holder, record = held.seq,
                "the audit log does not match the head that another member holds: run 'keyraft audit verify'"
            );
        }
        Ok(continues)
    }

    async fn continues(&self, holder: MemberId, held: AuditHead, head: AuditHead) -> ApiResult<bool> {
        let dir = self.dir.clone();
        let checked = spawn_blocking(move || audit::continues(&dir, holder, held, head)).await.flatten();
        checked.map_err(|error| self.head_failure(&error))
    }

    async fn call_holder(&self, holder: MemberId, request: AuditHeadRequest) -> ApiResult<HeldAuditHeads> {
        if holder == self.cx.me {
            return self.answer_head_request(self.cx.me, request).await;
        }
        self.cx.call_member(holder, calls::audit_head(request), limits::ATTEMPT).await
    }

    /// What all members hold about the audit log of one.
    pub async fn audit_heads(&self, of: MemberId) -> Vec<(MemberId, ApiResult<HeldAuditHeads>)> {
        let all = self.held_heads(of).await;
        let present = |held: HeldAuditHeads| match held.abandoned.is_empty() {
            true => HeldAuditHeads {
                latest: held.latest.and_then(|head| without_deleted(head, of, &all)),
                ..held
            },
            false => held,
        };
        all.iter().cloned().map(|(holder, held)| (holder, held.map(present))).collect()
    }

    async fn held_heads(&self, of: MemberId) -> Vec<(MemberId, ApiResult<HeldAuditHeads>)> {
        let holders = self.cx.other_members().into_iter().chain([self.cx.me]);
        let ask = |holder| async move { (holder, self.call_holder(holder, AuditHeadRequest::Get(of)).await) };
        join_all(holders.map(ask)).await
    }

    /// A member can only store its own head.
    pub async fn answer_head_request(
        &self,
        from: MemberId,
        request: AuditHeadRequest,
    ) -> ApiResult<HeldAuditHeads> {
        match request {
            AuditHeadRequest::Get(of) if of == self.cx.me => {
                Ok(HeldAuditHeads { latest: self.status.read().head, abandoned: Vec::new() })
            }
            AuditHeadRequest::Get(of) => self.with_head_file(move |file| file.get(of)).await,
            AuditHeadRequest::Store(update) => {
                self.with_head_file(move |file| file.update(from, update)).await
            }
        }
    }

    async fn with_head_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut HeadFile) -> Result<T, AtomicFileError> + Send + 'static,
    ) -> ApiResult<T> {
        let locked = timeout(limits::AUDIT_SYNC_MAX, self.held.clone().lock_owned()).await;
        let mut file = locked.map_err(|_| self.head_failure(&"the disk does not answer"))?;
        let result = spawn_blocking(move || work(&mut file).map_err(io::Error::other)).await;
        result.flatten().map_err(|error| self.head_failure(&error))
    }

    fn head_failure(&self, error: &dyn std::fmt::Display) -> ApiError {
        let text = format!(
            "{} cannot compare or store the head of an audit log: {error}",
            self.cx.named(self.cx.me)
        );
        if self.warnings.should_log(Event::AuditHeadNotStored, self.cx.clock.now()) {
            warn!(code = Event::AuditHeadNotStored.code(), "{text}");
        }
        internal(text)
    }

    /// Runs until `stop`, and then writes the remaining records.
    pub async fn write_audit_log(self: Arc<Self>, stop: CancellationToken) {
        let disk = Arc::default();
        let write = async {
            let mut is_written = true;
            loop {
                tokio::select! {
                    () = self.wait_for_batch(is_written) => {}
                    () = stop.cancelled() => break,
                }
                is_written = self.write_queue(&disk).await;
            }
        };
        let publish = async {
            loop {
                next_tick(limits::AUDIT_HEAD_INTERVAL).await;
                self.audit_member_list();
                self.stay_if_not_removed();
                // A later head would make the log that was handed over look cut.
                if !self.is_leaving() {
                    self.publish_head().await;
                }
            }
        };
        let count_reads = async {
            loop {
                sleep(limits::AUDIT_READ_PERIOD).await;
                self.record_repeated_reads();
            }
        };
        tokio::select! {
            () = write => {}
            () = count_reads => {}
            () = publish => {}
            () = self.delete_old_files() => {}
            () = Box::pin(self.keep_former_logs()) => {}
        }
        self.status.write().is_closed = true;
        self.record_repeated_reads();
        self.record_own(Record::new(super::recording::callers::MEMBER_STOP));
        if !self.write_queue(&disk).await {
            error!(
                code = Event::AuditRecordsLost.code(),
                "the member stops with audit records that it could not write"
            );
        }
        if !self.is_leaving() {
            self.publish_last_head().await;
        }
    }

    async fn publish_last_head(&self) {
        if timeout(limits::HEALTH_REPORT_TIMEOUT, self.publish_head()).await.is_err() {
            debug!("not every member has the last head of the audit log");
        }
    }
}

// Hands records to the writer, waits until they are on disk, and says why they are not.

impl AuditLog {
    /// Returns the record's position for [`Self::wait_until_synced`], or None if it or one of its parts is lost.
    pub(crate) fn enqueue_record(&self, class: Class, record: Record) -> Option<u64> {
        let records = self.stamped(record).split();
        let mut queue = self.queue.lock();
        if queue.is_empty() {
            self.queued.notify_one();
        }
        let mut position = Some(0);
        for record in records {
            position = position.and(queue.push(class, record));
        }
        position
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
    /// When it has ended its log for the primary, which is about to remove it.
    pub leaving_since: Option<Instant>,
    /// True if the primary has then copied the whole log.
    pub is_taken: bool,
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
    use oneshot::error::TryRecvError::{Closed, Empty};

    use super::*;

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
