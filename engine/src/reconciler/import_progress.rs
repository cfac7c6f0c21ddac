//! The progress of this member's reconciler, for `status`, `coverage` and the primary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use keyraft_core::domain::{LogIndex, MemberId, ObjectId, UnsupportedReason};
use keyraft_core::limits;
use keyraft_protocol::{Compared, Comparison, ComparisonTotals, Fitness, ObjectReport, Report, TokenHealth};
use keyraft_state::{Phase, State};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::plan::Step;

/// An object that could not be imported or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconcileFailure {
    /// The reason, for the operator.
    pub reason: String,
    /// Attempts so far.
    pub tries: u32,
    /// True if the token is healthy and refused the object.
    pub refused: bool,
    /// The earliest time of the next attempt.
    pub next: Instant,
}

/// The pause before attempt `tries + 1`. It doubles from 200 ms (after the first attempt) to 10 s.
pub fn retry_pause(tries: u32) -> Duration {
    Duration::from_millis(100 << tries.min(7)).min(Duration::from_secs(10))
}

/// The progress of the reconciler, for concurrent readers.
pub struct Progress {
    scanned: watch::Sender<LogIndex>,
    /// Why the token can only be used by a new process.
    given_up: watch::Sender<Option<String>>,
    /// The error of a health check that has failed for too long.
    lasting_failure: watch::Sender<Option<String>>,
    /// Every use of a key reads it, and must not wait for the reconciler.
    token: ArcSwap<TokenHealth>,
    inner: Mutex<Inner>,
}

struct Inner {
    reached: LogIndex,
    pending: Vec<ObjectReport>,
    reconcile_failures: BTreeMap<ObjectId, ReconcileFailure>,
    /// Existing keys of types that the token lacks. They may be many, and trying them again is useless.
    unsupported: BTreeMap<ObjectId, UnsupportedReason>,
    /// Refused keys that the group allows this member to lack. Only a new comparison tries them again.
    allowed_refusals: BTreeMap<ObjectId, ReconcileFailure>,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            scanned: watch::Sender::new(LogIndex(0)),
            given_up: watch::Sender::new(None),
            lasting_failure: watch::Sender::new(None),
            token: ArcSwap::from_pointee(TokenHealth::Healthy),
            inner: Mutex::new(Inner {
                reached: LogIndex(0),
                pending: Vec::new(),
                reconcile_failures: BTreeMap::new(),
                unsupported: BTreeMap::new(),
                allowed_refusals: BTreeMap::new(),
            }),
        }
    }
}

impl Progress {
    /// All objects up to this index are in the token, deleted or excluded.
    pub fn reached(&self) -> LogIndex {
        self.inner.lock().reached
    }

    /// The index of objects is complete up to this log index.
    pub fn scanned(&self) -> watch::Receiver<LogIndex> {
        self.scanned.subscribe()
    }

    /// The objects that failed, with reason and number of attempts.
    pub fn reconcile_failures(&self) -> BTreeMap<ObjectId, ReconcileFailure> {
        self.inner.lock().reconcile_failures.clone()
    }

    /// True if an object is among them.
    pub fn has_failed(&self, object: ObjectId) -> bool {
        self.inner.lock().reconcile_failures.contains_key(&object)
    }

    /// The same with the refusals that the group allows, which may be many.
    pub fn all_failures(&self) -> BTreeMap<ObjectId, ReconcileFailure> {
        let inner = self.inner.lock();
        inner
            .allowed_refusals
            .iter()
            .chain(&inner.reconcile_failures)
            .map(|(id, row)| (*id, row.clone()))
            .collect()
    }

    pub(super) fn allow_refusals(&self, refusals: Vec<(ObjectId, ReconcileFailure)>) {
        self.inner.lock().allowed_refusals.extend(refusals);
    }

    /// Makes the allowed refusals among some objects, or all, failures again, and returns them.
    pub(super) fn retry_refusals(
        &self,
        among: Option<&BTreeSet<ObjectId>>,
    ) -> BTreeMap<ObjectId, ReconcileFailure> {
        let Inner { allowed_refusals: allowed, reconcile_failures, .. } = &mut *self.inner.lock();
        let retried = match among.filter(|_| !allowed.is_empty()) {
            Some(objects) => objects.iter().filter_map(|id| allowed.remove_entry(id)).collect(),
            None => std::mem::take(allowed),
        };
        reconcile_failures.extend(retried.clone());
        retried
    }

