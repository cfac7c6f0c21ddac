//! How requests reach the group: over sockets, directly if a member runs in this process, or as a command chooses.

use super::worker_pool::WorkerPool;
#[cfg(feature = "hsm-member")]
use crate::member::local_member::LocalMember;
use keyraft_client::failover::{Attempt, AttemptResult, Io};
use keyraft_client::topology::ServerList;
use keyraft_client::{CallError, Sockets};
#[cfg(feature = "hsm-member")]
use keyraft_client::{
    clock::Clock,
    protocol::{Answer, ApiError, ClientRequest},
};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "hsm-member")]
type Answering = std::pin::Pin<Box<dyn Future<Output = Result<Answer, ApiError>> + Send>>;

/// A connection to the group. Its futures block the thread, unless it is awaited.
pub(crate) enum Link {
    /// To members in other processes.
    Sockets(Sockets),
    /// To the member in this process, which forwards what it cannot execute.
    #[cfg(feature = "hsm-member")]
    Member(LocalMember),
    /// To the one member of a command: an attempt within a limit. It waits only in tokio, whose clock the simulator stops.
    #[cfg(feature = "hsm-member")]
    Awaited(Box<dyn Fn(ClientRequest, Duration) -> Answering + Send + Sync>),
}

impl Link {
    /// The threads for the async calls of a new client. All partitions of a member share the same.
    pub fn workers(&self) -> Arc<WorkerPool> {
        match self {
            Self::Sockets(_) => Arc::default(),
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.workers.clone(),
            #[cfg(feature = "hsm-member")]
            Self::Awaited(_) => Arc::default(),
        }
    }

    fn sockets(&self) -> Option<&Sockets> {
        match self {
            Self::Sockets(sockets) => Some(sockets),
            #[cfg(feature = "hsm-member")]
            Self::Member(_) | Self::Awaited(_) => None,
        }
    }
}

impl Io for Link {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        match self {
            Self::Sockets(sockets) => sockets.attempt(attempt).await,
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.attempt(attempt.request.clone(), attempt.deadline),
            #[cfg(feature = "hsm-member")]
            Self::Awaited(send) => {
                let time_left = attempt.deadline.saturating_duration_since(Clock.now());
                AttemptResult::done(send(attempt.request.clone(), time_left).await.map_err(CallError::Failed))
            }
        }
    }

    async fn probe(&self, member: usize, limit: Duration, wait: bool) -> Result<bool, CallError> {
        match self.sockets() {
            Some(sockets) => sockets.probe(member, limit, wait).await,
            // The request itself shows whether the member is back.
            None => Ok(true),
        }
    }

    async fn sleep(&self, time: Duration) {
        match self {
            #[cfg(feature = "hsm-member")]
            Self::Awaited(_) => tokio::time::sleep(time).await,
            _ => std::thread::sleep(time),
        }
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
