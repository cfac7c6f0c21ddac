//! Lets the first record of a frequent change travel in the change's entry, so that both share the sync of the Raft log.
//!
//! The record is queued as always, but nobody waits for it. It is *deferred* until the task of its request has an effect: a
//! proposal takes it along or waits for it, and so does forwarding. The state keeps it until this member says that both
//! records are in its audit log. The next entry with a record says that, so it usually costs no entry of its own.
//! `late_results` writes what a crash has lost.

use super::requests::takes_one_entry;
use crate::audit::{AuditLog, Record};
use crate::context::{calls, internal};
use crate::timer::next_tick;
use crate::transport::random_bytes;
use keyraft_core::domain::{Feature, GroupId, LogIndex, MemberId};
use keyraft_core::limits;
use keyraft_custody::envelope::{open_bytes, seal_bytes};
use keyraft_protocol::{ApiResult, ClientRequest};
use keyraft_state::{CarriedRecord, Command, State};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tracing::debug;

/// Records that the state keeps. Further changes wait for the audit log.
const CARRIED_RECORDS_MAX: usize = 4096;
/// A longer record is not carried, bytes.
const CARRIED_RECORD_MAX_BYTES: usize = 4096;
/// After this time without a change, the last records are released by an entry of their own. A primary would otherwise write
/// them again whenever this member is lost for good.
const IDLE_RELEASE: Duration = Duration::from_secs(60);

tokio::task_local! {
    /// A request passes through many features between its first record and its proposal, and none of them has a use for it.
    static DEFERRED: Option<Arc<DeferredRecord>>;
}

/// What an entry has of a record. This is a stored format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FirstRecord<'a> {
    /// The request's records follow this one in the audit log.
    pub after: u64,
    pub time_ms: u64,
    pub record: Cow<'a, Record>,
    pub parts: Cow<'a, [Record]>,
}

/// The first record of a running request, which has not waited for it.
pub(crate) struct DeferredRecord {
    number: u64,
    /// Its [`FirstRecord`].
    json: Vec<u8>,
    /// The position of the request's last record in the queue.
    pub(super) position: AtomicU64,
    /// True if the request's last proposal has it.
    pub(super) is_carried: AtomicBool,
}

impl DeferredRecord {
    /// Executes a request, whose proposals may carry this record.
    pub fn scope<F: Future>(record: Option<Arc<Self>>, request: F) -> impl Future<Output = F::Output> {
        DEFERRED.scope(record, request)
    }

    fn of_this_task() -> Option<Arc<Self>> {
        DEFERRED.try_with(Clone::clone).ok().flatten()
    }
}

/// Which of the records in the state this member has written.
#[derive(Default)]
pub(crate) struct Carried {
    /// Drawn for the first record.
    process: Option<u64>,
    /// When a record was last added to a proposal.
    last: Option<Instant>,
    /// By number, the carried requests that run, or whose records are not synced.
    open: BTreeMap<u64, Arc<DeferredRecord>>,
    /// The entry up to which this audit log has the records of this member, and of former ones.
    pub(super) written: BTreeMap<MemberId, LogIndex>,
}

impl Carried {
    /// Forgets the requests that have ended, and whose records are among the first `synced` ones.
    pub fn close(&mut self, synced: u64) {
        self.open.retain(|_, it| Arc::strong_count(it) > 1 || it.position.load(Ordering::SeqCst) > synced);
    }

    pub(super) fn is_of_this_process(&self, record: &CarriedRecord) -> bool {
        Some(record.process) == self.process
    }

    fn written_up_to(&mut self, state: &State, member: MemberId) -> LogIndex {
        let before = self.written.get(&member).copied().unwrap_or_default();
        let rows = state.carried_records().after(member, before);
        let closed = rows.take_while(|(_, row)| {
            self.is_of_this_process(&row.record) && !self.open.contains_key(&row.record.number)
        });
        let written = closed.last().map_or(before, |(index, _)| index);
        self.written.insert(member, written);
        written
    }
}

