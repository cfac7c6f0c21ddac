//! The async interface to clients, their grants and their quotas.

#[cfg(feature = "hsm-member")]
use crate::NewClient;
use crate::runtime::call;
use crate::{Admin, ClientInfo, ClientRole, Error, QuotaScope, Quotas, Resource};

impl Admin {
    /// Adds an application with a role in one partition, and returns its credentials. See
    /// [`blocking::Admin::add_client`](crate::blocking::Admin::add_client).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::{ClientRole, Group};
    /// admin.set_user_pin("default", "a long random PIN").await?;
    /// let web = admin.add_client("web", "default", ClientRole::User).await?;
    /// let as_web = Group::connect_with(web.connect_options().pin("a long random PIN"))?;
    /// assert!(as_web.keys().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    #[cfg(feature = "hsm-member")]
    pub async fn add_client(
        &self,
        name: impl Into<String>,
        partition: impl Into<String>,
        role: ClientRole,
    ) -> Result<NewClient, Error> {
        let name = name.into();
        let partition = partition.into();
        call(&self.0, move |admin| admin.add_client(&name, &partition, role)).await
    }

    /// Gives an application new credentials in place of its old ones. See
    /// [`blocking::Admin::replace_client_key`](crate::blocking::Admin::replace_client_key).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// let web = admin.replace_client_key("web").await?;
    /// web.write_folder("web-new")?;
    /// assert!(std::fs::exists("web-new/key.pem")?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    #[cfg(feature = "hsm-member")]
    pub async fn replace_client_key(&self, name: impl Into<String>) -> Result<NewClient, Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.replace_client_key(&name)).await
    }

    /// Lists the applications that have a certificate, by name. See
    /// [`blocking::Admin::clients`](crate::blocking::Admin::clients).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// let clients = admin.clients().await?;
    /// assert_eq!(clients[0].name, "web");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn clients(&self) -> Result<Vec<ClientInfo>, Error> {
        call(&self.0, move |admin| admin.clients()).await
    }

    /// Lists the clients that a restore has suspended. See
    /// [`blocking::Admin::suspended_clients`](crate::blocking::Admin::suspended_clients).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// assert!(group.admin().suspended_clients().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn suspended_clients(&self) -> Result<Vec<String>, Error> {
        call(&self.0, move |admin| admin.suspended_clients()).await
    }

    /// Lets a client use a restored group with the credentials that it had before. See
    /// [`blocking::Admin::resume_client`](crate::blocking::Admin::resume_client).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// admin.resume_client("web").await?;
    /// assert!(admin.resume_client("unknown").await.is_err());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn resume_client(&self, client: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        call(&self.0, move |admin| admin.resume_client(&client)).await
    }

    /// Like [`Admin::resume_client`], for all clients at once.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.admin().resume_all_clients().await?;
    /// assert!(group.admin().suspended_clients().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn resume_all_clients(&self) -> Result<(), Error> {
        call(&self.0, move |admin| admin.resume_all_clients()).await
    }

    /// Gives a client a role in a partition, or changes that role. See
    /// [`blocking::Admin::grant`](crate::blocking::Admin::grant).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::ClientRole;
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// admin.grant("web", "default", ClientRole::Officer).await?;
    /// assert_eq!(admin.clients().await?[0].grants["default"], ClientRole::Officer);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn grant(
        &self,
        client: impl Into<String>,
        partition: impl Into<String>,
        role: ClientRole,
    ) -> Result<(), Error> {
        let client = client.into();
        let partition = partition.into();
        call(&self.0, move |admin| admin.grant(&client, &partition, role)).await
    }

    /// Ends the role of a client in a partition, also for its open sessions. See
    /// [`blocking::Admin::revoke`](crate::blocking::Admin::revoke).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// admin.revoke("web", "default").await?;
    /// assert!(admin.clients().await?[0].grants.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn revoke(&self, client: impl Into<String>, partition: impl Into<String>) -> Result<(), Error> {
        let client = client.into();
        let partition = partition.into();
        call(&self.0, move |admin| admin.revoke(&client, &partition)).await
    }

    /// Sets whether the certificate of an application logs it in without a PIN. See
    /// [`blocking::Admin::set_certificate_login`](crate::blocking::Admin::set_certificate_login).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// admin.set_certificate_login("web", true).await?;
    /// assert!(admin.clients().await?[0].has_certificate_login);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn set_certificate_login(
        &self,
        name: impl Into<String>,
        is_enabled: bool,
    ) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.set_certificate_login(&name, is_enabled)).await
    }

    /// Removes an application with its grants, and closes its connections. See
    /// [`blocking::Admin::remove_client`](crate::blocking::Admin::remove_client).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.add_client("web", "default", keyraft::ClientRole::User).await?;
    /// admin.remove_client("web").await?;
    /// assert!(admin.clients().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn remove_client(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.remove_client(&name)).await
    }

    /// The quotas of a client or a partition, and how much of them is used. See
    /// [`blocking::Admin::quotas`](crate::blocking::Admin::quotas).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::{KeySpec, QuotaScope};
    /// group.generate(KeySpec::aes(256)).await?;
    /// let quotas = admin.quotas(QuotaScope::Partition("default".into())).await?;
    /// assert_eq!((quotas.used_objects, quotas.objects), (1, None));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn quotas(&self, scope: QuotaScope) -> Result<Quotas, Error> {
        call(&self.0, move |admin| admin.quotas(scope)).await
    }

    /// Sets a quota of a client or a partition. See [`blocking::Admin::set_quota`](crate::blocking::Admin::set_quota).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::{QuotaScope, Resource};
    /// admin.set_quota(QuotaScope::Defaults, Resource::Calls, Some(500)).await?;
    /// assert_eq!(admin.quotas(QuotaScope::Defaults).await?.calls, Some(500));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn set_quota(
        &self,
        scope: QuotaScope,
        resource: Resource,
        limit: Option<u64>,
    ) -> Result<(), Error> {
        call(&self.0, move |admin| admin.set_quota(scope, resource, limit)).await
    }

    /// Undoes the quotas that were set. See [`blocking::Admin::reset_quotas`](crate::blocking::Admin::reset_quotas).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::{QuotaScope, Resource};
    /// # admin.set_quota(QuotaScope::Defaults, Resource::Calls, Some(500)).await?;
    /// admin.reset_quotas(QuotaScope::Defaults).await?;
    /// assert_eq!(admin.quotas(QuotaScope::Defaults).await?.calls, None);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn reset_quotas(&self, scope: QuotaScope) -> Result<(), Error> {
        call(&self.0, move |admin| admin.reset_quotas(scope)).await
    }
}
