//! Requests of joining members: they prove that they have an invitation and know the cloning domain's secret,
//! are admitted, and receive the keys. The messages of the handshake are defined in `engine/src/admission`
//! and are opaque here.

use crate::SecretBytes;
use keyraft_core::domain::{ClusterEpoch, Envelope, Fingerprint, GroupId, InviteId, MemberId, MemberInfo};
use serde::{Deserialize, Serialize};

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
        token: Option<Box<keyraft_core::domain::TokenReport>>,
    },
    /// Asks for the challenge of this connection.
    Greet,
    /// A [`PeerRequest`](crate::PeerRequest), encrypted with the join secret for that challenge.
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
    /// A [`PeerAnswer`](crate::PeerAnswer), encrypted with the join secret.
    WithSecret(Envelope),
}

/// What an admitted member receives.
#[derive(Debug)]
pub struct Delivery {
    /// The group.
    pub group: GroupId,
    /// Its cluster epoch.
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
    pub dependencies: Option<crate::Dependencies>,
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
    Add {
        /// Its name.
        name: String,
        /// Its secret.
        secret: SecretBytes,
    },
    /// Removes the domain with this name.
    Remove(String),
}

/// The members with their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster(pub Vec<RosterRow>);

/// A row of the member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRow {
    /// Its id.
    pub member: MemberId,
    /// Its address.
    pub address: String,
    /// Its TLS key.
    pub tls: Fingerprint,
}
