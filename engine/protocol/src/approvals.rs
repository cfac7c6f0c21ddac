//! Requests about approvals. The order of the variants is the wire format.

use crate::declaration::{diagnostic, listing, primary_read, read, requests, write};
use crate::{
    Answer, CompareAndSet, CreateMethod, Enrollment, KeyRef, Persistence, Principal, RequestInfo, Senders,
    Transaction, ValueCall,
};
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    Approval, ApprovalChange, ApprovalId, ApprovalRules, ApprovalStatus, Attributes, Certification,
    Fingerprint, GuardedAction, Mechanism, MemberId, Name, ObjectClass, ObjectId, PartitionId, UseKind,
};
use serde::{Deserialize, Serialize};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Reads, approves or cancels the requests that need approval.
    Approval(call: Box<ApprovalCall>) = 55 => call.info();
}}}
pub(crate) use client_requests;

requests! {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum ApprovalCall -> RequestInfo<'_>, within ClientRequest::Approval {
        /// The rules as the member knows them, also without a quorum.
        Rules => diagnostic(Base),
            fn approval_rules -> ApprovalRules { Answer::Approval(ApprovalAnswer::Rules(rules)) => rules };

        /// The first open request after this one, at the read index.
        After(last: ApprovalId) => listing(Base),
            fn approval_after -> Option<Box<ApprovalRow>> { Answer::Approval(ApprovalAnswer::Request(row)) => row };

        /// Approves a request.
        // A rule says who approves, and can name an operator that is otherwise read-only.
        Approve(id: ApprovalId, approval: Approval) => {
            let key = Fingerprint::of(&approval.public_key);
            write(Base)
                .sent_by(Senders::AllOperators)
                .with("approval", id)
                .with("tls_key", key)
                .audited("approval approve", format!("request {id}, key {key}"))
        },
            fn approve -> ApprovalRow { Answer::Approval(ApprovalAnswer::Request(Some(row))) => *row };

        /// Cancels a request or an approval. The member that accepted the connection sets the name.
        Cancel(id: ApprovalId, by: Principal) => write(Base)
            .sent_by(Senders::AllOperators)
            .with("approval", id)
            .audited("approval cancel", format!("request {id}")),
            fn cancel_approval(id: ApprovalId) -> Option<Box<ApprovalRow>> {
                Answer::Approval(ApprovalAnswer::Request(row)) => row
            } for ApprovalCall::Cancel(id, Principal::default());

        /// Needs the same approval as the removal of a member, and does nothing. For a command that has to prepare that.
        CheckRemoval(member: MemberId) => read(Base).guarded_by(GuardedAction::RemoveMember(*member)),
            fn check_removal -> () { Answer::Done => () };

        /// From the member that a requester is connected to.
        Propose(change: ApprovalChange) => primary_read(change.feature()).sent_by(Senders::Members);
    }
}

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

/// What has to be approved. For all but the first, the member works out the action.
pub enum Guarded<'a> {
    /// An action, and what approvers need to know beyond it.
    Action(GuardedAction, Option<String>),
    /// The listing of the key in this certificate request.
    Certification(&'a Name, &'a [u8], Certification),
    /// The listing of a client's key.
    Enrollment(&'a Enrollment),
    /// A change of an attribute.
    CompareAndSet(&'a CompareAndSet),
    /// An operator's call that names these token objects.
    Call(PartitionId, Vec<ObjectId>, GuardedCall<'a>),
    /// An operator's call about values. The member finds their objects.
    Value(PartitionId, &'a ValueCall, GuardedCall<'a>),
    /// An operator's call that returns the contents of values that are not known yet, which nobody can approve.
    AnyValues(PartitionId),
}

/// What such a call does.
pub enum GuardedCall<'a> {
    /// It deletes an object that is not protected.
    Delete,
    /// It deletes any object.
    ForceDelete,
    /// It sets these attributes.
    Modify(&'a Attributes),
    /// It returns the content of a data object.
    Reveal,
    /// It returns this version of a value.
    RevealVersion(u32),
    /// It replaces and deletes values together.
    Transact(&'a Transaction),
    /// It changes the versions or the metadata of a value.
    Edit(&'a crate::ValueEdit),
    /// It deletes the values of a lease.
    EndLease,
    /// It gives a data object this content.
    Replace(&'a [u8]),
    /// It uses a key on this data.
    Use(&'a UseKind, &'a Mechanism, &'a [u8]),
    /// It wraps the first key with the second.
    Wrap(&'a Mechanism, &'a KeyRef, &'a KeyRef),
    /// It makes a key from or with another one.
    Create(Persistence, &'a CreateMethod),
    /// It uses a key on data that is not known yet, which nobody can approve.
    Stream,
}
