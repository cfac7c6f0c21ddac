//! The audit log: a chain of records on this member's disk, which says who did what.
//!
//! Uses of keys need no quorum, and there are thousands per second. So audit records cannot be entries of the Raft log.
//! Each member writes its own chain of records, in which every record contains the hash of the one before. The *head*
//! of a chain identifies its latest record. The records are JSON lines, which `jq` and `sha256sum` can check without
//! keyraft.
//!
//! `recording` decides what a request leaves in the log, and puts its records into a queue. `task` writes the queue in
//! batches, and exchanges heads with the other members. `chain` has the files, and verifies them.
//!
//! Invariants: a head is only published after its record was synced. Synced bytes are never changed. A file is only
//! deleted after all other members hold a head that allows it.
//!
//! # Reasons
//!
//! **The other members store the head, instead of a MAC protecting the records.** A MAC would not show that records
//! were removed from the end. The MAC's key would have to be kept for as long as the records, although all keys of a
//! group are rotated, and every auditor would need that key. The other members store the head outside of the replicated
//! state. So this works without a quorum, and the use of a key causes no entries in the Raft log.
//!
//! **A new head must continue the old one.** Otherwise an attacker could rewrite a member's records, and restart the
//! member so that it announces the head of the forged chain. After its start, a member checks that its files lead from
//! the head that another member has stored to its current head. If they do not, the other member keeps the old head for
//! ever. The other member trusts the result of this check, because it would have to receive every record to repeat the
//! check.
//!
//! **A change has two records, one before and one after it.** A single record after the change would be missing after a
//! crash, and `audit_full = stop` could not refuse the change in time. The two records cost two syncs, which concurrent
//! requests share. The use of a key does not wait until its record is synced, because that would limit a caller to the
//! rate of the disk.
//!
//! **The frequent changes share the sync of their log entry.** These generate a key or change values, and are received by
//! the primary. Their first record cannot be synced beside the Raft round, because the other members
//! can commit the entry without this one's disk. So the entry carries that record (`recording/carried.rs`). A change that
//! needs approval, and all changes with `audit_full = stop`, wait for both records.
//!
//! **At another member, a change of values waits only for its first record.** It has the request id, by which the member learns the outcome
//! again after a crash (`recording/late_results.rs`).
//!
//! **One chain, with a second link for each partition.** A chain for each partition would need a sync and a head for
//! each, and collectors could no longer continue after one number. So each record also has the hash of its partition's
//! previous record, and each file begins with the last hashes of all partitions. The lines of a quiet partition can
//! then outlast their files, and still be verified.
//!
//! **Members note the keys that sign.** The history of the settings cannot show that all signatures of a key were
//! recorded: the key may have older copies, and an isolated member may have missed a setting. So the member that
//! answers writes one record for each key and day, which says whether it records the key's signatures.
//!
//! **A log is copied when its member leaves, and not while it is written.** Copying every record to every member would
//! multiply the disk and the work of each signature. So a disk that is lost takes its log with it.
//!
//! **No logging library.** Rolling appenders neither sync, nor report which records are on disk, nor take back a failed
//! write. The invariants above need all three.

mod chain; // the files, and how they are written, read and verified
mod recording; // records requests
mod task; // writes the log, and exchanges its head
#[cfg(test)]
mod tests;

pub use chain::export::{ExportedLog, read_export};
pub use chain::files::{AuditFile, FileContent, directory, list_files};
pub use chain::gaps::{Gap, GapKind, GapSearch};
pub use chain::heads::HeadFile;
pub use chain::reader::{Line, LogFiles, merge_by_time, merge_copies, read_log};
pub use chain::record::{Class, Outcome, Record, sha256_hex, share};
pub use chain::search::{Evidence, Excerpt, Search};
pub use chain::verify::{Holders, Verification, continues, verify};
pub use chain::writer::Writer;
pub(crate) use recording::AuditedRequest;
pub(crate) use recording::carried::DeferredRecord;
pub(crate) use recording::requests::{add_answer, describe_call, describe_request, describe_values};
pub use recording::uses::KeyInUse;
pub use task::queue::Queue;

