//! The members of a group, as the module uses them: it blocks the application's thread during a call, because
//! it has no threads of its own. `keyraft_client::failover` decides which member executes a call.

#[cfg(test)]
mod tests;

use crate::config::GroupConfig;
use crate::rv::{Rv, debug_log};
use cryptoki_sys::{CKR_DEVICE_ERROR, CKR_DEVICE_REMOVED};
pub(crate) use keyraft_client::failover::GroupCallError;
use keyraft_client::failover::GroupClient;
use keyraft_client::health::CallClass;
use keyraft_client::protocol::{ClientRequest, SlotCall};
use keyraft_client::session::{CallResult, UnexpectedAnswer};
use keyraft_client::{Sockets, run_blocking};
use std::time::Duration;

pub(crate) struct BlockingGroupClient(pub GroupClient<Sockets>);

impl BlockingGroupClient {
    pub fn new(config: &GroupConfig) -> Self {
        Self(GroupClient::new(Sockets::new(config.addresses(), debug_log), config.client_options()))
    }

    /// Sends a call to the group. Always returns by the deadline, and within `limit`.
    pub fn call_within(&self, limit: Duration, call: SlotCall, class: CallClass) -> CallResult {
        Ok(run_blocking(self.0.call_within(limit, request(call), class)).answer?.try_into()?)
    }

    /// The same with a single attempt at each member, without waiting for members to return.
    pub fn call_once(&self, call: SlotCall, class: CallClass) -> CallResult {
        Ok(run_blocking(self.0.call_once(request(call), class))?.try_into()?)
    }

    /// The setting of client.toml.
    pub fn replay_bytes_max(&self) -> usize {
        self.0.replay_bytes_max()
    }

    /// Closes the idle connections that a forked child has inherited.
    pub fn close_idle_in_child(&self) {
        self.0.io().close_idle_in_child();
    }
}

fn request(call: SlotCall) -> ClientRequest {
    ClientRequest::Slot(Box::new(call))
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

impl From<UnexpectedAnswer> for Rv {
    fn from(error: UnexpectedAnswer) -> Self {
        GroupCallError::from(error).into()
    }
}
