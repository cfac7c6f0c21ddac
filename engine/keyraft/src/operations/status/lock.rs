//! What a locked group needs, and where its promise does not hold.

use super::printable;
use keyraft_client::protocol::LockStatus;

/// The command that replaces the locked SMK.
pub const ROTATE_COMMAND: &str = "keyraft ceremony request --rotate --out REQUEST";

/// The ceremonies that are due.
pub fn due(lock: &LockStatus) -> Vec<String> {
    lock.due.iter().map(|step| printable(step)).collect()
}

/// Why the promise does not hold, and for how many keys.
pub fn notes(lock: &LockStatus) -> Vec<String> {
    let unlocked = lock.keys.unlocked;
    let reasons =
        lock.reasons.iter().map(|why| format!("the promise of a locked group does not hold: {why}"));
    let accepted = lock
        .accepted_names
        .iter()
        .map(|name| format!("the next token of '{name}' is accepted, even if keys can be taken from it"));
    let exposed = (unlocked > 0 && lock.smk.is_some()).then(|| {
        format!(
            "unlocked keys, which a stolen host yields: {unlocked}. See 'keyraft key lock --all --dry-run'"
        )
    });
    reasons.chain(accepted).chain(exposed).map(|note| printable(&note)).collect()
}
