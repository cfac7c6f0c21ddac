//! Which client has which role in which partition.

use crate::{Rejection, malformed, shared};
use imbl::OrdMap;
use keyraft_core::domain::{ClientRole, LogIndex, PartitionId, Principal};
use keyraft_core::limits::GRANTED_USERS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Grants of all clients together.
const GRANTS_MAX: usize = 32_768;

/// A client's roles, each with the entry that first granted one in that partition.
type Roles = BTreeMap<PartitionId, (LogIndex, ClientRole)>;

/// The grants of all clients. A client without an entry is an officer of `default`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants(#[serde(deserialize_with = "shared::map")] OrdMap<Principal, Roles>);

fn initial_roles() -> Roles {
    [(PartitionId::DEFAULT, (LogIndex(0), ClientRole::Officer))].into()
}

impl Grants {
    pub(crate) fn role(&self, client: &Principal, partition: PartitionId) -> Option<ClientRole> {
        match self.0.get(client) {
            Some(roles) => roles.get(&partition).map(|(_, role)| *role),
            None => partition.is_default().then_some(ClientRole::Officer),
        }
    }

    /// The entry that has granted a client its access to a partition.
    pub(crate) fn since(&self, client: &Principal, partition: PartitionId) -> LogIndex {
        self.0.get(client).and_then(|roles| roles.get(&partition)).map_or(LogIndex(0), |(since, _)| *since)
    }

    /// A client's roles, the oldest grant first.
    pub fn of(&self, client: &Principal) -> Vec<(PartitionId, ClientRole)> {
        let mut roles: Vec<_> = self.roles(client).into_iter().collect();
        roles.sort_by_key(|(_, (since, _))| *since);
        roles.into_iter().map(|(partition, (_, role))| (partition, role)).collect()
    }

    /// The clients whose grants were changed.
    pub fn clients(&self) -> impl Iterator<Item = &Principal> {
        self.0.keys()
    }

    fn roles(&self, client: &Principal) -> Roles {
        self.0.get(client).cloned().unwrap_or_else(initial_roles)
    }

    /// Gives a client a role, or with None takes it away.
    pub(crate) fn set(
        &mut self,
        index: LogIndex,
        client: Principal,
        partition: PartitionId,
        role: Option<ClientRole>,
    ) -> Result<(), Rejection> {
        if Principal::parse_client(&client.0).as_ref() != Some(&client) {
            return Err(malformed("a client is named uid:N or client:NAME"));
        }
        let is_user = |client: &Principal| client.application_name().is_none();
        if is_user(&client)
            && !self.0.contains_key(&client)
            && self.clients().filter(|other| is_user(other)).count() >= GRANTED_USERS_MAX
        {
            return Err(malformed("too many users of sockets have grants: use 'keyraft client add'"));
        }
        let mut roles = self.roles(&client);
        if let Some(role) = role {
            if !roles.contains_key(&partition) && self.0.values().map(Roles::len).sum::<usize>() >= GRANTS_MAX
            {
                return Err(malformed("there are too many grants: end some with 'keyraft client revoke'"));
            }
            roles.entry(partition).or_insert((index, role)).1 = role;
        } else {
            roles.remove(&partition);
        }
        self.0.insert(client, roles);
        Ok(())
    }

    pub(crate) fn forget_client(&mut self, client: &Principal) {
        self.0.remove(client);
    }

    /// A client that had no other partition keeps its entry, or it would become an officer of `default`.
    pub(crate) fn forget_partition(&mut self, partition: PartitionId) {
        let granted = self.0.iter().filter(|(_, roles)| roles.contains_key(&partition));
        for client in granted.map(|(client, _)| client.clone()).collect::<Vec<_>>() {
            self.0.entry(client).or_default().remove(&partition);
        }
    }
}
