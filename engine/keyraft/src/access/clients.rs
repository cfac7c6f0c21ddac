//! Manages clients, their grants and their quotas, and suspends operators.

use super::grants::{ClientInfo, ClientRole, QuotaScope, Quotas, Resource};
#[cfg(feature = "hsm-member")]
use super::new_client::NewClient;
use super::records::{quotas_of, roles_by_client};
use crate::calls::Call;
use crate::error::{Error, parse_name};
use crate::group::Admin;
#[cfg(feature = "hsm-member")]
use keyraft_client::domain::Certification;
use keyraft_client::domain::{
    self, LoginMethod, ManagementChange, PartitionChange, PartitionSettings, Principal, UNLIMITED,
};
use keyraft_client::protocol::{ApiError, ClientRow, typed};
use keyraft_macros::interface;
use std::collections::BTreeMap;

/// # Clients
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{ClientRole, Group};
///
/// let admin = group.admin();
/// admin.set_user_pin("default", "a long random PIN").await?;
/// let web = admin.add_client("web", "default", ClientRole::User).await?;
/// let as_web = Group::connect_with(web.connect_options().pin("a long random PIN"))?;
/// assert!(as_web.keys().await?.is_empty());
///
/// admin.grant("web", "default", ClientRole::Officer).await?;
/// admin.set_certificate_login("web", true).await?;
/// let listed = admin.clients().await?.remove(0);
/// assert!(listed.name == "web" && listed.grants["default"] == ClientRole::Officer && listed.has_certificate_login);
///
/// let web = admin.replace_client_key("web").await?;
/// assert!(Group::connect_with(web.connect_options().pin(""))?.keys().await?.is_empty());
///
/// // Only a restore suspends clients.
/// admin.resume_client("web").await?;
/// assert!(admin.resume_client("unknown").await.is_err());
/// admin.resume_all_clients().await?;
/// assert!(admin.suspended_clients().await?.is_empty());
///
/// admin.revoke("web", "default").await?;
/// assert!(admin.clients().await?[0].grants.is_empty());
/// admin.remove_client("web").await?;
/// assert!(admin.clients().await?.is_empty());
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Adds an application with a role in one partition, and returns its credentials. Its name has 1 to 64 characters
    /// of `a-z`, `0-9` and `-`. It logs in with the partition's [user PIN](Admin::set_user_pin), or [by its
    /// certificate](Admin::set_certificate_login).
    ///
    /// Its private key is created in this process, and exists only in the result. If the result is lost, or the call
    /// ends with [`Error::Undecided`] and [`Admin::clients`] lists the client, [`Admin::replace_client_key`] gives it
    /// new credentials.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// # Errors
    /// The name is invalid or taken, the partition does not exist, or see [`Error`].
    #[cfg(feature = "hsm-member")]
    pub async fn add_client(
        &self,
        call: &Call,
        name: &str,
        partition: &str,
        role: ClientRole,
    ) -> Result<NewClient, Error> {
        let (group, name, partition) = (call.of_operator()?, parse_name(name)?, parse_name(partition)?);
        let granted = group.find_partition(&partition).await?;
        let purpose = Certification::AddClient { partition, role: role.stored(), host_config: None };
        NewClient::certify(group, &name, granted.as_slice(), &purpose, None).await
    }

    /// Gives an application new credentials in place of its old ones. Processes that have the old ones are locked out
    /// at once. Its roles, settings and objects stay.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// # Errors
    /// The client does not exist or was added for KMIP, or see [`Error`].
    #[cfg(feature = "hsm-member")]
    pub async fn replace_client_key(&self, call: &Call, name: &str) -> Result<NewClient, Error> {
        let (group, name) = (call.of_operator()?, parse_name(name)?);
        if group.is_kmip_client(&name).await? {
            return Err(Error::Refused(format!(
                "the client '{name}' uses KMIP, and needs another kind of certificate: run 'keyraft client renew'"
            )));
        }
        let granted = group.partitions_of(&name).await?;
        NewClient::certify(group, &name, &granted, &Certification::ReplaceClient { keep_old: false }, None)
            .await
    }

    /// Lists the applications that have a certificate, by name.
    pub async fn clients(&self, call: &Call) -> Result<Vec<ClientInfo>, Error> {
        let rows = call.of_operator()?.request(typed::clients()).await?;
        let mut roles = roles_by_client(&call.requests().partition_rows().await?);
        let describe = |row: ClientRow| {
            let own = roles.remove(&Principal::of_application(&row.name));
            ClientInfo::new(row, own.unwrap_or_default())
        };
        Ok(rows.into_iter().map(describe).collect())
    }

    /// Lists the clients that a restore has suspended: applications by their names, and the users of the answering
    /// member's socket as `uid:N`.
    pub async fn suspended_clients(&self, call: &Call) -> Result<Vec<String>, Error> {
        let status = call.of_operator()?.request(typed::status_at_read_index()).await?;
        Ok(status
            .suspended_clients
            .iter()
            .map(|who| who.application_name().unwrap_or(&who.0).into())
            .collect())
    }

    /// Lets a client use a restored group with the credentials that it had before. The group has forgotten the
    /// revocations that came after its backup, so repeat them first. `client` is the name of an application, or `uid:N`.
    /// For a client that is not suspended, this changes nothing.
    ///
    /// # Errors
    /// The application does not exist, an approval rule holds for one of its partitions, or see [`Error`].
    pub async fn resume_client(&self, call: &Call, client: &str) -> Result<(), Error> {
        self.manage_clients(call, ManagementChange::ResumeClients(Some(parse_client(client)?))).await
    }

    /// Like [`Admin::resume_client`], for all clients at once.
    ///
    /// # Errors
    /// The group has an approval rule, or see [`Error`].
    pub async fn resume_all_clients(&self, call: &Call) -> Result<(), Error> {
        self.manage_clients(call, ManagementChange::ResumeClients(None)).await
    }

    /// Gives a client a role in a partition, or changes that role. It keeps its scope, and its other roles. `client` is
    /// the name of an application, or `uid:N` for a user of the members' sockets.
    ///
    /// # Errors
    /// The client or the partition does not exist, or see [`Error`].
    pub async fn grant(
        &self,
        call: &Call,
        client: &str,
        partition: &str,
        role: ClientRole,
    ) -> Result<(), Error> {
        self.set_role(call, client, partition, Some(role)).await
    }

    /// Ends the role of a client in a partition, also for its open sessions. `client` is the name of an application, or
    /// `uid:N` for a user of the members' sockets.
    ///
    /// # Errors
    /// Like [`Admin::grant`].
    pub async fn revoke(&self, call: &Call, client: &str, partition: &str) -> Result<(), Error> {
        self.set_role(call, client, partition, None).await
    }

    /// Sets whether the certificate of an application logs it in without a PIN. It then connects with an empty
    /// [PIN](crate::ConnectOptions::pin). Turning this off ends these logins.
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub async fn set_certificate_login(
        &self,
        call: &Call,
        name: &str,
        is_enabled: bool,
    ) -> Result<(), Error> {
        let method = if is_enabled { LoginMethod::Certificate } else { LoginMethod::Pin };
        call.revoking(
            call.operator()?.manage(ManagementChange::SetLogin { client: parse_name(name)?, method }),
        )
        .await
    }

    /// Removes an application with its grants, and closes its connections. Its credentials never work again. The keys
    /// that it has created stay in their partitions.
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub async fn remove_client(&self, call: &Call, name: &str) -> Result<(), Error> {
        call.revoking(call.of_operator()?.remove_client(&parse_name(name)?)).await
    }
}

