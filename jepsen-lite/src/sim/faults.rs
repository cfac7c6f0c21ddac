//! Starts and ends faults in the simulation, and records them: the start before it takes effect, and the end
//! afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use keyraft_core::domain::{MemberId, ServingRole};
use keyraft_engine::raft::model_disk::DiskFault;
use keyraft_protocol::{Answer, CeremonyAnswer, ClientRequest, FailureKind};
use keyraft_token::TokenFault;

use super::machine::{MemberCommand, PANICKED, SYNC};
use super::network::LinkFault;
use super::probes::{self, GroupObserver};
use super::simulation::Simulation;
use super::{copies, entropy};
use crate::history::{Event, Recorder};
use crate::limits;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::nemesis::{AppliedFault, Fault, ScheduledFault, choose_targets};
use crate::rng::Rng;

/// Maximum error of a clock's rate, microseconds per second. The rates of two clocks differ by less than a
/// tenth, which leases allow for.
const RATE_ERROR_MAX: u64 = 45_000;
/// Maximum error of a wall clock, milliseconds.
const WALL_ERROR_MAX_MS: u64 = 600_000;
/// Minimum and maximum duration of a call to a slow token, and of a sync of a slow disk, milliseconds.
const SLOW_MS: (u64, u64) = (20, 400);
/// Timeout of an operator's request, and the number of attempts.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(3);
const OPERATOR_ATTEMPTS: u32 = 20;
const OPERATOR_PAUSE: Duration = Duration::from_millis(500);
/// Interval in which it is checked whether all members are in sync.
const RECOVERY_PAUSE: Duration = Duration::from_millis(50);
/// Lifetime of an invitation, seconds.
const INVITATION_SECONDS: u64 = 600;

/// Starts and ends faults.
#[derive(derive_new::new)]
pub struct FaultInjector<'a> {
    /// The simulation.
    pub simulation: &'a mut Simulation,
    observer: &'a GroupObserver,
    recorder: &'a Recorder,
    faults: &'a [Fault],
    rng: Rng,
    /// Holds the ceremonies of a locked group.
    operator: Option<CeremonyOperator<CeremonyAnswer>>,
    /// The member whose new token does not have the group's keys yet.
    #[new(default)]
    with_empty_token: Option<usize>,
    #[new(default)]
    active: Vec<(ScheduledFault, AppliedFault)>,
    /// Members that were removed and have not joined again.
    #[new(default)]
    removed: BTreeSet<usize>,
    /// Faults since all members were last in sync, with the affected members.
    #[new(default)]
    recent_faults: BTreeSet<(Fault, usize)>,
    /// What a copy of a member has done wrong.
    #[new(default)]
    copy_failure: Option<String>,
}

