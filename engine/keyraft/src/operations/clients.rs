//! Clients, their grants and their quotas.

use super::request;
use super::requests::request_if_allowed;
use keyraft_client::domain::{
    CertificateUse, ClientDetails, ClientRecord, ClientRole, Feature, MemberId, Name, PartitionChange,
    Principal, machine_client,
};
use keyraft_client::limits::CLIENT_RECORDS_PAGE_MAX;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{
    ApiError, ClientRequest, Consistency, GroupStatus, PartitionRow, QuotaRow, typed,
};
use std::collections::BTreeMap;

/// The records of clients, by their names.
pub type Records = BTreeMap<Name, ClientRecord>;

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

/// The records of all clients. An older group has fewer facts in them, or has none.
pub async fn records(group: &impl SendRequest, status: &GroupStatus) -> Result<Records, ApiError> {
    if !status.supports(Feature::ClientOrigins) {
        let details = request_if_allowed(group, status, typed::client_details()).await?.unwrap_or_default();
        return Ok(without_origins(details));
    }
    all_pages(group, Consistency::Linearizable).await
}

/// The same from a member without a quorum, which has listed these details.
pub async fn own_records(
    group: &impl SendRequest,
    status: &GroupStatus,
    details: BTreeMap<Name, ClientDetails>,
) -> Result<Records, ApiError> {
    match status.supports(Feature::ClientOrigins) {
        true => all_pages(group, Consistency::Local).await,
        false => Ok(without_origins(details)),
    }
}

fn without_origins(details: BTreeMap<Name, ClientDetails>) -> Records {
    details.into_iter().map(|(name, details)| (name, details.into())).collect()
}

async fn all_pages(group: &impl SendRequest, consistency: Consistency) -> Result<Records, ApiError> {
    let mut all = Records::new();
    loop {
        let from = all.last_key_value().map(|(name, _)| name.clone());
        let page = request(group, typed::client_records(from, CLIENT_RECORDS_PAGE_MAX, consistency)).await?;
        let is_last = page.len() < CLIENT_RECORDS_PAGE_MAX.into();
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

/// The record of one client.
pub async fn record(
    group: &impl SendRequest,
    status: &GroupStatus,
    name: &Name,
) -> Result<Option<ClientRecord>, ApiError> {
    let mut found = match status.supports(Feature::ClientOrigins) {
        true => {
            request(group, typed::client_records(Some(name.clone()), 1, Consistency::Linearizable)).await?
        }
        false => records(group, status).await?,
    };
    Ok(found.remove(name))
}

/// The clients that the group ends with this member.
pub async fn of_machine(
    group: &impl SendRequest,
    status: &GroupStatus,
    member: MemberId,
) -> Result<Vec<Name>, ApiError> {
    let all = records(group, status).await?.into_iter();
    Ok(all.filter(|(_, record)| record.origin.machine == Some(member)).map(|(name, _)| name).collect())
}

/// During an upgrade, a group neither records nor ends the clients of machines. This removes those that are named after
/// a member which is not in `status`, and returns their names.
pub async fn remove_unrecorded_of_machine(
    group: &impl SendRequest,
    status: &GroupStatus,
    member_name: &str,
) -> Result<Vec<Name>, ApiError> {
    if status.supports(Feature::ClientOrigins) {
        return Ok(Vec::new());
    }
    let staying = || status.members.iter().map(|row| (row.member, row.name.as_str()));
    let mut clients = Vec::from_iter(request(group, typed::clients()).await?.into_iter().map(|row| row.name));
    clients.retain(|client| machine_client::ends_with_member(client, member_name, staying()));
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
    let certificate = record(group, &status, name).await?.and_then(|record| record.details.certificate);
    Ok(certificate.is_some_and(|it| it.used_by == CertificateUse::Kmip))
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
