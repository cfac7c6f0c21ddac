//! Keeps a member with peers from running beside a second group. The engine's `formation` decides which one stops.

use super::runtime::spawn_cancellable;
use crate::Error;
use keyraft_client::domain::{ClusterEpoch, GroupId};
use keyraft_client::limits;
use keyraft_engine::formation::{Formation, find_prevailing_peer, running_peers};
use keyraft_engine::member::{MemberConfig, Monitor};
use keyraft_engine::transport::Pinned;

/// Asks the peers once, and says why this member has to stop.
pub(super) async fn reason_to_stop(
    member: &Monitor,
    config: &MemberConfig,
    formation: Option<&Formation>,
    is_starting: bool,
) -> Option<String> {
    let (own, dir) = (member.group()?, config.dir.display().to_string());
    let (peer, theirs) =
        find_prevailing_peer(&config.advertise, own, is_starting, formation?, &Pinned).await?;
    Some(if theirs.id == own.id {
        format!(
            "{dir} has a member of epoch {}, but its peer {peer} has the later epoch {}: the group was restored, or \
             has continued without this member. To join it, move that directory away",
            own.epoch, theirs.epoch
        )
    } else {
        format!(
            "{dir} has a member of group {}, but its peer {peer} belongs to group {}. Groups cannot be merged: correct \
             the list of peers, or stop the members of the group that you give up, and move their directories away",
            own.id, theirs.id
        )
    })
}

/// The same while it runs, because a peer may have been down or cut off at its start.
pub(super) async fn wait_for_reason_to_stop(
    member: Monitor,
    config: &MemberConfig,
    formation: Option<&Formation>,
) -> String {
    while formation.is_some() {
        tokio::time::sleep(limits::FORMER_MEMBERS_INTERVAL).await;
        if let Some(reason) = reason_to_stop(&member, config, formation, false).await {
            return reason;
        }
    }
    std::future::pending().await
}

/// Refuses a new epoch beside a running peer. A survivor, which is of `earlier`, minds only the later epochs of its group.
pub(super) async fn refuse_running_peer(
    config: &MemberConfig,
    formation: Option<Formation>,
    earlier: Option<(GroupId, ClusterEpoch)>,
) -> Result<(), Error> {
    let (Some(formation), own) = (formation, config.advertise.clone()) else { return Ok(()) };
    let running = spawn_cancellable(async move { running_peers(&own, &formation, &Pinned).await }).await;
    for (peer, group, epoch) in running {
        let what = match earlier {
            None => format!("runs group {group}, so nothing was restored"),
            Some(own) if group == own.0 && epoch > own.1 => {
                "has already continued the group in a later epoch, so nothing was changed".into()
            }
            Some(_) => continue,
        };
        return Err(Error::Refused(format!(
            "the peer {peer} {what}. To join it, call MemberOptions::open with an empty directory. To replace it, stop \
             all members of its group, and move their directories away"
        )));
    }
    Ok(())
}
