//! The clients of groups that have no records of their origins.

use crate::{OperatorLimit, State};
use keyraft_core::domain::{ApplicationName, Feature, MemberId, PartitionId, Principal, machine_client};
use keyraft_core::limits::{APPLICATIONS_MAX, PIN_CLIENTS_MAX, QUOTA_CLIENTS_MAX};

impl State {
    /// How many clients the group takes. Members of earlier releases reject an entry that adds more.
    pub fn clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { APPLICATIONS_MAX } else { 1024 }
    }

    /// The same for the clients that have quotas of their own.
    pub(crate) fn quota_clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { QUOTA_CLIENTS_MAX } else { 4096 }
    }

    /// The same for the clients whose wrong PINs a partition counts.
    pub(crate) fn pin_clients_max(&self) -> usize {
        if self.supports(Feature::ClientOrigins) { PIN_CLIENTS_MAX } else { 4096 }
    }

    /// The member whose `setup` has probably added a client. Its name has the member's name, and an id that was given out.
    /// `setup` makes it an officer of `default`, so a client that lies within other partitions of a limited operator is
    /// rather that operator's.
    pub(crate) fn presumed_machine(&self, client: &ApplicationName) -> Option<MemberId> {
        let named = self.members().filter_map(|(member, row)| {
            let id = machine_client::owner(client, &row.info.name).filter(|id| id.0 < self.next_member)?;
            Some((id != member, member))
        });
        let (_, member) = named.min()?;
        let grants = self.partitions.grants().of(&Principal::of_application(client));
        let has_all_grants = |limit: &OperatorLimit| {
            let is_in =
                |id: &PartitionId| matches!(limit, OperatorLimit::Partitions(own) if own.contains(id));
            grants.iter().all(|(partition, _)| !partition.is_default() && is_in(partition))
        };
        (!self.operator_limits.values().any(has_all_grants)).then_some(member)
    }

    /// Turns the presumptions into records, once, when the group gets the feature.
    pub(super) fn record_presumed_machines(&mut self) {
        let clients = self.applications.all().map(|(client, _)| client);
        let presumed = clients.filter_map(|client| Some((client.clone(), self.presumed_machine(client)?)));
        for (client, member) in Vec::from_iter(presumed) {
            self.origins.of_mut(client).machine = Some(member);
        }
    }
}
