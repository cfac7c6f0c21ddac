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

mod certificates; // the CAs, and this member's certificates
mod management; // host configurations, applications and operators

pub use certificates::authority_context;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyraft_client::tls::OwnCertificate;
use keyraft_client::topology;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ApplicationName, ClientChange, GroupId, KeyIssuer, ManagementChange, MemberId, Name, Principal, Role,
    ServingRole,
};
use keyraft_core::events::Event;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CertificateSource, Change, Enrollment, EnrollmentPurpose, FailureKind,
    ListedState, PartitionRow, Topology, TopologyHint, TopologyMember, TopologyVersion,
};
use keyraft_state::{Member, State, SyncState};
use tracing::info;

use crate::audit::AuditLog;
use crate::context::{Context, internal};
use crate::discovery::Processes;
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::transport::client_certificate::{describe, issue};
use crate::transport::pki::{self, PkiError};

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

// The partitions as operators see them. Pure.

pub(crate) fn partition_rows(group: GroupId, state: &State) -> Vec<PartitionRow> {
    let applications = state.applications().all().map(|(name, _)| Principal::of_application(name));
    let clients: BTreeSet<Principal> =
        applications.chain(state.partitions().grants().clients().cloned()).collect();
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    let mut oldest = BTreeMap::<_, Vec<_>>::new();
    let mut scopes = BTreeMap::<_, BTreeMap<_, _>>::new();
    for client in clients {
        let roles = state.partitions().grants().of(&client);
        if let Some((partition, _)) = roles.first() {
            oldest.entry(*partition).or_default().push(client.clone());
        }
        for (partition, role) in roles {
            grants.entry(partition).or_default().push((client.clone(), role));
            let scope = state.scope_of(&client, partition).map(|scope| (client.clone(), scope.clone()));
            scopes.entry(partition).or_default().extend(scope);
        }
    }
    let rows = state.partitions().iter().map(|(id, partition)| PartitionRow {
        id,
        name: partition.name.clone(),
        label: state.token_label(id).unwrap_or_default(),
        serial: id.serial(group),
        user_pin: state.pins_in(id).pin(Role::User).hash.is_some(),
        so_pin: state.pins_in(id).pin(Role::SecurityOfficer).hash.is_some(),
        usage: state.partition_usage(id),
        quotas: partition.quotas.clone(),
        keep_deleted_seconds: partition.keep_deleted_seconds,
        deleted: state.deleted().kept_usage(id).objects,
        grants: grants.remove(&id).unwrap_or_default(),
        oldest_grant_of: oldest.remove(&id).unwrap_or_default(),
        scopes: scopes.remove(&id).unwrap_or_default(),
    });
    rows.collect()
}

// Tells applications about the members and their host configuration. Answers come from this member's own
// state, because applications need them most when there is no quorum.

impl Access {
    /// The signed topology with the requested host configuration, or else with the one that the application is
    /// bound to.
    pub fn topology(
        &self,
        application: Option<&ApplicationName>,
        requested: Option<&Name>,
        renew: Option<&[u8]>,
    ) -> ApiResult<Answer> {
        let mut topology = self.current_topology(application, requested)?;
        if let Some(old) = renew {
            topology.certificate = self.renew_caller_certificate(old)?;
        }
        let signed = topology::sign(&topology, &self.certificate);
        signed.map(Answer::Topology).map_err(internal)
    }

    /// The same without a certificate and a signature.
    fn current_topology(
        &self,
        application: Option<&ApplicationName>,
        requested: Option<&Name>,
    ) -> ApiResult<Topology> {
        let topology = self.cx.state.read(|state| {
            let access = state.access();
            let name = requested.or_else(|| access.binding(application?));
            Some(Topology {
                version: self.topology_version(state),
                members: state.members().map(listed_member).collect(),
                host_config: name.and_then(|name| access.host_config(name)).cloned(),
                authority: state.authority()?.certificate.clone(),
                is_authority_exposed: state.is_authority_exposed(),
                certificate: None,
            })
        });
        topology.ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member knows no group yet"))
    }

    /// Adds the newest version of the topology to an answer of the virtual slot.
    pub fn with_topology_hint(&self, mut answer: Answer) -> Answer {
        if let Answer::Slot(reply) | Answer::Operator { reply, .. } = &mut answer {
            reply.topology =
                Some(TopologyHint { version: self.cx.state.read(|state| self.topology_version(state)) });
        }
        answer
    }

    fn topology_version(&self, state: &State) -> TopologyVersion {
        TopologyVersion {
            epoch: self.cx.epoch,
            index: state.access().changed(),
            period: self.renewal_period(),
        }
    }
}

fn listed_member((member, row): (MemberId, &Member)) -> TopologyMember {
    let state = match (row.serving_role, &row.sync_state) {
        (ServingRole::Standby, _) => ListedState::Standby,
        (ServingRole::Active, SyncState::InSync) => ListedState::InSync,
        (ServingRole::Active, _) => ListedState::OutOfSync,
    };
    let info = &row.info;
    TopologyMember { member, name: info.name.clone(), address: info.address.clone(), tls: info.tls, state }
}

// Issues or accepts the certificate of a client, for `client add` and `client renew`.

impl Access {
    async fn enroll(
        &self,
        id: Change,
        enrollment: Enrollment,
        sender: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        // The change has times, which differ when the request is repeated.
        let request = self.keyring.request_context(id.request, id.watermark, &enrollment)?;
        let is_plain = enrollment.is_plain();
        let Enrollment { name, purpose, source, used_by } = enrollment;
        let bad_request = |error: PkiError| ApiError::new(FailureKind::BadRequest, error);
        let refuse = |why: &str| Err(bad_request(PkiError::Certificate(why.into())));
        let authority = self.authority()?;
        let certificate = match source {
            CertificateSource::Existing(certificate) => certificate,
            CertificateSource::Issue { public_key, subject, days } => {
                // The module gets its renewals from the members' CA, which heads its authority.pem. A certificate that is
                // to last longer than those must outlive rotations, as the KMIP CA does.
                let (issuer, issuer_key) = match is_plain {
                    true => (authority.certificate.clone(), self.authority_key(&authority)?),
                    false => self.kmip_issuer()?,
                };
                issue((&issuer, &issuer_key), (self.cx.group, &name), &public_key, subject.as_deref(), days)
                    .map_err(bad_request)?
            }
        };
        let (described, now) = (describe(&certificate, used_by).map_err(bad_request)?, self.cx.clock.unix());
        if described.expires <= now {
            return refuse("it has expired: create a new one, or use --csr");
        }
        // Every member knows these keys, also after its removal.
        let kmip_ca = self.cx.state.read(|state| state.kmip_authority().cloned());
        if kmip_ca.iter().chain([&authority]).any(|ca| pki::fingerprint(&ca.certificate) == Ok(described.tls))
        {
            return refuse("it is that of the group's CA: use the client's own certificate");
        }
        let key = described.tls;
        let change = match purpose {
            EnrollmentPurpose::Add(new) => ClientChange::Add(described, new),
            EnrollmentPurpose::Renew { overlap_seconds } => {
                let end = UnixMillis(now.0 + 1000 * u64::from(overlap_seconds));
                ClientChange::Renew(described, (end > now).then_some(end))
            }
        };
        self.propose_in_context(request, ManagementChange::Client(name.clone(), change), sender).await?;
        info!(code = Event::ClientCertified.code(), %name, %key, "a client has a certificate");
        Ok(Answer::Certified { certificate, topology: Box::new(self.current_topology(None, None)?) })
    }
}