    /// The number of existing keys whose type the token lacks. They are not among the failures.
    pub fn unsupported_count(&self) -> usize {
        self.inner.lock().unsupported.len()
    }

    /// Why the healthy token does not hold a key that the log does not exclude it from.
    pub fn refusal(&self, object: ObjectId) -> Option<String> {
        let inner = self.inner.lock();
        let refused = inner.reconcile_failures.get(&object).filter(|failure| failure.refused);
        let unsupported = || inner.unsupported.get(&object).map(|why| why.for_existing_key());
        refused
            .or(inner.allowed_refusals.get(&object))
            .map(|failure| failure.reason.clone())
            .or_else(unsupported)
    }

    /// One of the keys with a [`Progress::refusal`], preferably of an unsupported type, and the number of all.
    pub fn first_refused(&self) -> Option<(ObjectId, usize)> {
        let inner = self.inner.lock();
        let refused = || inner.reconcile_failures.iter().filter(|(_, row)| row.refused).map(|(id, _)| id);
        let first = *inner.unsupported.keys().chain(refused()).next()?;
        Some((first, inner.unsupported.len() + refused().count()))
    }

    /// True if it is the first such key.
    pub(super) fn note_unsupported(&self, object: ObjectId, why: UnsupportedReason) -> bool {
        let unsupported = &mut self.inner.lock().unsupported;
        unsupported.insert(object, why).is_none() && unsupported.len() == 1
    }

    /// Forgets the unsupported keys among `compared` that the token no longer needs.
    pub(super) fn retain_unsupported(
        &self,
        compared: &BTreeSet<ObjectId>,
        is_needed: impl Fn(ObjectId) -> bool,
    ) {
        if self.unsupported_count() > 0 {
            for object in compared.iter().filter(|object| !is_needed(**object)) {
                self.inner.lock().unsupported.remove(object);
            }
        }
    }

    pub fn token(&self) -> TokenHealth {
        TokenHealth::clone(&self.token.load())
    }

    /// Stores the token's health. True if it changed.
    pub fn note_token(&self, health: TokenHealth) -> bool {
        self.token() != health && *self.token.swap(health.clone().into()) != health
    }

    /// Records that the token has failed. True if it was healthy before. The reason may change while it is
    /// failed.
    pub(super) fn set_token_failed(&self, reason: &str) -> bool {
        *self.token.swap(TokenHealth::Failed(reason.to_string()).into()) == TokenHealth::Healthy
    }

    /// Records that only a new process can use the token again.
    pub(super) fn give_up(&self, reason: String) {
        self.given_up.send_replace(Some(reason));
    }

    /// The reason why only a new process can use the token again, once that is the case.
    pub fn given_up(&self) -> watch::Receiver<Option<String>> {
        self.given_up.subscribe()
    }

    pub(super) fn set_lasting_failure(&self, error: Option<String>) {
        self.lasting_failure.send_if_modified(|old| std::mem::replace(old, error) != *old);
    }

    /// The error of the token's health check, while it has failed for too long.
    pub fn lasting_failure(&self) -> watch::Receiver<Option<String>> {
        self.lasting_failure.subscribe()
    }

    /// The current report. The sender adds the member's fitness to lead.
    pub fn report(&self) -> Report {
        let inner = self.inner.lock();
        Report {
            reached: inner.reached,
            objects: inner.pending.clone(),
            token: self.token(),
            fitness: Fitness::default(),
            stuck: inner.reconcile_failures.values().any(|failure| !failure.refused),
        }
    }

    pub(super) fn note_round(
        &self,
        scanned: LogIndex,
        pending: Vec<ObjectReport>,
        reconcile_failures: BTreeMap<ObjectId, ReconcileFailure>,
        is_complete: bool,
    ) {
        let mut inner = self.inner.lock();
        inner.pending = pending;
        inner.reconcile_failures = reconcile_failures;
        if is_complete {
            inner.reached = inner.reached.max(scanned);
        }
    }

    /// Records how far the index of objects is complete. This is done before the imports, which can take
    /// long.
    pub(super) fn note_scanned(&self, scanned: LogIndex) {
        self.scanned.send_if_modified(|at| {
            let is_later = scanned > *at;
            *at = scanned.max(*at);
            is_later
        });
    }
}

// The report of `synchronize` for one member: what was done for each object, or why it failed. Pure.

