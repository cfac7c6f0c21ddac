//! Who leads, according to openraft's metrics.

use keyraft_core::domain::MemberId;
use keyraft_state::raft::TypeConfig;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant, RaftMetrics};
use std::time::Duration;
use tokio::sync::watch;

/// The leader, as this member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Raft's term.
    pub term: u64,
    /// The last known leader. It may have failed since: see [`super::Consensus::last_contact`].
    pub leader: Option<MemberId>,
    /// True if this member is the leader.
    pub is_me: bool,
    /// True if this member is the leader and has applied an entry of its own term: its state contains
    /// everything that earlier leaders have acknowledged.
    pub ready: bool,
}

pub(super) type Metrics = RaftMetrics<TypeConfig>;

/// True for a leader that a quorum has answered within a time.
pub(super) fn has_quorum(metrics: &Metrics, time: Duration) -> bool {
    let is_only_voter =
        || metrics.membership_config.membership().voter_ids().all(|voter| voter == metrics.id);
    metrics.state.is_leader()
        && (metrics.last_quorum_acked.is_some_and(|at| at.elapsed() < time) || is_only_voter())
}

fn leadership_of(me: MemberId, metrics: &Metrics) -> Leadership {
    if metrics.running_state.is_err() {
        return Leadership { term: metrics.current_term, ..Leadership::default() };
    }
    let is_me = metrics.state.is_leader();
    let applied_term = metrics.last_applied.map(|last| last.leader_id.term);
    Leadership {
        term: metrics.current_term,
        leader: if is_me { Some(me) } else { metrics.current_leader.map(MemberId) },
        is_me,
        ready: is_me && applied_term == Some(metrics.current_term),
    }
}

/// Follows openraft's metrics until it stops.
pub(super) fn watch_metrics(
    me: MemberId,
    mut metrics: WatchReceiverOf<TypeConfig, Metrics>,
) -> (watch::Receiver<Leadership>, watch::Receiver<Option<String>>) {
    let (leadership, leadership_rx) = watch::channel(Leadership::default());
    let (fatal, fatal_rx) = watch::channel(None);
    tokio::spawn(async move {
        loop {
            let (now, running) = {
                let metrics = metrics.borrow_and_update();
                (leadership_of(me, &metrics), metrics.running_state.clone())
            };
            leadership.send_if_modified(|known| std::mem::replace(known, now) != now);
            if let Err(error) = running
                && error != Fatal::Stopped
            {
                fatal.send_replace(Some(error.to_string()));
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    });
    (leadership_rx, fatal_rx)
}
