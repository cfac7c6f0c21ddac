//! Partitions, clients and their grants.

use super::enrolled_client::with_details;
use super::{CommandOutput, name_value_table, printable, quotas, table};
use crate::encoding::{hex, percent_encode};
use keyraft_core::domain::{ClientDetails, ClientRole, Name, PartitionId, Principal, Resource};
use keyraft_core::limits::PARTITION_NAME_MAX_BYTES;
use keyraft_protocol::{ClientRow, PartitionRow, QuotaRow};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The roles of one client by partition, or those in one partition by client.
type Roles = Vec<(String, ClientRole)>;

/// `partition list`.
pub fn partitions(rows: &[PartitionRow]) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        vec![
            row.name.to_string(),
            slot(row).map_or("-".into(), |slot| slot.to_string()),
            row.usage.objects.to_string(),
            row.deleted.to_string(),
            keep_deleted(row),
            row.grants.len().to_string(),
        ]
    });
    let text = table(&["PARTITION", "SLOT", "OBJECTS", "DELETED", "KEEP DELETED", "CLIENTS"], lines);
    CommandOutput { text, json: json!({"partitions": rows.iter().map(row_json).collect::<Value>()}) }
}

/// `partition show`. Only a locked group has `refuses_unlocked`.
pub fn partition(row: &PartitionRow, refuses_unlocked: Option<bool>) -> CommandOutput {
    let quota = |resource| row.quotas.get(&resource).map_or("unlimited".into(), u64::to_string);
    let pin = |is_set| if is_set { "set" } else { "not set" }.to_string();
    let mut lines = vec![
        ("partition", row.name.to_string()),
        ("slot", slot(row).map_or("the group's slot in client.toml".into(), |slot| slot.to_string())),
        ("label", printable(&row.label)),
        ("serial", row.serial.clone()),
        ("URI", token_uri(row)),
        ("user PIN", pin(row.user_pin)),
        ("SO PIN", pin(row.so_pin)),
        ("objects", format!("{} of {}", row.usage.objects, quota(Resource::Objects))),
        ("bytes", format!("{} of {}", row.usage.bytes, quota(Resource::Bytes))),
        ("calls/s", quota(Resource::Calls)),
        ("keep deleted", keep_deleted(row)),
        ("deleted", row.deleted.to_string()),
        ("clients", roles_text(&roles_in(row))),
    ];
    let mut json = row_json(row);
    if let Some(rule) = refuses_unlocked.map(|refuses| if refuses { "refuse" } else { "allow" }) {
        lines.push(("unlocked keys", rule.into()));
        json["unlocked_keys"] = json!(rule);
    }
    if row.id.is_default() {
        lines.push(("socket users", "officers, unless their grants were changed".into()));
    }
    let text = name_value_table(lines.into_iter().map(|(name, value)| [name.into(), value]));
    CommandOutput { text, json }
}

/// `partition create`.
pub fn created_partition(row: &PartitionRow) -> CommandOutput {
    let (name, shown) = (&row.name, partition(row, None));
    let steps = [
        ("Set the PIN with which applications log in", "pin set --role user --pin-file FILE"),
        ("Create a key", "key create ec:p256 --label LABEL"),
        ("Add an application", "client add NAME --out DIR"),
        ("Or admit an existing one", "client grant NAME --role user"),
    ];
    let mut text = format!("the partition {name} was created\n\n{}\n\nNext steps:", shown.text);
    let steps = steps.iter().skip(row.user_pin.into());
    text.extend(
        steps.map(|(what, command)| format!("\n- {what}:\n    keyraft {command} --partition {name}")),
    );
    CommandOutput { text, ..shown }
}

/// What a client has after `client grant` or `client revoke` in the partition `changed`.
pub fn changed_grants(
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
             connect with the library and name no partition"
        ));
    }
    CommandOutput {
        text,
        json: json!({"client": client.to_string(), "grants": roles_json(&roles), "oldest_grant": oldest}),
    }
}

/// `client list`. A group below feature level 4 has no `partitions`.
pub fn clients(
    clients: &[ClientRow],
    details: &BTreeMap<Name, ClientDetails>,
    partitions: Option<&[PartitionRow]>,
) -> CommandOutput {
    let mut grants = roles_by_client(partitions.unwrap_or_default());
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for row in clients {
        let roles = match partitions {
            Some(_) => grants.remove(&Principal::of_application(&row.name)).unwrap_or_default(),
            None => vec![initial_role()],
        };
        let (login, key) = (row.login.to_string(), hex(&row.tls.0));
        let fields = json!({
            "client": row.name,
            "host_config": row.host_config,
            "login": login,
            "key": key,
            "grants": roles_json(&roles),
        });
        let fields = with_details(fields, details.get(&row.name));
        let keys = fields["keys"].as_str().unwrap_or("-").into();
        let expires =
            fields["expires"].as_str().and_then(|time| time.split('T').next()).unwrap_or("-").into();
        json.push(fields);
        let host_config = row.host_config.clone().map_or("-".into(), String::from);
        rows.push(vec![row.name.to_string(), host_config, login, key, roles_text(&roles), keys, expires]);
    }
    let mut users = Vec::new();
    for (user, roles) in grants.iter().filter(|(client, _)| client.application_name().is_none()) {
        users.push(json!({"client": user.to_string(), "grants": roles_json(roles)}));
        rows.push(vec![
            user.to_string(),
            "-".into(),
            "pin".into(),
            String::new(),
            roles_text(roles),
            "-".into(),
            "-".into(),
        ]);
    }
    let text = if rows.is_empty() {
        "no client has a certificate: 'keyraft client add' creates one".into()
    } else {
        table(&["CLIENT", "HOST CONFIG", "LOGIN", "KEY SHA-256", "PARTITIONS", "KEYS", "EXPIRES"], rows)
    };
    CommandOutput { text, json: json!({"clients": json, "socket_users": users}) }
}

