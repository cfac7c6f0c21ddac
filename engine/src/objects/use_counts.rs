//! Brings the encryptions that members have counted into the replicated state, where they cause rotations.

use super::Objects;
use crate::context::calls;
use futures::FutureExt;
use keyraft_core::domain::{Feature, UseCounts};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::RotationChange;
use std::sync::Arc;
use tracing::{debug, warn};

impl Objects {
    /// A lost answer makes the counts too high, which only brings a rotation forward.
    pub(super) async fn report_uses(self: Arc<Self>) {
        loop {
            let counts = self.keyring.uses.take().await;
            if let Err(failure) = self.send_counts(counts.clone()).await {
                debug!(%failure, "the counts of encryptions are reported later");
                self.keyring.uses.add(counts);
            }
            tokio::time::sleep(limits::USE_REPORT_PAUSE).await;
        }
    }

    async fn send_counts(&self, counts: UseCounts) -> ApiResult<()> {
        let primary = self.cx.consensus.current_leadership().leader;
        match primary.filter(|_| self.cx.supports(Feature::KeyUses)) {
            Some(primary) if primary == self.cx.me => self.count_uses(counts).boxed().await,
            Some(primary) => {
                self.cx.call_primary(primary, calls::count_uses(counts), 2 * limits::OVERALL).await
            }
            None => {
                Err(ApiError::new(FailureKind::NoQuorum, "the group has no primary that counts encryptions"))
            }
        }
    }

    /// Runs at the primary. The rotation of a ring that fails is repeated with the next count of its version.
    pub async fn count_uses(&self, counts: UseCounts) -> ApiResult<()> {
        self.cx.check_no_conflicts()?;
        let mut versions = Vec::from_iter(counts.versions.keys().copied());
        self.rotation.propose_rotation(RotationChange::CountUses(counts)).await?;
        self.cx.state.read(|state| versions.retain(|object| state.is_version_used_up(*object)));
        for object in versions {
            if let Err(failure) = self.rotate_ring(object).boxed().await {
                warn!(
                    code = Event::RotationDelayed.code(), %object, %failure,
                    "a key ring was not rotated, although its newest version has encrypted as much as it may"
                );
            }
        }
        Ok(())
    }
}
