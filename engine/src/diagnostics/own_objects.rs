//! What a member without a quorum tells its operator about the objects.

use super::Diagnostics;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, IsolatedService, ObjectId, PartitionId,
};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, OwnList};
use tokio::time::{sleep, timeout};

impl Diagnostics {
    /// True once a quorum has confirmed this member's state. A primary that is merely slow is waited for, and an
    /// election briefly. A member that has long been isolated answers at once.
    pub async fn reaches_quorum(&self) -> bool {
        let gives_up = async {
            while self.cx.has_primary_contact() || self.serving.awaiting_quorum() {
                sleep(limits::RETRY_PAUSE).await;
            }
            sleep(self.quorum.quorum_patience(limits::FIND_WAIT)).await;
        };
        tokio::select! {
            biased;
            confirmed = self.quorum.wait_read_index_with_retry() => confirmed.is_ok(),
            () = gives_up => false,
        }
    }

    /// A page of the objects in this member's state.
    pub async fn own_objects(
        &self,
        partition: PartitionId,
        label: Option<String>,
        after: Option<ObjectId>,
    ) -> ApiResult<OwnList> {
        if self.cx.state.read(|state| state.options().isolated_service) == IsolatedService::Fence {
            return Ok(OwnList::Fenced);
        }
        // After a start, the index lacks objects until all envelopes were read.
        let (needed, mut scanned) = (self.cx.state.objects_changed(), self.progress.scanned());
        self.cx.state.hurry_changes();
        if !matches!(timeout(limits::ATTEMPT, scanned.wait_for(|at| *at >= needed)).await, Ok(Ok(_))) {
            let text = format!("{} is still reading its objects: try again", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::Busy, text));
        }
        let template: Attributes = label
            .map(|label| (AttributeType::LABEL, AttributeValue::Bytes(label.into())))
            .into_iter()
            .collect();
        let page = self.cx.state.read(|state| {
            let is_active = |id| state.content_in(partition, id).is_some();
            self.index.search(&template, true, after, limits::FOUND_MAX, is_active)
        });
        Ok(OwnList::Objects { objects: page.objects, more: page.more })
    }
}
