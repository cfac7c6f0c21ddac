//! `client list`, `show`, `grant`, `revoke` and `quota`: what each client may use, and how much of it.

use keyraft::operations::{Records, Roles, quotas_of, roles_by_client};
use keyraft_core::domain::{
    ClientRecord, ClientRole, GrantScope, ManagementChange, PartitionChange, PartitionId, Principal,
    QuotaUsage, Resource, UNLIMITED,
};
use keyraft_protocol::{ClientRow, OwnList, OwnListRequest, PartitionRow, QuotaRow};

use super::enrollment::DetailFields;
use super::scope::Allow;
use crate::command::own_lists::{self, Listed};
use crate::command::partition::{roles_json, roles_text, scopes_json};
use crate::command::prelude::*;
use crate::output::name_value_table;

pub(crate) async fn list_all(client: Requests<'_>) -> Result<CommandOutput> {
    let status = client.status().await?;
    let usual = async {
        let clients = client.request(typed::clients()).await?;
        Ok((clients, client.client_records(&status).await?))
    };
    let (source, list) = own_lists::usual_or_own(client, OwnListRequest::Clients, usual).await?;
    let (clients, details) = match list {
        Listed::Usual(all) => all,
        Listed::Own(OwnList::Clients(clients, details)) => {
            (clients, client.own_client_records(&status, details).await?)
        }
        Listed::Own(_) => return Err(ApiError::unexpected_answer().into()),
    };
    let partitions = client.partition_rows().await?;
    Ok(source.describe(list_clients(&clients, &details, &partitions, &status.suspended_clients)))
}

pub(crate) async fn show_one(client: Requests<'_>, who: &Principal) -> Result<CommandOutput> {
    let clients = client.request(typed::clients()).await?;
    let row = clients.iter().find(|row| Principal::of_application(&row.name) == *who);
    if let (None, Some(name)) = (row, who.application_name()) {
        let what = format!("there is no client '{name}'");
        return Err(CommandError::new(Exit::NotFound, what, "see 'keyraft client list'"));
    }
    let status = client.status().await?;
    let partitions = client.partition_rows().await?;
    let record = match row {
        Some(row) => client.client_record(&status, &row.name).await?,
        None => None,
    };
    Ok(show_client(who, row, record.as_ref(), &partitions, &client.request(typed::quotas()).await?))
}

/// `client grant`, or without a role `client revoke`.
pub(crate) async fn set_role(
    client: Requests<'_>,
    who: &Principal,
    partition: &Name,
    role: Option<ClientRole>,
    allow: &Allow,
) -> Result<CommandOutput> {
    let before = client.partition_rows().await?;
    match role.filter(|_| allow.is_given()) {
        Some(role) => {
            let change = PartitionChange::GrantScope(who.clone(), role, allow.scope(role)?);
            client.objects()?.change_partition(partition, change).await?;
        }
        None => client.set_role(who, partition, role).await?,
    }
    let view = changed_grants(who, partition, &before, &client.partition_rows().await?);
    Ok(allow.with_notes(client, partition, view).await)
}

/// What a client has after `client grant` or `client revoke` in the partition `changed`.
fn changed_grants(
    client: &Principal,
    changed: &Name,
    before: &[PartitionRow],
    rows: &[PartitionRow],
) -> CommandOutput {
    let roles = roles_by_client(rows).remove(client).unwrap_or_default();
    let mut text = format!("the partitions of {client} are now: {}", roles_text(&roles));
    if changed.to_string() != PartitionId::DEFAULT_NAME && roles.contains(&initial_role()) {
        text.push_str(&format!(
            "\nnote: it is still an officer of 'default', and can use and delete the keys there. To end that, run \
             'keyraft client revoke {client} --partition default'"
        ));
    }
    let [previous, oldest] = [before, rows]
        .map(|rows| rows.iter().find(|row| row.oldest_grant_of.contains(client)).map(|row| &row.name));
    // A user of sockets is not listed before its first change, and then had `default`.
    let previous = previous
        .map(Name::to_string)
        .or_else(|| (oldest != Some(changed)).then(|| PartitionId::DEFAULT_NAME.to_string()));
    if let Some(oldest) = oldest.filter(|oldest| Some(oldest.to_string()) != previous) {
        text.push_str(&format!(
            "\nnote: its oldest grant is now '{oldest}'. New KMIP connections work there, and so do programs that \
             connect with the library or by HTTP and name no partition"
        ));
    }
    CommandOutput::new(text, Grants::new(client, &roles)).with(Oldest { oldest_grant: oldest.cloned() })
}

