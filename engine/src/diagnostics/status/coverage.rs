//! Which members have which objects: all of them for `coverage`, the gaps for the dashboard, and what follows from the
//! gaps for `status`. The first two get each cell from [`cells`].

use super::Diagnostics;
use crate::backup::own_objects_of;
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, quoted_label, truncated};
use crate::keyring::find_dependencies;
use crate::reconciler::ObjectIndex;
use crate::virtual_slot::Entry;
use futures::future::join_all;
use keyraft_core::domain::{MemberId, ObjectId, PartialKeys};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiResult, CoverageCell, CoverageGaps, CoverageRow, CoverageState, Dependencies, Dependency,
    DependencyKind, LeftOutObject,
};
use keyraft_state::{Object, Phase, State, SyncState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The objects that a member could not import or delete, with the reason and the number of attempts.
type Failures = BTreeMap<ObjectId, (String, u32)>;

/// What is known about the objects in a member's token.
struct MemberProgress {
    member: MemberId,
    is_in_sync: bool,
    /// Its failures, and the log index that its reconciler has reached. None if it did not answer.
    answer: Option<(Failures, u64)>,
}

impl MemberProgress {
    /// True if it has failed to import an object, or is catching up. Nothing is said about a silent member.
    fn may_lack_objects(&self) -> bool {
        self.answer.as_ref().is_some_and(|(failures, _)| !failures.is_empty() || !self.is_in_sync)
    }
}

impl Diagnostics {
    pub async fn coverage(&self, after: Option<ObjectId>) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        let progress = Box::pin(self.progress_of_all(limits::ATTEMPT)).await;
        let entries = self.index.page(after, limits::ROWS_MAX + 1);
        let mut more = entries.len() > limits::ROWS_MAX;
        let mut rows: Vec<CoverageRow> = self.cx.state.read(|state| {
            let row = |(id, entry): (ObjectId, Arc<Entry>)| {
                let object = state.object(id).filter(|object| !matches!(object.phase, Phase::Deleting(_)))?;
                let members = cells(state, (id, object), Some(&entry), &progress).collect();
                Some(CoverageRow { object: id, class: entry.class, label: entry.label.to_string(), members })
            };
            entries.into_iter().take(limits::ROWS_MAX).filter_map(row).collect()
        });
        if !more {
            let members = Vec::from_iter(progress.iter().map(|row| row.member));
            rows.extend(Box::pin(self.own_keys()).await.coverage(&members, after));
            more = rows.len() > limits::ROWS_MAX;
            rows.truncate(limits::ROWS_MAX);
        }
        Ok(Answer::Coverage { rows, more })
    }

    /// The objects that some member lacks, according to this member's state. It needs no quorum.
    pub async fn coverage_gaps(&self) -> ApiResult<Answer> {
        let state = self.cx.state.read(State::clone);
        let members = self.progress_of_all(limits::HEALTH_REPORT_TIMEOUT).await;
        let silent = members.iter().filter(|row| row.answer.is_none()).map(|row| row.member).collect();
        let may_have_gaps = self.progress.may_have_partial_keys()
            || members.iter().any(MemberProgress::may_lack_objects)
            || state.members().any(|(_, row)| !self.index.is_supported_by(&row.info.profile));
        if !may_have_gaps {
            return Ok(Answer::CoverageGaps(CoverageGaps { silent, ..CoverageGaps::default() }));
        }
        // A pass over a million objects would delay the other tasks of this thread.
        let index = self.index.clone();
        let search = spawn_blocking(move || find_gaps(&state, &index, &members));
        let mut gaps = CoverageGaps { silent, ..search.await.map_err(internal)? };
        for row in &mut gaps.rows {
            if let Some(entry) = self.index.entry(row.object) {
                row.label = truncated(&entry.label);
            }
        }
        Ok(Answer::CoverageGaps(gaps))
    }

    /// The keys and mechanisms that depend on some of the members.
    pub async fn dependencies(&self) -> ApiResult<Answer> {
        let ask = |member| async move {
            (member, self.reconcile_failures_of(member, limits::HEALTH_REPORT_TIMEOUT).await)
        };
        let failures = join_all(self.cx.members().into_iter().map(ask));
        let (failures, own_keys) = tokio::join!(biased; failures, Box::pin(self.own_keys()));
        let failures = BTreeMap::from_iter(failures);
        let state = self.cx.state.read(State::clone);
        let (index, is_complete) = self.index_of(&state).await?;
        // Otherwise a member's health report counts the keys that it lacks.
        let is_allowed = state.options().partial_keys == PartialKeys::Allow;
        let silent = failures.iter().filter(|(_, all)| is_allowed && all.is_none()).map(|(id, _)| *id);
        let silent = silent.chain((!is_complete).then_some(self.cx.me)).collect();
        let may_lack =
            self.progress.may_have_partial_keys() || failures.values().flatten().any(|all| !all.is_empty());
        let has_failed = move |member, object| matches!(failures.get(&member), Some(Some(all)) if all.contains_key(&object));
        let search = spawn_blocking(move || find_dependencies(&state, &index, may_lack, has_failed));
        let found = search.await.map_err(internal)?;
        let rows = own_keys.dependencies().chain(found.rows).collect();
        Ok(Answer::Dependencies(Dependencies { rows, silent, ..found }))
    }

    /// The index of objects, and whether every envelope could be read for it. While the group awaits its upgrade, the
    /// reconciler has not filled the member's own index, but `member remove` must know which keys only one member holds.
    async fn index_of(&self, state: &State) -> ApiResult<(Arc<ObjectIndex>, bool)> {
        if !state.awaits_upgrade() {
            return Ok((self.index.clone(), true));
        }
        let (names, keyring) =
            (Vec::from_iter(state.objects().map(|(_, row)| row.content)), self.keyring.clone());
        let read = move || {
            let (index, mut is_complete) = (ObjectIndex::default(), true);
            for name in names {
                match keyring.content(name) {
                    Ok(content) => index.enter(name.object, name.version, &content),
                    Err(_) => is_complete = false,
                }
            }
            (Arc::new(index), is_complete)
        };
        spawn_blocking(read).await.map_err(internal)
    }

    async fn progress_of_all(&self, limit: Duration) -> Vec<MemberProgress> {
        let members: Vec<(MemberId, bool)> = self.cx.state.read(|state| {
            state.members().map(|(id, row)| (id, row.sync_state == SyncState::InSync)).collect()
        });
        let progress_of = |(member, is_in_sync)| async move {
            let reached = async {
                // Another member that is in sync has reached all finalized objects.
                if is_in_sync && member != self.cx.me {
                    return Some(u64::MAX);
                }
                Some(self.cx.ask(member, calls::health_report(), || self.health_report()).await?.reached.0)
            };
            let (failures, reached) =
                tokio::join!(biased; self.reconcile_failures_of(member, limit), reached);
            MemberProgress { member, is_in_sync, answer: failures.zip(reached) }
        };
        join_all(members.into_iter().map(progress_of)).await
    }

    async fn reconcile_failures_of(&self, member: MemberId, limit: Duration) -> Option<Failures> {
        if member == self.cx.me {
            return Some(self.own_reconcile_failures());
        }
        let rows = self.cx.call_member(member, calls::failures(), limit).await.ok()?;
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
                own_objects_of(&self.cx, &self.local_changes, member, limits::HEALTH_REPORT_TIMEOUT).await?;
            keys.retain(|key| key.class.is_resident());
            (!keys.is_empty()).then_some((member, keys))
        };
        OwnKeys(join_all(self.cx.members().into_iter().map(ask)).await.into_iter().flatten().collect())
    }
}

