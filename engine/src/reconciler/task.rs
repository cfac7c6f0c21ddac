//! The reconciler's loop: waits for changes of the replicated state, applies them to the token, and reports
//! to the primary.

use super::compare::{Differences, NotIndexed, Replica, Scope, StoredKeys};
use super::import_progress::{Progress, ReconcileFailure, comparison, retry_pause};
use super::plan::{Step, held_before_restart, may_lack_keys};
use super::prepared::{Preparation, Prepared};
use crate::blocking::spawn_blocking;
use crate::telemetry::{LogThrottle, Metrics};
use crate::timer::ticks;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{ContentKey, EnvelopeContent, LogIndex, ObjectId, PartialKeys, UnsupportedReason};
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Comparison, ObjectReport, ObjectStatus, Report};
use keyraft_state::{Phase, State};
use keyraft_token::{TokenError, TokenErrorCause};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Objects that the reconciler compares without a separate thread.
const COMPARE_INLINE_MAX: usize = 256;
/// Failed imports after which a key counts as refused, if the token returns an error code that a broken
/// device returns too.
const REFUSALS_MIN: u32 = 3;

/// Sends reports to the primary. A lost report is harmless, because the next one contains everything again.
pub trait Reporter: Send + Sync + 'static {
    /// Sends the latest report. Never blocks.
    fn report(&self, report: Report);
}

/// Makes one member's token match the replicated state.
pub struct Reconciler {
    /// What it compares.
    pub replica: Arc<Replica>,
    /// The state at this member's start, before it has received any entry.
    pub state_at_start: Option<State>,
    pub progress: Arc<Progress>,
    /// True once a quorum has confirmed the state since this start.
    pub confirmed: watch::Receiver<bool>,
    /// Requests to compare everything and to return the result.
    pub comparisons: mpsc::Receiver<oneshot::Sender<Comparison>>,
    /// Requests to import objects before their entries.
    pub preparations: mpsc::Receiver<Preparation>,
    /// Counts the imports.
    pub metrics: Arc<Metrics>,
    /// Sends reports.
    pub reporter: Arc<dyn Reporter>,
    pub clock: MemberClock,
}

pub(super) type ImportResult = (ObjectId, Result<(), TokenError>);

/// What one round leaves for the next.
#[derive(Default)]
struct Backlog {
    /// Objects to compare in the next round.
    scope: Scope,
    /// Keys that are only listed in the token so far. One batch of them is imported after each round.
    listed: Vec<ContentKey>,
    /// Objects that failed, until they succeed.
    reconcile_failures: BTreeMap<ObjectId, ReconcileFailure>,
    /// Objects to compare again when a quorum has confirmed the state.
    unconfirmed: BTreeSet<ObjectId>,
    /// The objects that failed in this round.
    failed: BTreeSet<ObjectId>,
    prepared: Prepared,
}

impl Reconciler {
    pub async fn run(mut self, stop: CancellationToken) {
        let Replica { group, state, token, keys, .. } = &*self.replica.clone();
        token.import_on_demand_from(Arc::new(StoredKeys {
            group: *group,
            state: Arc::downgrade(state),
            keys: keys.clone(),
            clock: self.clock,
            warnings: LogThrottle::default(),
        }));
        let (mut backlog, mut reported) = (Backlog::default(), None);
        let last_non_routine = state.last_non_routine();
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let mut new_generations = keys.changes();
        // The caller that requested the comparison of the next round.
        let mut requester: Option<oneshot::Sender<Comparison>> = None;
        while !stop.is_cancelled() {
            let differences = self.round(&mut backlog).await;
            let (report, awaited) = (self.progress.report(), *last_non_routine.borrow());
            if reported.as_ref().is_none_or(|before| is_awaited(before, &report, awaited)) {
                self.reporter.report(report.clone());
                reported = Some(report);
            }
            if let Some(requester) = requester.take() {
                // The caller may have stopped waiting.
                let _ = requester.send(self.describe(&differences, &backlog));
            }
            drop(differences);
            if !backlog.listed.is_empty() {
                self.import_listed(&mut backlog).await;
            }
            loop {
                tokio::select! {
                    // It changes nothing that a round would compare or report.
                    Some(request) = self.preparations.recv() => {
                        self.prepare(request, &mut backlog.prepared).await;
                        continue;
                    }
                    () = state.changed() => {}
                    Ok(()) = new_generations.changed() => {}
                    _ = tick.tick() => {}
                    () = std::future::ready(()), if !backlog.listed.is_empty() => {}
                    Some(sender) = self.comparisons.recv() => {
                        backlog.scope.all = true;
                        backlog.reconcile_failures.clear();
                        requester = Some(sender);
                    }
                    Ok(()) = self.confirmed.changed() => backlog.scope.objects.append(&mut backlog.unconfirmed),
                    () = stop.cancelled() => {}
                }
                break;
            }
        }
    }