/// Creates the report of a comparison at `me` from the compared objects, the planned steps, the failures and
/// the objects now in the token.
pub fn comparison(
    state: &State,
    me: MemberId,
    scope: &BTreeSet<ObjectId>,
    steps: &[Step],
    reconcile_failures: &BTreeMap<ObjectId, ReconcileFailure>,
    is_present: impl Fn(ObjectId) -> bool,
) -> Comparison {
    let planned: BTreeMap<ObjectId, Compared> = steps
        .iter()
        .map(|step| match step {
            Step::Import(name) => (name.object, Compared::Imported),
            Step::Drop(object) => (*object, Compared::Dropped),
        })
        .collect();
    let failed = |reason: &str| Some(Compared::Cannot { why: reason.to_string() });
    let action = |id: ObjectId| {
        if let Some(failure) = reconcile_failures.get(&id) {
            return failed(&failure.reason);
        }
        if let Some(planned) = planned.get(&id) {
            return Some(planned.clone());
        }
        match state.object(id).filter(|row| !matches!(row.phase, Phase::Deleting(_))) {
            Some(row) => match row.excluded.get(&me) {
                Some(refusal) => failed(&refusal.reason),
                None => Some(Compared::Kept),
            },
            None if is_present(id) => failed(
                "it is not in the group's state any more, and no quorum has confirmed that since this start",
            ),
            None => None,
        }
    };
    let mut rows: Vec<(ObjectId, Compared)> =
        scope.iter().filter_map(|id| Some((*id, action(*id)?))).collect();
    let mut totals = ComparisonTotals::default();
    rows.iter().for_each(|(_, action)| totals.count(action));
    rows.sort_by_key(|(_, action)| action.urgency());
    let mut bytes = 0;
    let fits = |(_, action): &&(ObjectId, Compared)| {
        bytes += action.bytes();
        bytes <= limits::COMPARISON_MAX_BYTES
    };
    let count = rows.iter().take(limits::ROWS_MAX).take_while(fits).count();
    let more = rows.len() > count;
    rows.truncate(count);
    Comparison { totals, rows, more }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{ContentKey, Generation, Version};

    use super::*;

    fn name(object: u64) -> ContentKey {
        ContentKey { object: ObjectId(object), version: Version(1), generation: Generation(1) }
    }

    fn reconcile_failure(reason: &str) -> ReconcileFailure {
        let next = keyraft_core::clock::Clock.now();
        ReconcileFailure { reason: reason.into(), tries: 1, refused: true, next }
    }

    #[test]
    fn failures_are_listed_before_completed_steps() {
        let scope = (1..=5).map(ObjectId).collect();
        let steps = [Step::Import(name(1)), Step::Import(name(2)), Step::Drop(ObjectId(3))];
        let reconcile_failures = [(ObjectId(2), reconcile_failure("full"))].into();
        let is_present = |id| id == ObjectId(4);
        let report =
            comparison(&State::default(), MemberId(1), &scope, &steps, &reconcile_failures, is_present);
        let ids: Vec<u64> = report.rows.iter().map(|(id, _)| id.0).collect();
        assert_eq!(ids, [2, 4, 1, 3], "the fifth object is neither in the state nor in the token");
        assert_eq!(report.rows[0].1, Compared::Cannot { why: "full".into() });
        assert!(matches!(&report.rows[1].1, Compared::Cannot { why } if why.contains("quorum")));
        assert_eq!(report.rows[2].1, Compared::Imported);
        assert_eq!(report.rows[3].1, Compared::Dropped);
        let totals = ComparisonTotals { imported: 1, dropped: 1, kept: 0, cannot: 2 };
        assert_eq!((report.totals, report.more), (totals, false));
    }

    #[test]
    fn rows_are_limited_but_totals_are_complete() {
        let many = limits::ROWS_MAX as u64 + 5;
        let scope: BTreeSet<ObjectId> = (1..=many).map(ObjectId).collect();
        let steps: Vec<Step> = scope.iter().map(|id| Step::Drop(*id)).collect();
        let report = comparison(&State::default(), MemberId(1), &scope, &steps, &BTreeMap::new(), |_| false);
        assert_eq!((report.rows.len(), report.totals.dropped, report.more), (limits::ROWS_MAX, many, true));
        let long = reconcile_failure(&"x".repeat(limits::COMPARISON_MAX_BYTES / 2));
        let reconcile_failures = (1..=3).map(|id| (ObjectId(id), long.clone())).collect();
        let report =
            comparison(&State::default(), MemberId(1), &scope, &steps, &reconcile_failures, |_| false);
        assert!(report.rows.len() < 3 && report.more && report.totals.cannot == 3);
    }
}
