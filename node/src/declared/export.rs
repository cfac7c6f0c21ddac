//! `export`: the file in which `apply --prune` finds no difference.

use super::file::*;
use super::plan::{short_name, usages};
use super::present::{Partition, Present, ring_of};
use crate::command::key::lookup::label_of;
use crate::command::key_ring::USUAL_TYPE;
use crate::command::partition::format_keep_deleted;
use crate::command::prelude::*;
use keyraft_client::objects::rings::Listing;
use keyraft_core::domain::{
    AttributeType as A, CertificateUse, GrantScope, HostConfig, KeyAlgorithm, KeyFingerprint, OPTIONS,
    OptionValue, Principal, RING_ID_PREFIX, Resource, Server, UNLIMITED, format_rotation, has_usage,
};
use keyraft_core::domain::{IssuerKeys, JwtBinding};
use keyraft_core::duration::format_seconds;
use keyraft_protocol::GroupSettings;

/// Print the group's present state as a file for 'keyraft apply'. It has no secrets, generates no keys, and is not a
/// backup
#[derive(Debug, Args)]
pub struct Export {}

impl Action for Export {
    const TASK: Task = Task::ManageGroup(0);
    const EXAMPLES: &[&str] = &["export"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (file, warnings) = declare(&Present::read(client, None).await.map_err(CommandError::of_query)?);
        let mut toml = String::from_iter(warnings.iter().map(|warning| format!("# {warning}\n")));
        toml += &toml::to_string(&file).map_err(CommandError::unexpected)?;
        Ok(CommandOutput::new(toml.trim_end().to_string(), Exported { toml, warnings }))
    }
}

fields! {
    struct Exported { toml: String, warnings: Vec<String> }
}

/// The options and host configurations.
pub(super) fn settings(group: &GroupSettings) -> Declared {
    let options = OPTIONS.iter().map(|info| {
        let value = match (info.value)(&group.options) {
            OptionValue::Flag(flag) => Scalar::Flag(flag),
            OptionValue::Number(number) => Scalar::Number(number.into()),
            other => Scalar::Text(other.to_string()),
        };
        (info.name.into(), value)
    });
    let configs = group.host_configs.iter().map(|(name, config)| (name.clone(), host_config(group, config)));
    Declared { options: options.collect(), host_configs: configs.collect(), ..Declared::default() }
}

/// The file, and what it leaves out.
fn declare(group: &Present) -> (Declared, Vec<String>) {
    let mut warnings = Vec::new();
    let partitions =
        group.partitions.iter().map(|(name, it)| (name.clone(), partition(group, it, &mut warnings)));
    let clients = group
        .principals()
        .into_iter()
        .filter_map(|who| Some((short_name(&who).into(), client(group, &who)?)));
    let mut file = Declared {
        default_quotas: quotas(&group.own_quotas(None)),
        partitions: partitions.collect(),
        clients: clients.collect(),
        ..settings(&group.settings)
    };
    for table in file.host_configs.values_mut() {
        table.description.take_if(|text| !is_plain(text));
    }
    (file, warnings)
}

fn quotas(quotas: &BTreeMap<Resource, u64>) -> Scalars {
    let value = |quota: u64| match quota {
        UNLIMITED => Scalar::Text("unlimited".into()),
        _ => quota.try_into().map_or_else(|_| Scalar::Text(quota.to_string()), Scalar::Number),
    };
    quotas.iter().map(|(resource, quota)| (resource.to_string(), value(*quota))).collect()
}

/// False for a text that the output would escape.
fn is_plain(text: &str) -> bool {
    printable(text) == text
}