    fn describe(&self, differences: &Differences, backlog: &Backlog) -> Comparison {
        let Replica { me, state, token, .. } = &*self.replica;
        let is_imported = |id| token.imported_version(id).is_some();
        let (compared, steps) = (&differences.compared, &differences.plan.steps);
        let (mut failures, next) = (backlog.reconcile_failures.clone(), self.clock.now());
        for (id, reason) in compared.iter().filter_map(|id| Some((*id, self.progress.refusal(*id)?))) {
            failures.insert(id, ReconcileFailure { reason, tries: 1, refused: true, next });
        }
        state.read(|state| comparison(state, *me, compared, steps, &failures, is_imported))
    }

    /// Compares once, and executes the steps.
    async fn round(&mut self, backlog: &mut Backlog) -> Differences {
        // Changes after this index belong to the next round, even if the state that is read below already
        // contains them.
        let (dirty, scanned) = self.replica.state.take_changes();
        let mut scope = std::mem::take(&mut backlog.scope);
        scope.objects.extend(self.replica.state.read(|state| backlog.prepared.take_decided(state)));
        scope.prepared = backlog.prepared.ids();
        scope.all |= dirty.all;
        scope.objects.extend(dirty.objects);
        let now = self.clock.now();
        let due = backlog.reconcile_failures.iter().filter(|(_, t)| t.next <= now).map(|(id, _)| *id);
        scope.objects.extend(due);
        let mut differences = self.compare(scope).await;
        let allows_refusals =
            self.replica.state.read(|state| state.options().partial_keys == PartialKeys::Allow);
        backlog
            .reconcile_failures
            .extend(self.progress.retry_refusals(allows_refusals.then_some(&differences.compared)));
        backlog.failed.clear();
        backlog.unconfirmed.extend(&differences.plan.unconfirmed);
        let (outdated, steps) = (std::mem::take(&mut differences.outdated), &mut differences.plan.steps);
        let not_indexed = if let Some(before) = self.state_at_start.take() {
            // Only keys whose envelopes were read are listed.
            let not_indexed = self.update_index(outdated, scanned, false).await;
            self.list_known_keys(before, steps, backlog).await;
            self.run_steps(steps, backlog).await;
            not_indexed
        } else {
            // A few objects are indexed before the first step, and many while the token imports them.
            let indexing = self.update_index(outdated, scanned, !steps.is_empty());
            tokio::join!(biased; indexing, self.run_steps(steps, backlog)).0
        };
        for (object, cause) in not_indexed {
            match cause {
                NotIndexed::Waiting => _ = backlog.scope.objects.insert(object),
                NotIndexed::Unreadable(reason) => self.record_failure(backlog, object, reason, false),
            }
        }
        let failed = std::mem::take(&mut backlog.failed);
        backlog.reconcile_failures.retain(|id, _| failed.contains(id) || !differences.compared.contains(id));
        if allows_refusals {
            self.stop_retrying_refusals(&failed, backlog);
        }
        let me = self.replica.me;
        let (pending, may_lack) = self.replica.state.read(|state| {
            let is_needed = |id| state.object(id).is_some_and(|row| row.is_held_by(me));
            self.progress.retain_unsupported(&differences.compared, is_needed);
            let mut pending = self.pending(state, &backlog.reconcile_failures);
            pending.extend(backlog.prepared.overdue(state, now));
            (pending, may_lack_keys(state, me))
        });
        let is_complete = backlog.scope.objects.is_empty()
            && (may_lack || self.progress.unsupported_count() == 0)
            && backlog.reconcile_failures.iter().all(|(id, failure)| {
                (may_lack && failure.refused) || pending.iter().any(|row| row.object == *id)
            });
        self.progress.note_round(scanned, pending, backlog.reconcile_failures.clone(), is_complete);
        differences
    }

