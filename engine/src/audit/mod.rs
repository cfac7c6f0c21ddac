//! The audit log: a chain of records on this member's disk, each with the hash of the one before it. The other
//! members hold the head of the chain, so that a chain that was shortened or computed again is detected.
//!
//! Invariants: a head is only published after its record was synced. Synced bytes are never changed. A file is only
//! deleted after all other members hold a head that allows it.

mod chain; // the files, and how they are written, read and verified
mod recording; // records requests
mod task; // writes the log, and exchanges its head
#[cfg(test)]
mod tests;

pub use chain::files::{AuditFile, FileContent, directory, list_files};
pub use chain::gaps::{Gap, GapKind, GapSearch};
pub use chain::heads::HeadFile;
pub use chain::log_files::LogFiles;
pub use chain::reader::{Line, merge_by_time, read_log};
pub use chain::record::{Class, Outcome, Record, sha256_hex, share};
pub use chain::verify::{Verification, continues, verify};
pub use chain::writer::Writer;
pub(crate) use recording::AuditedRequest;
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
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use task::enqueue::WriteStatus;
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
    /// The list of members that this process has recorded last.
    member_list: Mutex<Option<Record>>,
    /// What the local commands that are connected claim about the person behind sudo.
    sudo_users: Mutex<BTreeMap<ConnectionId, (keyraft_policy::Caller, String)>>,
    queue: Mutex<Queue>,
    /// Notified when the queue gets its first record.
    queued: Notify,
    /// Notified when a request waits for its record.
    awaited: Notify,
    status: RwLock<WriteStatus>,
    /// The head of this log that each other member has stored since this one started.
    published: Mutex<BTreeMap<MemberId, AuditHead>>,
    /// The heads of the other members' logs.
    held: Arc<tokio::sync::Mutex<HeadFile>>,
    warnings: LogThrottle<Event>,
    /// The open connections whose login by certificate is recorded.
    certificate_logins: Mutex<BTreeSet<ConnectionId>>,
    /// The clients and actions whose refusal was recorded recently.
    forbidden: LogThrottle<(Principal, String)>,
    requests: AtomicU64,
    /// The position of the last record whose request did not wait for it yet, or 0.
    deferred_intent: AtomicU64,
}

impl AuditLog {
    /// Without `keys`, records have no fingerprints.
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
            member_list: Mutex::default(),
            sudo_users: Mutex::default(),
            queue: Mutex::default(),
            queued: Notify::default(),
            awaited: Notify::default(),
            status: RwLock::default(),
            published: Mutex::default(),
            held: Arc::new(HeadFile::new(data).into()),
            warnings: LogThrottle::default(),
            certificate_logins: Mutex::default(),
            forbidden: LogThrottle::default(),
            requests: AtomicU64::new(1),
            deferred_intent: AtomicU64::default(),
        })
    }
}
