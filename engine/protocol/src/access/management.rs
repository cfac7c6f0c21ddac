//! Requests of operators about host configurations and other operators.

use super::changes::{info_of_change, is_for_client};
use crate::declaration::{diagnostic, listing, requests, write};
use crate::typed::Certified;
use crate::{
    Answer, ApiError, AuditDetails, Change, Consistency, FailureKind, Guarded, PartitionRow, Principal,
    RequestInfo,
};
use keyraft_core::domain::Feature::{Base, ClientOrigins, Retirements};
use keyraft_core::domain::{
    ApplicationName, CertificateUse, Certification, ClientDetails, ClientRecord, Fingerprint, GroupId,
    HostConfig, LoginMethod, ManagementChange, MemberId, Name, NewClient, OperatorRole, Options, Places,
    QuotaUsage, Resource, Retired, Server,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests! {
    /// A request. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum ManagementRequest -> RequestInfo<'_>, within ClientRequest::Management {
        /// Makes a change. The answer is Done.
        Change {
            /// Repeating the request with the same id executes it once, with the same result.
            id: Change,
            change: ManagementChange,
        } => info_of_change(change).with_id(*id),
            fn manage -> () { Answer::Done => () };

        /// The options and the host configurations, at the read index.
        Settings => listing(Base),
            fn settings -> GroupSettings { Answer::Settings(all) => *all };

        /// Adds an operator, and signs its certificate.
        AddOperator {
            name: Name,
            /// A certificate request with the operator's own TLS key (PKCS#10 DER), without a subject.
            signing_request: Vec<u8>,
            /// True for one that changes nothing and uses no key.
            is_read_only: bool,
        } => {
            let purpose = Certification::AddOperator(OperatorRole::of_group(*is_read_only));
            write(Base)
                .once()
                .with_all(AuditDetails::default().certification(name, &purpose))
                .audited("operator add", format!("{name}{}", if *is_read_only { ", read-only" } else { "" }))
                .guarded_as(Guarded::Certification(name, signing_request, purpose))
        },
            fn add_operator -> Certified { Answer::Certified { certificate, topology } => (certificate, topology) };

        /// The operators that have a certificate, at the read index.
        Operators => listing(Base),
            fn operators -> Vec<(Name, Fingerprint)> { Answer::Operators(rows) => rows };

        /// The quotas and the usage of clients, at the read index.
        Quotas => listing(Base),
            fn quotas -> Vec<QuotaRow> { Answer::Quotas(rows) => rows };

        /// The places of members as this member knows them, also without a quorum.
        Places => diagnostic(Base),
            fn places -> Places { Answer::Places(places) => *places };

        /// The partitions with their grants, also without a quorum.
        Partitions => diagnostic(Base),
            fn partitions -> Vec<PartitionRow> { Answer::Partitions(rows) => rows };

        /// Like Operators, but only the read-only ones.
        ReadOnlyOperators => listing(Base),
            fn read_only_operators -> Vec<(Name, Fingerprint)> { Answer::Operators(rows) => rows };

        /// Signs a certificate, and lists its key with [`ManagementChange::Certify`].
        Certify {
            /// Repeating the request with the same id executes it once.
            id: Change,
            /// The client or operator.
            name: Name,
            /// A certificate request with its new TLS key (PKCS#10 DER), without a subject.
            signing_request: Vec<u8>,
            /// What the key is for.
            purpose: Certification,
        } => write(Base)
            .with_id(*id)
            .revoking(purpose.revocation(name).is_some())
            .issuing_client_key(is_for_client(purpose))
            .guarded_as(Guarded::Certification(name, signing_request, purpose.clone()))
            .with_all(AuditDetails::default().certification(name, purpose))
            .audited_by_fields(purpose.label()),
            fn certify -> Certified { Answer::Certified { certificate, topology } => (certificate, topology) };

        /// Adds a client, or renews its certificate, once for each id. The answer is Certified.
        Enroll(id: Change, enrollment: Enrollment) => {
            let Enrollment { name, purpose, .. } = enrollment;
            let feature = if let EnrollmentPurpose::Add(new) = purpose { new.feature() } else { Base };
            let enroll = write(feature)
                .with_id(*id)
                .issuing_client_key(true)
                .guarded_as(Guarded::Enrollment(enrollment))
                .with("client", name);
            match purpose {
                EnrollmentPurpose::Add(new) => {
                    enroll.with_all(AuditDetails::default().new_client(new)).audited_by_fields("client add")
                }
                // Programs read these records, so `client add --replace` has the same whichever request it sends.
                EnrollmentPurpose::Renew { overlap_seconds: 0 } if enrollment.is_plain() => {
                    enroll.revoking(true).with("replace", true).with("keep_old", false).audited_by_fields("client add")
                }
                EnrollmentPurpose::Renew { overlap_seconds } => enroll
                    .revoking(*overlap_seconds == 0)
                    .with("keep_old_seconds", overlap_seconds)
                    .audited("client renew", format!("{name}: overlap {overlap_seconds} s")),
            }
        },
            fn enroll -> Certified { Answer::Certified { certificate, topology } => (certificate, topology) };

        /// The records of clients, at the read index.
        ClientDetails => listing(Base),
            fn client_details -> BTreeMap<Name, ClientDetails> { Answer::ClientDetails(rows) => rows };

        /// The roles of the operators, at the read index.
        OperatorRoles => listing(Base),
            fn operator_roles -> BTreeMap<Name, OperatorRole> { Answer::OperatorRoles(roles) => roles };

        /// The revoked TLS keys, and the labels that keys have left, at the read index.
        Retired => listing(Retirements),
            fn retired -> Retired { Answer::Retired(all) => all };

        /// A page of the records of clients, by name.
        ClientRecords {
            /// The lowest name.
            from: Option<ApplicationName>,
            /// How many, up to [`keyraft_core::limits::CLIENT_RECORDS_PAGE_MAX`].
            count: u16,
            /// How recent the answer must be.
            consistency: Consistency,
        } => listing(ClientOrigins),
            fn client_records -> BTreeMap<Name, ClientRecord> { Answer::ClientRecords(rows) => rows };
    }
}

