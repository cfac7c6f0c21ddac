//! The group's secrets on a member's machine. They stay there after that member's removal, where a private recovery key
//! would even open later backups. So the member reports them while it still can.

use crate::context::Context;
use keyraft_core::domain::{Fingerprint, MachineSecrets, MemberId, Role};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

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

/// The places where setup leaves secrets of the group on a member's machine, or where earlier releases did.
#[derive(Clone, Debug)]
pub struct SecretFiles {
    /// The private recovery key.
    pub recovery_key: PathBuf,
    /// The PINs of the partition `default`.
    pub pins: [(Role, PathBuf); 2],
}

impl SecretFiles {
    pub(super) fn existing(&self) -> ExistingFiles {
        let pins = self.pins.iter().filter(|(_, file)| file.exists()).map(|(role, _)| *role);
        ExistingFiles { has_recovery_key: self.recovery_key.exists(), pins: pins.collect() }
    }
}

/// Which of the [`SecretFiles`] exist.
#[derive(Default, PartialEq)]
pub(super) struct ExistingFiles {
    has_recovery_key: bool,
    pins: BTreeSet<Role>,
}

/// Resolves when the files differ from those that were found.
pub(super) async fn wait_for_change(files: Option<&SecretFiles>, found: &ExistingFiles) {
    let Some(files) = files else { return std::future::pending().await };
    while files.existing() == *found {
        tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
    }
}

impl Context {
    /// Only root can read a private recovery key, so it counts as each key that the group had when it was found. Keys that
    /// are added later are not in it.
    pub(super) fn machine_secrets(&self, found: &ExistingFiles) -> MachineSecrets {
        let keys = |state: &State| {
            let reported =
                state.member(self.me).map(|row| row.info.profile.machine_secrets.recovery_keys.clone());
            let present = || state.recovery_keys().iter().map(|key| Fingerprint::of(key)).collect();
            reported.filter(|keys| !keys.is_empty()).unwrap_or_else(present)
        };
        MachineSecrets {
            recovery_keys: if found.has_recovery_key { self.state.read(keys) } else { BTreeSet::new() },
            pins: found.pins.clone(),
            join_secret: self.formation.as_ref().map(|formation| formation.secret.check_value()),
        }
    }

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
