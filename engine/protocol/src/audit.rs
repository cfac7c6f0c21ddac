//! The heads of audit logs, which members hold for each other, and the requests that read these logs.

use crate::declaration::{diagnostic, listing, primary_read, read, requests};
use crate::{RequestInfo, Senders};
use keyraft_core::domain::Feature::{self, Base};
use keyraft_core::domain::{MemberId, ObjectId, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt::{self, Display};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Reads audit logs, or what they record.
    Audit(request: AuditRequest) = 56 => request.info(),
        fn audit -> AuditAnswer { Answer::Audit(answer) => answer };

    /// Asks all members what they hold about this member's audit log.
    AuditHeads(member: MemberId) = 34 => listing(Base),
        fn audit_heads -> Vec<(MemberId, Result<HeldAuditHeads, ApiError>)> { Answer::AuditHeads(rows) => rows };
}}}
pub(crate) use client_requests;

/// The last synced record of an audit log. Its hash depends on all records before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHead {
    /// The oldest record that the log must still have.
    pub kept_from: u64,
    /// The number of the last record.
    pub seq: u64,
    pub hash: [u8; 32],
}

/// A request between members. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum AuditHeadRequest {
    /// Stores the sender's head.
    Store(AuditHeadUpdate),
    /// Asks what is held for this member.
    Get(MemberId),
}

/// A new head of the sender's audit log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AuditHeadUpdate {
    /// The head that it replaces. If the receiver holds another one, nothing changes.
    pub previous: Option<AuditHead>,
    /// True if the sender's chain leads from `previous` to `head`.
    pub continues: bool,
    pub head: AuditHead,
}

/// What a member holds about the audit log of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAuditHeads {
    pub latest: Option<AuditHead>,
    /// Earlier heads that the log did not continue. Each shows that its files were changed.
    pub abandoned: Vec<AuditHead>,
}

requests! {
    /// A client's request about the audit log. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum AuditRequest -> RequestInfo<'_> {
        /// A local command names the user who has run it with sudo. The answer is Done.
        SudoUser(user: String) => diagnostic(Base).sent_by(Senders::LocalOperators);

        /// Asks whose uses a partition records, beginning with this key.
        RecordedUses(partition: PartitionId, first: ObjectId) => listing(Base).in_conflict(true);

        /// Lets a member write the records that wait, and lists its files.
        Files(member: MemberId) => listing(Base).in_conflict(true);

        /// Reads a member's file from this byte on.
        Read(member: MemberId, file: AuditFileName, offset: u64) => listing(Base).in_conflict(true);

        /// Asks a member what it keeps of the logs of former members.
        Former(holder: MemberId) => listing(Feature::FormerAuditLogs).in_conflict(true);

        /// Lists the files that a member keeps of a former member's log.
        FormerFiles(holder: MemberId, of: MemberId) => listing(Feature::FormerAuditLogs).in_conflict(true);

        /// Reads one of them from this byte on.
        FormerRead(holder: MemberId, of: MemberId, file: AuditFileName, offset: u64) =>
            listing(Feature::FormerAuditLogs).in_conflict(true);

        /// Lets the primary copy the log of a member that is about to be removed, so that the removal only has to copy the
        /// last records. For a removed member, it asks whether the primary has the log.
        HandOver(member: MemberId) => primary_read(Feature::FormerAuditLogs);

        /// The primary is about to remove the receiver, which ends its log, and lists its files.
        Close => read(Feature::FormerAuditLogs).sent_by(Senders::Members);

        /// Lets a member verify a log and search it, for an operator that may not read it.
        Search(search: Box<AuditSearch>) => listing(Feature::FormerAuditLogs);

        /// The primary has copied all that the receiver has listed in its answer to Close. The answer is HandedOver.
        Taken => read(Feature::FormerAuditLogs).sent_by(Senders::Members);
    }
}

/// The answer to an [`AuditRequest`]. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum AuditAnswer {
    /// The answer to RecordedUses.
    RecordedUses(RecordedUses),
    /// The answer to Files.
    Files(AuditListing),
    /// The answer to Read.
    Page(#[serde(with = "keyraft_core::codec::bytes")] Vec<u8>),
    /// The member has deleted the file since it was listed.
    Deleted,
    /// Why the member cannot be asked. An error would make the caller try the other members.
    Unavailable(String),
    /// The answer to Former.
    Former(FormerAuditLogs),
    /// The work of HandOver or Search takes longer than one request, which has to be repeated.
    Unfinished,
    /// The answer to HandOver.
    HandedOver,
    /// The answer to Search. It is JSON, as the records in it are.
    Excerpt(String),
}

/// What a member keeps of the logs of former members.
#[derive(Debug, Serialize, Deserialize)]
pub struct FormerAuditLogs {
    /// The members whose files it has.
    pub logs: Vec<MemberId>,
    /// Also of those whose files nobody has.
    pub heads: Vec<(MemberId, HeldAuditHeads)>,
    /// False while a removal is about to add a log.
    pub is_settled: bool,
    /// True if the primary has taken this member's own log. After its removal, a member cannot ask the primary.
    pub is_taken: bool,
}

/// A search of one log for a signature of one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditSearch {
    /// Equal in the repetitions of the request.
    pub nonce: u64,
    /// The member that searches.
    pub holder: MemberId,
    /// That member, or a former one whose log it keeps.
    pub of: MemberId,
    /// The partition that has the key.
    pub partition: PartitionId,
    pub key: ObjectId,
    /// The values that `signature_sha256` can have.
    pub signatures: BTreeSet<String>,
    /// The same for `data_sha256`, if the data is known.
    pub data: Option<BTreeSet<String>>,
}

/// Whose uses a partition records, whatever the option `audit_uses` says.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecordedUses {
    /// True if it records those of all its keys.
    pub partition: bool,
    /// The keys that have the setting themselves, ascending.
    pub keys: Vec<ObjectId>,
    /// The first key that did not fit.
    pub next: Option<ObjectId>,
}

/// The files of a member's audit log.
#[derive(Debug, Serialize, Deserialize)]
pub struct AuditListing {
    /// Each with its length. Those of a share, and those of the chain, are in ascending order.
    pub files: Vec<(AuditFileName, u64)>,
    /// False if the member has records that it cannot write at the moment.
    pub is_written: bool,
}

/// Names a file of an audit log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditFileName {
    /// The share whose older records it keeps. None for a file of the chain.
    pub share: Option<String>,
    /// Its first record.
    pub first: u64,
}

/// The parameters of a request as named fields, for audit records and for people. The text is `name value, name value`.
/// Names and values are documented in docs/security/audit-log.md, and rules in other systems depend on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditDetails(pub Vec<(&'static str, String)>);

impl Display for AuditDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|(name, value)| format!("{name} {value}"))).join(", "))
    }
}

impl AuditDetails {
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.0.push((name, value.to_string()));
        self
    }

    /// Adds a field whose values are separated by spaces, unless there is none.
    #[must_use]
    pub fn with_some(self, name: &'static str, values: impl IntoIterator<Item: Display>) -> Self {
        let values = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
        if values.is_empty() { self } else { self.with(name, values.join(" ")) }
    }
}
