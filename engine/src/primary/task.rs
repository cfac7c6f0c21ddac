//! The tasks of the primary: finalizes pending requests, updates the in-sync set, and adapts Raft's
//! membership to the member list. They run on every member, and act only while this member is the leader.

use super::in_sync_set;
use super::leader_transfer::{fast_election_loop, leader_transfer_loop};
use super::lease_task::{lease_loop, persist_fence_loop};
use super::member_reports::MemberReports;
use super::node_health::node_health_loop;
use super::slot::reencrypt_pins_loop;
use super::{Core, failpoints};
use crate::leadership::{ClusterView, Step, next_step};
use crate::raft::ConsensusError;
use crate::telemetry::step_ended;
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Channel, MemberAnswer, MemberRequest, Request, Response};
use keyraft_state::{Command, CommandResult};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tracing::{debug, info, warn};

/// Runs until `stop`.
pub async fn run_primary(core: Arc<Core>, stop: watch::Receiver<bool>) {
    // These tasks end with this future, even if it is dropped.
    let mut loops = JoinSet::new();
    loops.spawn(finalize_loop(core.clone(), stop.clone()));
    loops.spawn(membership_loop(core.clone(), stop.clone()));
    loops.spawn(node_health_loop(core.clone(), stop.clone()));
    loops.spawn(leader_transfer_loop(core.clone(), stop.clone()));
    loops.spawn(fast_election_loop(core.clone(), stop.clone()));
    loops.spawn(reencrypt_pins_loop(core.clone(), stop.clone()));
    loops.spawn(confirm_loop(core.clone(), stop.clone()));
    loops.spawn(super::certificates::certificate_loop(core.clone(), stop.clone()));
    loops.spawn(lease_loop(core.clone(), stop.clone()));
    loops.spawn(persist_fence_loop(core.clone(), stop.clone()));
    loops.spawn(report_loop(core, stop));
    while let Some(ended) = loops.join_next().await {
        if let Err(error) = ended {
            tracing::error!(
                code = Event::BackgroundTaskFailed.code(), %error,
                "a background loop of the member failed: restart the member"
            );
        }
    }
}

async fn finalize_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut tick = tokio::time::interval(limits::MEMBER_HEARTBEAT);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut leadership = core.consensus.leadership();
    let mut absences = core.links.absences();
    while !*stop.borrow() {
        tokio::select! {
            _ = tick.tick() => {}
            () = core.primary.work_available.notified() => {}
            Ok(()) = absences.changed() => {}
            Ok(()) = leadership.changed() => {}
            _ = stop.changed() => return,
        }
        let now = *leadership.borrow();
        let leads = now.leader == Some(core.me) && now.ready;
        // What was known in an earlier term says nothing about changes under other leaders since.
        if leads && core.primary.reports.lock().term != now.term {
            *core.primary.reports.lock() = MemberReports { term: now.term, ..MemberReports::default() };
        }
        if !leads {
            *core.primary.reports.lock() = MemberReports::default();
            *core.primary.ids.lock().await = 0..0;
            continue;
        }
        finalize_round(&core).await;
    }
}

async fn finalize_round(core: &Core) {
    core.record_own_report();
    let term = core.primary.reports.lock().term;
    loop {
        let now = core.clock.now();
        let voters = (!core.consensus.is_change_unfinished()).then(|| core.consensus.voters());
        let commands = core.state.read(|state| {
            let mut reports = core.primary.reports.lock();
            if let Some(voters) = voters {
                reports.voters = voters;
            }
            reports.set_absent(
                state.members().map(|(id, _)| id).filter(|id| core.links.is_absent(*id)).collect(),
            );
            if reports.since.is_none() {
                info!(code = Event::BecamePrimary.code(), member = %core.me, "this member is the primary");
                reports.since = Some(now);
            }
            reports.update(state, now);
            in_sync_set::decide(state, &reports, now)
        });
        if commands.is_empty() {
            return;
        }
        let mut progressed = false;
        for command in commands {
            let text = command.to_string();
            let event = event_of(&command);
            let finalizes = matches!(command, Command::Finalize { .. });
            if finalizes {
                step_ended("import");
                failpoints::point("finalize.before").await;
            }
            let proposed = core.consensus.propose_in(term, command).await;
            if finalizes {
                failpoints::point("finalize.after").await;
            }
            match proposed {
                Ok((_, CommandResult::Applied)) => {
                    if let Some(event) = event {
                        info!(code = event.code(), command = text, "the in-sync set changed");
                    }
                    progressed = true;
                }
                Ok((_, CommandResult::Finalized(accepted))) => progressed |= accepted.contains(&true),
                Ok((_, outcome)) => debug!(command = text, ?outcome, "not applied now"),
                Err(error) => {
                    debug!(command = text, %error, "not committed now");
                    return;
                }
            }
        }
        if !progressed {
            return;
        }
    }
}

/// The event to log when a command of these tasks is applied.
fn event_of(command: &Command) -> Option<Event> {
    match command {
        Command::EnterInSync { .. } => Some(Event::JoiningInSync),
        Command::ReachInSync { .. } => Some(Event::JoinedInSync),
        Command::LeaveInSync { .. } => Some(Event::LeftInSync),
        _ => None,
    }
}

/// Adapts voters and learners to the member list, and finishes changes that an earlier primary started.
async fn membership_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut tick = tokio::time::interval(limits::MEMBER_HEARTBEAT);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !*stop.borrow() {
        tokio::select! {
            _ = tick.tick() => {}
            _ = stop.changed() => return,
        }
        while core.leads() {
            match membership_step(&core).await {
                // A member may have been waiting for its vote before it can be in sync.
                Ok(true) => core.primary.work_available.notify_one(),
                Ok(false) => break,
                Err(error) => {
                    debug!(%error, "the membership could not be changed now; it will be tried again");
                    break;
                }
            }
        }
    }
}

