//! Members that do not respond: the remaining ones continue without them.

use super::standby::wait_until_recovered;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, LogIndex, MemberId};
use keyraft_core::limits;
use keyraft_node::engine::SocketClient;
use keyraft_node::member_client::{MemberClient, status};
use keyraft_protocol::{Answer, ApiError, ClientRequest, SlotCall, SlotRequest};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::keys::create_at;
use keyraft_tests::{Group, POLL_INTERVAL, acquire_group_permit, eventually};
use std::time::Duration;

/// Twice the time after which a silent member counts as lost.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);
/// The maximum time from the loss of the quorum until the survivor answers all clients.
const TAKEOVER_MAX: Duration = Duration::from_secs(2);

/// Runs `work`. Also returns true if the machine has stalled meanwhile. A member that stalls may miss its heartbeats,
/// and leave the in-sync set. `work` must not block its thread.
pub(super) async fn detect_stall<T>(work: impl Future<Output = T>) -> (T, bool) {
    let mut work = std::pin::pin!(work);
    let (mut last, mut has_stalled) = (Clock.now(), false);
    loop {
        let result = tokio::time::timeout(POLL_INTERVAL, work.as_mut()).await;
        let now = Clock.now();
        has_stalled |= now.saturating_duration_since(last) >= limits::MEMBER_HEARTBEAT;
        last = now;
        if let Ok(value) = result {
            return (value, has_stalled);
        }
    }
}

/// Runs a check that must succeed. It is repeated only if it has failed and the machine has stalled during it.
pub(super) async fn check_without_stall<F: Future<Output = Result<(), String>>>(
    mut check: impl FnMut() -> F,
) {
    for _ in 0..10 {
        let (result, has_stalled) = detect_stall(check()).await;
        let Err(error) = result else { return };
        assert!(has_stalled, "{error}");
        println!("the machine has stalled, so the check is repeated: {error}");
    }
    panic!("the machine has stalled during each of ten checks");
}

/// The log messages of all members about this member leaving the in-sync set.
fn departures(group: &Group, member: MemberId) -> usize {
    let message = format!("LeaveInSync {member} ");
    group.members.iter().map(|m| m.log().matches(&message).count()).sum()
}

/// The primary is paused while each follower is sending it a report. The next primary waits for reports.
#[tokio::test]
async fn silent_primary_does_not_remove_healthy_members() {
    let _permit = acquire_group_permit().await;
    let group = Group::form(&[Embedded; 3]).await;
    group.json(0, &["recovery-mode", "manual"]).await;
    for round in 0..3 {
        check_without_stall(|| pause_primary(&group, round)).await;
    }
}

/// Pauses the primary, and recovers all members afterwards. An error if another member has left the in-sync set.
async fn pause_primary(group: &Group, round: usize) -> Result<(), String> {
    let silent = group.primary(0).await;
    let remaining = [(silent + 1) % 3, (silent + 2) % 3];
    let ids = remaining.map(|index| group.members[index].id);
    let removals_before = ids.map(|id| departures(group, id));
    group.pause(silent);
    let start = Clock.now();
    let socket = &group.members[remaining[0]].socket;
    let new_primary = eventually(async || {
        let status = status(socket, limits::ATTEMPT).await.map_err(|e| e.to_string())?;
        status
            .primary
            .filter(|primary| ids.contains(primary))
            .ok_or_else(|| format!("{:?} leads", status.primary))
    })
    .await;
    println!("round {round}: {new_primary} leads {:?} after the primary fell silent", start.elapsed());
    tokio::time::sleep(OBSERVATION_TIME).await;
    let removals_after = ids.map(|id| departures(group, id));
    group.resume(silent);
    eventually(async || {
        let output = group.run(silent, &["recover"]).await;
        if output.code == 0 { Ok(()) } else { Err(output.text()) }
    })
    .await;
    wait_until_recovered(group, silent).await;
    if removals_before == removals_after {
        Ok(())
    } else {
        Err(format!(
            "a healthy member has left the in-sync set: {removals_before:?}, then {removals_after:?}"
        ))
    }
}

/// The call of an application that has seen this index, and under which this number of members was lost.
pub async fn call(
    socket: &SocketClient,
    seen: LogIndex,
    members_lost: u8,
    request: SlotRequest,
) -> Result<Answer, ApiError> {
    let call = SlotCall { seen, tries: 1, members_lost, ..SlotCall::new(request) };
    socket.call(ClientRequest::Slot(Box::new(call)), limits::ATTEMPT).await
}

/// Two members die before they could inform the third one about the last acknowledged change.
#[tokio::test]
async fn survivor_serves_clients_that_saw_later_changes() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    let kind = KeyAlgorithm::Ec(Curve::P256);
    let key = create_at(&group.members[0].socket, "kept", kind).await.expect("is created");
    group.wait_in_sync().await;
    // The survivor is a follower, then the primary.
    for survivor_leads in [false, true] {
        let primary = group.primary(0).await;
        let survivor = if survivor_leads { primary } else { (primary + 1) % 3 };
        let others = [(survivor + 1) % 3, (survivor + 2) % 3];
        others.into_iter().for_each(|index| group.kill(index));
        let start = Clock.now();
        let socket = &group.members[survivor].socket;
        let seen = LogIndex(group.status(survivor).await.applied.0 + 100);
        let mut refused = 0;
        loop {
            // A call that a stall delays must not count as a late refusal.
            let is_late = start.elapsed() > TAKEOVER_MAX;
            match call(socket, seen, 0, SlotRequest::Random { bytes: 8 }).await {
                Ok(Answer::Slot(_)) => break,
                other if is_late => panic!("{other:?} after {refused} refusals"),
                _ => refused += 1,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        println!("the survivor serves {:?} after the loss, {refused} refusals before", start.elapsed());
        let public = key.public().expect("is a pair");
        let read = call(socket, seen, 0, SlotRequest::Read(public)).await;
        assert!(matches!(read, Ok(Answer::Slot(_))), "{read:?}");
        for index in others {
            group.start(index).await;
        }
        group.wait_in_sync().await;
    }
}
