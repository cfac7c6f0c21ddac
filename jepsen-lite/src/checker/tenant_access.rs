//! Nothing crosses from one tenant to another. A call succeeds only if, at some time during it, its client may have had
//! the role, its keys may have been in its tenant, and a key that it deletes may have been unprotected.

use super::{Analysis, Finding};
use crate::tenants::{Action, Ending, RecordedCall};
use keyraft_core::domain::ClientRole;
use std::collections::BTreeMap;

/// A value that concurrent calls write: each with its start and its answer, in the order of their starts.
struct Writes<T>(Vec<(usize, usize, T)>);

impl<T: Copy> Writes<T> {
    fn starting_with(value: T) -> Self {
        Self(vec![(0, 0, value)])
    }

    fn add(&mut self, call: &RecordedCall, value: T) {
        self.0.push((call.called, call.answered, value));
    }

    /// The values that it may have had between two events: all but those that were certainly overwritten before.
    fn during(&self, from: usize, to: usize) -> impl Iterator<Item = T> {
        let last = self.0.iter().rfind(|(_, answered, _)| *answered < from).map_or(0, |(called, ..)| *called);
        self.0
            .iter()
            .filter(move |(called, answered, _)| *called < to && *answered >= last)
            .map(|(.., value)| *value)
    }
}

pub(super) fn check(analysis: &Analysis<'_>) -> Finding {
    let (mut roles, mut protections) = (BTreeMap::new(), BTreeMap::new());
    let in_default = analysis.created.keys().map(|key| (*key, 0));
    let homes = in_default.chain(analysis.tenant_keys().map(|(key, creation)| (key, creation.tenant)));
    let mut homes: BTreeMap<_, _> = homes.map(|(key, tenant)| (key, Writes::starting_with(tenant))).collect();
    let mut unanswered_creations = Vec::new();
    for call in analysis.tenant_calls.iter().filter(|call| call.may_have_happened()) {
        match (call.action, call.key) {
            (Action::Grant(role), _) => {
                roles.entry(call.tenant).or_insert_with(|| Writes::starting_with(None)).add(call, role)
            }
            (Action::Protect(on), key) => {
                protections.entry(key).or_insert_with(|| Writes::starting_with(false)).add(call, on)
            }
            (Action::Move(to), Some(key)) => {
                homes.get_mut(&key).into_iter().for_each(|home| home.add(call, to))
            }
            (Action::Create | Action::Restore, _) if matches!(call.ending, Ending::Unknown(_)) => {
                unanswered_creations.push(call.tenant)
            }
            _ => {}
        }
    }
    let (mut complaints, mut checked) = (Vec::new(), 0);
    for call in analysis.tenant_calls.iter().filter(|call| call.ending.is_ok()) {
        checked += 1;
        let (from, to) = (analysis.oldest_state_for(call), call.answered);
        let mut complain =
            |why: &str| complaints.push(format!("{}, although {why}", analysis.describe_success(call)));
        let needed = if call.action.changes() { ClientRole::Officer } else { ClientRole::User };
        if call.by_client
            && roles.get(&call.tenant).and_then(|role| role.during(from, to).max()?) < Some(needed)
        {
            complain(&format!("the client was no {needed} there"));
        }
        if call.action == Action::UseWithOtherLogin {
            complain("the client had no login there");
        }
        if call.action == Action::Delete
            && protections.get(&call.key).is_some_and(|writes| writes.during(from, to).all(|on| on))
        {
            complain("the key was protected");
        }
        for key in call.key.iter().chain(call.ending.keys()) {
            let may_be_there = match homes.get(key) {
                Some(home) => home.during(from, to).any(|tenant| tenant == call.tenant),
                // Workers move only the keys whose creation was answered.
                None => unanswered_creations.contains(&call.tenant),
            };
            if !may_be_there {
                complain(&format!("key {key} was not there"));
            }
        }
    }
    Finding::requiring_events("tenants are separate", checked, "successful calls in tenants", complaints)
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint};
    use super::*;
    use crate::tenants::TenantCall;

    /// The client is an officer of tenant 1, which has key 7. Key 8 is in tenant 2, and key 9 in `default`.
    fn history(mode: &str) -> HistoryBuilder {
        let mut history = HistoryBuilder::new(mode);
        history.in_tenant(Action::Grant(Some(ClientRole::Officer)), 1, None, &[]);
        history.in_tenant(Action::Create, 1, None, &[7]);
        history.in_tenant(Action::Create, 2, None, &[8]);
        history.create(9);
        history
    }

    fn after_success(mut history: HistoryBuilder, action: Action, tenant: u32, key: i64) -> Finding {
        let call = TenantCall { by_client: true, ..TenantCall::new(action, tenant, Some(key)) };
        history.tenant_call(call, &Ending::Keys(Vec::new()));
        history.check_with(check)
    }

    #[test]
    fn foreign_keys_slots_and_logins_are_reported_even_at_isolated_members() {
        let isolated = || {
            let mut history = history("serve");
            history.fault("partition", true, &[0]);
            history
        };
        assert!(after_success(isolated(), Action::Use, 1, 7).passes());
        assert_complaint(&after_success(isolated(), Action::Use, 2, 8), "was no user");
        assert_complaint(&after_success(isolated(), Action::UseWithOtherLogin, 1, 7), "no login");
        for key in [8, 9, 10] {
            assert_complaint(&after_success(isolated(), Action::Use, 1, key), "was not there");
            let mut history = isolated();
            history.in_tenant(Action::Find, 1, None, &[7, key]);
            assert_complaint(&history.check_with(check), &format!("key {key} was not there"));
        }
    }

    #[test]
    fn acknowledged_change_holds_except_for_reads_while_an_isolated_member_serves() {
        for (change, action, complaint) in [
            (Action::Grant(None), Action::Use, "was no user"),
            (Action::Move(2), Action::Use, "was not there"),
            (Action::Grant(Some(ClientRole::User)), Action::Delete, "was no officer"),
            (Action::Protect(true), Action::Delete, "was protected"),
        ] {
            let finding = |mode, weak: &[i64], ending: &Ending| {
                let mut history = history(mode);
                history.fault("partition", true, weak);
                history.tenant_call(TenantCall::new(change, 1, Some(7)), ending);
                after_success(history, action, 1, 7)
            };
            let done = &Ending::Keys(Vec::new());
            assert_complaint(&finding("serve", &[], done), complaint);
            assert_complaint(&finding("fence", &[0], done), complaint);
            assert_eq!(finding("serve", &[0], done).passes(), action == Action::Use);
            assert!(finding("fence", &[], &Ending::Unknown(String::new())).passes());
            assert!(finding("fence", &[], &Ending::Refused(String::new())).passes());
        }
    }

    #[test]
    fn concurrent_and_unanswered_writes_may_be_the_last() {
        let writes = Writes(vec![(0, 0, 'a'), (1, usize::MAX, 'b'), (2, 5, 'c'), (3, 4, 'd'), (8, 11, 'e')]);
        let during = |from, to| writes.during(from, to).collect::<String>();
        assert_eq!([during(6, 7), during(9, 10), during(12, 13)], ["bcd", "bcde", "be"]);
    }
}