/// So that a record cannot be passed off as another request's.
fn context(group: GroupId, member: MemberId, process: u64, number: u64) -> Vec<u8> {
    let numbers = [member.0, process, number].map(u64::to_be_bytes);
    [&b"audit record"[..], &group.0, numbers.as_flattened()].concat()
}

fn has_room(state: &State) -> bool {
    state.supports(Feature::AuditInEntries) && state.carried_records().count() < CARRIED_RECORDS_MAX
}

impl AuditLog {
    /// None if a request has to wait for its first record, which has this position in the queue.
    pub(super) fn defer(
        &self,
        request: &ClientRequest,
        record: &Record,
        position: Option<u64>,
    ) -> Option<Arc<DeferredRecord>> {
        let may_carry = takes_one_entry(request) && self.cx.leads() && self.cx.state.read(has_room);
        // Callers that do not wait for the disk must not fill the queue.
        if !may_carry || self.stops_without_audit() || self.queue.lock().is_behind() {
            return None;
        }
        let after = {
            let (login, status) = (self.last_login.load(Ordering::SeqCst), self.status.read());
            status.head.filter(|_| status.problem.is_none() && status.synced >= login)?.seq
        };
        let (time_ms, parts) = (self.cx.clock.unix().0, Cow::Borrowed(&record.parts[..]));
        let json = serde_json::to_vec(&FirstRecord { after, time_ms, record: Cow::Borrowed(record), parts });
        Some(Arc::new(DeferredRecord {
            number: record.request?,
            json: json.ok().filter(|json| json.len() <= CARRIED_RECORD_MAX_BYTES)?,
            position: position?.into(),
            is_carried: false.into(),
        }))
    }

    /// Must precede each effect of a request that may be deferred, except for a proposal that has passed [`Self::carry`].
    pub async fn wait_for_deferred_record(&self) {
        if let Some(deferred) = DeferredRecord::of_this_task() {
            deferred.is_carried.store(false, Ordering::SeqCst);
            self.wait_until_synced(Some(deferred.position.load(Ordering::SeqCst))).await;
        }
    }

    /// Adds the deferred record of this task's request to the change that executes it, or else waits for that record.
    pub async fn carry(&self, mut change: Command) -> Command {
        let Some(deferred) = DeferredRecord::of_this_task() else { return change };
        if let Command::ChangeObjects { record, .. } = &mut change
            && let Some(sealed) = self.cx.state.read(|state| self.seal(state, &deferred))
        {
            *record = Some(Box::new(sealed));
            deferred.is_carried.store(true, Ordering::SeqCst);
        } else {
            Box::pin(self.wait_for_deferred_record()).await;
        }
        change
    }

    fn seal(&self, state: &State, deferred: &Arc<DeferredRecord>) -> Option<CarriedRecord> {
        let (keyring, generation) =
            (self.fingerprints.keyring()?, state.writable_generation().filter(|_| has_room(state))?);
        let (key, nonce) = (keyring.envelope_key(generation).ok()?, random_bytes().ok()?);
        let (member, number) = (self.cx.me, deferred.number);
        let (process, written) = {
            let mut carried = self.carried.lock();
            carried.process = carried.process.or_else(|| random_bytes().map(u64::from_be_bytes).ok());
            carried.open.insert(number, deferred.clone());
            carried.last = Some(self.cx.clock.now());
            (carried.process?, carried.written_up_to(state, member))
        };
        keyring.uses.count_envelope(generation);
        let sealed =
            seal_bytes(&key, &context(self.cx.group, member, process, number), &deferred.json, nonce);
        Some(CarriedRecord { member, process, number, written, generation, sealed: sealed.ok()? })
    }

