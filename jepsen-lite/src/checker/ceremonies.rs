//! In a locked group, ceremonies were completed, and whenever all members reported that the promise holds, no token had
//! a one-time transport key or an opened SMK, and all keys were locked.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::Function;

/// The steps that are counted. A purpose stands for an applied answer.
const STEPS: [&str; 5] = ["requested", "cancelled", "lock", "deliver", "rotate"];

/// None for an ordinary group.
pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    let groups = analysis.nemesis_values(&Function::Group);
    let faults = ["faults", "drawn"].into_iter().filter_map(|list| groups.first()?.1.get(list)?.list());
    faults.flatten().find(|fault| **fault == Value::keyword("ceremony"))?;
    let steps = analysis.nemesis_values(&Function::Ceremony);
    let is = |value: &Value, step: &str| value.get("step") == Some(&Value::keyword(step));
    let mut complaints = Vec::new();
    // The operator inspects only after the locked SMK from before the faults is gone.
    if !steps.last().is_some_and(|(_, value)| is(value, "inspected")) {
        complaints.push("the ceremonies were not completed".into());
    }
    for (at, value) in &steps {
        if ["ceremony-keys", "unlocked-keys"].iter().any(|name| value.int_at(name) > Some(0)) {
            complaints.push(format!("keys are left at {}: {value}", analysis.describe_position(*at)));
        }
    }
    let numbers = STEPS.map(|step| (step, steps.iter().filter(|(_, value)| is(value, step)).count() as i64));
    let checked = format!("{} steps of the operator", steps.len());
    Some(Finding { numbers: numbers.into(), ..Finding::new("ceremonies", checked, complaints) })
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::assert_complaint;
    use super::*;
    use crate::history::{Event, History};

    #[test]
    fn unfinished_ceremony_and_remaining_transport_key_are_reported() {
        let check_step = |step: &str, keys: i64| {
            let group = Value::map([("faults", Value::List(vec![Value::keyword("ceremony")]))]);
            let step = Value::map([("step", Value::keyword(step)), ("ceremony-keys", Value::Int(keys))]);
            let events =
                vec![Event::nemesis(Function::Group, group), Event::nemesis(Function::Ceremony, step)];
            check(&Analysis::of(&History { events, lines: Vec::new() }).expect("is consistent"))
                .expect("is locked")
        };
        assert!(check_step("inspected", 0).passes());
        assert_complaint(&check_step("inspected", 1), "keys are left");
        assert_complaint(&check_step("requested", 0), "not completed");
    }
}