fn list_clients(
    clients: &[ClientRow],
    details: &Records,
    partitions: &[PartitionRow],
    suspended: &[Principal],
) -> CommandOutput {
    let mut grants = roles_by_client(partitions);
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for row in clients {
        let roles = grants.remove(&Principal::of_application(&row.name)).unwrap_or_default();
        let (login, key) = (row.login.to_string(), tls_key(row).unwrap_or("-".into()));
        let fields = Client::new(row.name.to_string(), Some(row), details.get(&row.name), Some(&roles));
        let keys = fields.details.keys.as_deref().unwrap_or("-").into();
        let expires =
            fields.details.expires.as_ref().and_then(|time| time.split('T').next()).unwrap_or("-").into();
        json.push(fields);
        let host_config = row.host_config.clone().map_or("-".into(), String::from);
        rows.push(vec![row.name.to_string(), host_config, login, key, roles_text(&roles), keys, expires]);
    }
    let mut users = Vec::new();
    for (user, roles) in grants.iter().filter(|(client, _)| client.application_name().is_none()) {
        users.push(Grants::new(user, roles));
        rows.push([&user.to_string(), "-", "pin", "", &roles_text(roles), "-", "-"].map(String::from).into());
    }
    let mut text = if rows.is_empty() {
        "no client has a certificate: 'keyraft client add' creates one".into()
    } else {
        table(&["CLIENT", "HOST CONFIG", "LOGIN", "KEY SHA-256", "PARTITIONS", "KEYS", "EXPIRES"], rows)
    };
    if !suspended.is_empty() {
        let names = Vec::from_iter(suspended.iter().map(Principal::to_string)).join(", ");
        text.push_str(&format!("\nsuspended since a restore, until 'keyraft client resume': {names}"));
    }
    CommandOutput::new(text, Clients { clients: json, socket_users: users })
}

/// `client show`. A user of sockets has no `row`.
fn show_client(
    who: &Principal,
    row: Option<&ClientRow>,
    details: Option<&ClientRecord>,
    partitions: &[PartitionRow],
    all_quotas: &[QuotaRow],
) -> CommandOutput {
    let roles = roles_by_client(partitions).remove(who);
    // No answer tells a user of sockets who has lost all grants from one whose grants were never changed.
    let roles = roles.or(row.map(|_| Vec::new()));
    let oldest = partitions.iter().find(|partition| partition.oldest_grant_of.contains(who));
    let name = row.map_or(who.to_string(), |row| row.name.to_string());
    let mut json = output::to_json(Client::new(name, row, details, roles.as_ref()));
    add_fields(&mut json, Oldest { oldest_grant: oldest.map(|partition| partition.name.clone()) });
    let line = |name: &str| [name.replace('_', " "), json[name].as_str().unwrap_or("-").into()];
    let mut lines = Vec::from(
        [
            "client",
            "key",
            "expires",
            "overlap_ends",
            "login",
            "keys",
            "host_config",
            "added_by",
            "machine",
            "oldest_grant",
        ]
        .map(line),
    );
    let roles = roles.as_ref().map_or("default (officer), unless that was revoked".into(), roles_text);
    lines.push(["partitions".into(), roles]);
    if let Some(own) = quotas_of(all_quotas, Some(who)) {
        lines.extend(Resource::ALL.map(|resource| [resource.to_string(), quota_cell(own, resource)]));
        add_fields(&mut json, OwnQuotas { quotas: QuotaFields::new(own) });
    }
    CommandOutput::new(name_value_table(lines), json)
}

/// None for a client that only uses the HTTP port.
fn tls_key(row: &ClientRow) -> Option<String> {
    (!row.tls.is_placeholder()).then(|| hex(&row.tls.0))
}

fn initial_role() -> (String, ClientRole, Option<GrantScope>) {
    (PartitionId::DEFAULT_NAME.into(), ClientRole::Officer, None)
}

