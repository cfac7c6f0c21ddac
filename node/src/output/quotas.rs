//! The quotas of clients.

use super::{CommandOutput, table};
use keyraft_core::domain::{Resource, UNLIMITED};
use keyraft_protocol::QuotaRow;
use serde_json::{Map, Value, json};

/// `client quota list`.
pub fn quotas(rows: &[QuotaRow]) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        std::iter::once(name(row)).chain(Resource::ALL.map(|resource| cell(row, resource))).collect()
    });
    let json: Map<String, Value> = rows.iter().map(|row| (name(row), row_json(row))).collect();
    let text = table(&["CLIENT", "OBJECTS", "BYTES", "CONNECTIONS", "CALLS/S"], lines);
    CommandOutput { text, json: json!({"quotas": json}) }
}

fn name(row: &QuotaRow) -> String {
    row.client.as_ref().map_or("default".into(), |(client, _)| client.to_string())
}

pub(super) fn cell(row: &QuotaRow, resource: Resource) -> String {
    let quota = quota(row, resource).map_or("unlimited".into(), |quota| quota.to_string());
    match (&row.client, resource) {
        (Some((_, used)), Resource::Objects) => format!("{} of {quota}", used.objects),
        (Some((_, used)), Resource::Bytes) => format!("{} of {quota}", used.bytes),
        _ => quota,
    }
}

pub(super) fn row_json(row: &QuotaRow) -> Value {
    let quotas = Resource::ALL.map(|resource| (resource.to_string(), json!(quota(row, resource))));
    let used = row.client.as_ref().map(|(_, used)| ("used".to_string(), json!(used)));
    Value::Object(quotas.into_iter().chain(used).collect())
}

fn quota(row: &QuotaRow, resource: Resource) -> Option<u64> {
    row.quotas.get(&resource).copied().filter(|quota| *quota != UNLIMITED)
}
