//! The reconciler's loop: waits for changes of the replicated state, applies them to the token, and reports
//! to the primary.

use super::import_progress::{Progress, ReconcileFailure, retry_pause};
use super::object_index::ObjectIndex;
use super::plan::{Step, plan};
use super::stored_keys::{StoredKeys, open_stored};
use super::sync_report::comparison;
use crate::envelope::EnvelopeKeys;
use crate::local_changes::LocalChanges;
use crate::raft::AppliedState;
use crate::telemetry::{LogThrottle, Metrics};
use futures::future::BoxFuture;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{ContentKey, EnvelopeContent, GroupId, MemberId, ObjectId, Residency};
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{Comparison, ObjectReport, ObjectStatus, Report, TokenHealth};
use keyraft_state::{Phase, State};
use keyraft_token::{Token, TokenError, TokenErrorCause};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

/// Sends reports to the primary. A lost report is harmless, because the next one contains everything again.
pub trait Reporter: Send + Sync + 'static {
    /// Sends the latest report. Never blocks.
    fn report(&self, report: Report);
}

/// Makes one member's token match the replicated state.
pub struct Reconciler {
    /// This member.
    pub me: MemberId,
    /// Its group.
    pub group: GroupId,
    /// The replicated state.
    pub state: Arc<AppliedState>,
    /// The member's token.
    pub token: Token,
    /// Decrypts envelopes.
    pub keys: Arc<EnvelopeKeys>,
    /// Objects that were deleted on this member only.
    pub local_changes: Arc<LocalChanges>,
    /// The index of objects, updated by the reconciler.
    pub index: Arc<ObjectIndex>,
    /// Its progress, updated by the reconciler.
    pub progress: Arc<Progress>,
    /// True once a quorum has confirmed the state since this start.
    pub confirmed: watch::Receiver<bool>,
    /// Requests to compare everything and to return the result.
    pub comparisons: mpsc::Receiver<oneshot::Sender<Comparison>>,
    /// Counts the imports.
    pub metrics: Arc<Metrics>,
    /// Sends reports.
    pub reporter: Arc<dyn Reporter>,
    /// The clock for pauses.
    pub clock: MemberClock,
}

/// What one round leaves for the next.
#[derive(Default)]
struct Backlog {
    /// Objects to compare in the next round.
    scope: BTreeSet<ObjectId>,
    /// Objects that failed, until they succeed.
    reconcile_failures: BTreeMap<ObjectId, ReconcileFailure>,
    /// The objects that failed in this round.
    failed: BTreeSet<ObjectId>,
}

