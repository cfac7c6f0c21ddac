//! Clients, roles and quotas, as the functions of `Admin` describe them.

use super::records::Roles;
use super::scope::GrantScope;
use keyraft_client::domain::{self, LoginMethod, QuotaUsage, UNLIMITED};
use keyraft_client::protocol::ClientRow;
use std::collections::BTreeMap;

/// An application that has a certificate of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientInfo {
    /// Its name.
    pub name: String,
    /// Its role in each of its partitions.
    pub grants: BTreeMap<String, ClientRole>,
    /// Its scope in each of those partitions that it cannot use as a whole.
    pub scopes: BTreeMap<String, GrantScope>,
    /// The [host configuration](crate::HostConfig) that it is bound to.
    pub host_config: Option<String>,
    /// True if its certificate logs it in without a PIN.
    pub has_certificate_login: bool,
}

impl ClientInfo {
    pub(crate) fn new(row: ClientRow, roles: Roles) -> Self {
        let scoped = roles.iter().filter(|(.., scope)| scope.is_some());
        Self {
            name: row.name.into(),
            scopes: scoped
                .map(|(partition, _, scope)| (partition.clone(), GrantScope(scope.clone())))
                .collect(),
            grants: roles
                .into_iter()
                .map(|(partition, role, _)| (partition, ClientRole::new(role)))
                .collect(),
            host_config: row.host_config.map(String::from),
            has_certificate_login: row.login == LoginMethod::Certificate,
        }
    }
}

/// What a client may do in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientRole {
    /// It uses keys.
    User,
    /// It also creates, changes and deletes them.
    Officer,
}

impl ClientRole {
    pub(crate) fn new(role: domain::ClientRole) -> Self {
        match role {
            domain::ClientRole::User => Self::User,
            domain::ClientRole::Officer => Self::Officer,
        }
    }

    pub(crate) fn stored(self) -> domain::ClientRole {
        match self {
            Self::User => domain::ClientRole::User,
            Self::Officer => domain::ClientRole::Officer,
        }
    }
}

/// Whose quotas are meant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuotaScope {
    /// The application with this name, or `uid:N` for a user of the members' sockets.
    Client(String),
    /// Each client that has no quota of its own.
    Defaults,
    /// All clients of this partition together.
    Partition(String),
}

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Resource {
    /// Token objects. A key pair is two objects.
    Objects,
    /// The total size of these objects.
    Bytes,
    /// A client's connections to each member, 1 to 256. Partitions have no such quota.
    Connections,
    /// Calls per second to each member, at least 1.
    Calls,
}

impl Resource {
    pub(crate) fn stored(self) -> domain::Resource {
        match self {
            Self::Objects => domain::Resource::Objects,
            Self::Bytes => domain::Resource::Bytes,
            Self::Connections => domain::Resource::Connections,
            Self::Calls => domain::Resource::Calls,
        }
    }
}

/// The quotas that apply to a [`QuotaScope`], and what counts against them. None is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quotas {
    /// The limit of [`Resource::Objects`].
    pub objects: Option<u64>,
    /// The limit of [`Resource::Bytes`].
    pub bytes: Option<u64>,
    /// The limit of [`Resource::Connections`].
    pub connections: Option<u64>,
    /// The limit of [`Resource::Calls`].
    pub calls: Option<u64>,
    /// The objects that exist. Zero for [`QuotaScope::Defaults`].
    pub used_objects: u64,
    /// Their size.
    pub used_bytes: u64,
}

impl Quotas {
    pub(crate) fn new(limits: &BTreeMap<domain::Resource, u64>, used: QuotaUsage) -> Self {
        let limit =
            |resource: Resource| limits.get(&resource.stored()).copied().filter(|it| *it != UNLIMITED);
        Self {
            objects: limit(Resource::Objects),
            bytes: limit(Resource::Bytes),
            connections: limit(Resource::Connections),
            calls: limit(Resource::Calls),
            used_objects: used.objects,
            used_bytes: used.bytes,
        }
    }
}