/// # Quotas
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{KeySpec, QuotaScope, Resource};
///
/// let admin = group.admin();
/// group.generate(KeySpec::aes(256)).await?;
/// let quotas = admin.quotas(QuotaScope::Partition("default".into())).await?;
/// assert_eq!((quotas.used_objects, quotas.objects), (1, None));
///
/// admin.set_quota(QuotaScope::Defaults, Resource::Calls, Some(500)).await?;
/// assert_eq!(admin.quotas(QuotaScope::Defaults).await?.calls, Some(500));
/// admin.reset_quotas(QuotaScope::Defaults).await?;
/// assert_eq!(admin.quotas(QuotaScope::Defaults).await?.calls, None);
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// The quotas of a client or a partition, and how much of them is used.
    ///
    /// # Errors
    /// The client or the partition does not exist, or see [`Error`].
    pub async fn quotas(&self, call: &Call, scope: QuotaScope) -> Result<Quotas, Error> {
        let group = call.of_operator()?;
        if let QuotaScope::Partition(name) = &scope {
            let row = group.find_partition(&parse_name(name)?).await?;
            let row = row.ok_or_else(|| Error::NotFound(format!("there is no partition '{name}'")))?;
            return Ok(Quotas::new(&row.quotas, row.usage));
        }
        let client = client_of(&scope)?;
        // The group lists no quotas for a client that has the defaults and no objects, as for one that it does not know.
        if let Some(name) = client.as_ref().and_then(Principal::application_name)
            && !group.request(typed::clients()).await?.iter().any(|row| row.name.to_string() == name)
        {
            return Err(Error::NotFound(format!("there is no client '{name}'")));
        }
        let rows = group.request(typed::quotas()).await?;
        let row = quotas_of(&rows, client.as_ref()).ok_or_else(ApiError::unexpected_answer)?;
        Ok(Quotas::new(&row.quotas, row.client.as_ref().map(|(_, used)| *used).unwrap_or_default()))
    }

    /// Sets a quota of a client or a partition. None is no limit. Existing objects and open connections stay.
    ///
    /// # Errors
    /// The client or the partition does not exist, the limit is outside the range of its [`Resource`], or see
    /// [`Error`].
    pub async fn set_quota(
        &self,
        call: &Call,
        scope: QuotaScope,
        resource: Resource,
        limit: Option<u64>,
    ) -> Result<(), Error> {
        let quotas = [(resource.stored(), limit.unwrap_or(UNLIMITED))].into();
        match &scope {
            QuotaScope::Partition(name) => self.set_partition_quotas(call, name, quotas).await,
            _ => {
                self.manage_clients(call, ManagementChange::SetQuotas { client: client_of(&scope)?, quotas })
                    .await
            }
        }
    }

    /// Undoes the quotas that were set. A client then has the defaults, the defaults have their initial values, and a
    /// partition has no limits.
    ///
    /// # Errors
    /// Like [`Admin::quotas`].
    pub async fn reset_quotas(&self, call: &Call, scope: QuotaScope) -> Result<(), Error> {
        match &scope {
            QuotaScope::Partition(name) => {
                self.set_partition_quotas(
                    call,
                    name,
                    domain::Resource::ALL.map(|resource| (resource, UNLIMITED)).into(),
                )
                .await
            }
            _ => self.manage_clients(call, ManagementChange::ResetQuotas(client_of(&scope)?)).await,
        }
    }

    async fn set_role(
        &self,
        call: &Call,
        client: &str,
        partition: &str,
        role: Option<ClientRole>,
    ) -> Result<(), Error> {
        let (client, partition, group) = (parse_client(client)?, parse_name(partition)?, call.of_operator()?);
        call.revoking(group.set_role(&client, &partition, role.map(ClientRole::stored))).await
    }

    async fn set_partition_quotas(
        &self,
        call: &Call,
        name: &str,
        quotas: BTreeMap<domain::Resource, u64>,
    ) -> Result<(), Error> {
        self.change_partition(
            call,
            name,
            PartitionChange::Set(PartitionSettings { keep_deleted_seconds: None, quotas }),
        )
        .await
    }

    async fn manage_clients(&self, call: &Call, change: ManagementChange) -> Result<(), Error> {
        Ok(call.operator()?.manage(change).await?)
    }
}

