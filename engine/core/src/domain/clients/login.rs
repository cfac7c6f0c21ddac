//! Roles and users of a login.

use crate::domain::name::ApplicationName;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The name under which a client's wrong PINs and quotas are counted: `uid:N` for the Unix socket,
/// `client:NAME` for a certificate. An operator's calls have a name that only members set
/// ([`Principal::operator`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub struct Principal(pub String);

impl Principal {
    const OPERATOR: &str = "operator";

    /// The name of all operators. They may do what the user of the virtual token may, without its PIN.
    pub fn operator() -> Self {
        Self(Self::OPERATOR.into())
    }

    /// The name of all holders of the join secret.
    pub fn join_secret() -> Self {
        Self("join-secret".into())
    }

    /// The name of an application with a certificate.
    pub fn of_application(name: &ApplicationName) -> Self {
        Self(format!("client:{name}"))
    }

    /// The application, if this is the name of one with a certificate.
    pub fn application(&self) -> Option<ApplicationName> {
        self.application_name()?.parse().ok()
    }

    /// The same as a text.
    pub fn application_name(&self) -> Option<&str> {
        self.0.strip_prefix("client:")
    }

    /// The name of a user of the member's socket.
    pub fn of_user(uid: u32) -> Self {
        Self(format!("uid:{uid}"))
    }

    /// The name under which the requests of an operator with a certificate are recorded.
    pub fn of_operator(name: &impl fmt::Display) -> Self {
        Self(format!("operator:{name}"))
    }

    /// Reads a client's name as an operator writes it: `uid:N`, `client:NAME` or `NAME`.
    pub fn parse_client(text: &str) -> Option<Self> {
        match text.strip_prefix("uid:") {
            Some(uid) => uid.parse().ok().map(Self::of_user),
            None => Some(Self::of_application(&text.strip_prefix("client:").unwrap_or(text).parse().ok()?)),
        }
    }

    /// True for an operator.
    pub fn is_operator(&self) -> bool {
        self.0 == Self::OPERATOR
    }
}

/// The role of a login (CKU_). The order of the variants is the wire and log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
pub enum Role {
    /// CKU_USER
    #[display("user")]
    User,
    /// CKU_SO
    #[display("so")]
    SecurityOfficer,
}

/// How an application with a certificate logs in as the user. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum LoginMethod {
    /// With the user's PIN.
    Pin,
    /// Its certificate is sufficient.
    Certificate,
}

/// Whether public token objects need a login to be created, changed or destroyed. Private ones always do. The
/// order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginForChanges {
    /// They do.
    #[default]
    Required,
    /// A read/write session is sufficient, as in PKCS#11.
    Optional,
}
