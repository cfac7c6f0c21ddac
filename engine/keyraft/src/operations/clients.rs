//! Clients, their grants and their quotas.

use super::request;
use super::requests::request_if_allowed;
use keyraft_client::domain::{CertificateUse, ClientRole, Name, PartitionChange, Principal, machine_client};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{ApiError, ClientRequest, MemberStatus, PartitionRow, QuotaRow, typed};
use std::collections::BTreeMap;

/// Gives a client a role in a partition, or ends its role there.
pub async fn set_role(
    group: &ObjectClient<impl SendRequest>,
    client: &Principal,
    partition: &Name,
    role: Option<ClientRole>,
) -> Result<(), ApiError> {
    let change = match role {
        Some(role) => PartitionChange::Grant(client.clone(), role),
        None => PartitionChange::Revoke(client.clone()),
    };
    group.change_partition(partition, change).await
}

/// Removes an application with its grants.
pub async fn remove(group: &impl SendRequest, name: &Name) -> Result<(), ApiError> {
    request(group, typed::change(ClientRequest::RemoveClient(name.clone()))).await
}

/// The clients of the machines of all members that have had this name, except for those of `staying`.
pub async fn of_machine(
    group: &impl SendRequest,
    member_name: &str,
    staying: &[MemberStatus],
) -> Result<Vec<Name>, ApiError> {
    let staying = || staying.iter().map(|row| (row.member, row.name.as_str()));
    let clients = request(group, typed::clients()).await?.into_iter().map(|row| row.name);
    Ok(clients.filter(|client| machine_client::ends_with_member(client, member_name, staying())).collect())
}

/// Removes these clients, and returns their names.
pub async fn remove_of_machine(
    group: &impl SendRequest,
    member_name: &str,
    staying: &[MemberStatus],
) -> Result<Vec<Name>, ApiError> {
    let clients = of_machine(group, member_name, staying).await?;
    for client in &clients {
        remove(group, client).await?;
    }
    Ok(clients)
}

/// The partitions in which an application has a role.
pub async fn partitions_of(group: &impl SendRequest, name: &Name) -> Result<Vec<PartitionRow>, ApiError> {
    let (client, mut rows) = (Principal::of_application(name), request(group, typed::partitions()).await?);
    rows.retain(|row| row.grants.iter().any(|(granted, _)| *granted == client));
    Ok(rows)
}

/// True if a client has only KMIP's files, so that a folder for the module would be of no use to it.
pub async fn is_kmip_client(group: &impl SendRequest, name: &Name) -> Result<bool, ApiError> {
    let status = request(group, typed::status()).await?;
    let all = request_if_allowed(group, &status, typed::client_details()).await?;
    Ok(all
        .and_then(|mut all| all.remove(name)?.certificate)
        .is_some_and(|it| it.used_by == CertificateUse::Kmip))
}

/// The roles of each client, with the names of their partitions.
pub fn roles_by_client(rows: &[PartitionRow]) -> BTreeMap<Principal, Vec<(String, ClientRole)>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        for (client, role) in &row.grants {
            all.entry(client.clone()).or_default().push((row.name.to_string(), *role));
        }
    }
    all
}

/// The row of a client. The defaults apply to one that has none.
pub fn quotas_of<'a>(rows: &'a [QuotaRow], client: Option<&Principal>) -> Option<&'a QuotaRow> {
    let find = |wanted| rows.iter().find(|row| row.client.as_ref().map(|(client, _)| client) == wanted);
    find(client).or_else(|| find(None))
}
