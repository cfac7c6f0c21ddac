//! openraft checks its timers a hundred times a second, which is most of the work of an idle member. A follower needs them
//! only to become a candidate, and it never does that during the lease of its leader. So they are stopped meanwhile.

use super::node::Inner;
use std::sync::Weak;
use tokio::time::{Instant, timeout_at};

/// Runs until the node is dropped or stopped.
pub(super) async fn stop_timers_during_lease(node: Weak<Inner>) {
    while let Some(node) = node.upgrade() {
        let (mut leadership, now) = (node.leadership.clone(), Instant::now());
        let leader = leadership.borrow_and_update().leader;
        let contact = node.last_leader_contact().filter(|(from, _)| Some(*from) == leader);
        let lease_end = contact.map(|(_, at)| at + node.lease).filter(|end| *end > now);
        node.raft.runtime_config().tick(lease_end.is_none());
        let next_check = lease_end.unwrap_or(now + node.lease);
        drop(node);
        if let Ok(Err(_)) = timeout_at(next_check, leadership.changed()).await {
            return;
        }
    }
}