impl FaultInjector<'_> {
    /// Executes rounds until the time is over. False if the group did not recover in time.
    pub fn run(&mut self, until: Duration) -> Result<bool, String> {
        while self.simulation.now() < until && !self.faults.is_empty() {
            let round = next_round(self.faults, &mut self.rng);
            if !self.run_round(&round)? {
                return Ok(false);
            }
        }
        self.wait(until.saturating_sub(self.simulation.now()))?;
        Ok(true)
    }

    fn run_round(&mut self, round: &[ScheduledFault]) -> Result<bool, String> {
        let mut start = self.simulation.now();
        let mut times: Vec<(u64, bool, ScheduledFault)> =
            round.iter().flat_map(|s| [(s.start_ms, true, *s), (s.end_ms, false, *s)]).collect();
        times.sort_by_key(|(at, is_start, _)| (*at, *is_start));
        for (at, is_start, scheduled) in times {
            let at = start + Duration::from_millis(at);
            self.wait(at.saturating_sub(self.simulation.now()))?;
            if is_start {
                if let Some(operator) = &mut self.operator {
                    let lead = operator.take_random_steps(self.simulation);
                    operator
                        .steps
                        .drain(..)
                        .map(Event::Ceremony)
                        .for_each(|event| self.recorder.record(event));
                    self.wait(lead)?;
                    // The steps must not shorten the fault.
                    start += self.simulation.now().saturating_sub(at);
                }
                self.begin(scheduled)?;
            } else {
                self.end(scheduled)?;
            }
        }
        self.wait_recovered()
    }

    fn wait(&mut self, time: Duration) -> Result<(), String> {
        self.simulation.advance(time)?;
        self.record_exits();
        Ok(())
    }

    /// If a process exits by itself without a fault of its disk or token, this is an error of the member.
    fn record_exits(&mut self) {
        while let Some((member, why)) = self.simulation.exits.pop_front() {
            let may_force_exit =
                |(fault, affected): &(Fault, usize)| *affected == member && fault.may_force_exit();
            let excused = !why.starts_with(PANICKED) && self.recent_faults.iter().any(may_force_exit);
            self.recorder.record(Event::Exit { member, why, excused });
        }
    }

    fn begin(&mut self, scheduled: ScheduledFault) -> Result<(), String> {
        let count = self.simulation.machines.len();
        if scheduled.fault == Fault::Rotation || self.is_affected(0, Fault::Rotation) {
            self.start_rotation()?;
        }
        let applied = choose_targets(scheduled, count, self.observer.primary(), &mut self.rng);
        if !self.can_begin(&applied) {
            return Ok(());
        }
        self.recent_faults.extend(applied.members.iter().map(|member| (scheduled.fault, *member)));
        self.active.push((scheduled, applied.clone()));
        let active: Vec<AppliedFault> = self.active.iter().map(|(_, applied)| applied.clone()).collect();
        self.recorder.record(Event::fault_started(scheduled, &applied, &active, count));
        for member in applied.members.iter().copied() {
            self.inject(scheduled.fault, member)?;
        }
        self.update_links();
        Ok(())
    }

    fn can_begin(&self, applied: &AppliedFault) -> bool {
        // Only one member at a time, because a group of two cannot lose any.
        let is_complete = self.removed.is_empty() && self.with_empty_token.is_none();
        let occupies_machine = |other: &AppliedFault| {
            (other.fault.forces_election() || other.fault == Fault::Copy)
                && !other.members.is_disjoint(&applied.members)
        };
        match applied.fault {
            Fault::Membership => is_complete,
            // `recover` runs on the member's machine, and knows only the addresses in its store.
            Fault::NewToken => {
                is_complete
                    && !self.faults.contains(&Fault::Move)
                    && !self.active.iter().any(|(_, other)| occupies_machine(other))
            }
            _ => true,
        }
    }

    /// Gives an empty token the group's keys, and starts its member.
    fn recover_token(&mut self) -> Result<(), String> {
        let Some(member) = self.with_empty_token else { return Ok(()) };
        let task = self.simulation.machines[member].recover_task();
        self.simulation.run_task_on(member, task, OPERATOR_TIMEOUT)?.ok_or("recovering takes too long")??;
        self.with_empty_token = None;
        self.simulation.start_member(member)
    }

    /// Does what the group needs an operator for. The error says what remains.
    fn attend(&mut self) -> Result<(), String> {
        self.recover_token()?;
        let Some(operator) = &mut self.operator else { return Ok(()) };
        let finished = operator.finish(self.simulation);
        operator.steps.drain(..).map(Event::Ceremony).for_each(|event| self.recorder.record(event));
        finished.map(drop)
    }

    /// Starts a rotation, and lets it run up to a random step. During other faults, it may not start.
    fn start_rotation(&mut self) -> Result<(), String> {
        let member = self.observer.primary().unwrap_or(0);
        let lead = self.random_duration((1, limits::ROTATION_LEAD_MS));
        let status = self.simulation.operator_request(member, ClientRequest::Status, OPERATOR_PAUSE)?;
        let Ok(Answer::Status(status)) = status else { return Ok(()) };
        let end = self.simulation.now() + lead;
        let rotate = ClientRequest::RotateSmk { after: status.smk.current };
        let _ = self.simulation.operator_request(member, rotate, lead)?;
        self.wait(end.saturating_sub(self.simulation.now()))
    }

    /// Updates the links for the active faults.
    fn update_links(&self) {
        let affected_by = |fault: Fault| {
            let active = self.active.iter().filter(move |(_, applied)| applied.fault == fault);
            active.flat_map(|(_, applied)| applied.members.iter().copied()).collect::<BTreeSet<usize>>()
        };
        let network = &self.simulation.network;
        network.set_cut_links(
            &self.active.iter().flat_map(|(_, applied)| applied.cut_links.iter().copied()).collect(),
        );
        for (link_fault, fault) in [
            (LinkFault::Loss, Fault::Loss),
            (LinkFault::Duplication, Fault::Duplicate),
            (LinkFault::Delay, Fault::Delay),
        ] {
            network.set_link_fault(link_fault, affected_by(fault));
        }
    }

    fn random_duration(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(least + self.rng.below(most - least + 1))
    }

    fn inject(&mut self, fault: Fault, member: usize) -> Result<(), String> {
        let (count, slow) = (self.simulation.machines.len(), self.random_duration(SLOW_MS));
        let (rate, wall) =
            (self.rng.below(2 * RATE_ERROR_MAX + 1), self.rng.below(2 * WALL_ERROR_MAX_MS + 1));
        let Some(machine) = self.simulation.machines.get_mut(member) else { return Ok(()) };
        match fault {
            Fault::Kill => machine.kill(),
            Fault::Power => {
                let unsynced = machine.disk.unsynced() as u64;
                machine.kill();
                // Some of the unsynced writes may have reached the disk, in order.
                let surviving = self.rng.below(unsynced + 1);
                machine.disk.cut_power_keeping(usize::try_from(surviving).unwrap_or(0));
            }
            Fault::Pause => machine.pause(true),
            Fault::Clock => {
                machine.skew.set_rate(1_000_000 - RATE_ERROR_MAX + rate);
                machine.skew.set_wall(
                    i64::try_from(wall).unwrap_or(0) - i64::try_from(WALL_ERROR_MAX_MS).unwrap_or(0),
                );
            }
            Fault::DiskFull => machine.disk.set_fault(Some(DiskFault::Full)),
            Fault::ErringDisk => machine.disk.set_fault(Some(DiskFault::Fails)),
            Fault::HungDisk => machine.disk.set_hung(true),
            Fault::SlowDisk => machine.disk.set_sync_time(slow),
            Fault::TokenLost => machine.token.set_fault(Some(TokenFault::Lost)),
            Fault::TokenLying => machine.token.set_fault(Some(TokenFault::Lies)),
            Fault::TokenSlow => machine.token.set_pause(slow),
            Fault::TokenHung => machine.token.set_hung(true),
            Fault::Snapshot => machine.send_command(MemberCommand::Snapshot),
            Fault::Move => machine.change_address(),
            Fault::Copy => {
                let started = copies::start(self.simulation, member, self.rng.below(2) == 0)?;
                self.copy_failure = self.copy_failure.take().or(started.err());
            }
            Fault::Membership if machine.new_group.is_some() => {
                machine.kill();
                machine.reset(count)?;
            }
            Fault::Membership => self.remove(member)?,
            Fault::NewToken => {
                machine.replace_token(count)?;
                self.with_empty_token = Some(member);
                // It is tried again after all faults have ended.
                let _ = self.recover_token();
            }
            Fault::Partition
            | Fault::Loss
            | Fault::Duplicate
            | Fault::Delay
            | Fault::Rotation
            | Fault::Ceremony => {}
        }
        Ok(())
    }

    /// True if an active fault of this kind affects the member.
    fn is_affected(&self, member: usize, fault: Fault) -> bool {
        self.active.iter().any(|(_, applied)| applied.fault == fault && applied.members.contains(&member))
    }

    fn end(&mut self, scheduled: ScheduledFault) -> Result<(), String> {
        let Some(at) = self.active.iter().position(|(active, _)| *active == scheduled) else { return Ok(()) };
        let (_, applied) = self.active.remove(at);
        for member in applied.members.iter().copied() {
            if !self.is_affected(member, applied.fault) {
                self.heal(applied.fault, member)?;
            }
        }
        self.update_links();
        let others: Vec<AppliedFault> = self.active.iter().map(|(_, applied)| applied.clone()).collect();
        self.recorder.record(Event::fault_ended(scheduled, &others, self.simulation.machines.len()));
        Ok(())
    }

    fn heal(&mut self, fault: Fault, member: usize) -> Result<(), String> {
        if fault == Fault::Copy {
            let ended = copies::end(self.simulation, member)?;
            self.copy_failure = self.copy_failure.take().or(ended.err());
        }
        let stays_down = self.is_affected(member, Fault::Kill)
            || self.is_affected(member, Fault::Power)
            || self.is_affected(member, Fault::Move)
            || self.is_affected(member, Fault::Membership)
                && self.simulation.machines[member].new_group.is_some()
            || self.with_empty_token == Some(member)
            || self.removed.contains(&member);
        let now = self.simulation.now();
        // If two faults of the same kind overlap, the remaining one is started again.
        let disk = [(Fault::DiskFull, DiskFault::Full), (Fault::ErringDisk, DiskFault::Fails)];
        let disk =
            disk.into_iter().find(|(fault, _)| self.is_affected(member, *fault)).map(|(_, fault)| fault);
        let token = [(Fault::TokenLost, TokenFault::Lost), (Fault::TokenLying, TokenFault::Lies)];
        let token =
            token.into_iter().find(|(fault, _)| self.is_affected(member, *fault)).map(|(_, fault)| fault);
        let Some(machine) = self.simulation.machines.get_mut(member) else { return Ok(()) };
        match fault {
            Fault::Kill | Fault::Power | Fault::Move if !stays_down => machine.start(now)?,
            Fault::Membership if machine.new_group.is_some() && !stays_down => machine.start(now)?,
            Fault::Pause => machine.pause(false),
            Fault::Clock => {
                machine.skew.set_rate(1_000_000);
                machine.skew.set_wall(0);
            }
            Fault::DiskFull | Fault::ErringDisk => machine.disk.set_fault(disk),
            Fault::HungDisk => machine.disk.set_hung(false),
            Fault::SlowDisk => machine.disk.set_sync_time(SYNC),
            Fault::TokenLost | Fault::TokenLying => machine.token.set_fault(token),
            Fault::TokenSlow => machine.token.set_pause(Duration::ZERO),
            Fault::TokenHung => machine.token.set_hung(false),
            // A removed member joins again after all other faults have ended.
            _ => {}
        }
        if fault.affects_disk() || fault.affects_token() {
            machine.restart_now(now);
        }
        Ok(())
    }

    /// Removes a member permanently. If there is no answer, the result is only known when the member joins
    /// again.
    fn remove(&mut self, member: usize) -> Result<(), String> {
        let Some(id) = self.simulation.network.member_at(member) else { return Ok(()) };
        self.removed.insert(member);
        // The primary cannot be removed, so it transfers its leadership first. Other members return an error.
        let step_down = ClientRequest::StepDown { to: None };
        if self.simulation.operator_request(member, step_down, OPERATOR_TIMEOUT)?.is_ok() {
            self.wait(OPERATOR_PAUSE)?;
        }
        let _ = self.confirm_removal(member, id)?;
        self.simulation.machines[member].kill();
        Ok(())
    }

    /// True if the group confirms that the member is removed.
    fn confirm_removal(&mut self, member: usize, id: MemberId) -> Result<bool, String> {
        let others = (0..self.simulation.machines.len()).filter(|other| *other != member);
        let others = self.rng.shuffled(others.collect());
        for other in others {
            let reply =
                self.simulation.operator_request(other, ClientRequest::RemoveMember(id), OPERATOR_TIMEOUT)?;
            match reply {
                Ok(Answer::Done) => return Ok(true),
                Err(failure) if failure.kind == FailureKind::NotFound => {
                    return Ok(true);
                }
                _ => {}
            }
        }
        Ok(false)
    }

    /// Lets removed members join again.
    fn rejoin(&mut self) -> Result<Result<(), String>, String> {
        let count = self.simulation.machines.len();
        while let Some(member) = self.removed.first().copied() {
            let mut joined = Ok(());
            for _ in 0..OPERATOR_ATTEMPTS {
                joined = self.join_again(member, count)?;
                if joined.is_ok() {
                    break;
                }
                self.wait(OPERATOR_PAUSE)?;
            }
            if let Err(why) = joined {
                return Ok(Err(format!("member {member} cannot join again: {why}")));
            }
            self.removed.remove(&member);
        }
        Ok(Ok(()))
    }

    /// Removes a member that an earlier attempt to join has left in the member list, like an operator would.
    fn remove_failed_join(&mut self, member: usize) -> Result<(), String> {
        let name = format!("m{member}");
        for other in (0..self.simulation.machines.len()).filter(|other| *other != member) {
            let reply = self.simulation.operator_request(other, ClientRequest::Status, OPERATOR_TIMEOUT)?;
            let Ok(Answer::Status(status)) = reply else { continue };
            let remains = status.members.iter().find(|row| row.name == name).map(|row| row.member);
            if let Some(id) = remains {
                // Whether this succeeded is known when it joins.
                let _ = self.confirm_removal(member, id)?;
            }
            return Ok(());
        }
        Ok(())
    }

    fn join_again(&mut self, member: usize, count: usize) -> Result<Result<(), String>, String> {
        if let Some(id) = self.simulation.network.member_at(member)
            && !self.confirm_removal(member, id)?
        {
            return Ok(Err("the group does not confirm that it is removed".into()));
        }
        self.remove_failed_join(member)?;
        for other in (0..count).filter(|other| *other != member) {
            let invite =
                ClientRequest::Invite { life_seconds: INVITATION_SECONDS, serving_role: ServingRole::Active };
            let reply = self.simulation.operator_request(other, invite, OPERATOR_TIMEOUT)?;
            let Ok(Answer::Invitation(invitation)) = reply else { continue };
            let Some(machine) = self.simulation.machines.get_mut(member) else { continue };
            machine.reset(count)?;
            let join = machine.join_task(invitation);
            match self.simulation.run_task_on(member, join, limits::COMMAND_TIMEOUT)? {
                Some(Ok(())) => return self.simulation.start_member(member).map(Ok),
                Some(Err(why)) => return Ok(Err(why)),
                None => return Ok(Err("joining takes too long".into())),
            }
        }
        Ok(Err("no member creates an invitation".into()))
    }

    /// If no member has kept its address, an operator tells one of them where the others are.
    fn set_addresses(&mut self) -> Result<(), String> {
        let members: Vec<usize> =
            (0..self.simulation.machines.len()).filter(|member| !self.removed.contains(member)).collect();
        if !members.iter().all(|member| self.recent_faults.contains(&(Fault::Move, *member))) {
            return Ok(());
        }
        let Some((first, others)) = members.split_first() else { return Ok(()) };
        for other in others {
            let Some(member) = self.simulation.network.member_at(*other) else { continue };
            for _ in 0..OPERATOR_ATTEMPTS {
                let address = self.simulation.machines[*other].address();
                let request = ClientRequest::SetMemberAddress { member, address };
                if self.simulation.operator_request(*first, request, OPERATOR_TIMEOUT)?.is_ok() {
                    break;
                }
                self.wait(OPERATOR_PAUSE)?;
            }
        }
        Ok(())
    }

    /// Waits until every member reports that all are in sync. False after a timeout.
    pub fn wait_recovered(&mut self) -> Result<bool, String> {
        let began = self.simulation.now();
        self.set_addresses()?;
        let joined = self.rejoin()?;
        let mut why = joined.err();
        let mut in_time = false;
        while why.is_none() || self.simulation.now() < began + limits::RECOVERY_TIMEOUT {
            if self.removed.is_empty() {
                match self.attend().and(probes::check_recovered(self.simulation)?) {
                    Ok(_) => {
                        in_time = self.simulation.now() <= began + limits::RECOVERY_TIMEOUT;
                        why.get_or_insert_with(|| "it took too long".into());
                        break;
                    }
                    Err(reason) => why = Some(reason),
                }
            }
            self.wait(RECOVERY_PAUSE)?;
        }
        if let Some(failure) = self.copy_failure.take() {
            (in_time, why) = (false, Some(failure));
        }
        let took = self.simulation.now().saturating_sub(began);
        self.recorder.record(Event::Recovery { took, failure: (!in_time).then(|| why.unwrap_or_default()) });
        self.recent_faults.clear();
        Ok(in_time)
    }
}

