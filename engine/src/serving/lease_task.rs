//! Fencing at a member: it requests leases, and uses keys only while it has one.

use super::Serving;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{
    ApiError, ApiResult, Channel, FailureKind, MemberAnswer, MemberRequest, Request, Response,
};
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, info, warn};

/// Timeout of one lease request.
const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

impl Serving {
    /// Refuses operations that need a lease while this member has none. It is fast, because it is called
    /// before and after every use of a key.
    pub fn check_lease(&self) -> ApiResult<()> {
        if !self.cx.needs_lease()
            || mutant::is_on(Mutant::ServeWithoutALease)
            || self.lease.is_valid(self.cx.clock.boot())
        {
            return Ok(());
        }
        let me = self.cx.named(self.cx.me);
        let text = format!(
            "{me} is isolated: no primary with a quorum has answered it for {} ms, and the option \
             isolated_service is fence",
            limits::LEASE.as_millis()
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// Sends one lease request. The lease starts now.
    async fn request_lease(&self, leader: Option<MemberId>) {
        // After a restart, this member's state may be older than what it had applied before.
        if !self.quorum.is_confirmed() {
            return;
        }
        let Some(leader) = leader else { return };
        let fenced_since = *self.fenced_since.lock();
        let sent = self.cx.clock.boot();
        let applied = self.cx.state.read(|state| state.applied());
        let granted = if leader == self.cx.me {
            let granted = self.primary.grant(self.cx.me, applied, fenced_since);
            matches!(tokio::time::timeout(LEASE_REQUEST_TIMEOUT, granted).await, Ok(Ok(())))
        } else {
            let request = Request::Member(MemberRequest::Lease { applied, fenced_since });
            let answer = self.cx.links.call(leader, Channel::Heartbeat, request, LEASE_REQUEST_TIMEOUT).await;
            matches!(answer, Ok(Response::Member(MemberAnswer::Acknowledged)))
        };
        if granted {
            self.lease.extend(sent);
        } else {
            debug!(%leader, "no lease was granted");
        }
    }

    /// Requests leases while fencing is enabled. Runs on every member, including the primary.
    pub(super) async fn lease_loop(self: Arc<Self>) {
        let mut applied = self.cx.state.last_non_routine();
        let mut leadership = self.cx.consensus.leadership();
        loop {
            applied.borrow_and_update();
            if self.cx.needs_lease() {
                let leader = leadership.borrow_and_update().leader;
                self.request_lease(leader).await;
                tokio::select! {
                    () = tokio::time::sleep(limits::LEASE_REQUEST_INTERVAL) => {}
                    Ok(()) = leadership.changed() => {}
                }
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stores on this member's disk that fencing is enabled, so that it is still known after a restart.
    pub(super) async fn persist_fence_loop(self: Arc<Self>) {
        let mut applied = self.cx.state.last_non_routine();
        loop {
            applied.borrow_and_update();
            let since = self.cx.state.read(|state| state.fence().map(|fence| fence.since));
            let persisted = *self.fenced_since.lock();
            if let Some(since) = since.filter(|since| persisted != Some(*since)) {
                info!(
                    code = Event::FencingEnabled.code(), member = %self.cx.me,
                    "isolated_service is fence: this member uses keys only while it holds a lease"
                );
                match self.cx.consensus.persist_applied(since).await {
                    Ok(()) => *self.fenced_since.lock() = Some(since),
                    Err(error) => {
                        warn!(
                            code = Event::FencingNotSaved.code(), %error,
                            "this member has not saved yet that isolated_service is fence"
                        )
                    }
                }
                tokio::time::sleep(limits::RETRY_PAUSE).await;
                continue;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// In a group with fencing: waits for the read index, so that reads of an object's attributes are
    /// linearizable. A member without a lease refuses immediately.
    pub async fn wait_read_index_if_fenced(&self) -> ApiResult<()> {
        if !self.cx.needs_lease() {
            return Ok(());
        }
        self.check_lease()?;
        let Ok(result) =
            tokio::time::timeout(limits::FIND_WAIT, self.quorum.wait_read_index_with_retry()).await
        else {
            self.check_lease()?;
            return Err(ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable"));
        };
        result.map(drop)
    }
}
