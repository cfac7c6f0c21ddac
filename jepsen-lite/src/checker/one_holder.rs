//! Two machines never answer for a virtual address at the same time.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::Function;
use std::collections::BTreeMap;

/// None for a run without virtual addresses.
pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    analysis.requirements()?.int_at("addresses").filter(|count| *count > 0)?;
    let changes = analysis.nemesis_values(&Function::AddressHolders);
    let (mut complaints, mut last_holders, mut moves) = (Vec::new(), BTreeMap::new(), 0);
    for (at, change) in &changes {
        let address = change.get("address").and_then(Value::text).unwrap_or_default();
        match change.get("members").and_then(Value::ints).unwrap_or_default().as_slice() {
            [] => {}
            [holder] => {
                moves += i64::from(last_holders.insert(address, *holder).is_some_and(|last| last != *holder))
            }
            holders => {
                complaints.push(format!(
                    "members {holders:?} hold {address} at {}",
                    analysis.describe_position(*at)
                ));
            }
        }
    }
    let mut finding =
        Finding::requiring_events("one holder per address", changes.len(), "changes of holders", complaints);
    finding.numbers = vec![("moves", moves)];
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint};
    use super::*;

    fn finding(changes: &[&[i64]]) -> Finding {
        let mut history = HistoryBuilder::with_requirements("serve", &[("addresses", Value::Int(1))]);
        for members in changes {
            let rows =
                [("address", Value::Text("::1".into())), ("members", Value::numbers(members.to_vec()))];
            history.nemesis(Function::AddressHolders, Value::map(rows));
        }
        history.check_with(|analysis| check(analysis).expect("has an address"))
    }

    #[test]
    fn two_holders_are_reported() {
        assert_complaint(&finding(&[&[0], &[0, 2], &[2]]), "members [0, 2] hold ::1");
        assert_complaint(&finding(&[]), "nothing was checked");
        let moved = finding(&[&[0], &[], &[0], &[], &[2]]);
        assert!(moved.passes());
        assert_eq!(moved.numbers, [("moves", 1)]);
    }
}