impl Reconciler {
    /// Runs until `stop`.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        if let Residency::OnDemand { .. } = self.token.profile().residency {
            self.token.import_on_demand_from(Arc::new(StoredKeys {
                group: self.group,
                state: Arc::downgrade(&self.state),
                keys: self.keys.clone(),
                clock: self.clock,
                warnings: LogThrottle::default(),
            }));
        }
        let mut backlog = Backlog { scope: self.all_objects(), ..Backlog::default() };
        let mut tick = tokio::time::interval(limits::MEMBER_HEARTBEAT);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let state = self.state.clone();
        let mut new_generations = self.keys.changes();
        // The caller that requested the comparison of the next round.
        let mut requester: Option<oneshot::Sender<Comparison>> = None;
        while !*stop.borrow() {
            let (scope, steps) = self.round(&mut backlog).await;
            self.reporter.report(self.progress.report());
            if let Some(requester) = requester.take() {
                let is_imported = |id| self.token.imported_version(id).is_some();
                let report = self.state.read(|state| {
                    comparison(state, self.me, &scope, &steps, &backlog.reconcile_failures, is_imported)
                });
                // The caller may have stopped waiting.
                let _ = requester.send(report);
            }
            tokio::select! {
                () = state.changed() => {}
                Ok(()) = new_generations.changed() => {}
                _ = tick.tick() => {}
                Some(sender) = self.comparisons.recv() => {
                    backlog.scope = self.all_objects();
                    backlog.reconcile_failures.clear();
                    requester = Some(sender);
                }
                Ok(()) = self.confirmed.changed() => backlog.scope = self.all_objects(),
                _ = stop.changed() => {}
            }
        }
    }

    /// All objects in the replicated state, in the index or in the token.
    fn all_objects(&self) -> BTreeSet<ObjectId> {
        let mut all: BTreeSet<ObjectId> =
            self.state.read(|state| state.objects().map(|(id, _)| id).collect());
        all.extend(self.index.ids());
        all.extend(self.token.imported_versions().into_keys());
        all
    }

    /// Compares once. Returns the compared objects and the planned steps.
    async fn round(&mut self, backlog: &mut Backlog) -> (BTreeSet<ObjectId>, Vec<Step>) {
        // Changes after this index belong to the next round, even if the state that is read below already
        // contains them.
        let (dirty, scanned) = self.state.take_changes();
        if dirty.all {
            backlog.scope = self.all_objects();
        }
        backlog.scope.extend(dirty.objects);
        let now = self.clock.now();
        let due = backlog.reconcile_failures.iter().filter(|(_, t)| t.next <= now).map(|(id, _)| *id);
        backlog.scope.extend(due);
        let scope = std::mem::take(&mut backlog.scope);
        let confirmed = *self.confirmed.borrow();
        let steps = self.state.read(|state| {
            let imported_version = |id| self.token.imported_version(id);
            plan(state, self.me, imported_version, |id| self.local_changes.is_deleted(id), &scope, confirmed)
        });
        backlog.failed.clear();
        self.update_index(&scope, backlog);
        // Objects that are already in the next scope wait for their generation.
        if backlog.scope.is_empty() {
            self.progress.note_scanned(scanned);
        }
        self.run_steps(&steps, backlog).await;
        let failed = std::mem::take(&mut backlog.failed);
        backlog.reconcile_failures.retain(|id, _| failed.contains(id) || !scope.contains(id));
        let pending = self.state.read(|state| self.pending(state, &backlog.reconcile_failures));
        let is_complete = backlog.scope.is_empty()
            && backlog.reconcile_failures.keys().all(|id| pending.iter().any(|row| row.object == *id));
        self.progress.note_round(scanned, pending, backlog.reconcile_failures.clone(), is_complete);
        (scope, steps)
    }

    /// Updates the index of objects for these objects.
    fn update_index(&self, scope: &BTreeSet<ObjectId>, backlog: &mut Backlog) {
        for &id in scope {
            let content = self.state.read(|state| state.object(id).map(|object| object.content));
            match content {
                None => self.index.remove(id),
                Some(name) if self.index.version(id) == Some(name.version) => {}
                Some(name) if self.defer_without_key(name, backlog) => {}
                Some(name) => match self.open(name) {
                    Ok(content) => self.index.enter(id, name.version, &content.record),
                    Err(reason) => self.record_failure(backlog, id, reason, false),
                },
            }
        }
    }

    async fn run_steps(&self, steps: &[Step], backlog: &mut Backlog) {
        let mut imports = Vec::new();
        for step in steps {
            match *step {
                Step::Import(name) => imports.push(name),
                Step::Drop(object) => {
                    if let Err(error) = self.token.drop_object(object).await {
                        self.record_failure(backlog, object, error.to_string(), false);
                    }
                }
            }
        }
        let is_long = imports.len() > limits::IMPORT_BATCH;
        if is_long {
            info!(
                code = Event::CatchingUp.code(),
                objects = imports.len(),
                "catching up: importing keys into the token"
            );
        }
        for batch in imports.chunks(limits::IMPORT_BATCH) {
            self.import(batch, backlog).await;
        }
        if is_long {
            info!(
                code = Event::CaughtUp.code(),
                objects = imports.len(),
                import_failures = backlog.reconcile_failures.len(),
                "caught up"
            );
        }
    }

    async fn import(&self, batch: &[ContentKey], backlog: &mut Backlog) {
        let mut opened = Vec::with_capacity(batch.len());
        for &name in batch {
            // During a long round, the object may have been rewrapped, and its old envelope deleted.
            let name =
                self.state.read(|state| state.object(name.object).map_or(name, |object| object.content));
            if self.defer_without_key(name, backlog) || self.defer_without_clone(name, backlog) {
                continue;
            }
            match self.open(name) {
                Ok(content) => opened.push((name, content)),
                Err(reason) => self.record_failure(backlog, name.object, reason, false),
            }
        }
        let names: Vec<ObjectId> = opened.iter().map(|(name, _)| name.object).collect();
        let results = self.token.import_many(opened).await;
        for (object, result) in names.into_iter().zip(results) {
            self.metrics.imported(result.is_ok());
            if let Err(error) = result {
                let tries = backlog.reconcile_failures.get(&object).map_or(0, |failure| failure.tries) + 1;
                // A single error code of this kind may be a temporary problem of the device, and the key may
                // even have been imported.
                let is_certain = !error.is_ambiguous() || tries >= limits::REFUSALS_MIN;
                let refused = is_certain && error.cause() == TokenErrorCause::Refused;
                self.record_failure(backlog, object, error.to_string(), refused);
            }
        }
    }

    /// Leaves a key to the next round if the group replicates by cloning, and has yet to clone it for this token.
    fn defer_without_clone(&self, name: ContentKey, backlog: &mut Backlog) -> bool {
        let cloned_for = self
            .state
            .read(|state| state.smks().find(|smk| smk.generation == name.generation)?.cloning.clone());
        let is_missing =
            cloned_for.is_some_and(|list| !self.token.can_unwrap_clones(name.generation, &list.tokens));
        if is_missing {
            backlog.scope.insert(name.object);
        }
        is_missing
    }

    /// Leaves an object to the next round if this member lacks its generation: it is about to import that one, or it
    /// has joined after its retirement and is still applying old entries.
    fn defer_without_key(&self, name: ContentKey, backlog: &mut Backlog) -> bool {
        let is_missing = self.keys.get_even_if_retired(name.generation).is_none();
        if is_missing {
            backlog.scope.insert(name.object);
        }
        is_missing
    }

    fn open(&self, name: ContentKey) -> Result<EnvelopeContent, String> {
        open_stored(&self.state, &self.keys, self.group, name)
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
                let is_imported = self.token.imported_version(id) == Some(object.content.version);
                let status = match (&object.phase, reconcile_failures.get(&id)) {
                    (_, Some(t)) if t.refused => ObjectStatus::Refused(t.reason.clone()),
                    (_, Some(t)) => ObjectStatus::Failing(t.reason.clone()),
                    (Phase::Creating(_), None) if is_imported || !object.is_held_by(self.me) => {
                        ObjectStatus::Held
                    }
                    (Phase::Deleting(_), None)
                        if self.token.imported_version(id).is_none()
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

/// What was last observed about a token.
struct TokenMonitor {
    /// The time of the last check.
    last_check: Instant,
    /// The time of the next health check.
    next_check: Instant,
    /// Since when the token has answered as if this process were not logged in.
    login_lost_since: Option<Instant>,
}

/// Monitors the token until `stop`. Marks it as failed when a call hangs or the health check fails, and as
/// healthy again once neither is true. The health check runs regularly, and soon after an error that may
/// indicate a broken token. If only a new process can use the token again, this process is told to exit.
pub async fn watch_token(
    token: Token,
    progress: Arc<Progress>,
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
    clock: MemberClock,
    mut stop: watch::Receiver<bool>,
) {
    let mut tick = tokio::time::interval(limits::TOKEN_HANG_CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut monitor =
        TokenMonitor { last_check: clock.now(), next_check: clock.now(), login_lost_since: None };
    let mut running_check = None;
    loop {
        let health = tokio::select! {
            _ = tick.tick() => None,
            () = token.failure_suspected() => {
                monitor.next_check = clock.now();
                None
            }
            health = wait_for_health_check(&mut running_check) => Some(health),
            _ = stop.changed() => return,
        };
        if health.is_some() {
            running_check = None;
        }
        let now = clock.now();
        let slept = now.saturating_duration_since(std::mem::replace(&mut monitor.last_check, now));
        if slept >= limits::ATTEMPT / 2 {
            // If the whole process was suspended, every call seems to hang. Check once more before deciding.
            tick.reset();
            continue;
        }
        if let Some(time) = token.check_for_hung_call() {
            // Abandon the running health check: it is queued behind the hung call, or is the hung call
            // itself.
            running_check = None;
            monitor.next_check = now;
            report_token_failure(
                &progress,
                format!("a call of its library has not returned for {} s", time.as_secs()),
            );
            if time >= limits::TOKEN_HANG_MAX {
                progress.give_up(format!(
                    "a call of the token's library has not returned for {} s",
                    time.as_secs()
                ));
            }
            continue;
        }
        if let Some(health) = health {
            monitor.next_check = now + limits::HEALTH_CHECK_INTERVAL;
            process_health_check(health, &progress, &comparisons, &mut monitor, now);
        }
        if running_check.is_none() && now >= monitor.next_check {
            // The health check has its own timeout, which takes into account that the token may be generating
            // a key.
            let token = token.clone();
            running_check = Some(Box::pin(async move { token.check_health().await }));
        }
    }
}

type HealthCheck = BoxFuture<'static, Result<(), TokenError>>;

/// Waits for the end of the health check. Never returns if none is running.
async fn wait_for_health_check(running_check: &mut Option<HealthCheck>) -> Result<(), TokenError> {
    match running_check {
        Some(running_check) => running_check.await,
        None => std::future::pending().await,
    }
}

fn process_health_check(
    health: Result<(), TokenError>,
    progress: &Progress,
    comparisons: &mpsc::Sender<oneshot::Sender<Comparison>>,
    monitor: &mut TokenMonitor,
    now: Instant,
) {
    let error = match health {
        Ok(()) => {
            monitor.login_lost_since = None;
            if progress.note_token(TokenHealth::Healthy) {
                info!(
                    code = Event::TokenRecovered.code(),
                    "the token works again: this member imports what it missed and serves again"
                );
                // Failed objects are retried at once. Nobody waits for the result, and a comparison that is
                // already requested has the same effect.
                let _ = comparisons.try_send(oneshot::channel().0);
            }
            return;
        }
        Err(error) => error,
    };
    let since = error.is_login_lost().then(|| monitor.login_lost_since.unwrap_or(now));
    monitor.login_lost_since = since;
    if since.is_some_and(|since| now.saturating_duration_since(since) >= limits::LOGIN_LOST_MAX) {
        progress.give_up(format!("the token no longer recognizes this process: {error}"));
    }
    report_token_failure(progress, error.to_string());
}

fn report_token_failure(progress: &Progress, reason: String) {
    if progress.set_token_failed(&reason) {
        tracing::error!(
            code = Event::TokenFailed.code(),
            reason,
            "the token failed: this member serves no keys until it works again. If it does not recover by \
             itself, repair or replace it, then run 'keyraft recover' and start the member again"
        );
    }
}