    /// Takes the existing keys that the token keeps refusing out of the backlog, so that later rounds do no work for them.
    fn stop_retrying_refusals(&self, failed: &BTreeSet<ObjectId>, backlog: &mut Backlog) {
        let take = |id: &ObjectId| {
            backlog.reconcile_failures.get(id).filter(|row| row.refused && row.tries >= REFUSALS_MIN)?;
            self.replica
                .state
                .read(|state| state.object(*id).filter(|row| row.phase == Phase::Active).map(drop))?;
            backlog.reconcile_failures.remove_entry(id)
        };
        self.progress.allow_refusals(failed.iter().filter_map(take).collect());
    }

    async fn compare(&self, scope: Scope) -> Differences {
        let confirmed = *self.confirmed.borrow();
        if !scope.all && scope.objects.len() <= COMPARE_INLINE_MAX {
            return self.replica.compare(scope, confirmed);
        }
        self.on_thread(move |replica| replica.compare(scope, confirmed)).await
    }

    /// Indexes the objects that changed up to `scanned`, and returns those that are still outdated.
    async fn update_index(
        &self,
        objects: Vec<ObjectId>,
        scanned: LogIndex,
        is_importing: bool,
    ) -> Vec<(ObjectId, NotIndexed)> {
        let not_indexed = match objects.len() <= COMPARE_INLINE_MAX {
            true => self.replica.update_index(&objects, is_importing),
            false => self.on_thread(move |replica| replica.update_index(&objects, is_importing)).await,
        };
        if !not_indexed.iter().any(|(_, cause)| matches!(cause, NotIndexed::Waiting)) {
            self.progress.note_scanned(scanned);
        }
        not_indexed
    }

