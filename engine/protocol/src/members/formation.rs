//! What the holders of a join secret ask each other. These messages travel only encrypted with that secret, in
//! [`JoinRequest::WithSecret`](crate::JoinRequest::WithSecret).

use crate::{SecretBytes, Topology};
use keyraft_core::domain::{
    ApprovalId, ClusterEpoch, DomainId, Fingerprint, GroupId, MemberId, Name, OperatorRole, ServingRole,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A request to a peer. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// A machine without a member asks for an invitation.
    Invite(Applicant),
    /// A stopped member asks whether it was removed.
    IsRemoved(GroupId, ClusterEpoch, MemberId),
    /// A job asks for the certificate of an operator, with a certificate request in DER. Without a role, an existing
    /// operator keeps its own, and a new one gets full access.
    Enroll(Name, Vec<u8>, Option<OperatorRole>),
}

/// A machine that wants to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
    /// Its name.
    pub name: String,
    /// Its TLS key, by which the group recognizes an admission whose answer was lost.
    pub tls: Fingerprint,
    /// Its cloning domain, so that no namesake is removed for a machine that could not join.
    pub domain: DomainId,
    /// True if a dead member with the same name is removed for it.
    pub replaces_namesake: bool,
    /// The role of the namesake that an earlier request has removed.
    pub serving_role: ServingRole,
    /// The group that its configuration describes, if it describes one.
    pub expects: Option<ExpectedGroup>,
}

/// The settings that a group gets at its creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedGroup {
    /// The virtual token's label.
    pub label: String,
    /// The public recovery key. None accepts any group.
    pub recovery_key: Option<Vec<u8>>,
    /// False also accepts a group that was locked later.
    pub is_locked: bool,
}

/// The answer of a peer. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerAnswer {
    /// The peer has no member, and is not joining a group.
    Empty {
        /// The address that it advertises.
        address: String,
        /// Its list of peers.
        peers: BTreeSet<String>,
        /// The group that it would join.
        expects: Option<ExpectedGroup>,
    },
    /// The text of an invitation, and the role that it gives.
    Invited(SecretBytes, ServingRole),
    /// What a quorum has confirmed about the member.
    IsRemoved(bool),
    /// The operator's certificate in DER, and the members.
    Enrolled(Vec<u8>, Box<Topology>),
    /// The peer has a group, whose primary is at this address.
    AskPrimary(String),
    /// The peer has a group, which cannot execute the request now, for this reason.
    Later(String),
    /// The peer has a group, which does not fit the caller's configuration, for this reason.
    Refused(String),
    /// The peer has a group, whose operators have to approve this request first.
    NeedsApproval(ApprovalId),
}
