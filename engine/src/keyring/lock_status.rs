//! Whether a locked group keeps its promise, and what is due. Pure.

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{accept_command, list_ways_out};
use keyraft_protocol::{CeremonyStatus, LockStatus, MemberLock};
use keyraft_state::State;

/// The status as far as the replicated state shows it: without the keys, and without what processes have.
pub(crate) fn lock_status(state: &State, now: UnixMillis) -> Option<LockStatus> {
    let lock = state.lock();
    if !state.is_locked() && lock.ceremony.is_none() {
        return None;
    }
    let mut status = LockStatus {
        smk: lock.current(),
        is_rewrapping: state.uses_old_locked_smk(),
        accepted_names: lock.accepted_names.iter().cloned().collect(),
        ..LockStatus::default()
    };
    if let Some(ceremony) = &lock.ceremony {
        let (id, purpose, expires) = (ceremony.id, ceremony.purpose, ceremony.expires);
        let receivers = ceremony.receivers.iter().copied().collect();
        status.ceremony =
            Some(CeremonyStatus { id, purpose, expires, receivers, is_applied: lock.applied.is_some() });
        status.reasons.push(format!("ceremony {id} ({purpose}) is running"));
    } else if status.is_rewrapping {
        let text = "a rotation was interrupted, and keys are still under an old locked SMK: 'keyraft ceremony request' \
                    finishes it";
        status.due.push(text.into());
    }
    if !state.is_locked() {
        status.reasons.push("the group is not locked".into());
    } else if state.has_unlocked_generation() {
        status.is_locking = true;
        status.reasons.push(
            "locking is unfinished: an SMK from before is not retired yet, see 'keyraft smk show'".into(),
        );
    }
    add_members(state, &mut status);
    for member in state.members_with_unlocked_versions() {
        let name = state.member(member).map(|row| row.info.name.as_str()).unwrap_or_default();
        status.reasons.push(format!(
            "{member} ('{name}') has not yet erased what it stored of keys before they were locked. A running member \
             does that within seconds. Remove one that does not return, and destroy its disk"
        ));
    }

    let age = lock.installed.map(|installed| installed.0.abs_diff(now.0));
    let is_old = age.zip(state.options().smk_rotation.millis()).is_some_and(|(age, max)| age >= max);
    let causes = [
        (lock.is_exposed, "a former member may have it"),
        (is_old, "it is older than smk_rotation"),
        (state.is_locked_smk_used_up(), "one of its generations has reached the limit of its encryptions"),
    ];
    if let Some((_, why)) = causes.into_iter().find(|(applies, _)| *applies) {
        status.rotation_due = true;
        status.due.push(format!(
            "a rotation of the locked SMK is due, because {why}: run 'keyraft ceremony request --rotate'"
        ));
    }
    Some(status)
}

fn add_members(state: &State, status: &mut LockStatus) {
    let mut former = state.lock().weak_holders.clone();
    for (member, row) in state.members() {
        let (name, token) = (row.info.name.clone(), state.lock().tokens.get(&member));
        let named = format!("{member} ('{name}')");
        let (held, ways_out) =
            token.map(|token| (token.report.held.clone(), token.report.ways_out.clone())).unwrap_or_default();
        let is_accepted = !ways_out.is_empty() && token.is_some_and(|token| !token.needs_acceptance());
        if is_accepted || !(ways_out.is_empty() || held.is_empty()) {
            former.remove(&name);
            status.reasons.push(format!("the token of {named} lets keys out: {}", list_ways_out(&ways_out)));
        }
        if !ways_out.is_empty() && !is_accepted {
            status.due.push(format!(
                "the token of {named} has ways out, and takes part in no ceremony: replace it, or run \"{}\"",
                accept_command(&name)
            ));
        }
        if state.lacks_locked_smk(member) {
            status.waiting.push(member);
            status.due.push(format!(
                "{named} waits for the locked SMK: run 'keyraft ceremony request' while it is running"
            ));
        }
        if state.has_old_transport_key(member) {
            status.is_locking = true;
            status
                .reasons
                .push(format!("locking is unfinished: {named} has not replaced its transport key yet"));
        }
        status.members.push(MemberLock { member, name, held, ways_out, is_accepted, live: None });
    }
    for (name, ways_out) in former {
        let ways_out = list_ways_out(&ways_out);
        status.reasons.push(format!(
            "an earlier token of '{name}' has held the keys of its time, and lets them out: {ways_out}"
        ));
    }
}
