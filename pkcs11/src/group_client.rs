//! The members of a group, as the module uses them: it blocks the application's thread during a call, because
//! it has no threads of its own. `keyraft_client::failover` decides which member executes a call.

#[cfg(test)]
mod tests;

use crate::config::GroupConfig;
use crate::rv::{Rv, debug_log};
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_DEVICE_REMOVED, CKR_USER_NOT_LOGGED_IN};
pub(crate) use keyraft_client::failover::GroupCallError;
use keyraft_client::failover::{self, ClientOptions};
use keyraft_client::health::CallClass;
use keyraft_client::protocol::{Answer, ClientRequest, SlotCall, SlotReply};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use std::time::Duration;

/// The result of a call, and whether an attempt may have been executed although its answer was lost.
pub(crate) type GroupCallResult = failover::GroupCallResult<SlotReply>;

/// The members of a group.
pub(crate) struct BlockingGroupClient(failover::GroupClient<Sockets>);

impl BlockingGroupClient {
    pub fn new(config: &GroupConfig) -> Self {
        let local = config.sockets.iter().cloned().map(MemberAddress::Socket);
        let remote = config.remote.iter().flat_map(|remote| {
            let credentials = &remote.credentials;
            remote.members.iter().map(|address| MemberAddress::HostPort(address.clone(), credentials.clone()))
        });
        let options = ClientOptions {
            timeout: config.timeout,
            ranking: config.ranking,
            weights: config.weights(),
            clusters: config.clusters.clone(),
            replay_bytes_max: config.replay_bytes_max,
            subscription: config.remote.as_ref().and_then(|remote| remote.subscription.clone()),
        };
        Self(failover::GroupClient::new(Sockets::new(local.chain(remote), debug_log), options))
    }

    /// Sends a call to the group. Always returns by the deadline.
    pub fn call(&self, call: SlotCall, class: CallClass) -> Result<SlotReply, GroupCallError> {
        self.call_detailed(call, class).answer
    }

    /// The same, and also reports whether the answer to an attempt was lost.
    pub fn call_detailed(&self, call: SlotCall, class: CallClass) -> GroupCallResult {
        self.call_within(Duration::MAX, call, class)
    }

    /// The same, with an additional limit.
    pub fn call_within(&self, limit: Duration, call: SlotCall, class: CallClass) -> GroupCallResult {
        let result = run_blocking(self.0.call_within(limit, request(call), class));
        GroupCallResult { answer: result.answer.and_then(reply), answer_lost: result.answer_lost }
    }

    /// The same with a single attempt at each member, without waiting for members to return.
    pub fn call_once(&self, call: SlotCall, class: CallClass) -> Result<SlotReply, GroupCallError> {
        run_blocking(self.0.call_once(request(call), class)).and_then(reply)
    }

    /// Closes the idle connections that a forked child has inherited.
    pub fn close_idle_in_child(&self) {
        self.0.io().close_idle_in_child();
    }
}

fn request(call: SlotCall) -> ClientRequest {
    ClientRequest::Slot(Box::new(call))
}

fn reply(answer: Answer) -> Result<SlotReply, GroupCallError> {
    match answer {
        Answer::Slot(reply) => Ok(*reply),
        // The failover has already tried other members in this case.
        _ => Err(GroupCallError::Unreachable),
    }
}

impl From<GroupCallError> for Rv {
    fn from(error: GroupCallError) -> Self {
        debug_log(&error);
        match error {
            GroupCallError::Failed(failure) => Self::from(&failure),
            GroupCallError::Unreachable => Self(CKR_DEVICE_REMOVED),
            GroupCallError::TooLargeToRetry | GroupCallError::SuspectRequest(_) => Self(CKR_DEVICE_ERROR),
        }
    }
}

/// True if the error means that nobody is logged in: the ticket is missing, invalid, or for another role.
pub(crate) fn is_not_logged_in(error: &GroupCallError) -> bool {
    matches!(error, GroupCallError::Failed(failure) if failure.ckr() == CKR_USER_NOT_LOGGED_IN)
}
