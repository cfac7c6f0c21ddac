//! Who may connect to the group and where: certificates, applications, operators and host configurations.
//!
//! # Listed keys give access, not the CA
//!
//! TLS only proves that a peer has a private key. The lists of members, clients and operators in the replicated state
//! say whose key that is, and so decide about access.
//!
//! - Every member can decrypt the key of the group's certificate authority (CA), so the CA's signature cannot
//!   distinguish a current member from a removed member. For the same reason the old CA does not sign its successor.
//! - The holder of a listed key gets a new certificate whenever it asks. So refusing an expired or outdated certificate
//!   of that key would stop no attacker, and would add outages after wrong clocks, long absences and rotations.
//! - A member that has missed several rotations needs no history of CAs to connect.
//!
//! The CA has only one purpose: it lets an application accept a member that has joined since the application last got
//! the list of members. The price is that members parse the certificates of unauthenticated callers, so the parser is
//! fuzzed.

mod certificates; // rotates the CA, and renews certificates
mod enrollment; // issues or accepts the certificates of clients
mod kmip_authority; // the CA of the KMIP ports, and their certificates
mod management; // host configurations, applications and operators
mod partitions; // the partitions as operators see them (pure)
mod topology; // what applications fetch

pub use certificates::authority_context;
pub(crate) use partitions::partition_rows;

use crate::audit::AuditLog;
use crate::context::Context;
use crate::discovery::Processes;
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use keyraft_client::tls::OwnCertificate;
use std::sync::Arc;

/// The group's CA, and those that it has certified.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Access {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    processes: Arc<Processes>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    /// This member's TLS key and certificate.
    certificate: Arc<OwnCertificate>,
}