// Schedules the faults of a simulated run: rounds of several faults that overlap, because simulated time
// costs little. Determined by the seed.

/// If more faults are available, a seed selects this number of them.
const FAULTS_MAX: u64 = 4;
/// The first fault of a round starts within this time, and the others within the same time after it,
/// milliseconds.
const START_MS: u64 = 1_500;
/// Minimum and maximum duration of a fault, milliseconds. An election takes less than the minimum, and
/// connections and operations time out before the maximum.
const DURATION_MS: (u64, u64) = (800, 6_000);

/// Selects the faults of a seed.
pub fn select_faults(faults: &[Fault], rng: &mut Rng) -> Vec<Fault> {
    let mut all = rng.shuffled(faults.to_vec());
    if all.len() as u64 > FAULTS_MAX {
        all.truncate(usize::try_from(1 + rng.below(FAULTS_MAX)).unwrap_or(1));
    }
    // The faults of a locked group are always mixed with ceremonies.
    if faults.contains(&Fault::Ceremony) && !all.contains(&Fault::Ceremony) {
        all.push(Fault::Ceremony);
    }
    all
}

/// A round of faults, ordered by their start.
pub fn next_round(faults: &[Fault], rng: &mut Rng) -> Vec<ScheduledFault> {
    let mut round = Vec::new();
    for fault in rng.shuffled(faults.to_vec()) {
        // Not all of them in every round.
        if round.len() > 1 && rng.below(3) == 0 {
            continue;
        }
        // Half of the rounds leave a quorum.
        let leaves_quorum = rng.below(2) == 0;
        let Some(target) = rng.choose(fault.possible_targets(leaves_quorum)).copied() else { continue };
        let start_ms = START_MS / 3 + rng.below(START_MS);
        // Nobody can tell a copy from a move unless the original answers, so the other faults follow it.
        let start_ms = if fault == Fault::Copy { 0 } else { start_ms };
        let duration_ms = DURATION_MS.0 + rng.below(DURATION_MS.1 - DURATION_MS.0);
        round.push(ScheduledFault { fault, target, start_ms, end_ms: start_ms + duration_ms });
    }
    round.sort_by_key(|scheduled| scheduled.start_ms);
    round
}

