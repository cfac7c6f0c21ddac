//! Host configurations, and the applications that are bound to them.
//!
//! Invariants: every host configuration passes its check and names only current members. Every binding connects
//! an existing application with an existing host configuration.

use crate::{
    Applied, CommandResult, Effects, ManagementRejection, Rejection, RequestContext, RequestState, State,
};
use keyraft_core::domain::{
    ApplicationName, Fingerprint, HostConfig, HostConfigEdit, HostConfigError, LogIndex, LoginMethod,
    ManagementChange, Name, Principal, Server,
};
use keyraft_core::limits::HOST_CONFIGS_MAX;

impl State {
    /// Applies a change once. A rejection is recorded too, because a delayed copy of the request must not
    /// succeed after its sender was told that it had failed.
    pub(crate) fn manage(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        change: ManagementChange,
    ) -> Applied {
        let objects = match &change {
            ManagementChange::Partition(_, keyraft_core::domain::PartitionChange::Move(moved, _)) => {
                moved.clone()
            }
            _ => Vec::new(),
        };
        let result = self.apply_management_change(index, change);
        let objects = if result.is_ok() { objects } else { Vec::new() };
        let group_data_changed = result.is_ok();
        let state = result.map_or_else(RequestState::Rejected, |()| RequestState::Applied);
        self.requests.record(request, index, state.clone());
        Ok(Effects {
            outcome: CommandResult::Request(state),
            objects,
            group_data_changed,
            ..Effects::default()
        })
    }

