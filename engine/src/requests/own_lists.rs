//! Lists objects and clients from this member's own state while it has no quorum.

use super::Dispatcher;
use keyraft_protocol::{Answer, ApiResult, OwnList, OwnListRequest};

impl Dispatcher {
    pub(super) async fn own_list(&self, request: OwnListRequest) -> ApiResult<Answer> {
        if self.diagnostics.reaches_quorum().await {
            return Ok(Answer::OwnList(None));
        }
        let list = match request {
            OwnListRequest::Objects { partition, label, after } => {
                self.diagnostics.own_objects(partition, label, after).await?
            }
            OwnListRequest::Clients => {
                OwnList::Clients(self.access.client_rows(), self.access.client_details())
            }
        };
        Ok(Answer::OwnList(Some((self.cx.me, list))))
    }
}
