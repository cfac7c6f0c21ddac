//! Deleted keys are also removed from the tokens. At the end, no token has a key that its member does not
//! list, or any object that should have been removed with its session. Only for runs that can inspect tokens.

use super::{Analysis, Finding};
use crate::history::Function;
use crate::tenants::Action;
use std::collections::BTreeSet;

/// None if this type of run cannot inspect tokens.
pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    let name = "no leftover objects";
    if !analysis.can_inspect_tokens() {
        return None;
    }
    let mut complaints = Vec::new();
    let mut tokens = 0;
    for (_, token) in analysis.nemesis_values(&Function::TokenKeys) {
        let (Some(member), Some(ids)) =
            (token.int_at("member"), token.get("objects").and_then(|ids| ids.ints()))
        else {
            continue;
        };
        let Some((_, rows)) = analysis.listed.iter().find(|(other, _)| *other == member) else { continue };
        tokens += 1;
        let unknown_objects = token.int_at("strangers").unwrap_or(0);
        if unknown_objects > 0 {
            complaints.push(format!(
                "the token of member {member} still holds {unknown_objects} objects that do not belong to the \
                 group: session objects whose session is closed, or objects of incomplete creations"
            ));
        }
        let of_tenants =
            analysis.final_tenant_calls(member, Action::Find).flat_map(|call| call.ending.keys());
        let listed: BTreeSet<i64> = rows.iter().map(|row| row.id).chain(of_tenants.copied()).collect();
        for id in ids.into_iter().filter(|id| !listed.contains(id)) {
            let deleted = analysis
                .first_delete_answer(id)
                .map(|at| format!(", deleted at {}", analysis.describe_position(at)));
            complaints.push(format!(
                "the token of member {member} still holds key {id}{}",
                deleted.unwrap_or_default()
            ));
        }
    }
    Some(Finding::requiring_events(name, tokens, "tokens examined at the end", complaints))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run, record_equal_keys};
    use super::*;
    use crate::edn::Value;

    fn check_tokens(analysis: &Analysis<'_>) -> Finding {
        check(analysis).expect("tokens can be inspected")
    }

    #[test]
    fn remaining_copy_of_a_deleted_key_is_reported() {
        let check_keys = |token_keys: &[i64]| {
            let mut history = HistoryBuilder::with_token_inspection();
            history.create(1);
            history.create(2);
            history.delete(1);
            record_equal_keys(&mut history, &[2]);
            history.token_keys(0, &[2]);
            history.token_keys(1, token_keys);
            history.check_with(check_tokens)
        };
        assert!(check_keys(&[2]).passes());
        assert_complaint(&check_keys(&[1, 2]), "the token of member 1 still holds key 1, deleted at");
    }

    #[test]
    fn session_object_left_after_its_session_is_reported() {
        let mut history = HistoryBuilder::with_token_inspection();
        history.create(1);
        record_equal_keys(&mut history, &[1]);
        let rows =
            [("member", Value::Int(1)), ("objects", Value::numbers([1])), ("strangers", Value::Int(2))];
        history.nemesis(Function::TokenKeys, Value::map(rows));
        assert_complaint(&history.check_with(check_tokens), "the token of member 1 still holds 2 objects");
    }

    #[test]
    fn run_without_token_checks_fails() {
        assert_complaint(
            &HistoryBuilder::with_token_inspection().check_with(check_tokens),
            "nothing was checked",
        );
        let without_inspection = correct_run().build();
        assert_eq!(
            check(&Analysis::of(&without_inspection).expect("is consistent")),
            None,
            "this level cannot inspect tokens"
        );
    }
}
