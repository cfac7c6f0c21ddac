//! A token deletes its last copy of a key only after the deletion of the key was requested. A member that
//! restarts with an old state must not destroy keys that this state does not contain. Only for runs that can
//! see what tokens delete.

use super::{Analysis, Finding};
use crate::history::Function;
use crate::tenants::Action;

/// None if this type of run cannot see it.
pub(super) fn check(analysis: &Analysis<'_>) -> Option<Finding> {
    let name = "no premature destruction";
    if !analysis.can_inspect_tokens() {
        return None;
    }
    let destroyed = analysis.nemesis_values(&Function::Destroyed);
    let mut complaints = Vec::new();
    for (at, value) in &destroyed {
        let (Some(member), Some(id)) = (value.int_at("member"), value.int_at("object")) else { continue };
        let was_created = analysis
            .created
            .get(&id)
            .and_then(|creation| creation.answered)
            .is_some_and(|created| created < *at)
            || analysis.tenant_keys().any(|(key, creation)| key == id && creation.answered < *at);
        let was_deleted = analysis.first_delete_call(id).is_some_and(|called| called < *at)
            || analysis.tenant_calls.iter().any(|call| {
                (call.action, call.key) == (Action::Delete, Some(id))
                    && call.called < *at
                    && call.may_have_happened()
            });
        if was_created && !was_deleted {
            let position = analysis.describe_position(*at);
            complaints.push(format!(
                "member {member} destroyed key {id} at {position}, and no client had deleted it"
            ));
        }
    }
    Some(Finding::new(name, format!("{} copies that were destroyed", destroyed.len()), complaints))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, assert_complaint, correct_run};
    use super::*;

    fn check_tokens(analysis: &Analysis<'_>) -> Finding {
        check(analysis).expect("tokens can be inspected")
    }

    #[test]
    fn destroyed_copy_of_an_existing_key_is_reported() {
        let mut history = HistoryBuilder::with_token_inspection();
        history.create(1);
        history.destroy_copy(1, 1);
        history.delete(1);
        assert_complaint(&history.check_with(check_tokens), "member 1 destroyed key 1");
        let mut history = HistoryBuilder::with_token_inspection();
        history.create(1);
        history.delete(1);
        history.destroy_copy(1, 1);
        // A creation without an answer is undone.
        history.destroy_copy(0, 2);
        assert!(history.check_with(check_tokens).passes());
        let without_inspection = correct_run().build();
        assert_eq!(
            check(&Analysis::of(&without_inspection).expect("is consistent")),
            None,
            "this level cannot inspect tokens"
        );
    }
}