    /// Runs work whose duration grows with the number of objects.
    async fn on_thread<T: Send + 'static>(&self, work: impl FnOnce(&Replica) -> T + Send + 'static) -> T {
        let replica = self.replica.clone();
        let result = spawn_blocking(move || work(&replica)).await;
        result.expect("comparisons do not panic, and a runtime that has stopped does not poll this task")
    }

    /// After a restart, only lists the keys that the token has held before, so that the member is in sync without waiting
    /// for their import. A listed key is imported when it is first used, or in the background.
    async fn list_known_keys(&self, before: State, steps: &mut Vec<Step>, backlog: &mut Backlog) {
        let mut remaining = std::mem::take(steps);
        (*steps, backlog.listed) = self
            .on_thread(move |replica| {
                let was_held = held_before_restart(&before, replica.me, replica.token.profile());
                let is_usable = |name: ContentKey| {
                    let entry =
                        replica.index.entry(name.object).filter(|entry| entry.version == name.version);
                    entry.is_some_and(|entry| entry.unsupported_by(replica.token.profile()).is_none())
                };
                let mut listed = Vec::new();
                remaining.retain(|step| match *step {
                    Step::Import(name)
                        if was_held(name)
                            && is_usable(name)
                            && replica.can_import(name)
                            && replica.token.list_key(name) =>
                    {
                        listed.push(name);
                        false
                    }
                    Step::Import(_) | Step::Drop(_) => true,
                });
                (remaining, listed)
            })
            .await;
    }

    /// Imports the newest of the listed keys, unless they were deleted or replaced in the meantime.
    async fn import_listed(&self, backlog: &mut Backlog) {
        let Replica { me, state, token, .. } = &*self.replica;
        let mut batch = backlog.listed.split_off(backlog.listed.len().saturating_sub(limits::IMPORT_BATCH));
        backlog.listed.shrink_to(2 * backlog.listed.len());
        batch.retain(|name| {
            token.imported_version(name.object) == Some(name.version)
                && state.read(|state| state.object(name.object).is_some_and(|object| object.is_held_by(*me)))
        });
        self.import(&batch, backlog).await;
        // A key that stayed listed would count as imported. Without it, the next rounds try again.
        let is_left = |id: &ObjectId| backlog.failed.contains(id) || backlog.scope.objects.contains(id);
        let left: Vec<Step> = batch.iter().map(|name| name.object).filter(is_left).map(Step::Drop).collect();
        self.run_steps(&left, backlog).await;
    }

    async fn run_steps(&self, steps: &[Step], backlog: &mut Backlog) {
        if steps.is_empty() {
            return;
        }
        let mut imports = Vec::new();
        for step in steps {
            match *step {
                Step::Import(name) => imports.push(name),
                Step::Drop(object) => {
                    if let Err(error) = self.replica.token.drop_object(object).await {
                        self.record_failure(backlog, object, error.to_string(), false);
                    }
                }
            }
        }
        // A member that waits for a ceremony comes here in every round.
        let is_long =
            imports.len() > limits::IMPORT_BATCH && imports.iter().any(|name| self.replica.can_import(*name));
        if is_long {
            info!(
                code = Event::CatchingUp.code(),
                objects = imports.len(),
                "catching up: importing keys into the token"
            );
        }
        self.import(&imports, backlog).await;
        if is_long {
            info!(
                code = Event::CaughtUp.code(),
                objects = imports.len(),
                import_failures = backlog.reconcile_failures.len(),
                "caught up"
            );
        }
    }

    async fn import(&self, keys: &[ContentKey], backlog: &mut Backlog) {
        let mut opened = Vec::new();
        for batch in keys.chunks(limits::IMPORT_BATCH).chain([[].as_slice()]) {
            // The token imports one batch while the next one is decrypted.
            let importing = self.import_opened(std::mem::take(&mut opened));
            let (results, ()) =
                tokio::join!(biased; importing, async { opened = self.open_batch(batch, backlog) });
            self.record_results(results, backlog);
        }
    }

    fn open_batch(&self, batch: &[ContentKey], backlog: &mut Backlog) -> Vec<(ContentKey, EnvelopeContent)> {
        let mut opened = Vec::with_capacity(batch.len());
        for &name in batch {
            let name = self.replica.current_content(name.object).unwrap_or(name);
            if !self.replica.can_import(name) {
                backlog.scope.objects.insert(name.object);
                continue;
            }
            match self.replica.open(name) {
                Ok(content) => opened.push((name, content)),
                Err(reason) => self.record_failure(backlog, name.object, reason, false),
            }
        }
        opened
    }

    pub(super) async fn import_opened(
        &self,
        opened: Vec<(ContentKey, EnvelopeContent)>,
    ) -> Vec<ImportResult> {
        if opened.is_empty() {
            return Vec::new();
        }
        let objects: Vec<ObjectId> = opened.iter().map(|(name, _)| name.object).collect();
        objects.into_iter().zip(self.replica.token.import_many(opened).await).collect()
    }

    fn record_results(&self, results: Vec<ImportResult>, backlog: &mut Backlog) {
        for (object, result) in results {
            self.metrics.imported(result.is_ok());
            if let Err(error) = result
                && !self.record_unsupported(object, &error)
            {
                let tries = backlog.reconcile_failures.get(&object).map_or(0, |failure| failure.tries) + 1;
                // A single error code of this kind may be a temporary problem of the device, and the key may
                // even have been imported.
                let is_certain = !error.is_ambiguous() || tries >= REFUSALS_MIN;
                let refused = is_certain && error.cause() == TokenErrorCause::Refused;
                self.record_failure(backlog, object, error.to_string(), refused);
            }
        }
    }

    /// Records an existing key of a type that the token lacks. False for other errors, and where the log will exclude
    /// this member or abort the creation.
    fn record_unsupported(&self, object: ObjectId, error: &TokenError) -> bool {
        let TokenError::UnsupportedReason { algorithm, why } = *error else { return false };
        let exists = |state: &State| state.object(object).is_some_and(|row| row.phase == Phase::Active);
        if why == UnsupportedReason::NotApproved || !self.replica.state.read(exists) {
            return false;
        }
        if self.progress.note_unsupported(object, why) {
            warn!(
                code = Event::KeyNotOnAllMembers.code(), %object, %algorithm, reason = why.for_existing_key(),
                "this member cannot hold a key of the group: 'keyraft coverage' lists all such keys"
            );
        }
        true
    }

    fn record_failure(&self, backlog: &mut Backlog, object: ObjectId, reason: String, refused: bool) {
        let tries = backlog.reconcile_failures.get(&object).map_or(0, |failure| failure.tries) + 1;
        if tries == 1 {
            warn!(
                code = Event::ObjectNotReconciled.code(), %object, reason, refused,
                "an object could not be imported into the token or deleted from it; this will be tried again"
            );
        }
        let next = self.clock.now() + retry_pause(tries);
        backlog.failed.insert(object);
        backlog.reconcile_failures.insert(object, ReconcileFailure { reason, tries, refused, next });
    }

    /// The report about objects that are waiting to be finalized.
    fn pending(
        &self,
        state: &State,
        reconcile_failures: &BTreeMap<ObjectId, ReconcileFailure>,
    ) -> Vec<ObjectReport> {
        state
            .pending_objects()
            .filter_map(|(id, object)| {
                let is_imported = self.replica.token.imported_version(id) == Some(object.content.version);
                let status = match (&object.phase, reconcile_failures.get(&id)) {
                    (_, Some(t)) if t.refused => ObjectStatus::Refused(t.reason.clone()),
                    (_, Some(t)) => ObjectStatus::Failing(t.reason.clone()),
                    (Phase::Creating(_), None) if is_imported || !object.is_held_by(self.replica.me) => {
                        ObjectStatus::Held
                    }
                    (Phase::Deleting(_), None)
                        if self.replica.token.imported_version(id).is_none()
                            || mutant::is_on(Mutant::KeepStaleCopy) =>
                    {
                        ObjectStatus::Dropped
                    }
                    _ => return None,
                };
                Some(ObjectReport { object: id, version: object.content.version, status })
            })
            .take(limits::ROWS_MAX)
            .collect()
    }
}