use crate::context::Context;
use crate::keyring::Keyring;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::telemetry::LogThrottle;
use crate::transport::ConnectionId;
use keyraft_core::domain::{MemberId, Principal};
use keyraft_core::events::Event;
use keyraft_protocol::AuditHead;
use keyraft_token::Token;
use parking_lot::{Mutex, RwLock};
use recording::{fingerprints, reads, uses};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use task::WriteStatus;
use tokio::sync::Notify;

/// What requests share with the task that writes the audit log.
pub(crate) struct AuditLog {
    cx: Arc<Context>,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    dir: PathBuf,
    /// Exists while records wait for a disk that fails, so that the next process knows of their loss.
    unwritten: PathBuf,
    /// The ids of the group and of this member, as records have them.
    names: (String, String),
    fingerprints: fingerprints::Fingerprints,
    keys_in_use: RwLock<uses::KeysInUse>,
    value_reads: Mutex<reads::ValueReads>,
    room: task::queue::TransactionRoom,
    /// The list of members that this process has recorded last.
    member_list: Mutex<Option<Record>>,
    /// What the local commands that are connected claim about the person behind sudo.
    sudo_users: Mutex<BTreeMap<ConnectionId, (keyraft_policy::Caller, String)>>,
    queue: Mutex<Queue>,
    /// Notified when the queue gets its first record.
    queued: Notify,
    /// Notified when a request waits for its record.
    awaited: Notify,
    /// Notified when a change is answered before its second record is on disk.
    answered: Notify,
    status: RwLock<WriteStatus>,
    /// The head of this log that each other member has stored since this one started.
    published: Mutex<BTreeMap<MemberId, AuditHead>>,
    /// The heads of the other members' logs.
    held: Arc<tokio::sync::Mutex<HeadFile>>,
    former: task::hand_over::FormerLogs,
    searches: tokio::sync::Mutex<task::search::Searches>,
    warnings: LogThrottle<Event>,
    /// The open connections whose login by certificate is recorded.
    certificate_logins: Mutex<BTreeSet<ConnectionId>>,
    /// The position of the last such record. A connection's first change waits for it.
    last_login: AtomicU64,
    /// The clients and actions whose refusal was recorded recently.
    forbidden: LogThrottle<(Principal, String)>,
    requests: AtomicU64,
    carried: Mutex<recording::carried::Carried>,
}

impl AuditLog {
    /// Without `keys`, records have no fingerprints, and no entry carries them.
    pub fn new(
        cx: &Arc<Context>,
        index: &Arc<ObjectIndex>,
        quorum: &Arc<Quorum>,
        keys: Option<(Arc<Keyring>, Token)>,
        data: &Path,
    ) -> Arc<Self> {
        Arc::new(Self {
            cx: cx.clone(),
            index: index.clone(),
            quorum: quorum.clone(),
            dir: directory(data),
            unwritten: data.join("audit-unwritten"),
            names: (cx.group.to_string(), cx.me.to_string()),
            fingerprints: fingerprints::Fingerprints::new(cx.clone(), keys),
            keys_in_use: RwLock::default(),
            value_reads: Mutex::default(),
            room: Default::default(),
            member_list: Mutex::default(),
            sudo_users: Mutex::default(),
            queue: Mutex::default(),
            queued: Notify::default(),
            awaited: Notify::default(),
            answered: Notify::default(),
            status: RwLock::default(),
            published: Mutex::default(),
            held: Arc::new(HeadFile::new(data).into()),
            former: Default::default(),
            searches: Default::default(),
            warnings: LogThrottle::default(),
            certificate_logins: Mutex::default(),
            last_login: AtomicU64::default(),
            forbidden: LogThrottle::default(),
            requests: AtomicU64::new(1),
            carried: Mutex::default(),
        })
    }
}
