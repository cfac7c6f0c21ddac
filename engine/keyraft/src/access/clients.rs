//! Manages clients, their grants and their quotas.

use super::Admin;
use super::host_config::parse_name;
#[cfg(feature = "hsm-member")]
use crate::NewClient;
use crate::operations::{clients, partitions, request};
use crate::requests::Call;
use crate::{ClientInfo, ClientRole, Error, QuotaScope, Quotas, Resource};
#[cfg(feature = "hsm-member")]
use keyraft_client::domain::Certification;
use keyraft_client::domain::{
    self, LoginMethod, ManagementChange, PartitionChange, PartitionSettings, Principal, UNLIMITED,
};
use keyraft_client::protocol::{ApiError, ClientRow, typed};
use keyraft_client::run_blocking;
use std::collections::BTreeMap;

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
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::{ClientRole, blocking::Group};
    /// admin.set_user_pin("default", "a long random PIN")?;
    /// let web = admin.add_client("web", "default", ClientRole::User)?;
    /// let as_web = Group::connect_with(web.connect_options().pin("a long random PIN"))?;
    /// assert!(as_web.keys()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The name is invalid or taken, the partition does not exist, or see [`Error`].
    #[cfg(feature = "hsm-member")]
    pub fn add_client(&self, name: &str, partition: &str, role: ClientRole) -> Result<NewClient, Error> {
        let _call = Call::begin();
        let (group, name, partition) = (self.operator()?, parse_name(name)?, parse_name(partition)?);
        let granted = run_blocking(partitions::find(group, &partition))?;
        let purpose = Certification::AddClient { partition, role: role.stored(), host_config: None };
        NewClient::certify(group, &name, granted.as_slice(), &purpose)
    }

    /// Gives an application new credentials in place of its old ones. Processes that have the old ones are locked out
    /// at once. Its roles, settings and objects stay.
    ///
    /// This needs the feature `member` or `hsm-member`.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// let web = admin.replace_client_key("web")?;
    /// web.write_folder("web-new")?;
    /// assert!(std::fs::exists("web-new/key.pem")?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client does not exist or was added for KMIP, or see [`Error`].
    #[cfg(feature = "hsm-member")]
    pub fn replace_client_key(&self, name: &str) -> Result<NewClient, Error> {
        let _call = Call::begin();
        let (group, name) = (self.operator()?, parse_name(name)?);
        if run_blocking(clients::is_kmip_client(group, &name))? {
            return Err(Error::Refused(format!(
                "the client '{name}' uses KMIP, and needs another kind of certificate: run 'keyraft client renew'"
            )));
        }
        let granted = run_blocking(clients::partitions_of(group, &name))?;
        NewClient::certify(group, &name, &granted, &Certification::ReplaceClient { keep_old: false })
    }

    /// Lists the applications that have a certificate, by name.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// let clients = admin.clients()?;
    /// assert_eq!(clients[0].name, "web");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn clients(&self) -> Result<Vec<ClientInfo>, Error> {
        let _call = Call::begin();
        let rows = run_blocking(request(self.operator()?, typed::clients()))?;
        let mut roles =
            clients::roles_by_client(&run_blocking(request(self.operator()?, typed::partitions()))?);
        let describe = |row: ClientRow| {
            let own = roles.remove(&Principal::of_application(&row.name));
            ClientInfo::new(row, own.unwrap_or_default())
        };
        Ok(rows.into_iter().map(describe).collect())
    }

    /// Lists the clients that a restore has suspended: applications by their names, and the users of the answering
    /// member's socket as `uid:N`.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// assert!(group.admin().suspended_clients()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn suspended_clients(&self) -> Result<Vec<String>, Error> {
        let _call = Call::begin();
        let status = run_blocking(request(self.operator()?, typed::status_at_read_index()))?;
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
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// admin.resume_client("web")?;
    /// assert!(admin.resume_client("unknown").is_err());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The application does not exist, an approval rule holds for one of its partitions, or see [`Error`].
    pub fn resume_client(&self, client: &str) -> Result<(), Error> {
        self.manage_clients(ManagementChange::ResumeClients(Some(parse_client(client)?)))
    }

    /// Like [`Admin::resume_client`], for all clients at once.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// group.admin().resume_all_clients()?;
    /// assert!(group.admin().suspended_clients()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The group has an approval rule, or see [`Error`].
    pub fn resume_all_clients(&self) -> Result<(), Error> {
        self.manage_clients(ManagementChange::ResumeClients(None))
    }

    /// Gives a client a role in a partition, or changes that role. It keeps its roles in other partitions. `client` is
    /// the name of an application, or `uid:N` for a user of the members' sockets.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::ClientRole;
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// admin.grant("web", "default", ClientRole::Officer)?;
    /// assert_eq!(admin.clients()?[0].grants["default"], ClientRole::Officer);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client or the partition does not exist, or see [`Error`].
    pub fn grant(&self, client: &str, partition: &str, role: ClientRole) -> Result<(), Error> {
        self.set_role(client, partition, Some(role))
    }

    /// Ends the role of a client in a partition, also for its open sessions. `client` is the name of an application, or
    /// `uid:N` for a user of the members' sockets.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// admin.revoke("web", "default")?;
    /// assert!(admin.clients()?[0].grants.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Admin::grant`].
    pub fn revoke(&self, client: &str, partition: &str) -> Result<(), Error> {
        self.set_role(client, partition, None)
    }

    /// Sets whether the certificate of an application logs it in without a PIN. It then connects with an empty
    /// [PIN](crate::ConnectOptions::pin). Turning this off ends these logins.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// admin.set_certificate_login("web", true)?;
    /// assert!(admin.clients()?[0].has_certificate_login);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub fn set_certificate_login(&self, name: &str, is_enabled: bool) -> Result<(), Error> {
        let method = if is_enabled { LoginMethod::Certificate } else { LoginMethod::Pin };
        self.revoking(
            self.operator()?.manage(ManagementChange::SetLogin { client: parse_name(name)?, method }),
        )
    }

    /// Removes an application with its grants, and closes its connections. Its credentials never work again. The keys
    /// that it has created stay in their partitions.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User)?;
    /// admin.remove_client("web")?;
    /// assert!(admin.clients()?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client does not exist, or see [`Error`].
    pub fn remove_client(&self, name: &str) -> Result<(), Error> {
        self.revoking(clients::remove(self.operator()?, &parse_name(name)?))
    }

    /// The quotas of a client or a partition, and how much of them is used.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::{KeySpec, QuotaScope};
    /// group.generate(KeySpec::aes(256))?;
    /// let quotas = admin.quotas(QuotaScope::Partition("default".into()))?;
    /// assert_eq!((quotas.used_objects, quotas.objects), (1, None));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client or the partition does not exist, or see [`Error`].
    pub fn quotas(&self, scope: QuotaScope) -> Result<Quotas, Error> {
        let _call = Call::begin();
        let group = self.operator()?;
        if let QuotaScope::Partition(name) = &scope {
            let row = run_blocking(partitions::find(group, &parse_name(name)?))?;
            let row = row.ok_or_else(|| Error::NotFound(format!("there is no partition '{name}'")))?;
            return Ok(Quotas::new(&row.quotas, row.usage));
        }
        let client = client_of(&scope)?;
        // The group lists no quotas for a client that has the defaults and no objects, as for one that it does not know.
        if let Some(name) = client.as_ref().and_then(Principal::application_name)
            && !run_blocking(request(group, typed::clients()))?.iter().any(|row| row.name.to_string() == name)
        {
            return Err(Error::NotFound(format!("there is no client '{name}'")));
        }
        let rows = run_blocking(request(group, typed::quotas()))?;
        let row = clients::quotas_of(&rows, client.as_ref()).ok_or_else(ApiError::unexpected_answer)?;
        Ok(Quotas::new(&row.quotas, row.client.as_ref().map(|(_, used)| *used).unwrap_or_default()))
    }

    /// Sets a quota of a client or a partition. None is no limit. Existing objects and open connections stay.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::{QuotaScope, Resource};
    /// admin.set_quota(QuotaScope::Defaults, Resource::Calls, Some(500))?;
    /// assert_eq!(admin.quotas(QuotaScope::Defaults)?.calls, Some(500));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The client or the partition does not exist, the limit is outside the range of its [`Resource`], or see
    /// [`Error`].
    pub fn set_quota(&self, scope: QuotaScope, resource: Resource, limit: Option<u64>) -> Result<(), Error> {
        let quotas = [(resource.stored(), limit.unwrap_or(UNLIMITED))].into();
        match &scope {
            QuotaScope::Partition(name) => self.set_partition_quotas(name, quotas),
            _ => self.manage_clients(ManagementChange::SetQuotas { client: client_of(&scope)?, quotas }),
        }
    }

    /// Undoes the quotas that were set. A client then has the defaults, the defaults have their initial values, and a
    /// partition has no limits.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::{QuotaScope, Resource};
    /// # admin.set_quota(QuotaScope::Defaults, Resource::Calls, Some(500))?;
    /// admin.reset_quotas(QuotaScope::Defaults)?;
    /// assert_eq!(admin.quotas(QuotaScope::Defaults)?.calls, None);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Admin::quotas`].
    pub fn reset_quotas(&self, scope: QuotaScope) -> Result<(), Error> {
        match &scope {
            QuotaScope::Partition(name) => self.set_partition_quotas(
                name,
                domain::Resource::ALL.map(|resource| (resource, UNLIMITED)).into(),
            ),
            _ => self.manage_clients(ManagementChange::ResetQuotas(client_of(&scope)?)),
        }
    }

    fn set_role(&self, client: &str, partition: &str, role: Option<ClientRole>) -> Result<(), Error> {
        let (client, partition) = (parse_client(client)?, parse_name(partition)?);
        self.revoking(clients::set_role(self.operator()?, &client, &partition, role.map(ClientRole::stored)))
    }

    fn set_partition_quotas(&self, name: &str, quotas: BTreeMap<domain::Resource, u64>) -> Result<(), Error> {
        self.change_partition(
            name,
            PartitionChange::Set(PartitionSettings { keep_deleted_seconds: None, quotas }),
        )
    }

    fn manage_clients(&self, change: ManagementChange) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(self.operator()?.manage(change))?)
    }
}

fn client_of(scope: &QuotaScope) -> Result<Option<Principal>, Error> {
    match scope {
        QuotaScope::Client(client) => parse_client(client).map(Some),
        QuotaScope::Defaults | QuotaScope::Partition(_) => Ok(None),
    }
}

fn parse_client(text: &str) -> Result<Principal, Error> {
    Principal::parse_client(text)
        .ok_or_else(|| Error::Refused(format!("'{text}' is neither the name of a client nor uid:N")))
}
