//! The data of the page, as JSON. The health, the redundancy and the advice are those of the status report. Pure.

use super::sentence::{Sentence, sentence};
use super::snapshot::Snapshot;
use crate::output;
use keyraft::Verdict;
use keyraft::operations::status::{
    Attention, AttentionKind, CallerRow, MemberRow, OpenApproval, StatusReport,
};
use keyraft_core::domain::{MemberId, Resource, ServingRole};
use keyraft_core::limits;
use keyraft_core::names::quoted;
use keyraft_protocol::{
    CoverageCell, CoverageState, EventLevel, FoundObject, FoundObjects, LoggedEvent, PartitionRow,
    Percentiles,
};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The partitions that the page shows.
const DASHBOARD_PARTITIONS_MAX: usize = 20;

pub(crate) fn view(snapshot: &Snapshot) -> Value {
    let (report, facts, shares) = (&snapshot.report, &snapshot.report.facts, load_shares(snapshot));
    let lock = facts.lock.as_ref().map(output::lock_text).unwrap_or_default();
    let notes = report.notes.iter().map(String::as_str).chain(lock.trim_start().lines());
    let silent = snapshot.activity.iter().flatten().filter(|(_, activity)| activity.is_none());
    let mut view = json!({
        "now": facts.now.0,
        "label": facts.label,
        "answered_by": facts.answered_by,
        "detour": snapshot.detour,
        "limited": snapshot.is_limited,
        "starting": report.starting,
        "verdict": match report.verdict {
            Verdict::Ok => "ok",
            Verdict::NoRedundancy => "no-redundancy",
            Verdict::Degraded => "degraded",
            _ => "down",
        },
        "can_change": report.can_change,
        "summary": report.summary,
        "findings": report.findings,
        "notes": notes.collect::<Value>(),
        "steps": report.steps,
        "attention": report.attention,
        "approvals": approvals(report),
        "approval_count": facts.approval_count,
        "revocations": facts.revocations,
        "tolerance": report.members_to_spare,
        "service": facts.service.sentence,
        "members": facts.members.iter().map(|row| member(snapshot, row, &shares)).collect::<Value>(),
        "gaps": snapshot.gaps.as_ref().map_or_else(|why| json!({"error": why}), objects),
        "backup": facts.backup.as_ref().map(|backup| &backup.sentence),
        "partitions": snapshot.partitions.as_deref().map_or_else(|why| json!({"error": why}), partitions),
        "list_coverage": report.installation.keyraft("coverage"),
        "list_partitions": report.installation.keyraft("partition list"),
        "callers_unknown": facts.callers_unknown,
        "activity_error": snapshot.activity.as_ref().err(),
        "silent": silent.map(|(member, _)| member.to_string()).collect::<Value>(),
    });
    // `json!` would copy these long lists.
    view["callers"] = facts.callers.iter().map(caller).collect();
    view["events"] = events(snapshot);
    view
}

