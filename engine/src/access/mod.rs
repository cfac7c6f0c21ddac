//! Who may connect to the group and where: certificates, applications, operators and host configurations.

mod certificates; // rotates the CA, and renews certificates
mod enrollment; // issues or accepts the certificates of clients
mod kmip_authority; // the CA of the KMIP ports, and their certificates
mod management; // host configurations, applications and operators
mod partitions; // the partitions as operators see them (pure)
mod renewal; // when certificates are renewed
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
