//! Status of a running member for monitoring. It does not keep the member alive, and reports when the member
//! has stopped.

use crate::requests::Dispatcher;
use crate::telemetry::status_metrics;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{FailureKind, PeerGroup};
use std::sync::{Arc, Weak};

/// A handle on a member's status and metrics. It does not keep the member alive.
#[derive(Clone)]
pub struct Monitor(Weak<Dispatcher>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The member; None once it has stopped.
    pub member: Option<MemberId>,
    /// The primary as the member knows it.
    pub primary: Option<MemberId>,
    /// True if it is a standby member that is ready to serve.
    pub standby: bool,
    /// Why it does not serve keys. None if it serves or is on standby.
    pub refuses: Option<String>,
}

impl Monitor {
    pub(super) fn new(member: &Arc<Dispatcher>) -> Self {
        Self(Arc::downgrade(member))
    }

    pub fn health(&self) -> Health {
        match self.0.upgrade() {
            Some(member) => Health {
                member: Some(member.cx.me),
                primary: member.cx.consensus.current_leadership().leader,
                standby: member
                    .serving
                    .check_may_use_keys()
                    .is_err_and(|failure| failure.kind == FailureKind::Standby),
                refuses: member.diagnostics.refusal_reason(),
            },
            None => {
                let refuses = Some("the member has stopped".to_string());
                Health { member: None, primary: None, standby: false, refuses }
            }
        }
    }

    /// False until all peers of a group that forms itself have joined.
    pub fn is_formed(&self) -> bool {
        self.0.upgrade().is_some_and(|member| member.cx.check_formed().is_ok())
    }

    /// Its group. None once it has stopped, and until a new member has received the log up to its admission.
    pub fn group(&self) -> Option<PeerGroup> {
        let cx = self.0.upgrade()?.cx.clone();
        cx.members().contains(&cx.me).then(|| cx.peer_group())
    }

    /// Like [`Monitor::health`], and the member also refuses unless a primary has just confirmed that it is in sync.
    pub async fn confirmed_health(&self) -> Health {
        let mut health = self.health();
        if let Some(member) = self.0.upgrade().filter(|_| health.refuses.is_none()) {
            let standing = member.diagnostics.standing().await;
            let has_left = !standing.in_sync.contains(&member.cx.me);
            let has_left = has_left.then(|| "the primary does not count this member as in sync".to_string());
            health.refuses = standing.unconfirmed.or(has_left);
        }
        health
    }

    /// The metrics in Prometheus' text format. None once the member has stopped.
    pub fn metrics(&self) -> Option<Result<String, std::fmt::Error>> {
        let member = self.0.upgrade()?;
        let counters = member.operation_log.metrics().text();
        Some(counters.and_then(|text| Ok(text + &status_metrics(&member.diagnostics.own_status())?)))
    }
}
