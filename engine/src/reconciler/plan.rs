//! Compares the replicated state with the token's content, and lists what to do. Pure.

use keyraft_core::domain::{
    ContentKey, MemberId, ObjectId, PartialKeys, Residency, TokenCapabilities, Version,
};
use keyraft_core::mutant;
use keyraft_core::mutant::Mutant;
use keyraft_state::{Phase, State, SyncState};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Import(ContentKey),
    /// Delete all copies of this object from the token.
    Drop(ObjectId),
}

/// What to do with the objects of a scope.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Objects whose copies are kept only because the state is not confirmed yet.
    pub unconfirmed: Vec<ObjectId>,
}

/// The actions for the objects in `scope`, after which the token of `me` matches the replicated state, except
/// for objects that were deleted on this member only. Copies are deleted only if `confirmed` is true: a
/// quorum has confirmed, since this start, a state without them. So a lost or foreign data directory never
/// clears a token.
pub fn plan(
    state: &State,
    me: MemberId,
    imported_version: impl Fn(ObjectId) -> Option<Version>,
    is_deleted_here: impl Fn(ObjectId) -> bool,
    scope: &BTreeSet<ObjectId>,
    confirmed: bool,
) -> Plan {
    let mut plan = Plan::default();
    for &id in scope {
        let version = imported_version(id);
        match state.object(id).filter(|object| object.is_held_by(me) && !is_deleted_here(id)) {
            Some(object) if version == Some(object.content.version) => {}
            Some(object) => plan.steps.push(Step::Import(object.content)),
            None if version.is_none() || confirmed && mutant::is_on(Mutant::KeepStaleCopy) => {}
            None if confirmed || mutant::is_on(Mutant::DestroyOnUnconfirmedState) => {
                plan.steps.push(Step::Drop(id));
            }
            None => plan.unconfirmed.push(id),
        }
    }
    plan
}

/// True if a member counts as up to date without the existing keys that its healthy token refuses. One that is in sync,
/// such as a restored one, serves its other keys anyway, and changes must not wait for it in vain.
pub fn may_lack_keys(state: &State, me: MemberId) -> bool {
    state.options().partial_keys == PartialKeys::Allow
        || state.member(me).is_some_and(|row| row.sync_state == SyncState::InSync)
}

/// Says which keys a token has accepted before a restart and has lost only because they were session objects. `before` is
/// the state at the start. It shows this only if the member was in sync, with the same token.
pub fn held_before_restart<'a>(
    before: &'a State,
    me: MemberId,
    token: &TokenCapabilities,
) -> impl Fn(ContentKey) -> bool + use<'a> {
    let was_in_sync = token.residency == Residency::Session
        && before.member(me).is_some_and(|row| {
            // That report is about the machine, and not about the token.
            let known = TokenCapabilities { machine_secrets: Default::default(), ..row.info.profile.clone() };
            row.sync_state == SyncState::InSync && known == before.decodable_capabilities(token)
        });
    move |name| {
        was_in_sync
            && before.object(name.object).is_some_and(|object| {
                object.phase == Phase::Active && object.content == name && object.is_held_by(me)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_destroyed_only_after_quorum_confirmation() {
        let state = State::default();
        let imported_version = |id: ObjectId| (id == ObjectId(7)).then_some(Version(1));
        let scope = BTreeSet::from([ObjectId(7), ObjectId(8)]);
        let planned = |confirmed| plan(&state, MemberId(1), imported_version, |_| false, &scope, confirmed);
        assert_eq!(planned(false), Plan { steps: vec![], unconfirmed: vec![ObjectId(7)] });
        assert_eq!(planned(true), Plan { steps: vec![Step::Drop(ObjectId(7))], unconfirmed: vec![] });
    }

    #[cfg(feature = "test-hooks")]
    #[test]
    fn defects_destroy_a_key_too_early_or_never() {
        let state = State::default();
        let scope = BTreeSet::from([ObjectId(7)]);
        let steps =
            |confirmed| plan(&state, MemberId(1), |_| Some(Version(1)), |_| false, &scope, confirmed).steps;
        let defect = keyraft_core::mutant::MutantGuard::begin(Mutant::DestroyOnUnconfirmedState);
        assert_eq!(steps(false), [Step::Drop(ObjectId(7))]);
        drop(defect);
        let _defect = keyraft_core::mutant::MutantGuard::begin(Mutant::KeepStaleCopy);
        assert_eq!(steps(true), []);
    }
}
