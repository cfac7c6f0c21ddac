//! The partitions as operators see them. Pure.

use keyraft_core::domain::{GroupId, Principal, Role};
use keyraft_protocol::PartitionRow;
use keyraft_state::State;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn partition_rows(group: GroupId, state: &State) -> Vec<PartitionRow> {
    let applications = state.applications().all().map(|(name, _)| Principal::of_application(name));
    let clients: BTreeSet<Principal> =
        applications.chain(state.partitions().grants().clients().cloned()).collect();
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    let mut oldest = BTreeMap::<_, Vec<_>>::new();
    for client in clients {
        let roles = state.partitions().grants().of(&client);
        if let Some((partition, _)) = roles.first() {
            oldest.entry(*partition).or_default().push(client.clone());
        }
        for (partition, role) in roles {
            grants.entry(partition).or_default().push((client.clone(), role));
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
    });
    rows.collect()
}
