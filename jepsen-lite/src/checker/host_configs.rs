//! An application never returns to an older host configuration, and follows the newest one at the end.

use super::{Analysis, Finding};
use crate::edn::Value;
use crate::history::Function;
use std::collections::BTreeMap;

/// None for a run without a host configuration.
pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    analysis.requirements()?.get("host-config").filter(|value| **value == Value::Bool(true))?;
    let changes = analysis.nemesis_values(&Function::HostConfigChanged);
    let newest = changes.iter().filter_map(|(_, change)| change.int_at("revision")).max().unwrap_or(0);
    let (mut complaints, mut revisions, mut followed) = (Vec::new(), BTreeMap::new(), 0);
    for (at, event) in analysis.nemesis_values(&Function::HostConfigFollowed) {
        let (Some(client), Some(revision)) = (event.int_at("client"), event.int_at("revision")) else {
            continue;
        };
        let before = revisions.insert(client, revision).unwrap_or(0);
        followed += usize::from(revision > before);
        if revision < before {
            let position = analysis.describe_position(at);
            complaints.push(format!(
                "client {client} goes back from revision {before} to {revision} at {position}"
            ));
        }
    }
    for (client, revision) in revisions.into_iter().filter(|(_, revision)| *revision < newest) {
        complaints.push(format!("client {client} ends with revision {revision}, not {newest}"));
    }
    let mut finding = Finding::requiring_events(
        "host configurations",
        followed,
        "changes that clients followed",
        complaints,
    );
    finding.numbers = vec![("revisions", changes.len() as i64)];
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint};
    use super::*;

    fn finding(followed: &[i64]) -> Finding {
        let mut history = HistoryBuilder::with_requirements("serve", &[("host-config", Value::Bool(true))]);
        history.nemesis(Function::HostConfigChanged, Value::map([("revision", Value::Int(3))]));
        for revision in followed {
            let rows = [("client", Value::Int(0)), ("revision", Value::Int(*revision))];
            history.nemesis(Function::HostConfigFollowed, Value::map(rows));
        }
        history.check_with(|analysis| check(analysis).expect("has a host configuration"))
    }

    #[test]
    fn older_and_outdated_configurations_are_reported() {
        assert_complaint(&finding(&[2, 1, 3]), "goes back from revision 2 to 1");
        assert_complaint(&finding(&[1, 2]), "ends with revision 2, not 3");
        assert!(finding(&[0, 1, 3]).passes());
    }
}
