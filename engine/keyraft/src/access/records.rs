//! What the group records about clients, and the changes that the library and the commands share.

use crate::calls::Requests;
use keyraft_client::domain::{
    CertificateUse, ClientDetails, ClientRecord, ClientRole, Feature, GrantScope, MemberId, Name,
    PartitionChange, Principal, machine_client,
};
use keyraft_client::limits::CLIENT_RECORDS_PAGE_MAX;
use keyraft_client::protocol::{
    ApiError, ClientRequest, Consistency, GroupStatus, PartitionRow, QuotaRow, typed,
};
use std::collections::BTreeMap;

/// The records of clients, by their names.
pub type Records = BTreeMap<Name, ClientRecord>;

impl Requests<'_> {
    /// Gives a client a role in a partition, or ends its role there.
    pub async fn set_role(
        self,
        client: &Principal,
        partition: &Name,
        role: Option<ClientRole>,
    ) -> Result<(), ApiError> {
        let change = match role {
            Some(role) => PartitionChange::Grant(client.clone(), role),
            None => PartitionChange::Revoke(client.clone()),
        };
        self.objects()?.change_partition(partition, change).await
    }

    /// Removes an application with its grants.
    pub async fn remove_client(self, name: &Name) -> Result<(), ApiError> {
        self.change(ClientRequest::RemoveClient(name.clone())).await
    }

    /// The records of all clients. An older group has fewer facts in them, or has none.
    pub async fn client_records(self, status: &GroupStatus) -> Result<Records, ApiError> {
        if !status.supports(Feature::ClientOrigins) {
            let details = self.request_if_allowed(status, typed::client_details()).await?.unwrap_or_default();
            return Ok(without_origins(details));
        }
        self.all_pages(Consistency::Linearizable).await
    }

    /// The same from a member without a quorum, which has listed these details.
    pub async fn own_client_records(
        self,
        status: &GroupStatus,
        details: BTreeMap<Name, ClientDetails>,
    ) -> Result<Records, ApiError> {
        match status.supports(Feature::ClientOrigins) {
            true => self.all_pages(Consistency::Local).await,
            false => Ok(without_origins(details)),
        }
    }

    async fn all_pages(self, consistency: Consistency) -> Result<Records, ApiError> {
        let mut all = Records::new();
        loop {
            let from = all.last_key_value().map(|(name, _)| name.clone());
            let page =
                self.request(typed::client_records(from, CLIENT_RECORDS_PAGE_MAX, consistency)).await?;
            let is_last = page.len() < CLIENT_RECORDS_PAGE_MAX.into();
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// The record of one client.
    pub async fn client_record(
        self,
        status: &GroupStatus,
        name: &Name,
    ) -> Result<Option<ClientRecord>, ApiError> {
        let mut found = match status.supports(Feature::ClientOrigins) {
            true => {
                self.request(typed::client_records(Some(name.clone()), 1, Consistency::Linearizable)).await?
            }
            false => self.client_records(status).await?,
        };
        Ok(found.remove(name))
    }

    /// The clients that the group ends with this member.
    pub async fn clients_of_machine(
        self,
        status: &GroupStatus,
        member: MemberId,
    ) -> Result<Vec<Name>, ApiError> {
        let all = self.client_records(status).await?.into_iter();
        Ok(all.filter(|(_, record)| record.origin.machine == Some(member)).map(|(name, _)| name).collect())
    }

    /// During an upgrade, a group neither records nor ends the clients of machines. This removes those that are named after
    /// a member which is not in `status`, and returns their names.
    pub async fn remove_unrecorded_clients(
        self,
        status: &GroupStatus,
        member_name: &str,
    ) -> Result<Vec<Name>, ApiError> {
        if status.supports(Feature::ClientOrigins) {
            return Ok(Vec::new());
        }
        let staying = || status.members.iter().map(|row| (row.member, row.name.as_str()));
        let mut clients =
            Vec::from_iter(self.request(typed::clients()).await?.into_iter().map(|row| row.name));
        clients.retain(|client| machine_client::ends_with_member(client, member_name, staying()));
        for client in &clients {
            self.remove_client(client).await?;
        }
        Ok(clients)
    }

    /// The partitions in which an application has a role.
    pub async fn partitions_of(self, name: &Name) -> Result<Vec<PartitionRow>, ApiError> {
        let (client, mut rows) = (Principal::of_application(name), self.partition_rows().await?);
        rows.retain(|row| row.grants.iter().any(|(granted, _)| *granted == client));
        Ok(rows)
    }

    /// True if a client has only KMIP's files, so that a folder for the module would be of no use to it.
    pub async fn is_kmip_client(self, name: &Name) -> Result<bool, ApiError> {
        let status = self.status().await?;
        let certificate =
            self.client_record(&status, name).await?.and_then(|record| record.details.certificate);
        Ok(certificate.is_some_and(|it| it.used_by == CertificateUse::Kmip))
    }
}

fn without_origins(details: BTreeMap<Name, ClientDetails>) -> Records {
    details.into_iter().map(|(name, details)| (name, details.into())).collect()
}

/// Roles with their scopes, each under the name of its partition or its client.
pub type Roles = Vec<(String, ClientRole, Option<GrantScope>)>;

/// The roles of each client, with the names of their partitions.
pub fn roles_by_client(rows: &[PartitionRow]) -> BTreeMap<Principal, Roles> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        for (client, role) in &row.grants {
            all.entry(client.clone()).or_default().push((
                row.name.to_string(),
                *role,
                row.scopes.get(client).cloned(),
            ));
        }
    }
    all
}

/// The row of a client. The defaults apply to one that has none.
pub fn quotas_of<'a>(rows: &'a [QuotaRow], client: Option<&Principal>) -> Option<&'a QuotaRow> {
    let find = |wanted| rows.iter().find(|row| row.client.as_ref().map(|(client, _)| client) == wanted);
    find(client).or_else(|| find(None))
}