/// The state of an object at each member.
fn cells<'a>(
    state: &'a State,
    (id, object): (ObjectId, &'a Object),
    entry: Option<&'a Entry>,
    members: &'a [MemberProgress],
) -> impl Iterator<Item = CoverageCell> + 'a {
    let state_at = move |MemberProgress { member, answer, .. }: &MemberProgress| {
        if let Some(refusal) = object.excluded.get(member) {
            return CoverageState::Excluded { why: refusal.reason.clone() };
        }
        let row = entry.zip(state.member(*member));
        if let Some(reason) = row.and_then(|(entry, row)| entry.unsupported_by(&row.info.profile)) {
            return CoverageState::Excluded { why: reason.for_existing_key() };
        }
        let Some((failures, reached)) = answer else { return CoverageState::Unknown };
        match failures.get(&id) {
            Some((why, tries)) => CoverageState::Failed { why: why.clone(), tries: *tries },
            None if *reached >= object.index.0 => CoverageState::Present,
            None => CoverageState::Pending,
        }
    };
    members.iter().map(move |row| CoverageCell { member: row.member, state: state_at(row) })
}

/// The rows have no labels yet.
fn find_gaps(state: &State, index: &ObjectIndex, members: &[MemberProgress]) -> CoverageGaps {
    let mut gaps = CoverageGaps::default();
    for (id, object) in state.objects().filter(|(_, object)| !matches!(object.phase, Phase::Deleting(_))) {
        let entry = index.entry(id);
        let mut missing = cells(state, (id, object), entry.as_deref(), members)
            .filter(|cell| !matches!(cell.state, CoverageState::Present | CoverageState::Unknown))
            .peekable();
        if missing.peek().is_none() {
            continue;
        }
        gaps.total += 1;
        if gaps.rows.len() < limits::COVERAGE_GAPS_MAX {
            let members = missing.collect();
            gaps.rows.push(CoverageRow { object: id, class: object.class, label: String::new(), members });
        }
    }
    gaps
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
    fn coverage(&self, members: &[MemberId], after: Option<ObjectId>) -> Vec<CoverageRow> {
        let mut rows = Vec::new();
        for (holder, keys) in &self.0 {
            let cell = |member: &MemberId| CoverageCell {
                member: *member,
                state: match member == holder {
                    true => CoverageState::Present,
                    false => CoverageState::Excluded { why: format!("member-only key of {holder}") },
                },
            };
            rows.extend(keys.iter().filter(|key| Some(key.object) > after).map(|key| CoverageRow {
                object: key.object,
                class: key.class,
                label: key.label.clone(),
                members: members.iter().map(cell).collect(),
            }));
        }
        rows.sort_by_key(|row| row.object);
        rows
    }
}