    /// An error while this member lacks the generation, and None for a record that was changed in the store.
    pub(super) fn open_carried(&self, record: &CarriedRecord) -> ApiResult<Option<FirstRecord<'static>>> {
        let keyring = self.fingerprints.keyring().ok_or_else(|| internal("the audit log has no keys"))?;
        let context = context(self.cx.group, record.member, record.process, record.number);
        let json = open_bytes(&keyring.envelope_key(record.generation)?, &context, &record.sealed);
        Ok(json.ok().and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// Releases the records that no later change will release. The primary also does that for former members.
    pub(super) async fn release_records_loop(&self) {
        let mut changes = self.cx.state.last_non_routine();
        loop {
            for member in self.cx.state.read(|state| state.carried_records().members()) {
                if let Err(failure) = self.release_if_due(member).await {
                    debug!(%member, %failure, "audit records stay in the state; trying again");
                }
            }
            tokio::select! {
                () = next_tick(limits::AUDIT_HEAD_INTERVAL) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    async fn release_if_due(&self, member: MemberId) -> ApiResult<()> {
        let (state, leads) = (self.cx.state.read(State::clone), self.cx.leads());
        let is_responsible = member == self.cx.me || leads && state.member(member).is_none();
        let Some((oldest, row)) = state.carried_records().after(member, LogIndex(0)).next() else {
            return Ok(());
        };
        let is_of_this_process = self.carried.lock().is_of_this_process(&row.record);
        let next_change_releases = leads
            && is_of_this_process
            && Some(row.record.generation) == state.generation()
            && has_room(&state)
            && self.carried.lock().last.is_some_and(|last| self.cx.clock.now() < last + IDLE_RELEASE);
        if !is_responsible || next_change_releases || !self.cx.has_primary_contact() {
            return Ok(());
        }
        self.complete_carried_records(&state, member).await?;
        self.write_waiting_records().await;
        let synced = self.status.read().synced;
        self.carried.lock().close(synced);
        let written = self.carried.lock().written_up_to(&state, member);
        match self.cx.consensus.current_leadership().leader.filter(|_| written >= oldest) {
            Some(primary) if primary == self.cx.me => self.release_records(member, written).await,
            Some(primary) if member == self.cx.me => {
                self.cx.call_primary(primary, calls::release_records(written), limits::ATTEMPT).await
            }
            _ => Ok(()),
        }
    }

    /// At the primary: drops a member's records from the state.
    pub async fn release_records(&self, member: MemberId, up_to: LogIndex) -> ApiResult<()> {
        self.cx.propose_simple(Command::ReleaseRecords(member, up_to)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_its_stored_form() {
        let json = r#"{"after":3,"time_ms":9,"record":{"seq":0,"time_ms":0,"member":"","who":"client:web","action":"value put","outcome":"ok","request":2,"prev":""},"parts":[]}"#;
        let record = Record { who: "client:web".into(), request: Some(2), ..Record::new("value put") };
        let first =
            FirstRecord { after: 3, time_ms: 9, record: Cow::Owned(record), parts: Cow::Borrowed(&[]) };
        assert_eq!(serde_json::from_str::<FirstRecord<'_>>(json).expect("parses"), first);
        assert_eq!(serde_json::to_string(&first).expect("encodes"), json);
        let context = context(GroupId([1; 8]), MemberId(2), 3, 4);
        assert_eq!(context[..20], *b"audit record\x01\x01\x01\x01\x01\x01\x01\x01");
        assert_eq!((context.len(), context[27], context[35], context[43]), (44, 2, 3, 4));
    }

    #[test]
    fn request_stays_open_until_it_has_ended_and_its_last_record_is_synced() {
        let running =
            DeferredRecord { number: 1, json: Vec::new(), position: 5.into(), is_carried: true.into() };
        let (running, mut carried) = (Arc::new(running), Carried::default());
        carried.open.insert(1, running.clone());
        carried.close(5);
        running.position.store(6, Ordering::SeqCst);
        drop(running);
        carried.close(5);
        assert_eq!(carried.open.len(), 1);
        carried.close(6);
        assert!(carried.open.is_empty());
    }
}
