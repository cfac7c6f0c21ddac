//! `recovery-key add`, `replace` and `remove` at the primary.

use super::{Ceremonies, refused};
use crate::context::rejection_failure;
use keyraft_core::domain::CeremonyPurpose;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, LockAnswer, SetRecoveryKeys};
use keyraft_state::State;

impl Ceremonies {
    pub(super) async fn set_recovery_keys(&self, change: &SetRecoveryKeys) -> ApiResult<Answer> {
        self.catch_up().await?;
        let state = self.cx.state.read(State::clone);
        // The answer to an earlier attempt may have been lost.
        if state.recovery_keys() == change.after {
            return Ok(Answer::Done);
        }
        check_unchanged(&state, change)?;
        state.check_recovery_keys(&change.after).map_err(|rejection| rejection_failure(&rejection))?;
        for key in change.after.iter().filter(|key| !change.before.contains(key)) {
            keyraft_token::check_recovery_key(key)
                .map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
            self.token.prove_restore(key).await.map_err(refused)?;
        }
        match &change.ceremony {
            None => self.rotation.install_recovery_keys(&state, &change.after).await.map(|()| Answer::Done),
            Some(begin) if begin.purpose == CeremonyPurpose::Rotate && begin.accept.is_empty() => {
                Ok(Answer::Lock(LockAnswer::Begun(self.begin(begin.clone(), Some(change)).await?.into())))
            }
            Some(_) => Err(ApiError::new(FailureKind::BadRequest, "this ceremony only rotates")),
        }
    }
}

pub(super) fn check_unchanged(state: &State, change: &SetRecoveryKeys) -> ApiResult<()> {
    if state.recovery_keys() == change.before && state.is_locked() == change.ceremony.is_some() {
        return Ok(());
    }
    Err(refused(
        "the group was locked meanwhile, or its recovery keys have changed: see 'keyraft recovery-key list', and run \
         the command again",
    ))
}