    pub(crate) fn add_client(
        &mut self,
        name: ApplicationName,
        tls: Fingerprint,
        host_config: Option<Name>,
    ) -> Applied {
        let Some(host_config) = host_config else { return self.list_client(name, tls) };
        self.existing_host_config(&host_config)?;
        // A delayed copy of this command must not undo a later `client set`.
        if self.applications.contains(&name) && self.access.binding(&name) != Some(&host_config) {
            return Err(Rejection::ClientExists(name));
        }
        self.list_client(name.clone(), tls)?;
        self.access.bindings.insert(name, host_config);
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    pub(crate) fn remove_client(&mut self, name: ApplicationName) -> Applied {
        let keys = [self.applications.key_of(&name).as_slice(), self.clients.old_keys_of(&name)].concat();
        self.applications.remove(name.clone())?;
        self.retire_tls_keys(keys);
        // A later client with this name must not inherit its permissions.
        let client = Principal::of_application(&name);
        self.access.certificate_logins.remove(&client);
        self.quotas.reset(Some(&client));
        self.partitions.grants.forget_client(&client);
        self.scopes.forget_client(&client);
        self.forget_admission(&client);
        self.clients.old_keys.remove(&name);
        self.forget_suspended_client(&name);
        self.clients.details.remove(&name);
        self.origins.forget(&name);
        self.forget_http_logins(&name);
        Ok(Effects { group_data_changed: self.access.bindings.remove(&name).is_some(), ..Effects::default() })
    }

    fn apply_management_change(
        &mut self,
        index: LogIndex,
        change: ManagementChange,
    ) -> Result<(), Rejection> {
        match change {
            ManagementChange::CreateHostConfig { name, config } => {
                if self.access.host_config(&name).is_some_and(|existing| *existing != config) {
                    return Err(ManagementRejection::HostConfigExists(name).into());
                }
                self.put_host_config(name, config)
            }
            ManagementChange::PutHostConfig { name, config } => self.put_host_config(name, config),
            ManagementChange::EditHostConfig { name, edit } => self.edit_host_config(name, edit),
            ManagementChange::Partition(name, change) => self.change_partition(index, name, change),
            ManagementChange::Certify(name, tls, purpose) => self.certify(index, name, tls, purpose),
            ManagementChange::Client(name, change) => self.change_client(index, name, change),
            ManagementChange::HttpLogin(name, change) => self.change_http_login(index, name, change),
            ManagementChange::RevokeOldKeys(name) => self.revoke_old_keys(name),
            ManagementChange::ResumeClients(client) => self.resume_clients(client),
            ManagementChange::SetMachine(client, member) => self.set_machine(client, member),
            ManagementChange::DeleteHostConfig(name) => self.delete_host_config(&name),
            ManagementChange::BindClient { client, host_config } => self.bind_client(client, host_config),
            ManagementChange::SetLogin { client, method } => self.set_login_method(client, method),
            ManagementChange::SetQuotas { client, quotas } => {
                self.check_client(client.as_ref())?;
                self.quotas.set(client, quotas, self.quota_clients_max())
            }
            ManagementChange::ResetQuotas(client) => {
                self.check_client(client.as_ref())?;
                self.quotas.reset(client.as_ref());
                Ok(())
            }
            ManagementChange::ForgetMember(member) if self.vacancies.is_former(member) => {
                self.change_places(|places| places.forget(member));
                Ok(())
            }
            ManagementChange::ForgetMember(member) => Err(Rejection::NoSuchMember(member)),
            ManagementChange::DeclareMachine(member, machine) => self.declare_machine(member, machine),
            ManagementChange::RemoveOperator(name) => self.remove_operator(name),
            ManagementChange::SuspendOperator(name) => self.suspend_operator(name),
            ManagementChange::ResumeOperator(name) => self.resume_operator(&name),
            ManagementChange::SetOperatorScope(name, scope) => self.set_operator_scope(name, &scope),
            ManagementChange::SetApprovalRule(scope, rule) => self.set_approval_rule(scope, rule),
        }
    }

    fn put_host_config(&mut self, name: Name, config: HostConfig) -> Result<(), Rejection> {
        self.check_host_config(&name, &config)?;
        self.change_places(|places| places.put_host_config(name, config));
        Ok(())
    }

    /// The edit applies to the vacant places too, so they keep their neighbours and can be removed.
    fn edit_host_config(&mut self, name: Name, edit: HostConfigEdit) -> Result<(), Rejection> {
        let config = self.existing_host_config(&name)?;
        if let HostConfigEdit::AddServer { server: Server::Member(member), .. } = edit
            && self.vacancies.is_former(member)
        {
            return Err(Rejection::NoSuchMember(member));
        }
        let config = self.vacancies.host_configs.get(&name).unwrap_or(config);
        let edited = config.clone().edited(edit).map_err(|error| invalid(&name, error))?;
        self.check_host_config(&name, &self.vacancies.without_former(&edited))?;
        self.change_places(|places| _ = places.host_configs.insert(name, edited));
        Ok(())
    }

    fn check_host_config(&self, name: &Name, config: &HostConfig) -> Result<(), Rejection> {
        config.check().map_err(|error| invalid(name, error))?;
        for server in config.all_servers() {
            if let Server::Member(member) = server
                && !self.members.contains_key(member)
            {
                return Err(Rejection::NoSuchMember(*member));
            }
        }
        if self.access.host_config(name).is_none() && self.access.host_configs.len() >= HOST_CONFIGS_MAX {
            return Err(ManagementRejection::TooManyHostConfigs.into());
        }
        Ok(())
    }

    fn delete_host_config(&mut self, name: &Name) -> Result<(), Rejection> {
        self.existing_host_config(name)?;
        if let Some((client, _)) = self.access.bindings().find(|(_, bound)| *bound == name) {
            return Err(ManagementRejection::HostConfigInUse(name.clone(), client.clone()).into());
        }
        self.change_places(|places| _ = places.host_configs.remove(name));
        Ok(())
    }

    fn bind_client(&mut self, client: ApplicationName, host_config: Option<Name>) -> Result<(), Rejection> {
        if !self.applications.contains(&client) {
            return Err(Rejection::NoSuchClient(client));
        }
        if let Some(name) = host_config {
            self.existing_host_config(&name)?;
            self.access.bindings.insert(client, name);
        } else {
            self.access.bindings.remove(&client);
        }
        Ok(())
    }

    pub(crate) fn set_login_method(
        &mut self,
        name: ApplicationName,
        method: LoginMethod,
    ) -> Result<(), Rejection> {
        if !self.applications.contains(&name) {
            return Err(Rejection::NoSuchClient(name));
        }
        let client = Principal::of_application(&name);
        if method == LoginMethod::Certificate {
            self.access.certificate_logins.insert(client);
        } else if self.access.certificate_logins.remove(&client).is_some() {
            self.end_tokens_of(&name);
        }
        Ok(())
    }

    /// Refuses an application that does not exist. The group has no list of the users of sockets.
    pub(crate) fn check_client(&self, client: Option<&Principal>) -> Result<(), Rejection> {
        match client.and_then(Principal::application) {
            Some(name) if !self.applications.contains(&name) => Err(Rejection::NoSuchClient(name)),
            _ => Ok(()),
        }
    }

    fn existing_host_config(&self, name: &Name) -> Result<&HostConfig, ManagementRejection> {
        self.access.host_config(name).ok_or_else(|| ManagementRejection::NoSuchHostConfig(name.clone()))
    }
}

fn invalid(name: &Name, error: HostConfigError) -> ManagementRejection {
    ManagementRejection::InvalidHostConfig(name.clone(), Box::new(error))
}

#[cfg(test)]
pub(crate) mod tests;

impl super::Access {
    /// All host configurations, by name.
    pub fn host_configs(&self) -> impl Iterator<Item = (&Name, &HostConfig)> {
        self.host_configs.iter()
    }

    /// The applications that are bound, each with its host configuration.
    pub fn bindings(&self) -> impl Iterator<Item = (&ApplicationName, &Name)> {
        self.bindings.iter()
    }

    pub fn host_config(&self, name: &Name) -> Option<&HostConfig> {
        self.host_configs.get(name)
    }

    /// The name of an application's host configuration, if it is bound to one.
    pub fn binding(&self, application: &ApplicationName) -> Option<&Name> {
        self.bindings.get(application)
    }
}