/// # Operators
///
/// ```
/// # doc_group::run(async |group| {
/// let admin = group.admin();
/// assert!(matches!(admin.suspend_operator("ann").await, Err(keyraft::Error::NotFound(_))));
/// for name in admin.suspended_operators().await? {
///     admin.resume_operator(name).await?;
/// }
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Refuses an operator from now on, for example because its folder was stolen. Its open requests, its approvals and,
    /// if it may invite members, all open invitations end. This needs no approval. Under an approval rule, the caller has
    /// to be an approver, a member in this process, or root at a socket.
    ///
    /// # Errors
    /// The operator does not exist, or see [`Error`]. After [`Error::NotFinal`], the operator is suspended, but a member
    /// that is away may still show it the status, and give it a backup.
    pub async fn suspend_operator(&self, call: &Call, name: &str) -> Result<(), Error> {
        call.revoking(call.operator()?.manage(ManagementChange::SuspendOperator(parse_name(name)?))).await
    }

    /// Ends the suspension of an operator. For an operator that is not suspended, this changes nothing.
    ///
    /// # Errors
    /// The operator does not exist, the call waits for approval, or see [`Error`].
    pub async fn resume_operator(&self, call: &Call, name: &str) -> Result<(), Error> {
        Ok(call.operator()?.manage(ManagementChange::ResumeOperator(parse_name(name)?)).await?)
    }

    /// Lists the suspended operators. An operator that is limited to partitions or to backups gets an empty list.
    pub async fn suspended_operators(&self, call: &Call) -> Result<Vec<String>, Error> {
        let status = call.of_operator()?.request(typed::status_at_read_index()).await?;
        Ok(status.suspended_operators.iter().map(ToString::to_string).collect())
    }
}

fn client_of(scope: &QuotaScope) -> Result<Option<Principal>, Error> {
    match scope {
        QuotaScope::Client(client) => parse_client(client).map(Some),
        QuotaScope::Defaults | QuotaScope::Partition(_) => Ok(None),
    }
}

pub(super) fn parse_client(text: &str) -> Result<Principal, Error> {
    Principal::parse_client(text)
        .ok_or_else(|| Error::Refused(format!("'{text}' is neither the name of a client nor uid:N")))
}
