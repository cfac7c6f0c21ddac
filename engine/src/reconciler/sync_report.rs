//! The report of `synchronize` for one member: what was done for each object, or why it failed. Pure.

use super::import_progress::ReconcileFailure;
use super::plan::Step;
use keyraft_core::domain::{MemberId, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{Compared, Comparison, ComparisonTotals};
use keyraft_state::{Phase, State};
use std::collections::{BTreeMap, BTreeSet};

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
    use super::*;
    use keyraft_core::domain::{ContentKey, Generation, Version};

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
