//! Lists objects and clients from this member's own state while it has no quorum.

use super::Dispatcher;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::ClientDetails;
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
                let (mut details, now) = (self.access.client_details(), self.cx.clock.unix());
                details.values_mut().for_each(|details| shorten(details, now));
                OwnList::Clients(self.access.client_rows(), details)
            }
        };
        Ok(Answer::OwnList(Some((self.cx.me, list))))
    }
}

/// Keeps what a list shows, so that all clients of a full group fit into one answer.
fn shorten(details: &mut ClientDetails, now: UnixMillis) {
    let next = details.overlap_end(now);
    let next = details.overlaps.iter().find(|(_, end)| Some(**end) == next).map(|(tls, end)| (*tls, *end));
    details.overlaps = next.into_iter().collect();
    details.certificate.iter_mut().for_each(|certificate| certificate.subject.clear());
}
