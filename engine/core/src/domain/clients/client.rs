//! What a group records about a client. The order of all variants is the log format.

use crate::clock::UnixMillis;
use crate::domain::{ClientRole, Fingerprint, KeyAlgorithm, LogIndex, LoginMethod, Name};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The protection of a key that a client creates by KMIP, unless its request names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum KeyDefaults {
    /// Sensitive and not extractable.
    Protected,
    /// KMIP's own defaults: the client can fetch the key.
    Readable,
}

/// What presents a client's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CertificateUse {
    /// The module, which renews it by itself.
    Module,
    /// The module, or a program that needs a person to renew it.
    Both,
    /// Only such a program. Its folder has no files for the module.
    Kmip,
}

/// What warnings and renewals need of a client's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// Its key.
    pub tls: Fingerprint,
    pub key_type: KeyAlgorithm,
    /// Its subject (DER).
    pub subject: Vec<u8>,
    /// The end of its validity.
    pub expires: UnixMillis,
    /// What presents it.
    pub used_by: CertificateUse,
}

/// A client's record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientDetails {
    /// None if an early release has added it, and this was never set.
    pub keys: Option<KeyDefaults>,
    /// Its newest known certificate.
    pub certificate: Option<ClientCertificate>,
    /// When each of the TLS keys ends that a renewal has replaced.
    pub overlaps: BTreeMap<Fingerprint, UnixMillis>,
    /// The newest TLS key with which it has connected to a KMIP port.
    pub connected_with: Option<Fingerprint>,
    /// The last [`ClientChange`] that has given it another TLS key, or else 0.
    pub key_changed: LogIndex,
}

impl ClientDetails {
    /// When its certificate expires, unless the module renews it.
    pub fn expires(&self) -> Option<UnixMillis> {
        self.certificate.as_ref().filter(|it| it.used_by != CertificateUse::Module).map(|it| it.expires)
    }

    /// When the key ends with which it connects, if a renewal has replaced that. The time can be in the past.
    pub fn end_of_key_in_use(&self) -> Option<UnixMillis> {
        self.overlaps.get(&self.connected_with?).copied()
    }

    /// When the next of its old certificates stops working.
    pub fn overlap_end(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.overlaps.values().copied().filter(|end| *end > now).min()
    }
}

/// The settings of a new client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewClient {
    /// An existing partition. With None, one with the client's name is created.
    pub partition: Option<Name>,
    /// Its role there.
    pub role: ClientRole,
    /// The host configuration that it is bound to.
    pub host_config: Option<Name>,
    /// How it logs in.
    pub login: LoginMethod,
    /// The protection of its keys.
    pub keys: KeyDefaults,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientChange {
    Add(ClientCertificate, NewClient),
    /// Replaces its certificate. Its earlier TLS keys end at this time at the latest, or with None at once.
    Renew(ClientCertificate, Option<UnixMillis>),
    /// Sets the protection of the keys that it creates from now on.
    SetKeys(KeyDefaults),
    /// Records that it has presented this certificate at a KMIP port.
    Connected(ClientCertificate),
}

impl ClientChange {
    /// The name of its kind, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Add(..) => "client add",
            Self::Renew(..) => "client renew",
            Self::SetKeys(_) => "client set --keys",
            Self::Connected(_) => "client certificate in use",
        }
    }
}
