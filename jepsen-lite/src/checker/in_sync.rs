//! A created key is immediately usable at every in-sync member. After the answer, the key is used at each
//! member, and the member's state is read before and after that. A member that was in sync both times must
//! have the key. `absent`: the member does not know the key. `lacking`: it knows the key, but its token does
//! not have it.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::Function;
use std::collections::BTreeMap;

/// The minimum percentage of these attempts that must be answered, for the whole run and for each member
/// while it is in sync. More than half are answered while faults start and end. In fence mode, a member that
/// may be isolated has to refuse, and still considers itself in sync until it learns otherwise, so those
/// attempts do not count.
const ANSWERED_PERCENT: i64 = 25;
/// With fewer attempts, the percentage of a single member is not checked.
const PROBES_MIN: i64 = 20;

/// Answered and unanswered attempts.
#[derive(Clone, Copy, Default)]
struct ProbeCounts {
    answered: i64,
    unanswered: i64,
}

impl ProbeCounts {
    fn count(&mut self, answered: bool) {
        *(if answered { &mut self.answered } else { &mut self.unanswered }) += 1;
    }

    /// The complaint if too few were answered.
    fn complaint_if_too_few(self, whose: &str) -> Option<String> {
        let all = self.answered + self.unanswered;
        let too_few = all >= PROBES_MIN && self.answered * 100 < all * ANSWERED_PERCENT;
        let Self { answered, .. } = self;
        too_few.then(|| format!("{answered} of {all} attempts {whose} were answered: too few to check"))
    }
}

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let mut complaints = Vec::new();
    let (mut usable, mut excused) = (0, 0);
    let (mut all, mut while_in_sync) = (ProbeCounts::default(), BTreeMap::<i64, ProbeCounts>::new());
    for (at, probe) in analysis.nemesis_values(&Function::Probe) {
        let is_true = |key: &str| probe.get(key) == Some(&Value::Bool(true));
        let (in_sync, member) =
            (is_true("in-sync-before") && is_true("in-sync-after"), probe.int_at("member").unwrap_or(-1));
        let result = probe.get("result").and_then(Value::text);
        // A passive member has to refuse. If that were no answer, only its time in partitions would count.
        let answered = matches!(result, Some("ok" | "absent" | "lacking" | "standby"));
        all.count(answered);
        if in_sync && !analysis.isolation.must_not_answer(usize::try_from(member).ok(), at) {
            while_in_sync.entry(member).or_default().count(answered);
        }
        match result {
            Some("ok") => usable += 1,
            Some("absent" | "lacking") if in_sync => {
                let id = probe.int_at("object");
                // It may have been deleted in the meantime.
                let deleted =
                    id.and_then(|id| analysis.first_delete_call(id)).is_some_and(|deleted| deleted < at);
                if deleted {
                    excused += 1;
                } else {
                    let (id, position) = (id.unwrap_or(-1), analysis.describe_position(at));
                    complaints.push(format!("member {member} is in sync and lacks key {id} at {position}"));
                }
            }
            Some("absent" | "lacking") => excused += 1,
            _ => {}
        }
    }
    complaints.extend(all.complaint_if_too_few("of all members"));
    let too_few = |(member, counts): (&i64, &ProbeCounts)| {
        counts.complaint_if_too_few(&format!("of member {member}, in sync,"))
    };
    complaints.extend(while_in_sync.iter().filter_map(too_few));
    let mut finding =
        Finding::requiring_events("in-sync guarantee", usable, "uses of new keys at each member", complaints);
    finding.numbers = vec![("ok", usable as i64), ("silent", all.unanswered), ("excused", excused)];
    finding
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::check;

    #[test]
    fn in_sync_member_without_the_key_is_reported() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.probe(1, 0, true, "ok");
        history.probe(1, 1, true, "absent");
        assert_complaint(&history.check_with(check), "member 1 is in sync and lacks key 1");
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.probe(1, 0, true, "ok");
        history.probe(1, 1, true, "lacking");
        assert_complaint(&history.check_with(check), "member 1 is in sync and lacks key 1");
        assert!(correct_run().check_with(check).passes());
    }

    #[test]
    fn out_of_sync_members_and_deleted_keys_are_excused() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        history.probe(1, 0, true, "ok");
        history.probe(1, 1, false, "absent");
        history.delete(1);
        history.probe(1, 0, true, "absent");
        history.probe(1, 1, true, "silent");
        let finding = history.check_with(check);
        assert!(finding.passes(), "{finding:?}");
        assert!(finding.numbers.contains(&("excused", 2)), "{finding:?}");
    }

    #[test]
    fn member_that_stays_silent_is_reported() {
        let check_silence = |probes: u64, in_sync: bool| {
            let mut history = HistoryBuilder::new("serve");
            history.create(1);
            for _ in 0..30 {
                history.probe(1, 0, true, "ok");
            }
            for _ in 0..probes {
                history.probe(1, 1, in_sync, "silent");
            }
            history.probe(1, 1, true, "ok");
            history.check_with(check)
        };
        assert!(check_silence(3, true).passes() && check_silence(19, false).passes());
        let check_partition = |mode: &str, healed: bool| {
            let mut history = HistoryBuilder::new(mode);
            history.create(1);
            history.probe(1, 1, true, "ok");
            (0..30).for_each(|_| history.probe(1, 0, true, "ok"));
            history.fault("partition", true, &[1]);
            if healed {
                history.heal("partition", true);
            }
            (0..30).for_each(|_| history.probe(1, 1, true, "silent"));
            history.check_with(check)
        };
        assert!(check_partition("fence", false).passes(), "{:?}", check_partition("fence", false));
        assert_complaint(&check_partition("serve", false), "too few to check");
        assert_complaint(&check_partition("fence", true), "too few to check");
        assert_complaint(
            &check_silence(19, true),
            "1 of 20 attempts of member 1, in sync, were answered: too few to check",
        );
        assert_complaint(&check_silence(99, false), "31 of 130 attempts of all members were answered");
    }

    #[test]
    fn refusals_of_a_passive_member_are_answers_but_no_uses() {
        let check_with_primary = |result: &str| {
            let mut history = HistoryBuilder::new("serve");
            history.create(1);
            (0..205).for_each(|_| history.probe(1, 1, true, "standby"));
            (0..46).for_each(|_| history.probe(1, 1, true, "silent"));
            (0..20).for_each(|_| history.probe(1, 0, true, result));
            history.check_with(check)
        };
        assert!(check_with_primary("ok").passes());
        assert_complaint(&check_with_primary("silent"), "0 of 20 attempts of member 0");
        assert_complaint(&check_with_primary("standby"), "nothing was checked");
    }

    #[test]
    fn run_without_probes_fails() {
        let mut history = HistoryBuilder::new("serve");
        history.create(1);
        assert_complaint(&history.check_with(check), "nothing was checked");
    }
}
