//! Which members have which objects: all of them for `coverage`, the gaps and the results of a search, and what follows
//! from the gaps for `status`. Every cell comes from [`cells`], for which each member is asked the same questions,
//! including the one that answers. So all views agree, at every member.

use super::Diagnostics;
use super::found_objects::{RING_VERSIONS_READ_MAX, describe, describe_ring};
use crate::backup::own_objects_of;
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, quoted_label, rejection_failure};
use crate::keyring::find_dependencies;
use crate::reconciler::{Catalog, ObjectIndex, SimilarObjects, is_found_by};
use crate::virtual_slot::Entry;
use futures::future::join_all;
use keyraft_core::domain::{IsolatedService, LogIndex, MemberId, ObjectId, PartialKeys};
use keyraft_core::limits::{self, FOUND_OBJECTS_MAX, HEALTH_REPORT_TIMEOUT};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CoverageCell, CoverageGaps, CoverageRow, CoverageState, CoverageSummary,
    Dependencies, Dependency, DependencyKind, FailureKind, FoundObject, FoundObjects, LeftOutObject,
    ObjectQuery, TokenHealth,
};
use keyraft_state::{Object, Phase, State, SyncState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The objects that a member could not import or delete, with the reason and the number of attempts.
type Failures = BTreeMap<ObjectId, (String, u32)>;

/// What a member says about the objects in its token.
struct TokenProgress {
    failures: Failures,
    /// The log index that its reconciler has reached.
    reached: LogIndex,
}

impl TokenProgress {
    /// It has the finalized objects up to this index. None is finalized without the members in sync, whose reconcilers
    /// learn of that a moment later. One that has just started has not looked at its token yet.
    fn has_finalized(&self, state: &State, member: MemberId) -> LogIndex {
        let is_in_sync = state.member(member).is_some_and(|row| row.sync_state == SyncState::InSync);
        if is_in_sync && self.reached > LogIndex(0) { LogIndex(u64::MAX) } else { self.reached }
    }
}

/// None for a member that did not answer, or whose token does not.
type Members = BTreeMap<MemberId, Option<TokenProgress>>;

impl Diagnostics {
    pub async fn coverage(&self, after: Option<ObjectId>) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        let (members, own_keys, _) = Box::pin(self.ask_about_objects()).await;
        let entries = self.index.page(after, limits::ROWS_MAX + 1);
        let mut more = entries.len() > limits::ROWS_MAX;
        let mut rows: Vec<CoverageRow> = self.cx.state.read(|state| {
            let row = |(id, entry): (ObjectId, Arc<Entry>)| {
                let object = state.object(id).filter(|object| !matches!(object.phase, Phase::Deleting(_)))?;
                let members = cells(state, object, Some(&entry), &members);
                Some(CoverageRow { object: id, class: entry.class, label: entry.label.to_string(), members })
            };
            entries.into_iter().take(limits::ROWS_MAX).filter_map(row).collect()
        });
        if !more {
            rows.extend(own_keys.coverage(&members).into_iter().filter(|row| Some(row.object) > after));
            more = rows.len() > limits::ROWS_MAX;
            rows.truncate(limits::ROWS_MAX);
        }
        Ok(Answer::Coverage { rows, more })
    }

    /// The gaps in the form of release 0.3.0.
    pub async fn coverage_gaps(&self) -> ApiResult<Answer> {
        let FoundObjects { rows, summary, .. } = self.find_objects(ObjectQuery::Gaps).await?;
        let row = |FoundObject { object, class, name, mut members, .. }| {
            members.retain(|cell| cell.state.is_missing());
            CoverageRow { object, class, label: name, members }
        };
        let rows = rows.into_iter().map(row).collect();
        Ok(Answer::CoverageGaps(CoverageGaps { rows, total: summary.missing, silent: summary.silent }))
    }

    /// Without a quorum, it answers from this member's own state, and says so.
    pub async fn find_objects(&self, query: ObjectQuery) -> ApiResult<FoundObjects> {
        if self.cx.state.read(|state| state.has_removed(self.cx.me)) {
            let text = format!(
                "{} was removed from the group, and does not know its objects: ask a member",
                self.cx.me
            );
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let is_confirmed = self.cx.has_primary_contact() && self.quorum.catch_up(HEALTH_REPORT_TIMEOUT).await;
        let (members, own_keys, is_indexed) = Box::pin(self.ask_about_objects()).await;
        let (catalog, state) = (self.index.catalog(), self.cx.state.read(State::clone));
        let mut own_keys = own_keys.coverage(&members);
        let (gaps, missing) = find_gaps(&state, &catalog, &members);
        let unread = if is_indexed { 0 } else { state.active_count().saturating_sub(catalog.count()) };
        let mut summary = summarize(&members, (catalog.count(), missing), &own_keys);
        summary.unread += unread as u64;
        summary.unknown += unread as u64;
        summary.outdated = (!is_confirmed || !is_indexed).then_some(self.cx.me);
        // An isolated member of a group with fencing says nothing about keys.
        if !is_confirmed && state.options().isolated_service == IsolatedService::Fence {
            let text = format!(
                "{} has no quorum, and names no objects because isolated_service is fence: ask another member",
                self.cx.named(self.cx.me)
            );
            return match query {
                ObjectQuery::Gaps => {
                    Ok(FoundObjects { rows: Vec::new(), more: summary.missing > 0, summary })
                }
                ObjectQuery::Named { .. } => Err(ApiError::new(FailureKind::Refused, text)),
            };
        }
        let row = |id| {
            let (object, entry) = (state.object(id)?, catalog.set_of(id)?.0.entry.map(Arc::as_ref));
            Some(describe(&state, (id, object.class), entry, cells(&state, object, entry, &members)))
        };
        let mut rows: Vec<FoundObject> = match query {
            ObjectQuery::Gaps => {
                own_keys.retain(is_missing);
                gaps.into_iter().filter_map(row).collect()
            }
            ObjectQuery::Named { text, partition } => {
                let partition = partition.map(|name| state.partitions().named(&name).map(|(id, _)| id));
                let partition =
                    partition.transpose().map_err(|unknown| rejection_failure(&unknown.into()))?;
                own_keys.retain(|key| partition.is_none() && is_found_by(&key.label, &text));
                let row_or_ring = |id| match catalog.ring_of(id, RING_VERSIONS_READ_MAX) {
                    Some((name, count, newest)) => {
                        describe_ring(name.to_string(), count, newest.into_iter().filter_map(row))
                    }
                    None => row(id),
                };
                catalog
                    .find(&text, partition, FOUND_OBJECTS_MAX + 1)
                    .into_iter()
                    .filter_map(row_or_ring)
                    .collect()
            }
        };
        rows.extend(own_keys.into_iter().map(|key| {
            let key = FoundObject::from(key);
            FoundObject { kind: format!("member-only {}", key.kind), ..key }
        }));
        let more = rows.len() > FOUND_OBJECTS_MAX;
        rows.truncate(FOUND_OBJECTS_MAX);
        Ok(FoundObjects { rows, more, summary })
    }

    /// The keys and mechanisms that depend on some of the members.
    pub async fn dependencies(&self) -> ApiResult<Answer> {
        let ask = |member| async move { (member, self.reconcile_failures_of(member).await) };
        let failures = join_all(self.cx.members().into_iter().map(ask));
        let (failures, own_keys, _) =
            tokio::join!(biased; failures, Box::pin(self.own_keys()), self.wait_for_index());
        let state = self.cx.state.read(State::clone);
        let (index, is_complete) = self.index_of(&state).await?;
        // Otherwise a member's health report counts the keys that it lacks.
        let is_allowed = state.options().partial_keys == PartialKeys::Allow;
        let silent = failures.iter().filter(|(_, all)| is_allowed && all.is_none()).map(|(id, _)| *id);
        let silent = silent.chain((!is_complete).then_some(self.cx.me)).collect();
        let mut failed = BTreeMap::<_, Vec<_>>::new();
        for (member, all) in failures {
            all.into_iter().flatten().for_each(|(object, _)| failed.entry(object).or_default().push(member));
        }
        let found = find_dependencies(&state, &index.catalog(), false, &failed);
        let rows = own_keys.dependencies().chain(found.rows).collect();
        Ok(Answer::Dependencies(Dependencies { rows, silent, ..found }))
    }

    /// The index of objects, and whether every envelope could be read for it. While the group awaits its upgrade, the
    /// reconciler has not filled the member's own index, but `member remove` must know which keys only one member holds.
    async fn index_of(&self, state: &State) -> ApiResult<(Arc<ObjectIndex>, bool)> {
        if !state.awaits_upgrade() {
            return Ok((self.index.clone(), true));
        }
        let (state, keyring) = (state.clone(), self.keyring.clone());
        let read = move || {
            let (index, mut is_complete) = (ObjectIndex::default(), true);
            for name in state.objects().map(|(_, row)| row.content) {
                match keyring.content(name) {
                    Ok(content) => index.enter(name.object, name.version, &content),
                    Err(_) => is_complete = false,
                }
                index.update_catalog(&state, &[name.object]);
            }
            (Arc::new(index), is_complete)
        };
        spawn_blocking(read).await.map_err(internal)
    }

    /// False if the index still lacks applied changes after a short time, as it does after a start.
    async fn wait_for_index(&self) -> bool {
        let (needed, mut scanned) = (self.cx.state.objects_changed(), self.progress.scanned());
        self.cx.state.hurry_changes();
        let indexed = tokio::time::timeout(HEALTH_REPORT_TIMEOUT, scanned.wait_for(|at| *at >= needed));
        !self.cx.awaits_upgrade() && matches!(indexed.await, Ok(Ok(_)))
    }

    /// All at once, so that a silent member is waited for only once. The last result is that of [`Self::wait_for_index`].
    async fn ask_about_objects(&self) -> (Members, OwnKeys, bool) {
        let ask = |member| async move {
            let health = self.cx.ask(member, calls::health_report(), || self.health_report());
            let (failures, health) = tokio::join!(biased; self.reconcile_failures_of(member), health);
            let reached =
                health.filter(|health| health.token == TokenHealth::Healthy).map(|health| health.reached);
            (member, failures.zip(reached).map(|(failures, reached)| TokenProgress { failures, reached }))
        };
        let members = join_all(self.cx.members().into_iter().map(ask));
        let (members, own_keys, is_indexed) =
            tokio::join!(biased; members, self.own_keys(), self.wait_for_index());
        (members.into_iter().collect(), own_keys, is_indexed)
    }

    async fn reconcile_failures_of(&self, member: MemberId) -> Option<Failures> {
        if member == self.cx.me {
            return Some(self.own_reconcile_failures());
        }
        let rows = self.cx.call_member(member, calls::failures(), HEALTH_REPORT_TIMEOUT).await.ok()?;
        Some(rows.into_iter().map(|(id, reason, tries)| (id, (reason, tries))).collect())
    }

    /// The objects that this member cannot import, and those that were deleted on this member only.
    pub fn own_reconcile_failures(&self) -> BTreeMap<ObjectId, (String, u32)> {
        let failed = self.progress.all_failures().into_iter().map(|(id, t)| (id, (t.reason, t.tries)));
        let why = "deleted on this member's own slot; 'keyraft synchronize' ends that";
        let deleted = self.local_changes.list();
        deleted.deleted().map(|id| (id, (why.to_string(), 0))).chain(failed).collect()
    }

    /// The log does not know the keys in the members' own slots, so each member is asked.
    async fn own_keys(&self) -> OwnKeys {
        let ask = |member| async move {
            let mut keys =
                own_objects_of(&self.cx, &self.local_changes, member, HEALTH_REPORT_TIMEOUT).await?;
            keys.retain(|key| key.class.is_resident());
            (!keys.is_empty()).then_some((member, keys))
        };
        OwnKeys(join_all(self.cx.members().into_iter().map(ask)).await.into_iter().flatten().collect())
    }
}

/// The state of an object at each member.
fn cells(state: &State, object: &Object, entry: Option<&Entry>, members: &Members) -> Vec<CoverageCell> {
    let state_at = |member: MemberId, progress: &Option<TokenProgress>| {
        if let Some(refusal) = object.excluded.get(&member) {
            return CoverageState::Excluded { why: refusal.reason.clone() };
        }
        let row = entry.zip(state.member(member));
        if let Some(reason) = row.and_then(|(entry, row)| entry.unsupported_by(&row.info.profile)) {
            return CoverageState::Excluded { why: reason.for_existing_key() };
        }
        let Some(progress) = progress else { return CoverageState::Unknown };
        let reached = match object.phase {
            Phase::Active => progress.has_finalized(state, member),
            _ => progress.reached,
        };
        match progress.failures.get(&object.content.object) {
            Some((why, tries)) => CoverageState::Failed { why: why.clone(), tries: *tries },
            None if reached >= object.index => CoverageState::Present,
            None => CoverageState::Pending,
        }
    };
    members
        .iter()
        .map(|(member, progress)| CoverageCell { member: *member, state: state_at(*member, progress) })
        .collect()
}

fn is_missing(row: &CoverageRow) -> bool {
    row.members.iter().any(|cell| cell.state.is_missing())
}

/// The first objects that [`cells`] shows as missing on a member, and the number of all. It reads only these, and those
/// that have failed.
fn find_gaps(state: &State, catalog: &Catalog, members: &Members) -> (Vec<ObjectId>, usize) {
    let answers = || members.iter().filter_map(|(member, progress)| Some((*member, progress.as_ref()?)));
    let reached = answers().map(|(member, progress)| progress.has_finalized(state, member)).min();
    // The objects of a set are on all members that answer up to this index, unless they have failed.
    let complete_up_to = |set: &SimilarObjects| {
        let is_partial = state.members().any(|(member, row)| set.exclude(member, &row.info.profile));
        (!is_partial).then_some(reached.unwrap_or(LogIndex(u64::MAX)))
    };
    let mut gaps = BTreeSet::from_iter(answers().flat_map(|(_, progress)| progress.failures.keys().copied()));
    gaps.retain(|id| catalog.set_of(*id).is_some_and(|(set, index)| Some(index) <= complete_up_to(&set)));
    let mut total = gaps.len();
    for set in catalog.sets() {
        let last = complete_up_to(&set);
        let is_complete = |(index, _): &(LogIndex, ObjectId)| Some(*index) <= last;
        total += set.objects.count_after(is_complete);
        gaps.extend(set.objects.skip(is_complete).take(FOUND_OBJECTS_MAX + 1).map(|(_, id)| *id));
    }
    (gaps.into_iter().take(FOUND_OBJECTS_MAX + 1).collect(), total)
}

/// `objects` and `missing` are those of the group, without the member-only keys.
fn summarize(
    members: &Members,
    (objects, missing): (usize, usize),
    own_keys: &[CoverageRow],
) -> CoverageSummary {
    let silent = Vec::from_iter(members.iter().filter(|(_, progress)| progress.is_none()).map(|(id, _)| *id));
    let missing = missing + own_keys.iter().filter(|row| is_missing(row)).count();
    let others = (objects + own_keys.len() - missing) as u64;
    let (complete, unknown) = if silent.is_empty() { (others, 0) } else { (0, others) };
    // Without any answer, "on every member that answers" would be true, and mislead.
    let unread = if silent.len() == members.len() { unknown } else { 0 };
    let member_only = own_keys.len() as u64;
    CoverageSummary {
        complete,
        missing: missing as u64,
        unknown,
        unread,
        member_only,
        silent,
        outdated: None,
    }
}

/// The secret and private keys in the own slot of each member that has any, and has answered.
struct OwnKeys(Vec<(MemberId, Vec<LeftOutObject>)>);

impl OwnKeys {
    fn dependencies(&self) -> impl Iterator<Item = Dependency> {
        self.0.iter().map(|(member, keys)| Dependency {
            kind: DependencyKind::OwnKeys,
            members: vec![*member],
            count: keys.len(),
            names: keys
                .iter()
                .take(limits::DEPENDENCY_EXAMPLES_MAX)
                .map(|key| quoted_label(&key.label))
                .collect(),
        })
    }

    /// In the order of their handles, which follow the ids of the group's objects.
    fn coverage(&self, members: &Members) -> Vec<CoverageRow> {
        let mut rows = Vec::new();
        for (holder, keys) in &self.0 {
            let cell = |member: &MemberId| CoverageCell {
                member: *member,
                state: match member == holder {
                    true => CoverageState::Present,
                    false => CoverageState::Excluded { why: format!("member-only key of {holder}") },
                },
            };
            rows.extend(keys.iter().map(|key| CoverageRow {
                object: key.object,
                class: key.class,
                label: key.label.clone(),
                members: members.keys().map(cell).collect(),
            }));
        }
        rows.sort_by_key(|row| row.object);
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconciler::catalog::tests::object;
    use keyraft_core::domain::{ObjectClass, PartitionId};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn gaps_are_the_objects_whose_cells_show_a_gap(
            count in 0u64..120,
            answers in proptest::collection::vec(
                proptest::option::of((0u64..130, proptest::collection::vec(0u64..130, 0..4))),
                1..4,
            ),
        ) {
            let (state, mut catalog) = (State::default(), Catalog::default());
            let class = |id| if id % 3 == 0 { ObjectClass::Data } else { ObjectClass::SecretKey };
            let objects = Vec::from_iter((1..=count).map(|id| object(id, class(id))));
            objects.iter().for_each(|row| catalog.set(row.content.object, Some((row, PartitionId::DEFAULT)), None));
            let progress = |(reached, failed): (u64, Vec<u64>)| TokenProgress {
                failures: failed.into_iter().map(|id| (ObjectId(id), (String::new(), 1))).collect(),
                reached: LogIndex(reached),
            };
            let members: Members = (1..).map(MemberId).zip(answers.into_iter().map(|it| it.map(progress))).collect();
            let with = |has: fn(&[CoverageCell]) -> bool| {
                let selected = objects.iter().filter(|row| has(&cells(&state, row, None, &members)));
                Vec::from_iter(selected.map(|row| row.content.object))
            };
            let missing = with(|cells| cells.iter().any(|cell| cell.state.is_missing()));
            let complete = with(|cells| cells.iter().all(|cell| cell.state == CoverageState::Present));
            let (first, total) = find_gaps(&state, &catalog, &members);
            prop_assert_eq!(&first[..], &missing[..missing.len().min(FOUND_OBJECTS_MAX + 1)]);
            let summary = summarize(&members, (catalog.count(), total), &[]);
            prop_assert_eq!(summary.unread, if members.values().all(Option::is_none) { count } else { 0 });
            prop_assert_eq!(
                (summary.complete, summary.missing, summary.objects()),
                (complete.len() as u64, missing.len() as u64, count)
            );
        }
    }
}
