//! How requests reach the group: over sockets, or directly if a member runs in this process.

use super::worker_pool::WorkerPool;
#[cfg(feature = "hsm-member")]
use crate::member::local_member::LocalMember;
use keyraft_client::failover::{Attempt, AttemptResult, Io};
use keyraft_client::topology::ServerList;
use keyraft_client::{CallError, Sockets};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// A connection to the group. Its futures block the thread.
pub(crate) enum Link {
    /// To members in other processes.
    Sockets(Sockets),
    /// To the member in this process, which forwards what it cannot execute.
    #[cfg(feature = "hsm-member")]
    Member(LocalMember),
}

impl Link {
    /// The threads for the async calls of a new client. All partitions of a member share the same.
    pub fn workers(&self) -> Arc<WorkerPool> {
        match self {
            Self::Sockets(_) => Arc::default(),
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.workers.clone(),
        }
    }

    fn sockets(&self) -> Option<&Sockets> {
        match self {
            Self::Sockets(sockets) => Some(sockets),
            #[cfg(feature = "hsm-member")]
            Self::Member(_) => None,
        }
    }
}

impl Io for Link {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        match self {
            Self::Sockets(sockets) => sockets.attempt(attempt).await,
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.attempt(attempt.request.clone(), attempt.deadline),
        }
    }

    async fn probe(&self, member: usize, limit: Duration, wait: bool) -> Result<bool, CallError> {
        match self.sockets() {
            Some(sockets) => sockets.probe(member, limit, wait).await,
            None => Ok(true),
        }
    }

    async fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn for_servers(&self, servers: &ServerList) -> Option<Self> {
        self.sockets()?.for_servers(servers).map(Self::Sockets)
    }

    fn with_listed(&self, addresses: &[&str], current: &Self) -> Option<Self> {
        self.sockets()?.with_listed(addresses, current.sockets()?).map(Self::Sockets)
    }

    fn close(&self, member: usize) {
        if let Some(sockets) = self.sockets() {
            sockets.close(member);
        }
    }

    fn report_problem(&self, member: usize, problem: &dyn Display) {
        if let Some(sockets) = self.sockets() {
            sockets.report_problem(member, problem);
        }
    }

    fn problems(&self) -> Option<String> {
        self.sockets()?.problems()
    }

    fn clear_problem(&self, member: usize) {
        if let Some(sockets) = self.sockets() {
            sockets.clear_problem(member);
        }
    }
}
