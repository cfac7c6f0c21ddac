//! Requests about approvals. The order of the variants is the wire format.

use keyraft_core::domain::{
    Approval, ApprovalChange, ApprovalId, ApprovalRules, ApprovalStatus, MemberId, ObjectClass, ObjectId,
    Principal,
};
use serde::{Deserialize, Serialize};

/// A request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ApprovalCall {
    /// The rules as the member knows them, also without a quorum.
    Rules,
    /// The first open request after this one, at the read index.
    After(ApprovalId),
    /// Approves a request.
    Approve(ApprovalId, Approval),
    /// Cancels a request or an approval. The member that accepted the connection sets the name.
    Cancel(ApprovalId, Principal),
    /// Needs the same approval as the removal of a member, and does nothing. For a command that has to prepare that.
    CheckRemoval(MemberId),
    /// From the member that a requester is connected to.
    Propose(ApprovalChange),
}

/// An answer.
#[derive(Debug, Serialize, Deserialize)]
pub enum ApprovalAnswer {
    /// The answer to Rules.
    Rules(ApprovalRules),
    /// The request afterwards, unless there is none.
    Request(Option<Box<ApprovalRow>>),
}

/// An open request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApprovalRow {
    /// The request and its approvals.
    pub status: ApprovalStatus,
    /// The objects that it names, with their present labels. The log holds no label in clear.
    pub objects: Vec<(ObjectId, ObjectClass, String)>,
}