fields! {
    struct Grants(client: &Principal, roles: &Roles) {
        client: String = client.to_string(),
        grants: BTreeMap<String, String> = roles_json(roles),
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        allow: BTreeMap<String, Vec<String>> = scopes_json(roles),
    }
    struct Oldest { oldest_grant: Option<Name> }
    struct OwnQuotas { quotas: QuotaFields }
    struct Clients { clients: Vec<Client>, socket_users: Vec<Grants> }
    struct Client(name: String, row: Option<&ClientRow>, details: Option<&ClientRecord>, roles: Option<&Roles>) {
        client: String = name,
        key: Option<String> = row.and_then(tls_key),
        login: String = row.map_or("pin".into(), |row| row.login.to_string()),
        host_config: Option<Name> = row.and_then(|row| row.host_config.clone()),
        grants: Option<BTreeMap<String, String>> = roles.map(roles_json),
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        allow: BTreeMap<String, Vec<String>> = roles.map(scopes_json).unwrap_or_default(),
        #[serde(flatten)] details: DetailFields = DetailFields::new(details.map(|it| &it.details)),
        added_by: Option<String> = details.and_then(|it| it.origin.added_by.as_ref()).map(Principal::to_string),
        machine: Option<String> = details.and_then(|it| it.origin.machine).map(|member| member.to_string()),
    }
}

// `client quota`.

/// Commands for quotas.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas of clients, and the objects and bytes that they use
    List,
    /// Set quotas. Existing objects and open connections stay
    #[command(group = clap::ArgGroup::new("quotas").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        target: QuotaTarget,
        /// Token objects in the group, or 'unlimited'. A key pair is two objects
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Objects, text))]
        objects: Option<u64>,
        /// Total size of these objects, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Bytes, text))]
        bytes: Option<u64>,
        /// Connections to each member, 1 to 256
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Connections, text))]
        connections: Option<u64>,
        /// Calls per second to each member, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Calls, text))]
        calls: Option<u64>,
    },
    /// Reset a client's quotas to the default quotas, or reset the default quotas to their initial values
    Reset(QuotaTarget),
}

/// A client, or the defaults.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct QuotaTarget {
    /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
    #[arg(value_parser = values::client)]
    pub client: Option<Principal>,
    /// Change the default quotas, which apply to every client without a quota of its own
    #[arg(long)]
    pub default: bool,
}

impl Action for QuotaCommand {
    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        match self {
            Self::List => Ok(list_quotas(&client.request(typed::quotas()).await?)),
            Self::Set { target, objects: count, bytes, connections, calls } => {
                let given = Resource::ALL.into_iter().zip([*count, *bytes, *connections, *calls]);
                let quotas = given.filter_map(|(resource, quota)| Some((resource, quota?))).collect();
                let change = ManagementChange::SetQuotas { client: target.client.clone(), quotas };
                client.manage(change).await?;
                Ok(CommandOutput::done(format!("{} were set", describe(target))))
            }
            Self::Reset(target) => {
                client.manage(ManagementChange::ResetQuotas(target.client.clone())).await?;
                Ok(CommandOutput::done(format!("{} were reset", describe(target))))
            }
        }
    }
}

fn describe(target: &QuotaTarget) -> String {
    target.client.as_ref().map_or("the default quotas".into(), |client| format!("the quotas of {client}"))
}

fn list_quotas(rows: &[QuotaRow]) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        std::iter::once(name(row)).chain(Resource::ALL.map(|resource| quota_cell(row, resource))).collect()
    });
    let quotas = rows.iter().map(|row| (name(row), QuotaFields::new(row))).collect();
    let text = table(&["CLIENT", "OBJECTS", "BYTES", "CONNECTIONS", "CALLS/S"], lines);
    CommandOutput::new(text, Quotas { quotas })
}

fn name(row: &QuotaRow) -> String {
    row.client.as_ref().map_or("default".into(), |(client, _)| client.to_string())
}

pub(crate) fn quota_cell(row: &QuotaRow, resource: Resource) -> String {
    let quota = quota(row, resource).map_or("unlimited".into(), |quota| quota.to_string());
    match (&row.client, resource) {
        (Some((_, used)), Resource::Objects) => format!("{} of {quota}", used.objects),
        (Some((_, used)), Resource::Bytes) => format!("{} of {quota}", used.bytes),
        _ => quota,
    }
}

fn quota(row: &QuotaRow, resource: Resource) -> Option<u64> {
    row.quotas.get(&resource).copied().filter(|quota| *quota != UNLIMITED)
}

fields! {
    struct Quotas { quotas: BTreeMap<String, QuotaFields> }
    pub(crate) struct QuotaFields(row: &QuotaRow) {
        #[serde(flatten)]
        limits: BTreeMap<String, Option<u64>> =
            Resource::ALL.map(|resource| (resource.to_string(), quota(row, resource))).into(),
        #[serde(skip_serializing_if = "Option::is_none")]
        used: Option<QuotaUsage> = row.client.as_ref().map(|(_, used)| *used),
    }
}
