//! Who may use a group: PINs, clients, operators and their certificates.
//!
//! A client or an operator makes its own TLS key, and sends only a certificate request. The primary signs it and
//! lists the key in the log, and a certificate counts only while its key is listed. A request that takes access away
//! is declared as `revoking`. A member that is cut off still allows that access, so the sender follows it with
//! `AwaitFinality`.

mod changes; // what is declared about an operator's stored change
pub(crate) mod management; // host configurations, partitions, clients and operators
pub(crate) mod tokens; // access tokens and JWT bindings

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{ApplicationName, ClusterEpoch, Fingerprint, HostConfig, LogIndex, MemberId};
use serde::{Deserialize, Serialize};

use crate::RequestInfo;
use crate::declaration::{diagnostic, requests, write};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Sets a PIN of a partition, which also unlocks it for all clients.
    SetPin {
        partition: Name,
        role: Role,
        pin: SecretBytes,
        /// How long the old PIN and its logins stay valid. With 0, they end at once.
        keep_old_seconds: u64,
    } = 10 => write(Base)
        .once()
        .revoking(true)
        .guarded_as(Guarded::Action(
            GuardedAction::SetPin(partition.clone(), *role),
            Some(format!("the old PIN stays valid for {keep_old_seconds} s")),
        ))
        .with("role", role)
        .with("keep_old_seconds", keep_old_seconds)
        .audited("pin set", match keep_old_seconds {
            0 => role.to_string(),
            seconds => format!("{role}, keeps the old PIN for {seconds} s"),
        });

    /// Adds an application, and signs its certificate.
    AddClient {
        name: ApplicationName,
        /// A certificate request with the application's own TLS key (PKCS#10 DER), without a subject.
        signing_request: Vec<u8>,
        /// The host configuration that it is bound to.
        host_config: Option<Name>,
    } = 11 => write(Base)
        .once()
        .issuing_client_key(true)
        .guarded_as(Guarded::Certification(
            name,
            signing_request,
            Certification::of_default_client(host_config.clone()),
        ))
        .with("client", name)
        .with_some("host_config", host_config)
        .audited("client add", name),
        fn add_client -> Certified { Answer::Certified { certificate, topology } => (certificate, topology) };

    /// Removes an application.
    RemoveClient(name: ApplicationName) = 12 =>
        write(Base).once().revoking(true).with("client", name).audited("client remove", name);

    /// The applications that have a certificate.
    Clients = 13 => listing(Base),
        fn clients -> Vec<ClientRow> { Answer::Clients(rows) => rows };

    /// Reads or changes host configurations and operators.
    Management(request: Box<ManagementRequest>) = 24 => request.info();

    /// Succeeds when the revocations after this entry are final. An error names the members that lack one.
    AwaitFinality(after: LogIndex) = 58 => primary_read(Finality).sent_by(Senders::AllOperators),
        fn await_finality -> () { Answer::Done => () };

    /// The members and a host configuration, signed by the member. Any member answers immediately.
    // Applications would take that of a member in conflict for newer than the group's.
    Topology {
        /// The application that asks. Set by the member that accepted the connection.
        application: Option<ApplicationName>,
        /// The host configuration. None for the one that the application is bound to.
        host_config: Option<Name>,
        /// A certificate to renew, DER. It may have expired, or come from an earlier CA.
        renew: Option<Vec<u8>>,
    } = 23 => diagnostic(Base).in_conflict(false).sent_by(Senders::AllButSocketUsers),
        fn topology(renew: Option<Vec<u8>>) -> SignedTopology { Answer::Topology(signed) => signed }
            for ClientRequest::Topology { application: None, host_config: None, renew };

    /// Issues, lists and commits access tokens, and lists JWT bindings.
    Tokens(request: Box<crate::TokenRequest>) = 62 => request.info();

    /// When the certificates of KMIP ports and clients expire.
    Certificates = 46 => diagnostic(Base),
        fn certificates -> CertificateReport { Answer::Certificates(report) => report };

    /// Reads or replaces the CA of the KMIP ports.
    KmipAuthority(request: KmipAuthorityRequest) = 47 => request.info(),
        fn kmip_authority -> Vec<Vec<u8>> { Answer::KmipAuthorities(certificates) => certificates };
}}}
pub(crate) use client_requests;

// What the group tells an application about itself: its members, and the application's host configuration.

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

// The expiry of certificates, and the CA of the KMIP ports.

requests! {
    /// A request about the CA of the KMIP ports. The order of the variants is the wire format.
    #[derive(Clone, Copy, Debug, Serialize, Deserialize)]
    pub enum KmipAuthorityRequest -> RequestInfo<'_> {
        /// Reads this member's state, also without a quorum.
        Show => diagnostic(Base);

        /// Creates the next CA, unless there is one.
        Create => write(Base).once().audited("kmip-ca create", "");

        /// Replaces the current CA by the one with this key.
        Activate(key: Fingerprint) =>
            write(Base).once().with("tls_key", key).audited("kmip-ca activate", key);
    }
}

/// What expires. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryKind {
    /// The CA of the KMIP ports.
    KmipAuthority,
    /// The certificate that a member has issued for its KMIP port.
    KmipPort(MemberId),
    /// A certificate in a member's `kmip_certificate`.
    KmipOwn(MemberId),
    /// A client's certificate that only a person can replace.
    Client,
    /// The acceptance of a client's old certificate, which it no longer needs.
    Overlap,
    /// The same for a client that has not used its new certificate yet.
    OverlapUnused,
    /// The certificate that a member has issued for its HTTP port.
    HttpPort(MemberId),
    /// A certificate in a member's `http_certificate`.
    HttpOwn(MemberId),
}

impl ExpiryKind {
    /// Its name in JSON and in the metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::KmipAuthority => "kmip-ca",
            Self::KmipPort(_) => "kmip-port",
            Self::KmipOwn(_) => "kmip-own",
            Self::Client => "client",
            Self::Overlap => "client-replaced",
            Self::OverlapUnused => "client-overlap",
            Self::HttpPort(_) => "http-port",
            Self::HttpOwn(_) => "http-own",
        }
    }

    /// The member that presents the certificate.
    pub fn member(self) -> Option<MemberId> {
        match self {
            Self::KmipPort(member)
            | Self::KmipOwn(member)
            | Self::HttpPort(member)
            | Self::HttpOwn(member) => Some(member),
            Self::KmipAuthority | Self::Client | Self::Overlap | Self::OverlapUnused => None,
        }
    }

    /// True if an HTTP port presents the certificate.
    pub fn is_http(self) -> bool {
        matches!(self, Self::HttpPort(_) | Self::HttpOwn(_))
    }
}

/// The end of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// What expires.
    pub kind: ExpiryKind,
    /// The name of the client, or else the certificate's subject.
    pub name: String,
    pub at: UnixMillis,
}

/// The certificates that others check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The clock of the member that answers.
    pub now: UnixMillis,
    /// Their ends.
    pub expiries: Vec<Expiry>,
    /// The members with a port that cannot replace its certificate, with the reason and what helps.
    pub problems: Vec<(MemberId, String)>,
    /// The KMIP ports of the members that have answered, as `host:port`.
    pub ports: Vec<String>,
    /// The KMIP clients whose newest TLS key the last backup lacks.
    pub newer_than_backup: Vec<ApplicationName>,
}
