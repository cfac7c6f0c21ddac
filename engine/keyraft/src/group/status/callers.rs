//! Who is connected now, and who has called lately, over all members. Pure.

use super::members::MemberRow;
use keyraft_client::clock::UnixMillis;
use keyraft_client::domain::{MemberId, Principal, pkcs11_names};
use keyraft_client::protocol::{CallerKind, CallerReport, ClientActivity, Operation};
use keyraft_client::time_format::format_utc;
use keyraft_client::{fields, limits};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// What the members say about one caller.
type Parts<'a> = [(MemberId, &'a CallerReport)];

fields! {
    pub struct CallerRow(client: &Principal, kind: CallerKind, parts: &Parts<'_>, last_seen: Option<UnixMillis>) {
        name: String = client.application_name().or(client.operator_name()).unwrap_or(&client.0).into(),
        kind: CallerKind = kind,
        removed: bool = parts.iter().any(|(_, part)| part.is_removed),
        connected: bool = parts.iter().any(|(_, part)| part.connections > 0),
        connections: Vec<CallerConnections> = parts
            .iter()
            .filter(|(_, part)| part.connections > 0)
            .map(|(member, part)| CallerConnections { member: member.to_string(), count: part.connections })
            .collect(),
        /// The time of its last operation.
        last_seen: Option<String> = last_seen.map(format_utc),
        #[serde(skip)]
        last_seen_at: Option<UnixMillis> = last_seen,
        operations: u64 = activities(parts).map(|it| it.operations).fold(0, u64::saturating_add),
        errors: u64 = activities(parts).map(|it| it.errors).fold(0, u64::saturating_add),
        last_errors: Vec<CallerError> = last_errors(parts),
    }
    pub struct CallerConnections { member: String, count: u32 }
    pub struct CallerError(error: &Operation) {
        time: String = format_utc(error.at),
        #[serde(skip)]
        at: UnixMillis = error.at,
        operation: String = error.kind.clone(),
        member: String = error.by.to_string(),
        result: String = pkcs11_names::return_value(error.code),
        reason: String = error.reason.clone(),
    }
}

fn activities<'a>(parts: &Parts<'a>) -> impl Iterator<Item = &'a ClientActivity> {
    parts.iter().filter_map(|&(_, part)| part.activity.as_ref())
}

/// The latest different ones, newest first.
fn last_errors(parts: &Parts<'_>) -> Vec<CallerError> {
    let mut errors = Vec::from_iter(activities(parts).flat_map(|activity| &activity.last_errors));
    errors.sort_by_key(|error| Reverse(error.at));
    let mut seen = BTreeSet::new();
    let different = errors.into_iter().filter(|error| seen.insert((error.kind.clone(), error.code)));
    different.take(limits::CLIENT_ERRORS_MAX).map(CallerError::new).collect()
}

pub(super) fn callers_at(row: &MemberRow) -> Option<&[CallerReport]> {
    row.report.as_ref()?.callers.as_deref()
}

/// The connected applications first, and then the past ones. Among them, the one with the latest error comes first.
pub(super) fn caller_rows(members: &[MemberRow]) -> Vec<CallerRow> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for row in members {
        for part in callers_at(row).unwrap_or_default() {
            all.entry((&part.client, part.kind)).or_default().push((row.member.member, part));
        }
    }
    let mut rows = Vec::from_iter(all.iter().map(|((client, kind), parts)| {
        CallerRow::new(client, *kind, parts, activities(parts).map(|it| it.last_seen).max())
    }));
    rows.sort_by_key(|row| {
        Reverse((row.kind.is_application(), row.connected, row.last_errors.first().map(|error| error.at)))
    });
    rows
}
