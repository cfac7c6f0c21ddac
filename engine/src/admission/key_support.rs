//! Whether a joining member's token supports the group's keys, and which keys only some members will have.

use super::Admission;
use crate::blocking::spawn_blocking;
use crate::context::internal;
use crate::keyring::{check_joining_token, find_dependencies, passes_by_value_implicitly};
use keyraft_core::domain::MemberInfo;
use keyraft_protocol::{ApiResult, Dependencies, JoinKind};
use keyraft_state::{Phase, State};

impl Admission {
    /// See [`check_joining_token`].
    pub(super) async fn check_existing_keys(&self, kind: JoinKind, joiner: &MemberInfo) -> ApiResult<()> {
        // After a start, the index of objects is complete only later than the state.
        self.quorum.wait_read_index().await?;
        let (pinned, keyring) = (self.cx.consensus.pin_applied(), self.keyring.clone());
        let (index, joiner) = (self.index.clone(), joiner.clone());
        let check = spawn_blocking(move || {
            let state = &pinned.state;
            let mut kept = keyring.kept_keys(state.deleted().kept_after(None))?;
            if let JoinKind::NewToken(member) = kind
                && let Some(old) = state.member(member)
            {
                kept.retain(|(_, entry)| entry.unsupported_by(&old.info.profile).is_none());
            }
            let needed = state.objects().filter(|(_, row)| match kind {
                JoinKind::NewMember(_) => row.class.is_resident() && !matches!(row.phase, Phase::Deleting(_)),
                JoinKind::NewToken(member) => row.is_held_by(member),
            });
            let keys = needed.filter_map(|(object, _)| Some((object, index.entry(object)?))).chain(kept);
            let (partial_keys, needs_option) =
                (state.options().partial_keys, passes_by_value_implicitly(state));
            check_joining_token(&joiner.name, &joiner.profile, keys, partial_keys, needs_option)
        });
        check.await.map_err(internal)?
    }

    /// What depends on some of the members after an admission.
    pub(super) async fn dependencies(&self) -> Option<Dependencies> {
        let (state, index) = (self.cx.state.read(State::clone), self.index.clone());
        spawn_blocking(move || find_dependencies(&state, &index, true, |_, _| false)).await.ok()
    }
}
