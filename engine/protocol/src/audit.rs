//! The heads of audit logs, which members hold for each other.

use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};

/// The last synced record of an audit log. Its hash depends on all records before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditHead {
    /// The oldest record that the log must still have.
    pub kept_from: u64,
    /// The number of the last record.
    pub seq: u64,
    /// Its hash.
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
    /// The new head.
    pub head: AuditHead,
}

/// What a member holds about the audit log of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAuditHeads {
    /// The latest head.
    pub latest: Option<AuditHead>,
    /// Earlier heads that the log did not continue. Each shows that its files were changed.
    pub abandoned: Vec<AuditHead>,
}
