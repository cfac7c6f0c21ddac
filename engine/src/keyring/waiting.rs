//! Lets a request wait for a generation. A member imports one shortly after it has applied its installation.

use super::Keyring;
use keyraft_core::domain::Generation;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::State;

impl Keyring {
    /// Waits until `select` finds a generation that this member has imported.
    pub async fn wait_for_generation(
        &self,
        select: impl Fn(&State) -> Option<Generation>,
    ) -> ApiResult<Generation> {
        let (mut applied, mut imported) = (self.cx.state.applied(), self.keys.changes());
        let deadline = tokio::time::Instant::now() + limits::ATTEMPT;
        loop {
            if let Some(generation) = self.cx.state.read(&select).filter(|found| *found <= self.keys.newest())
            {
                return Ok(generation);
            }
            tokio::select! {
                Ok(()) = applied.changed() => {}
                Ok(()) = imported.changed() => {}
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        let text = format!(
            "{} waits for a new generation of the SMK: see 'keyraft smk show'",
            self.cx.named(self.cx.me)
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }
}
