//! A private recovery key on a member's machine. It would open the group's backups also after that member's removal,
//! so the member reports it while it still can.

use crate::context::Context;
use keyraft_core::domain::{Fingerprint, MemberId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;
use std::collections::BTreeSet;
use std::path::Path;

/// What is wrong if this file with a private recovery key exists, and what helps.
pub fn private_key_finding(file: &Path) -> Option<String> {
    file.exists().then(|| {
        format!(
            "the private recovery key {} is on this machine, and would give a thief all keys of later backups: move \
             it to a safe place, and erase it here and in this machine's backups",
            file.display()
        )
    })
}

/// What a member reports while the file exists. Only root can read the file, so it counts as each key that the group
/// had when it was found. Keys that are added later are not in it.
pub(super) fn keys_to_report(state: &State, me: MemberId) -> BTreeSet<Fingerprint> {
    let reported = state.member(me).map(|row| row.info.profile.private_recovery_keys.clone());
    let present = || state.recovery_keys().iter().map(|key| Fingerprint::of(key)).collect();
    reported.filter(|keys| !keys.is_empty()).unwrap_or_else(present)
}

/// Resolves when the file has appeared or is gone.
pub(super) async fn wait_for_change(file: Option<&Path>, existed: bool) {
    let Some(file) = file else { return std::future::pending().await };
    while file.exists() == existed {
        tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
    }
}

impl Context {
    /// Refuses an operator's removal of a member that would take a present recovery key with it. A locked group replaces
    /// the key only afterwards, because the ceremony for that would give this member a new locked SMK.
    pub fn check_takes_no_recovery_key(&self, member: MemberId) -> ApiResult<()> {
        let exposed =
            self.state.read(|state| state.exposed_recovery_keys(member).pop().filter(|_| !state.is_locked()));
        let Some(key) = exposed else { return Ok(()) };
        let text = format!(
            "{} is not removed, because its machine has the private recovery key, which would open all later backups. \
             Create a new key with 'keyraft recovery-key create' on another machine, run 'keyraft recovery-key replace \
             {key} recovery.pem' at a member, and repeat the removal",
            self.named(member)
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }
}