/// A client's new certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Enrollment {
    pub name: ApplicationName,
    /// Whether it is new.
    pub purpose: EnrollmentPurpose,
    /// Where the certificate comes from.
    pub source: CertificateSource,
    /// What will present it.
    pub used_by: CertificateUse,
}

impl Enrollment {
    /// True for `client add` without any option for KMIP. Its certificate is like the renewals that the module gets.
    pub fn is_plain(&self) -> bool {
        let days_max = keyraft_core::limits::CERTIFICATE_LIFE.as_secs() / (24 * 60 * 60);
        self.used_by == CertificateUse::Module
            && matches!(self.source, CertificateSource::Issue { days, .. } if u64::from(days) <= days_max)
    }
}

/// What a certificate is for. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum EnrollmentPurpose {
    /// A new client.
    Add(NewClient),
    /// An existing client.
    Renew {
        /// How long its earlier TLS keys stay valid at most.
        overlap_seconds: u32,
    },
}

/// Where a certificate comes from. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CertificateSource {
    /// The group signs it. The operator has checked that the client has the key.
    Issue {
        /// Its SubjectPublicKeyInfo (DER).
        public_key: Vec<u8>,
        /// Its subject (DER). By default, the client's name is the common name.
        subject: Option<Vec<u8>>,
        /// Its lifetime.
        days: u16,
    },
    /// The client has this one (DER).
    Existing(Vec<u8>),
}

/// An application in `client list`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRow {
    pub name: ApplicationName,
    /// The key of its certificate.
    pub tls: Fingerprint,
    /// The host configuration that it is bound to.
    pub host_config: Option<Name>,
    /// How it logs in.
    pub login: LoginMethod,
}

/// A row of `client quota list`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRow {
    /// The client with what it owns, or None for the defaults.
    pub client: Option<(Principal, QuotaUsage)>,
    /// The quotas that apply.
    pub quotas: BTreeMap<Resource, u64>,
}

/// The options and host configurations of a group at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSettings {
    pub group: GroupId,
    pub options: Options,
    pub members: BTreeMap<MemberId, NamedMember>,
    pub host_configs: BTreeMap<Name, HostConfig>,
    /// The host configuration of each application that has one.
    pub bindings: BTreeMap<ApplicationName, Name>,
}

/// A member as operators know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedMember {
    pub name: String,
    /// The address that it advertises, `host:port`.
    pub address: String,
    /// The key of its certificate.
    pub tls: Fingerprint,
}

impl GroupSettings {
    /// A host configuration.
    ///
    /// # Errors
    /// It does not exist.
    pub fn host_config(&self, name: &Name) -> Result<&HostConfig, ApiError> {
        self.host_configs.get(name).ok_or_else(|| {
            let text = format!("there is no host configuration '{name}': see 'keyraft host-config list'");
            ApiError::new(FailureKind::NotFound, text)
        })
    }

    /// The applications that are bound to a host configuration.
    pub fn clients_of(&self, name: &Name) -> Vec<String> {
        self.bindings
            .iter()
            .filter(|(_, bound)| *bound == name)
            .map(|(client, _)| client.to_string())
            .collect()
    }

    /// The member with this name.
    pub fn member_named(&self, name: &str) -> Option<MemberId> {
        self.members.iter().find(|(_, member)| member.name == name).map(|(id, _)| *id)
    }

    /// The member with this name or id (`m3` or `3`).
    ///
    /// # Errors
    /// There is none, or the text is the name of one member and the id of another.
    pub fn find_member(&self, text: &str) -> Result<MemberId, ApiError> {
        let id = text.strip_prefix('m').unwrap_or(text).parse().ok().map(MemberId);
        match (self.member_named(text), id.filter(|id| self.members.contains_key(id))) {
            (Some(named), Some(id)) if named != id => {
                let text = format!(
                    "'{text}' is the name of {named} and the id of {id}: write the id in its other form, with or \
                     without the 'm'"
                );
                Err(ApiError::new(FailureKind::BadRequest, text))
            }
            (named, id) => named.or(id).ok_or_else(|| {
                let text = format!("there is no member '{text}': see 'keyraft member list'");
                ApiError::new(FailureKind::NotFound, text)
            }),
        }
    }

    /// The member with this name or id, or else this address.
    ///
    /// # Errors
    /// It is neither.
    pub fn find_server(&self, text: &str) -> Result<Server, ApiError> {
        match self.find_member(text) {
            Err(_) if text.contains(':') => Server::parse_address(text).ok_or_else(|| {
                let text = format!("'{text}' is not an address: use HOST:PORT or HOST:AZ,AUTH,ACCT");
                ApiError::new(FailureKind::BadRequest, text)
            }),
            Err(error) if error.kind == FailureKind::NotFound => Err(ApiError::new(
                FailureKind::NotFound,
                format!("{error}, or write an address as HOST:PORT"),
            )),
            found => found.map(Server::Member),
        }
    }
}