/// `client show`. A user of sockets has no `row`.
pub fn client(
    who: &Principal,
    row: Option<&ClientRow>,
    details: Option<&ClientDetails>,
    partitions: Option<&[PartitionRow]>,
    all_quotas: &[QuotaRow],
) -> CommandOutput {
    let roles = partitions.map_or(Some(vec![initial_role()]), |rows| roles_by_client(rows).remove(who));
    // No answer tells a user of sockets who has lost all grants from one whose grants were never changed.
    let roles = roles.or(row.map(|_| Vec::new()));
    let oldest = partitions.into_iter().flatten().find(|partition| partition.oldest_grant_of.contains(who));
    let json = json!({
        "client": row.map_or(who.to_string(), |row| row.name.to_string()),
        "key": row.map(|row| hex(&row.tls.0)),
        "login": row.map_or("pin".into(), |row| row.login.to_string()),
        "host_config": row.and_then(|row| row.host_config.as_ref()),
        "oldest_grant": oldest.map(|partition| &partition.name),
        "grants": roles.as_ref().map(roles_json),
    });
    let mut json = with_details(json, details);
    let line = |name: &str| [name.replace('_', " "), json[name].as_str().unwrap_or("-").into()];
    let mut lines = Vec::from(
        ["client", "key", "expires", "overlap_ends", "login", "keys", "host_config", "oldest_grant"]
            .map(line),
    );
    let roles = roles.as_ref().map_or("default (officer), unless that was revoked".into(), roles_text);
    lines.push(["partitions".into(), roles]);
    let quotas_of =
        |wanted| all_quotas.iter().find(|row| row.client.as_ref().map(|(client, _)| client) == wanted);
    if let Some(own) = quotas_of(Some(who)).or_else(|| quotas_of(None)) {
        lines.extend(Resource::ALL.map(|resource| [resource.to_string(), quotas::cell(own, resource)]));
        json["quotas"] = quotas::row_json(own);
    }
    CommandOutput { text: name_value_table(lines), json }
}

/// The PKCS#11 URI of a partition's token (RFC 7512). A group's label can be longer than a token's.
pub fn token_uri(row: &PartitionRow) -> String {
    let label = &row.label[..row.label.floor_char_boundary(PARTITION_NAME_MAX_BYTES)];
    format!("pkcs11:token={}", percent_encode(label.trim_end_matches(' '), ""))
}

fn row_json(row: &PartitionRow) -> Value {
    let quotas = [Resource::Objects, Resource::Bytes, Resource::Calls]
        .map(|resource| (resource.to_string(), row.quotas.get(&resource)));
    json!({
        "partition": row.name,
        "id": row.id.0,
        "slot": slot(row),
        "label": row.label,
        "serial": row.serial,
        "uri": token_uri(row),
        "has_user_pin": row.user_pin,
        "has_so_pin": row.so_pin,
        "used": row.usage,
        "quotas": BTreeMap::from(quotas),
        "keep_deleted_seconds": row.keep_deleted_seconds,
        "deleted": row.deleted,
        "grants": roles_json(&roles_in(row)),
    })
}

/// The slot of `default` depends on each client's configuration.
fn slot(row: &PartitionRow) -> Option<u64> {
    (!row.id.is_default()).then(|| row.id.slot_id())
}

fn keep_deleted(row: &PartitionRow) -> String {
    match row.keep_deleted_seconds {
        0 => "off".into(),
        seconds => keyraft_core::duration::format_seconds(seconds),
    }
}

fn initial_role() -> (String, ClientRole) {
    (PartitionId::DEFAULT_NAME.into(), ClientRole::Officer)
}

fn roles_in(row: &PartitionRow) -> Roles {
    row.grants.iter().map(|(client, role)| (client.to_string(), *role)).collect()
}

fn roles_by_client(rows: &[PartitionRow]) -> BTreeMap<Principal, Roles> {
    let mut all = BTreeMap::<_, Roles>::new();
    for row in rows {
        for (client, role) in &row.grants {
            all.entry(client.clone()).or_default().push((row.name.to_string(), *role));
        }
    }
    all
}

fn roles_text(roles: &Roles) -> String {
    let parts: Vec<_> = roles.iter().map(|(name, role)| format!("{name} ({role})")).collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

fn roles_json(roles: &Roles) -> Value {
    roles.iter().map(|(name, role)| (name.clone(), role.to_string())).collect()
}