/// Makes one change. Returns false if there is nothing to change.
async fn membership_step(core: &Core) -> Result<bool, ConsensusError> {
    let _voter_change = core.primary.voter_change.lock().await;
    let Some(step) = next_step(&cluster_view(core)) else { return Ok(false) };
    match step {
        Step::Finish => {
            info!(
                code = Event::VoterChangeFinished.code(),
                "finishing a change of the voters that an earlier primary began"
            );
            core.consensus.resume_change().await?;
        }
        Step::Remove(removed) => {
            warn!(
                code = Event::LogMemberRemoved.code(), member = %removed,
                "removing a member from the Raft group"
            );
            core.links.forget(removed);
            core.consensus.remove(removed).await?;
        }
        Step::AddLearner(added) => {
            info!(code = Event::LogMemberAdded.code(), member = %added, "adding a member to the Raft group");
            core.consensus.add_learner(added).await?;
        }
        Step::Promote(learner) => {
            core.consensus.promote(learner).await?;
            info!(code = Event::VoterPromoted.code(), member = %learner, "a member is now a voter");
        }
        Step::Demote(lost) => {
            warn!(
                code = Event::VoterDemoted.code(), member = %lost,
                "a voter has been unreachable for long: another member becomes a voter in its place"
            );
            core.consensus.demote(lost).await?;
        }
    }
    Ok(true)
}

/// The voters and learners as the primary sees them.
fn cluster_view(core: &Core) -> ClusterView {
    let now = core.clock.now();
    let learners = core.consensus.learners();
    let behind = learners.iter().filter_map(|m| Some((*m, core.consensus.replication_lag(*m)?))).collect();
    let roster: BTreeSet<MemberId> = core.state.read(|state| state.members().map(|(id, _)| id).collect());
    let reports = core.primary.reports.lock();
    let silence = |member: MemberId| {
        let last_report = reports.latest.get(&member).map(|report| report.at);
        // Silence before this member became primary does not count.
        let last = last_report.into_iter().chain(reports.since).max();
        let silence = last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        let is_silent = last_report.is_none() || core.links.is_absent(member);
        (member, if is_silent { silence.max(limits::MEMBER_DEAD) } else { silence })
    };
    ClusterView {
        me: core.me,
        silence: roster.iter().map(|member| silence(*member)).collect(),
        roster,
        voters: core.consensus.voters(),
        learners,
        unfinished: core.consensus.is_change_unfinished(),
        behind,
    }
}

/// Confirms once after a start that this member's state is that of the group.
async fn confirm_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    // A copy of the only voter would be its own quorum.
    if core.consensus.voters().len() == 1 {
        let mut checked = core.discovery.has_checked_own_address.subscribe();
        tokio::select! {
            _ = checked.wait_for(|checked| *checked) => {}
            _ = stop.changed() => return,
        }
    }
    while !*stop.borrow() {
        if let Ok(index) = core.wait_read_index().await {
            core.readiness.confirmed_to.get_or_init(|| index);
            info!(
                code = Event::StateConfirmed.code(), member = %core.me,
                "a quorum has confirmed this member's state"
            );
            core.readiness.confirmed.send_replace(true);
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(limits::RETRY_PAUSE) => {}
            _ = stop.changed() => {}
        }
    }
}

/// Sends the latest report to the primary.
async fn report_loop(core: Arc<Core>, mut stop: watch::Receiver<bool>) {
    let mut outbox = core.local.latest_report.subscribe();
    // Reports start only when this member may serve, because every in-sync member must be able to use an
    // answered key.
    let mut confirmed = core.readiness.confirmed.subscribe();
    tokio::select! {
        _ = confirmed.wait_for(|confirmed| *confirmed) => {}
        _ = stop.changed() => return,
    }
    // They also wait until the token was checked.
    tokio::select! {
        _ = outbox.wait_for(Option::is_some) => {}
        _ = stop.changed() => return,
    }
    outbox.mark_changed();
    // A round of the reconciler may take long. The member must not count as dead during an import.
    let mut tick = tokio::time::interval(limits::MEMBER_HEARTBEAT);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut leadership = core.consensus.leadership();
    while !*stop.borrow() {
        tokio::select! {
            Ok(()) = outbox.changed() => {}
            Ok(()) = leadership.changed() => {}
            _ = tick.tick() => {}
            _ = stop.changed() => return,
        }
        outbox.mark_unchanged();
        let leader = leadership.borrow_and_update().leader;
        match leader {
            Some(leader) if leader == core.me => core.record_own_report(),
            Some(leader) => tokio::select! {
                () = report_to(&core, leader) => {}
                // A lost primary does not answer, and the new one needs the reports of all members soon.
                Ok(()) = leadership.changed() => leadership.mark_changed(),
                _ = stop.changed() => return,
            },
            None => {}
        }
    }
}

async fn report_to(core: &Core, leader: MemberId) {
    let request = Request::Member(MemberRequest::Report(core.own_report()));
    match core.links.call(leader, Channel::Calls, request, limits::ATTEMPT).await {
        Ok(Response::Member(MemberAnswer::Ranked(ranking))) => *core.primary.ranking.lock() = ranking,
        Ok(_) | Err(_) => debug!(%leader, "a report did not reach the primary; the next one will"),
    }
}
