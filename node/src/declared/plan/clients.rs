//! Applications, the users of sockets, and their grants.

use super::{Planned, Planner, Request, Verb, check_count, quotas};
use crate::cli::global::default_partition;
use crate::command::client::enrollment::DEFAULT_DAYS;
use crate::command::client::{files, parse_login};
use crate::command::prelude::*;
use crate::declared::file::{ClientTable, GrantTable, KeyPath};
use keyraft::operations::clients::quotas_of;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CertificateUse, ClientChange, ClientRole, Fingerprint, KeyDefaults, LoginMethod, ManagementChange,
    NewClient, PartitionChange, Principal, Resource, Revoked,
};
use keyraft_core::key_encoding::PublicKey;
use keyraft_engine::transport::client_certificate::{KEY_TYPES, describe, is_accepted_type};
use keyraft_protocol::{CertificateSource, ClientRow, Enrollment, EnrollmentPurpose};

/// For how long a client's replaced TLS key works, as with `client renew`.
const OVERLAP_DAYS: u32 = 30;

type Grants = Vec<(Name, ClientRole)>;

/// The table of an application, with its values read.
struct Application<'a> {
    at: &'a KeyPath,
    name: Name,
    table: &'a ClientTable,
    login: Option<LoginMethod>,
    keys: Option<KeyDefaults>,
    own_key: Option<OwnKey>,
}

/// A `csr` or a `certificate`.
struct OwnKey {
    tls: Fingerprint,
    source: CertificateSource,
    expires: Option<UnixMillis>,
}

