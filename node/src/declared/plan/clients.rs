//! Applications, the users of sockets, and their grants.

use super::jwt_bindings::{Bindings, parse_bindings};
use super::keys::parse_fingerprint;
use super::partitions::parse_quotas;
use super::tls_keys::{parse_certificate, parse_request};
use super::{Application, Grants, Planned, Planner, Request, Subject, Verb, role_in};
use crate::cli::global::default_partition;
use crate::command::client::{parse_login, parse_overlap};
use crate::command::prelude::*;
use crate::declared::file::{ClientTable, GrantTable, KeyPath};
use keyraft_core::domain::HttpLoginChange;
use keyraft_core::domain::machine_client::has_machine_name;
use keyraft_core::domain::{
    ClientChange, ClientRole, Feature, Fingerprint, GrantScope, KeyDefaults, LoginMethod, ManagementChange,
    NewClient, PartitionChange, Principal, Resource,
};
use keyraft_protocol::{ClientRow, EnrollmentPurpose};

impl Planner<'_> {
    pub(super) fn put_clients(&mut self) -> Planned {
        let (file, group) = (self.file, self.group);
        let names = file.clients.keys().filter_map(|name| name.parse::<Name>().ok());
        let staying = Vec::from_iter(group.clients.keys().filter(|name| !self.is_pruned(name)).cloned());
        let has_room = self.has_room("clients", names.chain(staying), limits::APPLICATIONS_MAX);
        let mut holders = BTreeMap::from_iter(group.clients.values().map(|row| (row.tls, row.name.clone())));
        for (name, record) in &group.records {
            holders.extend(record.old_keys.iter().map(|tls| (*tls, name.clone())));
        }
        for (name, table) in &file.clients {
            let at = KeyPath::of("clients").join(name);
            // A second spelling would give one client two tables.
            let who = Principal::parse_client(name).filter(|who| short_name(who) == name);
            let who =
                who.ok_or_else(|| at.invalid("use 1 to 64 characters of a-z, 0-9 and '-', or uid:N"))?;
            let grants = self.parse_grants(&at, table.grants.as_deref().unwrap_or_default())?;
            self.parse_scopes(&at, &who, table.grants.as_deref().unwrap_or_default(), &grants)?;
            let quotas = parse_quotas(&at.join("quotas"), &table.quotas, &Resource::ALL)?;
            if let Some(name) = who.application() {
                let client = self.parse_application(&at, name, table)?;
                let row = group.clients.get(&client.name);
                row.into_iter().for_each(|row| self.restrict_application(&client, row, &grants));
                let is_planned = (row.is_some() || has_room)
                    && self.attempt(|planner| {
                        check_own_key(&client, &mut holders)?;
                        match row {
                            Some(row) => planner.extend_application(&client, row, &grants),
                            None => planner.add_application(&client, &grants),
                        }
                    })?;
                if row.is_none() && !is_planned {
                    continue;
                }
            } else {
                check_socket_user(&at, table)?;
                self.end_grants(&who, &grants);
                self.give_grants(&who, &group.grants_of(&who), &grants);
            }
            self.set_client_quotas(&who, quotas)?;
        }
        Ok(())
    }

    fn parse_grants(&mut self, at: &KeyPath, tables: &[GrantTable]) -> Planned<Grants> {
        let mut grants = Grants::new();
        for (index, GrantTable { partition, role, .. }) in tables.iter().enumerate() {
            let at = at.join("grants").join(index);
            let is_declared =
                self.file.partitions.contains_key(partition) || *partition == default_partition();
            let exists = self.group.partitions.contains_key(partition);
            self.check_reference(
                &at.join("partition"),
                (format!("partitions.{partition}"), Subject::Partition(partition.clone())),
                is_declared,
                exists,
            )?;
            if role_in(&grants, partition).is_some() {
                return Err(
                    at.invalid(format!("a client has one role in {partition}: remove one of the grants"))
                );
            }
            grants.push((
                partition.clone(),
                values::parse_role(role).map_err(|why| at.join("role").invalid(why))?,
            ));
        }
        Ok(grants)
    }

    fn parse_application<'a>(
        &mut self,
        at: &'a KeyPath,
        name: Name,
        table: &'a ClientTable,
    ) -> Planned<Application<'a>> {
        if let Some(config) = &table.host_config {
            let is_declared = self.file.host_configs.contains_key(config);
            let exists = self.group.settings.host_configs.contains_key(config);
            self.check_reference(
                &at.join("host_config"),
                (format!("host_configs.{config}"), Subject::HostConfig(config.clone())),
                is_declared,
                exists,
            )?;
        }
        if [&table.csr, &table.certificate, &table.tls_key].into_iter().flatten().count() > 1 {
            return Err(
                at.invalid("a client has only one of csr, certificate and tls_key: remove the others")
            );
        }
        let own_key = at.parse("csr", &table.csr, parse_request)?;
        let own_key = own_key.or(at.parse("certificate", &table.certificate, parse_certificate)?);
        let (login, keys) = (
            at.parse("login", &table.login, parse_login)?,
            at.parse("keys", &table.keys, values::parse_keys)?,
        );
        let tls_key = at.parse("tls_key", &table.tls_key, parse_fingerprint)?;
        let overlap = at.parse("overlap", &table.overlap, parse_overlap)?;
        let bindings = parse_bindings(at, &table.jwt)?;
        if table.http && (table.kmip || own_key.is_some() || tls_key.is_some()) {
            return Err(at
                .join("http")
                .invalid("such a client has no TLS key: remove http, or kmip and the key"));
        }
        let needs_no_pin = table.http || !bindings.is_empty();
        if needs_no_pin && login == Some(LoginMethod::Pin) {
            return Err(at.join("login").invalid("the HTTP port has no PIN: use \"certificate\""));
        }
        let login = login.or(needs_no_pin
            .then_some(LoginMethod::Certificate)
            .filter(|_| !self.group.clients.contains_key(&name)));
        Ok(Application { at, name, table, login, keys, own_key, tls_key, overlap, bindings })
    }

    fn add_application(&mut self, client: &Application<'_>, grants: &Grants) -> Planned {
        let Application { at, name, table, .. } = client;
        let has_origins = self.group.status.supports(Feature::ClientOrigins);
        if has_machine_name(name) && !has_origins {
            let why =
                "until all members are upgraded, such names belong to the clients of the members' machines";
            return Err(at.refused(why, "use a name that does not end in a member's id"));
        }
        if client.tls_key.is_some() {
            let why = "the group lacks this client, which the file names by its TLS key";
            return Err(at.refused(why, "take it out of the file. For a new client, remove tls_key"));
        }
        let help = "add grants = [{ partition = \"default\", role = \"user\" }]";
        let (partition, role) =
            grants.first().cloned().ok_or_else(|| at.refused("a new client needs a grant", help))?;
        let login =
            client.login.unwrap_or(if table.kmip { LoginMethod::Certificate } else { LoginMethod::Pin });
        let keys =
            client.keys.unwrap_or(if table.kmip { KeyDefaults::Readable } else { KeyDefaults::Protected });
        let scope = self.allowed.get(&partition).cloned().flatten();
        let mut detail = format!(
            "{role} of {partition}{}, login {login}, keys {keys}",
            GrantScope::clause(scope.as_ref())
        );
        detail.extend(table.host_config.iter().map(|config| format!(", host_config {config}")));
        let new = NewClient {
            partition: Some(partition.clone()),
            role,
            host_config: table.host_config.clone(),
            login,
            keys,
            scope,
        };
        self.check_not_revoked(client)?;
        let request = match &client.own_key {
            Some(key) => self.enrollment(client, key, EnrollmentPurpose::Add(new))?,
            None if table.http => {
                Request::Manage(ManagementChange::HttpLogin(name.clone(), HttpLoginChange::AddClient(new)))
            }
            None => Request::AddClient { name: name.clone(), new, is_for_kmip: table.kmip },
        };
        self.add(Verb::Create.of("client", name, detail), request);
        self.put_bindings(client)?;
        let has_pin = self.group.partitions.get(&partition).is_some_and(|it| it.row.user_pin)
            || self.file.partitions.get(&partition).is_some_and(|it| it.initial_pin_file.is_some());
        if login == LoginMethod::Pin && !has_pin {
            self.plan.warnings.push(format!(
                "{name} cannot log in, because {partition} has no PIN: add initial_pin_file, or login = \"certificate\""
            ));
        }
        let (group, who, count) = (self.group, Principal::of_application(name), self.plan.steps.len());
        self.give_grants(&who, &grants[..1], grants);
        self.check_holders_again(client, count);
        for (step, (partition, _)) in self.plan.steps[count..].iter_mut().zip(&grants[1..]) {
            step.is_requested_early = has_origins && group.is_guarded(partition);
        }
        Ok(())
    }

    /// The changes that give nobody more access. They are made whatever else is wrong with the client's table.
    fn restrict_application(&mut self, client: &Application<'_>, row: &ClientRow, grants: &Grants) {
        let (name, who) = (&row.name, Principal::of_application(&row.name));
        let old_keys = self.group.records.get(name).and_then(|it| it.details.keys);
        if let Some(((partition, role), keys)) = self.group.grants_of(&who).first().cloned().zip(old_keys)
            && client.own_key.is_none()
            && self.context.unfinished.contains(name)
        {
            // The group accepts the same client with the same key again.
            let new = NewClient {
                scope: self.group.scope_of(&who, &partition).cloned(),
                partition: Some(partition),
                role,
                host_config: row.host_config.clone(),
                login: row.login,
                keys,
            };
            let request = Request::AddClient { name: name.clone(), new, is_for_kmip: client.table.kmip };
            self.add(Verb::Change.of("client", name, "complete its folder"), request);
        }
        self.end_old_keys(client);
        self.end_bindings(name, &client.bindings);
        self.set_login(client, row, LoginMethod::Pin);
        self.set_key_defaults(client, KeyDefaults::Protected);
        self.end_grants(&who, grants);
    }

    /// A request for a grant shows the client's keys and login, and is void once they change. So these change first, unless
    /// that needs approval too. Then all requests are opened together, and the grants are executed first.
    fn extend_application(&mut self, client: &Application<'_>, row: &ClientRow, grants: &Grants) -> Planned {
        let (group, who) = (self.group, Principal::of_application(&row.name));
        let (held, start) = (group.grants_of(&who), self.plan.steps.len());
        self.renew(client, row)?;
        self.set_login(client, row, LoginMethod::Certificate);
        self.put_bindings(client)?;
        let credentials = self.plan.steps.len() - start;
        self.check_holders(client, row, grants)?;
        self.give_grants(&who, &held, grants);
        self.check_holders_again(client, start);
        let stays = |partition: &Name| !self.context.prune || role_in(grants, partition).is_some();
        if held.iter().any(|(partition, _)| stays(partition) && group.is_guarded(partition)) {
            self.plan.steps[start..].rotate_left(credentials);
        } else {
            self.plan.steps[start..start + credentials]
                .iter_mut()
                .for_each(|step| step.precedes_grants = true);
        }
        self.set_key_defaults(client, KeyDefaults::Readable);
        self.bind(row, client.table.host_config.clone());
        Ok(())
    }

    /// Changes to these defaults if the file asks for them.
    fn set_key_defaults(&mut self, client: &Application<'_>, keys: KeyDefaults) {
        let present = self.group.records.get(&client.name).and_then(|it| it.details.keys);
        if client.keys == Some(keys) && present != Some(keys) {
            let change = Verb::Change.of("client", &client.name, format!("keys {keys}"));
            self.manage(change, ManagementChange::Client(client.name.clone(), ClientChange::SetKeys(keys)));
        }
    }

    /// Changes to this method if the file asks for it.
    fn set_login(&mut self, client: &Application<'_>, row: &ClientRow, method: LoginMethod) {
        if client.login == Some(method) && row.login != method {
            let change = Verb::Change.of("client", &row.name, format!("login {} -> {method}", row.login));
            self.manage(change, ManagementChange::SetLogin { client: row.name.clone(), method });
        }
    }

    fn bind(&mut self, row: &ClientRow, host_config: Option<Name>) {
        let change = match (&row.host_config, &host_config) {
            (Some(old), None) => Verb::Remove.of("binding", &row.name, old),
            (None, Some(new)) => Verb::Create.of("binding", &row.name, new),
            (Some(old), Some(new)) if old != new => {
                Verb::Change.of("binding", &row.name, format!("{old} -> {new}"))
            }
            _ => return,
        };
        self.manage(change, ManagementChange::BindClient { client: row.name.clone(), host_config });
    }

    /// The new grants, the roles that rise, and the scopes that gain anything.
    fn give_grants(&mut self, who: &Principal, held: &[(Name, ClientRole)], declared: &[(Name, ClientRole)]) {
        for (partition, role) in declared {
            if self.widen_scope(who, (partition, *role), role_in(held, partition).is_some()) {
                continue;
            }
            let change = match role_in(held, partition) {
                Some(old) if old >= *role => continue,
                Some(old) => {
                    Verb::Change.of("grant", short_name(who), format!("{old} -> {role} of {partition}"))
                }
                None => Verb::Create.of("grant", short_name(who), format!("{role} of {partition}")),
            };
            self.change_partition(change, partition, PartitionChange::Grant(who.clone(), *role));
        }
    }

    /// The grants that end, the roles that fall, and the scopes that only lose.
    fn end_grants(&mut self, who: &Principal, declared: &[(Name, ClientRole)]) {
        let (name, mut held) = (short_name(who), self.group.grants_of(who));
        for (partition, old) in &held {
            let Some(role) = role_in(declared, partition) else { continue };
            if !self.narrow_scope(who, (partition, role.min(*old))) && role < *old {
                let change = Verb::Change.of("grant", name, format!("{old} -> {role} of {partition}"));
                self.change_partition(change, partition, PartitionChange::Grant(who.clone(), role));
            }
        }
        // The group does not list the role in `default` with which each user of sockets begins. Only declared grants end it.
        match who.application() {
            None if declared.is_empty() => held.retain(|(partition, _)| *partition != default_partition()),
            None if held.is_empty() => held.push((default_partition(), ClientRole::Officer)),
            _ => {}
        }
        if let Some(((oldest, _), (first, _))) = held.first().zip(declared.first())
            && oldest != first
            && (!self.context.prune || role_in(declared, oldest).is_some())
        {
            let warning =
                format!("{name} works in {oldest} unless it names {first}, because that grant is older");
            self.plan.warnings.push(warning);
        }
        for (partition, role) in held.iter().filter(|(partition, _)| role_in(declared, partition).is_none()) {
            let change = Verb::Remove.of("grant", name, format!("{role} of {partition}"));
            self.change_partition(change, partition, PartitionChange::Revoke(who.clone()));
        }
    }

    /// True for an undeclared client of a member's machine. An earlier release has recorded nothing about its clients, so
    /// one with a name such as `setup` gives may be that of a machine which has had another member.
    pub(super) fn is_left_alone(&self, name: &Name) -> bool {
        let is_unrecorded = self.group.records.get(name).is_none_or(|it| it.origin.added_by.is_none());
        (self.group.is_machine_client(name) || is_unrecorded && has_machine_name(name))
            && !self.file.clients.contains_key(&name.to_string())
    }

    fn is_pruned(&self, name: &Name) -> bool {
        self.context.prune
            && !self.file.clients.contains_key(&name.to_string())
            && !self.is_left_alone(name)
            && !self.group.owns_objects(&Principal::of_application(name))
    }

    pub(super) fn prune_clients(&mut self) -> Planned {
        let (file, group) = (self.file, self.group);
        for who in group.principals().iter().filter(|who| !file.clients.contains_key(short_name(who))) {
            if let Some(row) = who.application().and_then(|name| group.clients.get(&name)) {
                let name = &row.name;
                let (what, command) =
                    (format!("the client {name}"), format!("'keyraft client remove {name}' removes it"));
                if self.is_left_alone(name) {
                    if !group.is_machine_client(name) {
                        let why = "an earlier release has added it, perhaps for a member's machine";
                        let record = format!("'keyraft client set {name} --machine MEMBER' records that");
                        self.keep(what, format!("{why}. {record}, and {command}"));
                    }
                    continue;
                }
                if !group.owns_objects(who) {
                    self.add(Verb::Remove.of("client", name, ""), Request::RemoveClient(name.clone()));
                    continue;
                }
                // A later client with its name could not fetch the keys that it has registered by KMIP.
                self.keep(what, format!("it owns objects, so it only loses its grants. {command}"));
                self.bind(row, None);
                self.end_bindings(name, &Bindings::new());
            }
            self.end_grants(who, &[]);
            self.set_client_quotas(who, BTreeMap::new())?;
        }
        Ok(())
    }
}

