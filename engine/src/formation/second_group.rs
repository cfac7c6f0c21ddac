//! Two groups behind one list of peers would both accept changes, so the members of one of them have to stop.
//!
//! A hello names a group and an epoch, but anybody can send one. That is enough to refuse a restore. A member stops only
//! for an answer that is encrypted with the join secret.
//!
//! A machine that returns with old data must not stop the group that an operator has continued in the meantime. Two things
//! can make it look like the rightful one. A new epoch counts on from its backup or its survivor, so an abandoned history
//! may have a higher number. And a new epoch begins with one member, so an abandoned group may have a longer member list.

use super::{Formation, ask};
use crate::transport::PeerNetwork;
use futures::future::{BoxFuture, FutureExt, join_all};
use keyraft_core::domain::{ClusterEpoch, GroupId};
use keyraft_core::limits;
use keyraft_protocol::{PeerAnswer, PeerGroup, PeerRequest};
use std::time::Duration;
use tokio::time::timeout;

/// How long a start waits for a peer. A member must also start while all others are down.
const START_WAIT_MAX: Duration = Duration::from_secs(3);

/// The other peers that say that they have a member, whatever their secret is.
pub fn running_peers<'a>(
    advertise: &str,
    formation: &'a Formation,
    network: &'a dyn PeerNetwork,
) -> BoxFuture<'a, Vec<(String, GroupId, ClusterEpoch)>> {
    let greet = move |peer: String| async move {
        let (group, epoch) = network.connect_unverified(&peer).await.ok()?.claimed_group()?;
        Some((peer, group, epoch))
    };
    join_all(others(advertise, formation).into_iter().map(greet)).map(answered).boxed()
}

/// Asks the other peers once, and returns one for whose group this member has to stop.
pub fn find_prevailing_peer<'a>(
    advertise: &str,
    own: PeerGroup,
    is_starting: bool,
    formation: &'a Formation,
    network: &'a dyn PeerNetwork,
) -> BoxFuture<'a, Option<(String, PeerGroup)>> {
    let prove = move |peer: String| async move {
        // A peer of 0.3.0 would log the request as one with a wrong secret.
        network
            .connect_unverified(&peer)
            .await
            .ok()?
            .claimed_group()
            .filter(|it| *it != (own.id, own.epoch))?;
        match ask(network, &formation.secret, &peer, &PeerRequest::Group).await {
            Ok(PeerAnswer::Group(group)) => Some((peer, group)),
            _ => None,
        }
    };
    let limit = if is_starting { START_WAIT_MAX } else { limits::OVERALL };
    let limited = move |peer: String| async move { timeout(limit, prove(peer)).await.ok()? };
    let proven = join_all(others(advertise, formation).into_iter().map(limited)).map(answered);
    proven.map(move |proven| prevailing(own, is_starting, formation.peers.len(), &proven)).boxed()
}

fn others(advertise: &str, formation: &Formation) -> Vec<String> {
    formation.peers.iter().filter(|peer| *peer != advertise).cloned().collect()
}

fn answered<T>(answers: Vec<Option<T>>) -> Vec<T> {
    answers.into_iter().flatten().collect()
}

/// A higher epoch prevails if it has also begun later. If the two orders disagree, a clock may be wrong, and nobody stops.
///
/// Another group prevails if most peers run it, or if it is larger and the own one has at most half of the peers. Between
/// groups of the same size, the member that already runs prevails. Against a group that an operator has continued, the size
/// counts only if most members of the other one run.
fn prevailing(
    own: PeerGroup,
    is_starting: bool,
    peers: usize,
    proven: &[(String, PeerGroup)],
) -> Option<(String, PeerGroup)> {
    let prevails = |theirs: &PeerGroup| {
        if theirs.id == own.id {
            return theirs.epoch > own.epoch && theirs.first_revision > own.first_revision;
        }
        let running = proven.iter().filter(|(_, other)| other.id == theirs.id).count();
        let is_larger = theirs.members > own.members || is_starting && theirs.members == own.members;
        let size_counts = own.epoch == ClusterEpoch(1) || running * 2 > theirs.members;
        running * 2 > peers || size_counts && is_larger && own.members * 2 <= peers
    };
    proven.iter().find(|(_, theirs)| prevails(theirs)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Revision;

    #[test]
    fn only_the_earlier_epoch_or_the_stray_group_stops() {
        let group = |id, epoch, members, began| PeerGroup {
            id: GroupId([id; 8]),
            epoch: ClusterEpoch(epoch),
            members,
            first_revision: Revision(began),
        };
        let (whole, forced, lone, replaced) =
            (group(1, 1, 3, 0), group(1, 2, 1, 10), group(2, 1, 1, 0), group(3, 1, 3, 0));
        // The backup is from the first epoch, and is restored last.
        let (forced_again, restored) = (group(1, 3, 1, 20), group(1, 2, 1, 30));
        for (own, others, at_start, later) in [
            (whole, vec![whole, forced], true, true),
            (forced, vec![whole, whole], false, false),
            (lone, vec![whole], true, true),
            (whole, vec![lone, forced], true, true),
            (whole, vec![lone, group(4, 1, 1, 0)], false, false),
            (lone, vec![forced], true, false),
            (whole, vec![replaced], false, false),
            (replaced, vec![whole, whole], true, true),
            (forced, vec![forced_again], true, true),
            (restored, vec![forced_again, forced_again], false, false),
            (forced_again, vec![restored], false, false),
            (restored, vec![replaced], false, false),
            (restored, vec![replaced, replaced], true, true),
            (restored, vec![lone], true, false),
        ] {
            let proven = Vec::from_iter(others.into_iter().map(|other| (String::new(), other)));
            let stops = [true, false].map(|is_starting| prevailing(own, is_starting, 3, &proven).is_some());
            assert_eq!(stops, [at_start, later], "{own:?} beside {proven:?}");
        }
    }
}
