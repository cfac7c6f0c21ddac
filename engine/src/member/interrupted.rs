//! Compares the group of an interrupted `init` or `join` with what its repetition asks for.

use super::{InitGroup, MemberConfig, StartError, data_dir, unlock_stopped};
use crate::raft;
use crate::virtual_slot::pin::PinVerifier;
use keyraft_core::domain::{ClusterEpoch, GroupId, PartitionId, Role};
use keyraft_state::raft::LogStorage;
use keyraft_state::store::Store;
use keyraft_state::{Lock, State};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// Checks an `init` that has created its group, but was interrupted before it could say so. Changes nothing.
///
/// # Errors
/// That group has other settings than the `wanted` ones, so a success would not be true.
pub async fn confirm_init<L: LogStorage>(
    config: &MemberConfig,
    wanted: &InitGroup,
    mut log: L,
    store: Arc<dyn Store>,
) -> Result<(), StartError> {
    let identity = data_dir::load(&config.dir)?;
    if identity.epoch != ClusterEpoch(1) {
        // The interrupted command was a restore.
        data_dir::check_vacant(&config.dir)?;
    }
    let state = raft::read_surviving_log(&mut log, &store).await?.state;
    let differs = |setting| StartError::CreatedOtherwise { dir: config.dir.clone(), setting };
    if let Some(setting) = differing_setting(&state, wanted, &config.name) {
        return Err(differs(setting));
    }
    // Also without PINs to compare: the configuration may name another token by now.
    let (keys, _) = unlock_stopped(config, &identity).await?;
    for (role, pin, setting) in [
        (Role::User, &wanted.user_pin, "the user PIN"),
        (Role::SecurityOfficer, &wanted.so_pin, "the security officer's PIN"),
    ] {
        let is_same = match (pin, &state.pins().pin(role).hash) {
            (Some(pin), Some(hash)) => {
                let verifier = PinVerifier::open(&keys, (PartitionId::DEFAULT, role), hash)?;
                verifier.accepts(&verifier.derive_key(pin)?)
            }
            (pin, hash) => pin.is_none() && hash.is_none(),
        };
        if !is_same {
            return Err(differs(setting));
        }
    }
    Ok(())
}

/// Checks that an interrupted `join` has made this directory a member of the `invited` group.
///
/// # Errors
/// It has joined another group.
pub fn confirm_join(dir: &Path, invited: GroupId) -> Result<(), StartError> {
    let joined = data_dir::load(dir)?.group;
    if joined != invited {
        return Err(StartError::JoinedOtherGroup { dir: dir.into(), joined, invited });
    }
    Ok(())
}

fn differing_setting(state: &State, wanted: &InitGroup, own_name: &str) -> Option<&'static str> {
    [
        (state.group().is_some_and(|group| group.label == wanted.label), "the label"),
        (state.replication() == wanted.replication, "the replication"),
        (state.recovery_keys() == wanted.recovery_key.as_slice(), "the recovery key"),
        (state.is_locked() == wanted.locked, "the locking"),
        (
            !wanted.locked || accepts_same_tokens(state.lock(), &wanted.accepted_tokens, own_name),
            "the accepted tokens",
        ),
    ]
    .into_iter()
    .find_map(|(is_same, setting)| (!is_same).then_some(setting))
}

/// The first member's token has used its acceptance up, whether it needed one or not.
fn accepts_same_tokens(lock: &Lock, wanted: &[String], own_name: &str) -> bool {
    let (own, others): (BTreeSet<_>, BTreeSet<_>) = wanted.iter().cloned().partition(|name| name == own_name);
    let has_ways_out = lock.tokens.values().any(|token| !token.report.ways_out.is_empty());
    others == lock.accepted_names && !(has_ways_out && own.is_empty())
}