/// True if the primary may be waiting for what a report says in addition to the previous one. All other progress is sent
/// with the next heartbeat. `awaited` is the last entry of which the primary may want to know that it was reached.
fn is_awaited(before: &Report, now: &Report, awaited: LogIndex) -> bool {
    let known: BTreeMap<_, _> = before.objects.iter().map(|row| (row.object, &row.status)).collect();
    (before.reached < awaited && now.reached > before.reached)
        || (&before.token, before.stuck) != (&now.token, now.stuck)
        || now.objects.iter().any(|row| known.get(&row.object) != Some(&&row.status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Version;

    fn report(reached: u64, objects: &[(u64, ObjectStatus)]) -> Report {
        let row = |(id, status): &(u64, ObjectStatus)| ObjectReport {
            object: ObjectId(*id),
            version: Version(1),
            status: status.clone(),
        };
        Report {
            reached: LogIndex(reached),
            objects: objects.iter().map(row).collect(),
            ..Progress::default().report()
        }
    }

    #[test]
    fn only_reports_that_the_primary_waits_for_are_sent_at_once() {
        let before = report(10, &[(1, ObjectStatus::Held)]);
        let is_sent = |now: Report, awaited| is_awaited(&before, &now, LogIndex(awaited));
        assert!(!is_sent(report(12, &[]), 10), "the object was finalized");
        assert!(is_sent(report(12, &[]), 11) && !is_sent(before.clone(), 11));
        assert!(is_sent(report(10, &[(2, ObjectStatus::Held)]), 10));
        assert!(is_sent(report(10, &[(1, ObjectStatus::Dropped)]), 10));
        assert!(is_sent(Report { stuck: true, ..before.clone() }, 10));
    }

    #[test]
    fn allowed_refusal_is_shown_but_retried_only_when_compared_or_forbidden() {
        let (progress, next) = (Progress::default(), MemberClock::default().now());
        let refusal =
            |id| (ObjectId(id), ReconcileFailure { reason: "no".into(), tries: 3, refused: true, next });
        progress.allow_refusals(vec![refusal(1), refusal(2)]);
        assert!(progress.reconcile_failures().is_empty() && progress.refusal(ObjectId(1)).is_some());
        assert_eq!(progress.retry_refusals(Some(&[ObjectId(2), ObjectId(3)].into())), [refusal(2)].into());
        assert_eq!(progress.all_failures().len(), 2);
        assert_eq!(progress.retry_refusals(None), [refusal(1)].into());
    }
}