pub(super) fn host_config(group: &GroupSettings, config: &HostConfig) -> HostConfigTable {
    let name = |server: &Server| match server {
        Server::Member(id) => group.members.get(id).map_or(id.to_string(), |member| member.name.clone()),
        address => address.to_string(),
    };
    let names = |servers: &[Server]| Vec::from_iter(servers.iter().map(name));
    let clusters =
        config.clusters.iter().map(|it| ClusterTable { name: it.name.clone(), servers: names(&it.servers) });
    let (settings, time) = (&config.settings, |time| Some(humantime::format_duration(time).to_string()));
    HostConfigTable {
        description: Some(settings.description.clone()),
        failover_threshold: Some(settings.failover_threshold),
        enable_failover: Some(settings.enable_failover),
        request_timeout: time(settings.request_timeout),
        call_deadline: time(settings.deadline),
        failback_delay: time(settings.failback_delay),
        connections_max: Some(settings.connections.max),
        connections_min: Some(settings.connections.min),
        connections_step: Some(settings.connections.step),
        servers: Some(names(&config.servers)),
        clusters: Some(clusters.collect()),
    }
}

fn partition(
    group: &Present,
    Partition { row, contents }: &Partition,
    warnings: &mut Vec<String>,
) -> PartitionTable {
    let mut table = PartitionTable {
        keep_deleted: Some(format_keep_deleted(row.keep_deleted_seconds)),
        unlocked_keys: group
            .is_locked
            .then(|| if contents.refuses_unlocked { "refuse" } else { "allow" }.into()),
        audit_uses: contents.recorded.partition.then_some(true),
        quotas: quotas(&row.quotas),
        ..PartitionTable::default()
    };
    let protection = |key: &ObjectRow| contents.protected.contains(&key.object).then_some(true);
    let (mut keys, mut left_out) = (Vec::from_iter(&contents.keys), 0);
    let mut rings = BTreeMap::<_, Vec<ObjectRow>>::new();
    keys.sort_by_key(|key| label_of(key));
    for namesakes in keys.chunk_by(|a, b| label_of(a) == label_of(b)) {
        let first = namesakes[0];
        if let Some(name) = ring_of(first) {
            rings.entry(name).or_default().extend(namesakes.iter().copied().cloned());
        } else if let Some((label, declared)) = key(first).filter(|_| namesakes.len() == 1) {
            // Protection implies it, so only an exception is written.
            let audit_uses =
                Some(contents.is_recorded(first)).filter(|is_on| *is_on != protection(first).is_some());
            // The file must not let its readers test guesses of a secret.
            let fingerprint = match contents.fingerprints.get(&first.object) {
                Some(KeyFingerprint::Public(fingerprint)) => Some(fingerprint.to_string()),
                _ => None,
            };
            let (protected, generate) = (protection(first), fingerprint.is_none().then_some(false));
            table.keys.insert(label, KeyTable { protected, audit_uses, fingerprint, generate, ..declared });
        } else {
            left_out += namesakes.len();
        }
    }
    for (name, rows) in rings {
        let protected = rows.iter().all(|key| protection(key).is_some()).then_some(true);
        let declared = ring(&Listing::of(name.clone(), rows));
        table.key_rings.extend(declared.map(|declared| (name, RingTable { protected, ..declared })));
    }
    let why = "have no label of their own, or cannot be generated";
    warnings.extend(
        (left_out > 0)
            .then(|| format!("Keys of {} that are left out because they {why}: {left_out}", row.name)),
    );
    table
}

/// Without what a new ring has anyway. None if only parts of versions are left.
fn ring(listing: &Listing) -> Option<RingTable> {
    let (algorithm, settings) = (listing.newest().ok()?.algorithm, listing.settings);
    Some(RingTable {
        r#type: (algorithm != USUAL_TYPE).then(|| algorithm.to_string()),
        rotate_every: Some(settings.rotation_seconds).filter(|seconds| *seconds > 0).map(format_rotation),
        min_decryption_version: Some(settings.min_decryption_version).filter(|number| *number > 1),
        min_encryption_version: Some(settings.min_encryption_version).filter(|number| *number > 0),
        deletion_allowed: settings.deletion_allowed.then_some(true),
        publish_jwks: settings.publishes_jwks.then_some(true),
        hmac_keys: settings.has_hmac_keys.then_some(true),
        generate: Some(false),
        ..RingTable::default()
    })
}

