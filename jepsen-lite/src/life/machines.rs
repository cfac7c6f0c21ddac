//! What happens to machines and members: kills, rollbacks, joins, removals, rotations and upgrades.

use super::changes::outcome;
use super::checks::rows;
use super::model::{Disk, Model, Outcome};
use super::run::{Check, Checked, Life, NEW_TOKEN, Violation};
use super::site::{Action, MACHINES, block_on};
use super::state::DEFAULT;
use keyraft_core::domain::{Feature, FeatureLevel, Release};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{GroupStatus, typed};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for an election after a start. It is not waited for: a step may also meet a group without a primary.
const START_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Machine {
    /// The id of its member.
    pub member: Option<String>,
    pub is_running: bool,
    /// True if its token may not fit its data directory.
    pub may_lack_token: bool,
    /// The newest feature level of its program.
    pub level: FeatureLevel,
    /// Since when its member has certainly applied every entry in one process, and so has the history of values.
    pub steady_since: Option<Duration>,
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            member: None,
            is_running: false,
            may_lack_token: false,
            level: Release::BUILT.newest_level,
            steady_since: None,
        }
    }
}

/// The machines that can return to one moment, with what they had, and whether their tokens may not have fitted.
pub type Snapshot = BTreeMap<usize, (Disk, bool)>;

