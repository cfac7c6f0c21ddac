//! What happens to machines and members: kills, rollbacks, joins, removals, rotations and upgrades.

use super::changes::outcome;
use super::model::Outcome;
use super::operator::{Check, Checked, Life, NEW_TOKEN, Snapshot, Violation, rows};
use super::site::Action;
use super::state::{Change, DEFAULT};
use keyraft_core::domain::{Feature, FeatureLevel, Release};
use keyraft_protocol::GroupStatus;
use std::time::Duration;

impl Life<'_> {
    pub fn interrupt(&mut self, machines: Vec<usize>, delay: Duration) -> Checked {
        self.interruption = Some((machines, delay));
        Ok(())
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
            // An object id can stand for two keys now, so the program with the key ring starts again.
            self.ring.handle = None;
            self.mac = None;
            self.earlier_revisions.clear();
            self.count("disks rolled back");
        }
        Ok(())
    }

    /// Adds a client, and gives it to the member on `machine`.
    pub fn add_machine_client(&mut self, at: usize, machine: usize, number: u32) -> Checked {
        let is_supported =
            self.confirmed.get(&at).is_some_and(|view| view.status.supports(Feature::ClientOrigins));
        let Some(member) = self.machines[machine].member.clone().filter(|_| is_supported) else {
            return Ok(());
        };
        // With its `m`, the id could be the name of another member.
        let member = member.trim_start_matches('m');
        let add = format!("client add host-{number} --out {}", self.new_file());
        for line in [add, format!("client set host-{number} --machine {member}")] {
            let execute = |life: &mut Self| life.command(at, &line).map(drop);
            if self.change_by(at, &Change::OtherClient, true, execute)? != Outcome::Done {
                break;
            }
        }
        Ok(())
    }
}