impl Planner<'_> {
    pub(super) fn put_clients(&mut self) -> Planned {
        let (file, group) = (self.file, self.group);
        let names = file.clients.keys().filter_map(|name| name.parse::<Name>().ok());
        check_count("clients", names.chain(group.clients.keys().cloned()), limits::APPLICATIONS_MAX)?;
        check_count("clients", file.clients.keys(), limits::QUOTA_CLIENTS_MAX)?;
        let mut holders = BTreeMap::from_iter(group.clients.values().map(|row| (row.tls, row.name.clone())));
        for (name, details) in &group.details {
            holders.extend(details.overlaps.keys().map(|tls| (*tls, name.clone())));
        }
        for (name, table) in &file.clients {
            let at = KeyPath::of("clients").join(name);
            // A second spelling would give one client two tables.
            let who = Principal::parse_client(name).filter(|who| short_name(who) == name);
            let who =
                who.ok_or_else(|| at.invalid("use 1 to 64 characters of a-z, 0-9 and '-', or uid:N"))?;
            let grants = self.parse_grants(&at, table.grants.as_deref().unwrap_or_default())?;
            let held = group.grants_of(&who);
            if let Some(name) = who.application() {
                let client = self.parse_application(&at, name, table, &mut holders)?;
                if let Some(row) = group.clients.get(&client.name) {
                    self.update_application(&client, row, held.first());
                    self.set_grants(&who, held, &grants);
                    self.widen_access(&client, row)?;
                } else {
                    let first = self.add_application(client, grants.first())?;
                    self.set_grants(&who, vec![first], &grants);
                }
            } else {
                check_socket_user(&at, table)?;
                self.set_grants(&who, held, &grants);
            }
            self.set_client_quotas(&who, quotas::parse(&at.join("quotas"), &table.quotas, &Resource::ALL)?)?;
        }
        Ok(())
    }

    fn parse_grants(&self, at: &KeyPath, tables: &[GrantTable]) -> Planned<Grants> {
        let mut grants = Grants::new();
        for (index, GrantTable { partition, role }) in tables.iter().enumerate() {
            let at = at.join("grants").join(index);
            let is_declared =
                self.file.partitions.contains_key(partition) || *partition == default_partition();
            let exists = self.group.partitions.contains_key(partition);
            self.check_reference(
                &at.join("partition"),
                format!("partitions.{partition}"),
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
        &self,
        at: &'a KeyPath,
        name: Name,
        table: &'a ClientTable,
        holders: &mut BTreeMap<Fingerprint, Name>,
    ) -> Planned<Application<'a>> {
        if let Some(config) = &table.host_config {
            let is_declared = self.file.host_configs.contains_key(config);
            let exists = self.group.settings.host_configs.contains_key(config);
            self.check_reference(
                &at.join("host_config"),
                format!("host_configs.{config}"),
                is_declared,
                exists,
            )?;
        }
        if table.csr.is_some() && table.certificate.is_some() {
            return Err(at.invalid("a client has a csr or a certificate: remove one of them"));
        }
        let own_key = at.parse("csr", &table.csr, parse_request)?;
        let own_key = own_key.or(at.parse("certificate", &table.certificate, parse_certificate)?);
        let holder = own_key.as_ref().and_then(|key| holders.insert(key.tls, name.clone()));
        if let Some(other) = holder.filter(|holder| *holder != name) {
            return Err(
                at.refused(format!("the client {other} has this TLS key"), "give each client its own key")
            );
        }
        let (login, keys) = (
            at.parse("login", &table.login, parse_login)?,
            at.parse("keys", &table.keys, values::parse_keys)?,
        );
        Ok(Application { at, name, table, login, keys, own_key })
    }

    /// Returns the grant with which it is added.
    fn add_application(
        &mut self,
        client: Application<'_>,
        first: Option<&(Name, ClientRole)>,
    ) -> Planned<(Name, ClientRole)> {
        let Application { at, name, table, .. } = &client;
        if has_machine_name(name) {
            let why =
                "such names belong to the clients of the members' machines, which --prune never removes";
            return Err(at.refused(why, "use a name that does not end in a member's id"));
        }
        let help = "add grants = [{ partition = \"default\", role = \"user\" }]";
        let (partition, role) =
            first.cloned().ok_or_else(|| at.refused("a new client needs a grant", help))?;
        let login =
            client.login.unwrap_or(if table.kmip { LoginMethod::Certificate } else { LoginMethod::Pin });
        let keys =
            client.keys.unwrap_or(if table.kmip { KeyDefaults::Readable } else { KeyDefaults::Protected });
        let mut detail = format!("{role} of {partition}, login {login}, keys {keys}");
        detail.extend(table.host_config.iter().map(|config| format!(", host_config {config}")));
        let new = NewClient {
            partition: Some(partition.clone()),
            role,
            host_config: table.host_config.clone(),
            login,
            keys,
        };
        self.check_not_revoked(&client)?;
        let request = match &client.own_key {
            Some(key) => self.enrollment(&client, key, EnrollmentPurpose::Add(new))?,
            None => Request::AddClient { name: name.clone(), new, is_for_kmip: table.kmip },
        };
        self.add(Verb::Create.of("client", name, detail), request);
        let has_pin = self.group.partitions.get(&partition).is_some_and(|it| it.row.user_pin)
            || self.file.partitions.get(&partition).is_some_and(|it| it.initial_pin_file.is_some());
        if login == LoginMethod::Pin && !has_pin {
            self.plan.warnings.push(format!(
                "{name} cannot log in, because {partition} has no PIN: add initial_pin_file, or login = \"certificate\""
            ));
        }
        Ok((partition, role))
    }

    /// Refuses a TLS key that was revoked, unless the file names it as the one that it replaces. That works only once,
    /// because the unchanged file would otherwise undo every later revocation too.
    fn check_not_revoked(&self, client: &Application<'_>) -> Planned {
        let Some(OwnKey { tls, .. }) = &client.own_key else { return Ok(()) };
        let (named, is_new) = (hex(&tls.0), !self.group.clients.contains_key(&client.name));
        let help = "give the client a new key, or take it out of the file";
        let help = match self.group.retired.tls_keys.get(tls) {
            None => return Ok(()),
            Some(Revoked::Once) if is_new && client.table.replaces.as_ref() == Some(&named) => return Ok(()),
            Some(Revoked::Once) if is_new => {
                format!("{help}. To admit the key again, add replaces = \"{named}\"")
            }
            Some(_) => {
                format!("{help}. Only 'keyraft client add' and 'keyraft client renew' admit the key again")
            }
        };
        Err(client.at.refused("this TLS key was revoked", help))
    }

    fn enrollment(
        &self,
        client: &Application<'_>,
        key: &OwnKey,
        purpose: EnrollmentPurpose,
    ) -> Planned<Request> {
        if key.expires.is_some_and(|end| end <= self.context.now) {
            return Err(client.at.join("certificate").invalid("it has expired: use a new one"));
        }
        let is_for_kmip = client.table.kmip || client.table.certificate.is_some();
        let used_by = if is_for_kmip { CertificateUse::Kmip } else { CertificateUse::Both };
        Ok(Request::Enroll(Enrollment {
            name: client.name.clone(),
            purpose,
            source: key.source.clone(),
            used_by,
        }))
    }

    fn update_application(
        &mut self,
        client: &Application<'_>,
        row: &ClientRow,
        oldest: Option<&(Name, ClientRole)>,
    ) {
        let (name, old_keys) = (&row.name, self.group.details.get(&row.name).and_then(|it| it.keys));
        let change = |detail: String| Verb::Change.of("client", name, detail);
        if let Some(((partition, role), keys)) = oldest.cloned().zip(old_keys)
            && client.own_key.is_none()
            && self.context.unfinished.contains(name)
        {
            // The group accepts the same client with the same key again.
            let new = NewClient {
                partition: Some(partition),
                role,
                host_config: row.host_config.clone(),
                login: row.login,
                keys,
            };
            let request = Request::AddClient { name: name.clone(), new, is_for_kmip: client.table.kmip };
            self.add(change("complete its folder".into()), request);
        }
        self.set_login(client, row, LoginMethod::Pin);
        if let Some(keys) = client.keys.filter(|keys| Some(*keys) != old_keys) {
            self.manage(
                change(format!("keys {keys}")),
                ManagementChange::Client(name.clone(), ClientChange::SetKeys(keys)),
            );
        }
        self.bind(row, client.table.host_config.clone());
    }

    /// Comes after the grants, so that neither a new TLS key nor a login without a PIN gets a role that the file ends.
    fn widen_access(&mut self, client: &Application<'_>, row: &ClientRow) -> Planned {
        self.set_login(client, row, LoginMethod::Certificate);
        let Some(key) = &client.own_key else { return Ok(()) };
        // An outdated file cannot name the present key, so it cannot bring back one that was revoked.
        let present = hex(&row.tls.0);
        if key.tls != row.tls && client.table.replaces.as_ref() != Some(&present) {
            let help = format!(
                "take an outdated csr or certificate out of the file. For a new one, add replaces = \"{present}\""
            );
            return Err(client.at.refused("the group has another TLS key for this client", help));
        }
        if key.tls != row.tls {
            self.check_not_revoked(client)?;
        }
        if key.tls != row.tls || key.expires > self.group.details.get(&row.name).and_then(|it| it.expires()) {
            let purpose = EnrollmentPurpose::Renew { overlap_seconds: OVERLAP_DAYS * 86_400 };
            let detail = format!("new certificate, earlier TLS keys end within {OVERLAP_DAYS} days");
            self.add(Verb::Change.of("client", &row.name, detail), self.enrollment(client, key, purpose)?);
        }
        Ok(())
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

    fn set_grants(&mut self, who: &Principal, mut held: Grants, declared: &[(Name, ClientRole)]) {
        let name = short_name(who);
        for (partition, role) in declared {
            let change = match role_in(&held, partition) {
                Some(old) if old == *role => continue,
                Some(old) => Verb::Change.of("grant", name, format!("{old} -> {role} of {partition}")),
                None => Verb::Create.of("grant", name, format!("{role} of {partition}")),
            };
            self.change_partition(change, partition, PartitionChange::Grant(who.clone(), *role));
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

    /// True for an undeclared client with a name such as `setup` gives. After a restore, the applications of a machine
    /// still use the client of its former member.
    pub(super) fn is_left_alone(&self, name: &Name) -> bool {
        has_machine_name(name) && !self.file.clients.contains_key(&name.to_string())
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
                        self.keep(
                            what,
                            format!("it may belong to the machine of a former member. {command}"),
                        );
                    }
                    continue;
                }
                let usage = quotas_of(&group.quotas, Some(who)).and_then(|row| row.client.as_ref());
                if usage.is_none_or(|(_, usage)| usage.objects == 0) {
                    self.add(Verb::Remove.of("client", name, ""), Request::RemoveClient(name.clone()));
                    continue;
                }
                // A later client with its name could not fetch the keys that it has registered by KMIP.
                self.keep(what, format!("it owns objects, so it only loses its grants. {command}"));
                self.bind(row, None);
            }
            self.set_grants(who, group.grants_of(who), &[]);
            self.set_client_quotas(who, BTreeMap::new())?;
        }
        Ok(())
    }
}