impl Life<'_> {
    /// The machines that have a member.
    pub fn members(&self) -> Vec<usize> {
        (0..MACHINES).filter(|machine| self.machines[*machine].member.is_some()).collect()
    }

    pub fn running(&self) -> Vec<usize> {
        (0..MACHINES).filter(|machine| self.machines[*machine].is_running).collect()
    }

    pub fn act(&mut self, machine: usize, action: Action<'_>) {
        match action {
            Action::Start => self.machines[machine].is_running = true,
            Action::Stop | Action::Kill | Action::CutPower => self.machines[machine].is_running = false,
            Action::Install(level) => self.machines[machine].level = level,
            _ => {}
        }
        match action {
            Action::Isolate(false) => {}
            // Any member that lags may get the snapshot.
            Action::Compact => self.machines.iter_mut().for_each(|one| one.steady_since = None),
            _ => self.machines[machine].steady_since = None,
        }
        self.is_ok = false;
        self.site.act(machine, action);
    }

    pub fn act_on(&mut self, machines: &[usize], action: Action<'_>) -> Checked {
        let members = self.members().into_iter().filter(|machine| machines.contains(machine));
        members.for_each(|machine| self.act(machine, action));
        Ok(())
    }

    pub fn start(&mut self, machines: &[usize]) -> Checked {
        let stopped = Vec::from_iter(machines.iter().copied().filter(|at| !self.machines[*at].is_running));
        self.act_on(&stopped, Action::Start)?;
        self.pause(if stopped.is_empty() { Duration::ZERO } else { START_PAUSE })
    }

    pub fn interrupt(&mut self, machines: Vec<usize>, delay: Duration) -> Checked {
        self.interruption = Some((machines, delay));
        Ok(())
    }

    pub fn erase(&mut self, machine: usize) {
        self.act(machine, Action::Kill);
        self.act(machine, Action::Erase);
        if self.site.is_simulated() {
            self.act(machine, Action::Isolate(false));
        }
        self.forget_member(machine);
    }

    pub fn forget_member(&mut self, machine: usize) {
        self.machines[machine] = Machine { level: self.machines[machine].level, ..Machine::default() };
        self.model.disks[machine] = Disk::default();
        self.snapshots.values_mut().for_each(|snapshot| drop(snapshot.remove(&machine)));
    }

    /// Gives an empty machine the newest program that any has.
    pub fn install_newest(&mut self, machine: usize) {
        let levels = self.machines.iter().map(|machine| machine.level);
        self.act(machine, Action::Install(levels.max().unwrap_or_default()));
    }

    /// The status at the read index, if the member has a quorum.
    pub fn latest_status(&mut self, at: usize) -> Option<GroupStatus> {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(1));
        block_on(self.site, member.request(typed::status_at_read_index())).ok()
    }

    /// `release` is `current` or `previous`.
    pub fn init(&mut self, members: usize, is_locked: bool, release: &str) -> Checked {
        if self.model.state().is_some() {
            return Ok(());
        }
        let age = u16::from(release != "current");
        let level = FeatureLevel(Release::BUILT.newest_level.0 - age);
        (0..MACHINES).for_each(|machine| self.act(machine, Action::Install(level)));
        let lock =
            if is_locked { format!("--locked --accept-token {}", self.site.name(0)) } else { String::new() };
        let created = self.command(0, &format!("init --recovery-key @recovery.pem {NEW_TOKEN} {lock}"));
        self.machines[0].member =
            created.or_else(|error| Check::Effects.fails(error))?["member"].as_str().map(Into::into);
        self.model.begin_epoch(Model::initial());
        self.start(&[0])?;
        if !level.supports(Feature::Finality) {
            // As the `setup` of those releases did.
            self.command(0, "partition set default --keep-deleted 7d --timeout 30")
                .or_else(|error| Check::Effects.fails(error))?;
        }
        self.bring_to_ok(members).map(drop)
    }

    pub fn join(&mut self, machine: usize, at: usize) -> Checked {
        let is_locked = self.statuses.get(&at).is_some_and(|status| !status["lock"].is_null());
        let accept =
            if is_locked { format!("--accept-token {}", self.site.name(machine)) } else { String::new() };
        let Ok(invited) = self.command(at, &format!("invite {accept}")) else { return Ok(()) };
        let file = self.new_file();
        self.write(&file, invited["invitation"].as_str().unwrap_or_default().as_bytes());
        self.install_newest(machine);
        match self.command(machine, &format!("join {file} {NEW_TOKEN} --timeout 30")) {
            Ok(joined) => self.machines[machine].member = joined["member"].as_str().map(Into::into),
            Err(_) => self.erase(machine),
        }
        self.start(&[machine])
    }

    /// Removes a member, and erases its machine.
    pub fn remove(&mut self, machine: usize, at: usize) -> Checked {
        let Some(member) = self.machines[machine].member.clone().filter(|_| machine != at) else {
            return Ok(());
        };
        // After a rollback, two machines can have been given the same id.
        let is_listed = self.statuses.get(&at).is_some_and(|status| self.listed(status).contains(&machine));
        if is_listed && self.remove_member(&member, at)? {
            self.erase(machine);
        }
        Ok(())
    }

    /// True if the command has reported success.
    pub fn remove_member(&mut self, member: &str, at: usize) -> Checked<bool> {
        if self.statuses.get(&at).is_some_and(|status| status["primary"] == member) {
            self.attempt(at, "step-down")?;
        }
        let lists = |status: &GroupStatus| status.members.iter().any(|row| row.member.to_string() == member);
        let was_ok = std::mem::take(&mut self.is_ok);
        let result = self.command(at, &format!("member remove {member}"));
        let outcome = outcome(&result);
        let machine = self.statuses.get(&at).and_then(|status| {
            rows(status).iter().find(|row| row["member"] == member).and_then(|row| self.machine_of(row))
        });
        machine.filter(|_| result.is_ok()).map_or(Ok(()), |machine| self.check_removed_machine(machine))?;
        self.is_damaged |= outcome == Outcome::Undecided;
        match (outcome, self.latest_status(at).as_ref().map(lists)) {
            (Outcome::Done, Some(true)) => Check::Effects.fails(format!("{member} is still a member")),
            (Outcome::Failed, Some(false)) if was_ok => Check::Effects.fails(format!("{member} was removed")),
            _ => Ok(outcome == Outcome::Done),
        }
    }

    pub fn lose(&mut self, machine: usize) -> Checked {
        if self.members().len() > 1 || !self.backups.is_empty() {
            self.erase(machine);
            self.is_damaged = true;
        }
        Ok(())
    }

    pub fn replace_token(&mut self, machine: usize) -> Checked {
        self.act(machine, Action::Kill);
        self.act(machine, Action::LoseToken);
        (self.machines[machine].may_lack_token, self.is_damaged) = (true, true);
        match self.command(machine, &format!("recover {NEW_TOKEN}")) {
            Ok(_) => self.start(&[machine]),
            Err(_) => Ok(()),
        }
    }

    pub fn rotate(&mut self, at: usize, waits: bool) -> Checked {
        let before = self.confirmed.get(&at).map(|view| view.status.smk.current);
        if self.command(at, if waits { "smk rotate --wait" } else { "smk rotate" }).is_err() {
            return Ok(());
        }
        self.check_no_conflict(at, "a rotation")?;
        if let Some((before, after)) = before.zip(self.latest_status(at))
            && (after.smk.current <= before
                || waits && after.smk.generations.iter().any(|row| row.generation <= before))
        {
            return Check::Effects.fails(format!("{before} was not replaced: {:?}", after.smk));
        }
        Ok(())
    }

    /// Restarts members with the next release, one after the other.
    pub fn upgrade(&mut self, machines: &[usize]) -> Checked {
        for machine in self.members().into_iter().filter(|machine| machines.contains(machine)) {
            let next =
                FeatureLevel(self.machines[machine].level.0 + 1).min(Release::BUILT.next().newest_level);
            self.act(machine, Action::Stop);
            self.act(machine, Action::Install(next));
            self.start(&[machine])?;
        }
        Ok(())
    }

    /// Stops a member if `status` says that any one may be stopped. The others then have to create and use keys.
    pub fn stop_one(&mut self, machine: usize, value: u32) -> Checked {
        let well =
            self.statuses.values().find(|status| status["well"] == true && self.is_ok_about_all(status));
        let Some(others) = well.filter(|_| self.is_ok).map(|status| self.listed(status)) else {
            return Ok(());
        };
        self.count("members stopped after OK");
        self.stop_and_go_on(machine, others, value)
    }

    /// Stops a member if `member can-stop` permits it, also in a group that is not OK.
    pub fn stop_if_permitted(&mut self, machine: usize, at: usize, value: u32) -> Checked {
        let Some(status) = self.statuses.get(&at).cloned() else { return Ok(()) };
        let Some(member) =
            self.machines[machine].member.clone().filter(|_| self.listed(&status).contains(&machine))
        else {
            return Ok(());
        };
        let is_permitted = self
            .command(at, &format!("member can-stop {member}"))
            .is_ok_and(|answer| answer["can_stop"] == true);
        // The answer is about the moment, and says nothing of a member that this step kills as well.
        if !is_permitted || self.is_interrupted {
            return Ok(());
        }
        self.check()?;
        let mut others = self.statuses.get(&at).map(|status| self.listed(status)).unwrap_or_default();
        others.retain(|other| self.confirmed.contains_key(other));
        self.count(if self.is_ok {
            "members stopped after can-stop"
        } else {
            "members stopped after can-stop without OK"
        });
        self.stop_and_go_on(machine, others, value)
    }

    fn stop_and_go_on(&mut self, machine: usize, mut others: Vec<usize>, value: u32) -> Checked {
        others.retain(|other| *other != machine);
        if others.is_empty() {
            return Check::Verdict.fails(format!("m{machine} may be stopped, but no other member has keys"));
        }
        self.act(machine, Action::Kill);
        self.is_ok = true;
        let stopped =
            |text| Violation { check: Check::Verdict, text: format!("after the stop of m{machine}, {text}") };
        self.create(others[0], DEFAULT, value, "plain").map_err(|violation| stopped(violation.text))?;
        if let Some((other, why)) = self.read_members(&others, self.patience(3)).pop_first() {
            return Err(stopped(format!("the keys on m{other} cannot be used: {why}")));
        }
        self.check()?;
        self.start(&[machine])
    }

    /// Takes a snapshot of all machines. Older releases cannot notice a rollback, so they get none.
    pub fn save(&mut self, number: u32) -> Checked {
        if self.compares_histories && !self.snapshots.contains_key(&number) {
            let mut snapshot = Snapshot::new();
            for machine in self.members() {
                self.site.act(machine, Action::Save(&number.to_string()));
                snapshot.insert(
                    machine,
                    (self.model.disks[machine].clone(), self.machines[machine].may_lack_token),
                );
            }
            self.snapshots.insert(number, snapshot);
        }
        Ok(())
    }

    pub fn roll_back(&mut self, machines: &[usize], number: u32, with_token: bool) -> Checked {
        let snapshot = self.snapshots.get(&number).cloned().unwrap_or_default();
        for (machine, (disk, lacked_token)) in snapshot.into_iter().filter(|(at, _)| machines.contains(at)) {
            self.act(machine, Action::Kill);
            self.act(machine, Action::RollBack { snapshot: &number.to_string(), with_token });
            self.machines[machine].may_lack_token = lacked_token || !with_token;
            self.model.disks[machine] = disk;
            (self.model.may_have_forked, self.is_damaged) = (true, true);
            // A disk can have an approval without the entry that has used it up.
            (self.approvals.is_later_approved, self.approvals.may_have_leftovers) = (None, true);
            self.watches.clear();
            self.ring.restart();
            self.mac = None;
            self.earlier_revisions.clear();
            self.count("disks rolled back");
        }
        Ok(())
    }
}