fn key(row: &ObjectRow) -> Option<(String, KeyTable)> {
    let label = values::label(str::from_utf8(label_of(row)).ok()?).ok()?;
    let algorithm = row.algorithm.filter(|it| it.to_string().parse::<KeyAlgorithm>().ok() == Some(*it))?;
    let is_usual =
        usages(algorithm).all(|(_, it)| row.is(it, true) == has_usage(row.class, algorithm.key_type(), it));
    let permitted = usages(algorithm).filter(|(_, usage)| row.is(*usage, true));
    let only =
        Vec::from_iter(permitted.filter_map(|(usage, _)| Some(usage.to_possible_value()?.get_name().into())));
    if !is_plain(&label) || label.starts_with(RING_ID_PREFIX) || only.is_empty() {
        return None;
    }
    let unless = |default, flag| Some(row.is(flag, true)).filter(|value| *value != default);
    let table = KeyTable {
        r#type: Some(algorithm.to_string()),
        id: row.bytes(A::ID).filter(|id| id.len() <= limits::TEXT_MAX_BYTES).map(hex),
        extractable: unless(false, A::EXTRACTABLE),
        sensitive: unless(true, A::SENSITIVE),
        modifiable: unless(true, A::MODIFIABLE),
        only: (!is_usual).then_some(only),
        ..KeyTable::default()
    };
    Some((label, table))
}

/// None for the client of a member's machine, which `setup` adds under a name that no file can know.
fn client(group: &Present, who: &Principal) -> Option<ClientTable> {
    let row = who.application().and_then(|name| group.clients.get(&name));
    let details = row.and_then(|row| group.records.get(&row.name)).map(|record| &record.details);
    let grants = group.grants_of(who).into_iter().map(|(partition, role)| GrantTable {
        allow: group.scope_of(who, &partition).map(GrantScope::entries),
        partition,
        role: role.to_string(),
    });
    let bindings = group.jwt_bindings.iter().filter(|(_, it)| row.is_some_and(|row| row.name == it.client));
    let table = ClientTable {
        kmip: details
            .and_then(|it| it.certificate.as_ref())
            .is_some_and(|it| it.used_by == CertificateUse::Kmip),
        http: row.is_some_and(|row| row.tls.is_placeholder()),
        jwt: bindings.map(|(role, it)| (role.clone(), jwt_binding(it.binding.clone()))).collect(),
        login: row.map(|row| row.login.to_string()),
        keys: details.and_then(|it| it.keys).map(|keys| keys.to_string()),
        host_config: row.and_then(|row| row.host_config.clone()),
        grants: Some(Vec::from_iter(grants)).filter(|grants| !grants.is_empty()),
        quotas: quotas(&group.own_quotas(Some(who))),
        ..ClientTable::default()
    };
    (table != ClientTable::default() && !row.is_some_and(|row| group.is_machine_client(&row.name)))
        .then_some(table)
}

fn jwt_binding(JwtBinding { issuer, audience, subject, claims, keys, life }: JwtBinding) -> JwtTable {
    let (keys, jwks_url, discovery_url, ca) = match keys {
        IssuerKeys::Given(text) => (Some(text), None, None, None),
        IssuerKeys::Fetched(address) if address.is_discovery => {
            (None, None, Some(address.url), address.authority)
        }
        IssuerKeys::Fetched(address) => (None, Some(address.url), None, address.authority),
    };
    let [ttl, max_ttl] = [life.seconds, life.max_seconds].map(|seconds| Some(format_seconds(seconds.into())));
    JwtTable { issuer, audience, subject, keys, jwks_url, discovery_url, ca, ttl, max_ttl, claims }
}
