//! Finalizes pending requests, and updates the in-sync set.

use super::member_reports::MemberReports;
use super::{Primary, in_sync_set};
use crate::context::{failpoints, ticks};
use crate::telemetry::step_ended;
use keyraft_core::domain::{LeaveReason, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_state::{Command, CommandResult};
use std::sync::Arc;
use tracing::{debug, error, info};

/// The event to log when a command of these tasks is applied.
fn event_of(command: &Command) -> Option<Event> {
    match command {
        Command::EnterInSync { .. } => Some(Event::JoiningInSync),
        Command::ReachInSync { .. } => Some(Event::JoinedInSync),
        Command::LeaveInSync { .. } => Some(Event::LeftInSync),
        _ => None,
    }
}

fn member_in_conflict(command: &Command) -> Option<MemberId> {
    match command {
        Command::LeaveInSync { member, reason: LeaveReason::HistoryDiffers } => Some(*member),
        _ => None,
    }
}

impl Primary {
    async fn finalize_round(&self) {
        self.record_own_report();
        let term = self.reports.lock().term;
        loop {
            let now = self.cx.clock.now();
            let voters = (!self.cx.consensus.is_change_unfinished()).then(|| self.cx.consensus.voters());
            let commands = self.cx.state.read(|state| {
                let mut reports = self.reports.lock();
                if let Some(voters) = voters {
                    reports.voters = voters;
                }
                reports.set_absent(
                    state.members().map(|(id, _)| id).filter(|id| self.cx.links.is_absent(*id)).collect(),
                );
                let members = state.members().map(|(id, _)| id);
                reports.not_compared = members.filter(|id| !self.cx.consensus.shares_history_with(*id, term)).collect();
                reports.diverged = self.cx.consensus.diverged_members();
                if reports.since.is_none() {
                    info!(code = Event::BecamePrimary.code(), member = %self.cx.me, "this member is the primary");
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
                let conflict = member_in_conflict(&command);
                let finalizes = matches!(command, Command::Finalize { .. });
                if finalizes {
                    step_ended("import");
                    failpoints::point("finalize.before").await;
                }
                let proposed = self.cx.consensus.propose_in(term, command).await;
                if finalizes {
                    failpoints::point("finalize.after").await;
                }
                match proposed {
                    Ok((_, CommandResult::Applied)) => {
                        if let Some(event) = event {
                            info!(code = event.code(), command = text, "the in-sync set changed");
                        }
                        if let Some(member) = conflict {
                            error!(code = Event::HistoryConflict.code(), %member, "{}", self.cx.conflict_advice(member));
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

    pub(super) async fn finalize_loop(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let mut leadership = self.cx.consensus.leadership();
        let mut absences = self.cx.links.absences();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                () = self.work_available.notified() => {}
                Ok(()) = absences.changed() => {}
                Ok(()) = leadership.changed() => {}
            }
            let now = *leadership.borrow();
            let leads = now.leader == Some(self.cx.me) && now.ready;
            // What was known in an earlier term says nothing about changes under other leaders since.
            if leads && self.reports.lock().term != now.term {
                *self.reports.lock() =
                    MemberReports { term: now.term, timeouts: self.cx.timeouts, ..MemberReports::default() };
            }
            if !leads {
                *self.reports.lock() = MemberReports::default();
                *self.ids.lock().await = 0..0;
                continue;
            }
            self.finalize_round().await;
        }
    }
}