/// A client's name in the file.
pub(in crate::declared) fn short_name(who: &Principal) -> &str {
    who.application_name().unwrap_or(&who.0)
}

fn has_machine_name(name: &Name) -> bool {
    let name = name.to_string();
    let id = name.rsplit('-').next().and_then(|last| last.strip_prefix('m'));
    id.is_some_and(|id| id.parse::<u64>().is_ok())
}

fn role_in(grants: &[(Name, ClientRole)], partition: &Name) -> Option<ClientRole> {
    grants.iter().find(|(name, _)| name == partition).map(|(_, role)| *role)
}

fn check_socket_user(at: &KeyPath, table: &ClientTable) -> Planned {
    let texts = [&table.csr, &table.certificate, &table.replaces, &table.login, &table.keys];
    if table.kmip || table.host_config.is_some() || texts.iter().any(|text| text.is_some()) {
        return Err(at.invalid("a user of sockets has only grants and quotas"));
    }
    if table.grants.as_ref().is_some_and(Vec::is_empty) {
        let why =
            "the group does not show whether a user of sockets has no grant: use 'keyraft client revoke'";
        return Err(at.join("grants").invalid(why));
    }
    Ok(())
}

fn parse_pem<T>(text: &str, select: fn(keyraft_key_file::KeyFile) -> Result<T>) -> Result<T, String> {
    if !text.contains("-----BEGIN") || text.contains("PRIVATE KEY") {
        return Err("expected the text in PEM, and neither a path nor a private key".into());
    }
    let file =
        keyraft_key_file::read_all(text.as_bytes(), &mut || Err(CommandError::usage("it is encrypted", "")));
    file.and_then(select).map_err(|error| error.message)
}

fn parse_request(text: &str) -> Result<OwnKey, String> {
    let (public_key, subject) = parse_pem(text, files::only_request)?;
    if !PublicKey::parse(&public_key)
        .is_some_and(|key| key.spki() == public_key && is_accepted_type(key.algorithm()))
    {
        return Err(format!("its key is too weak or not supported: use {KEY_TYPES}"));
    }
    if subject.as_ref().is_some_and(|subject| subject.len() > limits::CLIENT_SUBJECT_MAX_BYTES) {
        return Err(format!("its subject is longer than {} bytes", limits::CLIENT_SUBJECT_MAX_BYTES));
    }
    let tls = Fingerprint::of(&public_key);
    Ok(OwnKey {
        tls,
        source: CertificateSource::Issue { public_key, subject, days: DEFAULT_DAYS },
        expires: None,
    })
}

fn parse_certificate(text: &str) -> Result<OwnKey, String> {
    let certificate = parse_pem(text, files::leaf_certificate)?;
    let described = describe(&certificate, CertificateUse::Kmip).map_err(|why| why.to_string())?;
    Ok(OwnKey {
        tls: described.tls,
        source: CertificateSource::Existing(certificate),
        expires: Some(described.expires),
    })
}
