//! `audit find` for an operator that is limited to partitions. It may not read the logs, so each member verifies and
//! searches those that it has, and only says what they show about the key.

use super::all_members::begin;
use super::download::ask;
use super::findings::{Findings, Log, Place};
use crate::command::prelude::*;
use keyraft_core::domain::Feature;
use keyraft_engine::audit::{Excerpt, GapKind, GapSearch, Search, Verification};
use keyraft_protocol::{AuditAnswer, AuditRequest, AuditSearch};
use std::collections::BTreeSet;

/// How long a member may take for one log, including the searches of other operators before it.
const AUDIT_SEARCH_MAX: Duration = Duration::from_secs(600);

/// Members refuse this diagnostic without recording an attempt at something forbidden.
pub(super) async fn is_limited(client: Requests<'_>) -> bool {
    client.request(typed::health_reports()).await.is_err_and(|failure| failure.kind == FailureKind::Forbidden)
}

/// Adds the evidence of all logs to the search. `client` has the partition of the key.
pub(super) async fn search_at_members(
    client: Requests<'_>,
    key: ObjectId,
    search: &mut Search,
    since: u64,
) -> Result<Findings> {
    let (group, mut found) = begin(client).await?;
    if !group.supports(Feature::FormerAuditLogs) {
        let what = "not all members run a release that searches its audit log for a limited operator";
        return Err(CommandError::refused(
            what,
            "upgrade all members, or ask an operator of the whole group",
        ));
    }
    let (nonce, partition) = (client.objects()?.nonce(), client.partition);
    let (mut gaps, mut intact) = (GapSearch::default(), BTreeSet::new());
    // Each holder with the member whose log it searches. Those of former members are added while it is read.
    let mut wanted =
        std::collections::VecDeque::from_iter(group.members.iter().map(|row| (row.member, row.member)));
    while let Some((holder, of)) = wanted.pop_front() {
        if intact.contains(&of) {
            continue;
        }
        let (signatures, data) = (search.signatures.clone(), search.data.clone());
        let answer = fetch(client, AuditSearch { nonce, holder, of, partition, key, signatures, data }).await;
        let Some(excerpt) = found.unless_unavailable(holder, answer)? else {
            gaps.add_gap(holder, GapKind::Unavailable);
            continue;
        };
        wanted.extend(excerpt.former.iter().filter(|_| of == holder).map(|former| (holder, *former)));
        let mut result = Verification::default();
        if excerpt.is_intact {
            intact.insert(of);
            search.evidence.extend(excerpt.evidence);
            gaps.add_searched(of, excerpt.gaps, &excerpt.lists);
        } else {
            result.problems.push("the log was changed".into());
            gaps.add_searched(of, Vec::new(), &[]);
        }
        excerpt.open_gap.into_iter().for_each(|kind| gaps.add_gap(of, kind));
        let place = if of == holder { Place::Author } else { Place::Holder(holder) };
        found.logs.retain(|log| log.member != of);
        found.logs.push(Log { is_confirmed: excerpt.is_confirmed, ..Log::new(of, place, result) });
    }
    found.add_gaps(gaps, &group, since);
    Ok(found)
}

async fn fetch(client: Requests<'_>, search: AuditSearch) -> Result<Excerpt> {
    let end = Clock.now() + AUDIT_SEARCH_MAX;
    while Clock.now() < end {
        match ask(client, AuditRequest::Search(Box::new(search.clone()))).await? {
            AuditAnswer::Excerpt(json) => {
                return serde_json::from_str(&json).map_err(CommandError::unexpected);
            }
            AuditAnswer::Unfinished => {}
            _ => return Err(ApiError::unexpected_answer().into()),
        }
    }
    Err(CommandError::new(Exit::TryAgain, "its search takes too long", ""))
}