// Machines that form their group themselves, during faults and the loss of disks.

/// The faults that a machine without a member can have. For such machines, [`Fault::Membership`] is the loss of a disk.
pub fn faults_of_peers() -> Vec<Fault> {
    let needs_member =
        |fault: &Fault| matches!(fault, Fault::Move | Fault::Copy | Fault::Ceremony | Fault::NewToken);
    Fault::ALL.iter().copied().filter(|fault| !needs_member(fault)).collect()
}

/// Runs one round of overlapping faults, and waits until all machines are members in sync. False if they are not.
///
/// # Errors
/// A process has panicked, or the simulation itself fails.
pub fn run_fault_round(simulation: &mut Simulation, faults: &[Fault], seed: u64) -> Result<bool, String> {
    let (observer, recorder) = (GroupObserver::default(), Recorder::new(entropy::elapsed));
    let until = simulation.now() + Duration::from_millis(1);
    let has_recovered =
        FaultInjector::new(simulation, &observer, &recorder, faults, Rng::new(seed), None).run(until)?;
    let history = format!("{:?}", recorder.history());
    if history.contains(PANICKED) { Err(history) } else { Ok(has_recovered) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_overlapping_faults() {
        let rounds = |seed| {
            let mut rng = Rng::new(seed);
            let faults = select_faults(Fault::ALL, &mut rng);
            (0..5).map(|_| next_round(&faults, &mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(rounds(4), rounds(4));
        assert_ne!(rounds(4), rounds(5));
        let all: Vec<Vec<ScheduledFault>> = (0..100).flat_map(rounds).collect();
        let faults: BTreeSet<Fault> = all.iter().flatten().map(|scheduled| scheduled.fault).collect();
        assert_eq!(faults.len(), Fault::ALL.len());
        assert!(all.iter().all(|round| !round.is_empty()));
        assert!(all.iter().any(|round| round.len() > 2 && round[2].start_ms < round[0].end_ms));
    }
}
