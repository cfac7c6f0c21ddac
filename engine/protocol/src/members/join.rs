//! Requests of joining members: they prove that they have an invitation and know the cloning domain's secret, are
//! admitted, and receive the keys. The messages of the handshake are defined in `engine/custody/src/admission`, and
//! are opaque here.
//!
//! A holder of the group's join secret gets its invitation with a [`PeerRequest`], which travels only encrypted with
//! that secret, in [`JoinRequest::WithSecret`].

use crate::{Dependencies, SecretBytes, Topology};
use keyraft_core::domain::{
    ApprovalId, ClusterEpoch, DomainId, Envelope, Fingerprint, GroupId, InviteId, MemberId, MemberInfo, Name,
    OperatorRole, Revision, ServingRole, TokenReport,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A request of a joining member. The order of the variants is the wire format. All steps of a join use the
/// same connection.
#[derive(Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum JoinRequest {
    /// Starts the handshake with an invitation.
    Open {
        /// The invitation. None if a member requests the SMK again (RejoinWithNewToken).
        invite: Option<InviteId>,
        /// HMAC-SHA256 with the invitation's secret over the hello. Empty for RejoinWithNewToken.
        proof: Vec<u8>,
        /// The data of the joining member.
        info: Box<MemberInfo>,
        /// A certificate request for its TLS key, DER. Empty for RejoinWithNewToken.
        signing_request: Vec<u8>,
        /// The cloning handshake's first message.
        hello: Vec<u8>,
    },
    /// The answer to the challenge: the proof that the joining member knows the domain's secret.
    Prove {
        /// The cloning handshake's third message.
        proof: Vec<u8>,
        /// For a locked group: what the joining member has found in its token.
        token: Option<Box<TokenReport>>,
    },
    /// Asks for the challenge of this connection.
    Greet,
    /// A [`PeerRequest`], encrypted with the join secret for that challenge.
    WithSecret(Envelope),
}

/// An answer to a joining member. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum JoinAnswer {
    /// The member's challenge.
    Challenge {
        /// The cloning handshake's second message.
        challenge: Vec<u8>,
        /// True in a locked group, which also asks for the ways out of the token.
        is_locked: bool,
    },
    /// The member was admitted.
    Admitted {
        /// What it receives.
        delivery: Box<Delivery>,
        /// In a group with vacant places: whether it takes them, for the operator.
        notice: Option<String>,
    },
    /// The challenge of this connection.
    Greeted([u8; 24]),
    /// A [`PeerAnswer`], encrypted with the join secret.
    WithSecret(Envelope),
}

/// What an admitted member receives.
#[derive(Debug)]
pub struct Delivery {
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    /// The virtual token's label.
    pub label: String,
    /// The id of the new member.
    pub member: MemberId,
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// The members, so that it can connect to them before it has the replicated state.
    pub roster: Roster,
    /// Warnings about the cloning domains of the group with the new member.
    pub warnings: Vec<String>,
    /// The SMK (wrapped for the joining member's transport key) and the envelope key of every live
    /// generation, encrypted with the key of the handshake.
    pub sealed: Vec<u8>,
    /// What depends on some of the members now. None if the release of one side does not know that.
    pub dependencies: Option<Dependencies>,
}

/// A join whose cloning domain a member has verified, and which the primary commits.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProvenJoin {
    /// Who joins.
    pub kind: JoinKind,
    /// The data of the joining member.
    pub info: Box<MemberInfo>,
}

/// The kind of a join. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum JoinKind {
    /// A new member with an invitation, or one that was already admitted without having received the answer.
    NewMember(InviteId),
    /// An existing member with a new token.
    NewToken(MemberId),
}

/// A change to the cloning domains of one member. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DomainChange {
    /// Adds a domain. Repeating it changes nothing.
    Add { name: String, secret: SecretBytes },
    /// Removes the domain with this name.
    Remove(String),
}

/// The members with their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster(pub Vec<RosterRow>);

/// A row of the member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRow {
    pub member: MemberId,
    pub address: String,
    pub tls: Fingerprint,
}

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
    /// A member asks a peer to prove the other group or epoch that its hello names. It needs no quorum. 0.3.0 lacks it.
    Group,
}

/// The group of a peer, as that peer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerGroup {
    pub id: GroupId,
    pub epoch: ClusterEpoch,
    /// The length of its member list.
    pub members: usize,
    /// Where the revisions of its epoch begin. That is above those of the epoch that it continues, and follows the clock.
    pub first_revision: Revision,
}

/// A machine that wants to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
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
    /// The answer to [`PeerRequest::Group`].
    Group(PeerGroup),
}