fn check_own_key(client: &Application<'_>, holders: &mut BTreeMap<Fingerprint, Name>) -> Planned {
    match client.own_key.as_ref().map(|key| holders.entry(key.tls).or_insert_with(|| client.name.clone())) {
        Some(other) if *other != client.name => Err(client
            .at
            .refused(format!("the client {other} has this TLS key"), "give each client its own key")),
        _ => Ok(()),
    }
}

/// A client's name in the file.
pub(in crate::declared) fn short_name(who: &Principal) -> &str {
    who.application_name().unwrap_or(&who.0)
}

fn check_socket_user(at: &KeyPath, table: &ClientTable) -> Planned {
    let texts = [
        &table.csr,
        &table.certificate,
        &table.tls_key,
        &table.replaces,
        &table.overlap,
        &table.login,
        &table.keys,
    ];
    if table.kmip
        || table.http
        || !table.jwt.is_empty()
        || table.host_config.is_some()
        || texts.iter().any(|text| text.is_some())
    {
        return Err(at.invalid("a user of sockets has only grants and quotas"));
    }
    if table.grants.as_ref().is_some_and(Vec::is_empty) {
        let why =
            "the group does not show whether a user of sockets has no grant: use 'keyraft client revoke'";
        return Err(at.join("grants").invalid(why));
    }
    Ok(())
}
