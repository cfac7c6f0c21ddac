//! The audit log: a chain of records on this member's disk, each with the hash of the one before it. The other
//! members hold the head of the chain, so that a chain that was shortened or computed again is detected.
//!
//! Invariants: a head is only published after its record was synced. Synced bytes are never changed. A file is only
//! deleted after all other members hold a head that allows it.

mod files; // names and reads the files
mod heads; // the heads that this member holds for the others
mod queue; // records that wait for the disk (pure)
mod record; // a record and its line (pure)
mod recording; // records requests
mod requests; // what is recorded about each request (pure)
mod task; // writes the log, and exchanges its head
#[cfg(test)]
mod tests;
mod verify; // checks a chain against heads
mod write_status; // how far the log is on disk, and who waits for more
mod writer; // appends, rotates and deletes files

pub use files::{AuditFile, FileContent, directory, list_files};
pub use heads::HeadFile;
pub use queue::Queue;
pub use record::{Class, Outcome, Record};
pub(crate) use requests::{add_answer, describe_call, describe_request, describe_values};
pub use verify::{Verification, continues, verify};
pub use writer::Writer;

use crate::context::Context;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::telemetry::LogThrottle;
use crate::transport::ConnectionId;
use keyraft_core::domain::{MemberId, Principal};
use keyraft_core::events::Event;
use keyraft_protocol::AuditHead;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::Notify;
use write_status::WriteStatus;

/// What requests share with the task that writes the audit log.
pub(crate) struct AuditLog {
    cx: Arc<Context>,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    dir: PathBuf,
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
    pub fn new(cx: &Arc<Context>, index: &Arc<ObjectIndex>, quorum: &Arc<Quorum>, data: &Path) -> Arc<Self> {
        Arc::new(Self {
            cx: cx.clone(),
            index: index.clone(),
            quorum: quorum.clone(),
            dir: directory(data),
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
