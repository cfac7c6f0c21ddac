//! What the group tells an application about itself: its members, and the application's host configuration.

use keyraft_core::domain::{ClusterEpoch, Fingerprint, HostConfig, LogIndex, MemberId};
use serde::{Deserialize, Serialize};

/// The members of a group, and one host configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Its version. An application never accepts an older one than it has.
    pub version: TopologyVersion,
    pub members: Vec<TopologyMember>,
    /// None if the application has no host configuration.
    pub host_config: Option<HostConfig>,
    /// The certificate of the group's CA, DER.
    pub authority: Vec<u8>,
    /// True from the removal of a member that knows the CA's key until the CA is rotated.
    pub is_authority_exposed: bool,
    /// A new certificate for the caller, DER, if it has sent its own.
    pub certificate: Option<Vec<u8>>,
}

/// Increases with every change of the members, the CA or a host configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopologyVersion {
    /// The cluster epoch, which is compared first.
    pub epoch: ClusterEpoch,
    /// The log entry of the change.
    pub index: LogIndex,
    /// The renewal period on the member's clock. A new one makes applications fetch a new certificate.
    pub period: u32,
}

/// A member, as applications know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyMember {
    pub member: MemberId,
    pub name: String,
    /// Its `host:port`.
    pub address: String,
    /// SHA-256 of its TLS key's SubjectPublicKeyInfo.
    pub tls: Fingerprint,
    pub state: ListedState,
}

/// The state of a member according to the group. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedState {
    /// Active and in sync.
    InSync,
    /// Active, but not in sync.
    OutOfSync,
    /// It serves only while no active member does.
    Standby,
}

/// An encoded [`Topology`] with a signature of a member's TLS key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedTopology {
    /// The encoded topology.
    #[serde(with = "keyraft_core::codec::bytes")]
    pub body: Vec<u8>,
    /// ECDSA P-256 with SHA-256, DER.
    pub signature: Vec<u8>,
    /// The certificates of that key, DER, as the member presents them in TLS.
    pub signer: Vec<Vec<u8>>,
}

/// Part of each answer to an application with a certificate, so that it need not poll for changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyHint {
    /// The newest version that the answering member has.
    pub version: TopologyVersion,
}