/// The data as it is sent. The page shows each text as it is, so the texts themselves are escaped.
pub(super) fn escaped(mut value: Value) -> Value {
    let escape = |part: &mut Value| *part = escaped(part.take());
    match &mut value {
        Value::String(text) => *text = output::printable(text),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    value
}

/// The partitions that are closest to a quota, then the largest.
fn partitions(all: &[PartitionRow]) -> Value {
    let mut sorted: Vec<_> = all.iter().collect();
    sorted.sort_by_key(|row| {
        let percent = |resource, used: u64| {
            row.quotas.get(&resource).map_or(0, |quota| used.saturating_mul(100) / (*quota).max(1))
        };
        let fullest =
            percent(Resource::Objects, row.usage.objects).max(percent(Resource::Bytes, row.usage.bytes));
        Reverse((fullest, row.usage.objects))
    });
    let rows = sorted.into_iter().take(DASHBOARD_PARTITIONS_MAX).map(|row| {
        json!({
            "name": row.name.to_string(),
            "objects": [row.usage.objects, row.quotas.get(&Resource::Objects)],
            "bytes": [row.usage.bytes, row.quotas.get(&Resource::Bytes)],
            "calls": row.quotas.get(&Resource::Calls),
            "deleted": row.deleted,
        })
    });
    json!({"rows": rows.collect::<Value>(), "total": all.len()})
}

/// The part of all operations that each member executes. Empty without load. A member's rate counts what it
/// receives, and it may relay some of that to others.
fn load_shares(snapshot: &Snapshot) -> BTreeMap<MemberId, f64> {
    let mut rates = BTreeMap::new();
    for row in &snapshot.report.facts.members {
        let Some(rate) = row.operations_per_second.filter(|rate| *rate > 0.0) else { continue };
        let own = [(row.member.member, 1)];
        let activity = snapshot.activities().find(|(member, _)| *member == row.member.member);
        let counts =
            activity.map(|(_, activity)| &activity.executed_by[..]).filter(|counts| !counts.is_empty());
        let counts = counts.unwrap_or(&own);
        let all: f64 = counts.iter().map(|(_, count)| f64::from(*count)).sum();
        for (member, count) in counts {
            *rates.entry(*member).or_insert(0.0) += rate * f64::from(*count) / all;
        }
    }
    let all: f64 = rates.values().sum();
    rates.into_iter().map(|(member, rate)| (member, rate / all)).collect()
}

fn member(snapshot: &Snapshot, row: &MemberRow, shares: &BTreeMap<MemberId, f64>) -> Value {
    let (id, listed) = (row.member.member, &row.listed);
    let activity = snapshot.activities().find(|(member, _)| *member == id).map(|(_, found)| found);
    let latency = |of: Percentiles| [of.median_micros, of.p99_micros];
    json!({
        "member": listed.member,
        "name": listed.name,
        "address": listed.address,
        "role": row.role,
        "standby": row.member.serving_role == ServingRole::Standby,
        "answers": row.answers,
        "starting": row.starting,
        "awaits_operator": listed.awaits_operator,
        "in_sync": listed.in_sync,
        "reason": listed.reason,
        "token": listed.token,
        "token_works": row.token_works,
        "rate": row.operations_per_second,
        "share": (!shares.is_empty()).then(|| shares.get(&id).copied().unwrap_or(0.0)),
        "uses": activity.and_then(|activity| activity.uses).map(latency),
        "changes": activity.and_then(|activity| activity.changes).map(latency),
        "version": listed.version,
    })
}

/// Each open request with the step of its item, which has the same position.
fn approvals(report: &StatusReport) -> Value {
    let items = report.attention.iter().filter(|item| item.kind == AttentionKind::Approval);
    let row = |(request, item): (&OpenApproval, &Attention)| {
        let mut view = json!(request);
        (view["expires_at"], view["step"]) = (request.expires_at.0.into(), json!(item.step));
        view
    };
    report.facts.approvals.iter().zip(items).map(row).collect()
}

/// The result of a search, or the objects that a member lacks.
pub(super) fn objects(found: &FoundObjects) -> Value {
    let cell = |CoverageCell { member, state }: &CoverageCell| {
        let (present, missing) = (*state == CoverageState::Present, state.is_missing());
        json!({"member": member.to_string(), "present": present, "missing": missing, "state": state.to_string()})
    };
    let row = |row: &FoundObject| {
        json!({
            "object": row.object.to_string(),
            "name": quoted(&row.name),
            "partition": row.partition.as_ref().map(ToString::to_string),
            "kind": row.kind,
            "protection": row.protection.words(),
            "members": row.members.iter().map(cell).collect::<Value>(),
        })
    };
    let rows: Value = found.rows.iter().map(row).collect();
    json!({"rows": rows, "more": found.more, "summary": found.summary.to_string()})
}

/// The page shows ages, for which it needs the times as numbers.
fn caller(row: &CallerRow) -> Value {
    let mut view = json!(row);
    view["is_application"] = row.kind.is_application().into();
    view["kind"] = row.kind.to_string().into();
    view["last_seen"] = json!(row.last_seen_at.map(|at| at.0));
    for (index, error) in row.last_errors.iter().enumerate() {
        view["last_errors"][index]["time"] = error.at.0.into();
    }
    view
}

/// An event's latest occurrence, its sentence, and how often each member has logged it.
type EventRow<'a> = (&'a LoggedEvent, Sentence, BTreeMap<MemberId, usize>);

/// The different events of all members, newest first.
fn events(snapshot: &Snapshot) -> Value {
    let mut all: Vec<(MemberId, &LoggedEvent)> = snapshot
        .activities()
        .flat_map(|(member, activity)| activity.events.iter().map(move |event| (member, event)))
        .collect();
    all.sort_by_key(|(_, event)| event.at);
    let mut rows: Vec<EventRow> = Vec::new();
    for (member, event) in all.into_iter().rev() {
        let said = sentence(member, event);
        match rows.iter_mut().find(|(latest, known, _)| latest.code == event.code && *known == said) {
            Some((.., counts)) => *counts.entry(member).or_default() += 1,
            None => rows.push((event, said, [(member, 1)].into())),
        }
    }
    let row = |(event, Sentence { subject, text }, counts): EventRow| {
        json!({
            "at": event.at.0,
            "code": event.code,
            "level": match event.level {
                EventLevel::Info => "info",
                EventLevel::Warning => "warning",
                EventLevel::Error => "error",
            },
            "member": subject,
            "authors": counts.keys().map(ToString::to_string).collect::<Value>(),
            "message": text,
            "times": counts.values().max(),
        })
    };
    rows.into_iter().take(limits::RECENT_EVENTS_MAX).map(row).collect()
}

#[cfg(test)]
mod tests;
