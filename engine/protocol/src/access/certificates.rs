//! The expiry of certificates, and the CA of the KMIP ports.

use crate::RequestInfo;
use crate::declaration::{diagnostic, requests, write};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{ApplicationName, Fingerprint, MemberId};
use serde::{Deserialize, Serialize};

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
        }
    }

    /// The member that presents the certificate.
    pub fn member(self) -> Option<MemberId> {
        if let Self::KmipPort(member) | Self::KmipOwn(member) = self { Some(member) } else { None }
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
    /// The members whose KMIP port cannot replace its certificate, with the reason and what helps.
    pub problems: Vec<(MemberId, String)>,
    /// The KMIP ports of the members that have answered, as `host:port`.
    pub ports: Vec<String>,
    /// The KMIP clients whose newest TLS key the last backup lacks.
    pub newer_than_backup: Vec<ApplicationName>,
}
