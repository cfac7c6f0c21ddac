//! Ends all faults, and does what docs/how-to/recover.md says until `status` says OK. Then it gets back every
//! acknowledged key of which a copy is left.

use super::model::Outcome;
use super::operator::{Check, Checked, Life, rows};
use super::revocations::undeclared;
use super::site::{Action, MACHINES};
use super::state::{Change, DEFAULT, Key, Place};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of things that the operator tries.
const ROUNDS: usize = 14;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the operator waits for a group, seconds: if it is damaged, and if it has to recover by itself.
const PATIENCE_SECONDS: [u64; 2] = [5, 40];
/// The numbers of the operator's own backups begin here, above those of scripts.
const FIRST_BACKUP: u32 = 60_000;

fn has_items(list: &Value) -> bool {
    list.as_array().is_some_and(|items| !items.is_empty())
}

/// True if `status` names a conflict of this member.
fn names_conflict(status: &Value, member: &Value) -> bool {
    status["conflicts"].as_array().is_some_and(|all| all.contains(member))
}

fn needs_ceremony(status: &Value) -> bool {
    has_items(&status["lock"]["due"]) || status["lock"]["ceremony"]["applied"] == false
}

impl Life<'_> {
    pub fn repair(&mut self) -> Checked {
        if self.site.is_simulated() {
            self.act_on(&self.members(), Action::Isolate(false))?;
        }
        self.start(&self.members())?;
        // Without new members, a life that has lost some would go on with few.
        if self.model.state().is_some() && self.bring_to_ok(self.members().len().clamp(2, 3))? {
            self.get_keys_back()?;
        }
        Ok(())
    }

    /// Returns once at least this many members are OK, or with false if nothing is left of the group.
    pub fn bring_to_ok(&mut self, members: usize) -> Checked<bool> {
        let mut new_epochs = 0;
        for _ in 0..ROUNDS {
            let has_waited = self.wait_for_group()?;
            self.check()?;
            let largest = self.confirmed.iter().max_by_key(|(_, view)| view.status.members.len());
            match largest.map(|(at, _)| *at).filter(|at| self.statuses.contains_key(at)) {
                Some(at) if self.is_ok && self.members().len() < members => {
                    let empty = (0..MACHINES).filter(|one| self.machines[*one].member.is_none());
                    Vec::from_iter(empty.take(members - self.members().len()))
                        .into_iter()
                        .try_for_each(|machine| self.join(machine, at))?;
                }
                Some(at) if self.is_ok && self.is_upgraded(&self.statuses[&at]) => return Ok(true),
                Some(at) => self.mend(at, has_waited)?,
                None if !has_waited => {}
                None if !self.is_damaged => break,
                None if self.begin_again(new_epochs)? => new_epochs += 1,
                None => return Ok(false),
            }
        }
        self.fail_recovery("the group does not become OK")
    }

    fn fail_recovery<T>(&self, what: &str) -> Checked<T> {
        let status = self.statuses.values().next().unwrap_or(&Value::Null);
        Check::Recovery.fails(format!("{what}: {} {}", status["summary"], status["findings"]))
    }

    /// A ceremony serves only the members that answer the primary.
    fn waits_for_ceremony(&self, status: &Value, row: &Value) -> bool {
        let primary = self.statuses.values().find(|other| other["answered_by"] == status["primary"]);
        let answers = |seen: &Value| seen["member"] == row["member"] && seen["answers"] == true;
        rows(primary.unwrap_or(status)).iter().any(answers)
            && status["lock"]["waiting"].as_array().is_some_and(|all| all.contains(&row["member"]))
    }

    fn is_upgraded(&self, status: &Value) -> bool {
        let common = self.members().into_iter().map(|machine| self.machines[machine].level.0).min();
        status["feature_level"].as_u64() >= common.map(u64::from)
    }

    /// Waits until `status` says OK, or asks for an operator. True if it does neither in time.
    fn wait_for_group(&mut self) -> Checked<bool> {
        let end = self.site.now() + self.patience(PATIENCE_SECONDS[usize::from(!self.is_damaged)]);
        while self.site.now() < end && !self.members().is_empty() {
            self.read_statuses();
            let asks_for_operator = |status: &Value| {
                let is_gone =
                    |row: &Value| self.machine_of(row).is_none() || names_conflict(status, &row["member"]);
                let is_ready = |row: &Value| row["answers"] == true && row["in_sync"] == true;
                let all_are_ready =
                    rows(status).iter().all(|row| is_ready(row) || self.waits_for_ceremony(status, row));
                status["can_change"] == true
                    && status["confirmed"] != false
                    && rows(status).iter().any(|row| is_ready(row) && !is_gone(row))
                    && (rows(status).iter().any(is_gone)
                        || !undeclared(status).is_empty()
                        || needs_ceremony(status) && all_are_ready)
            };
            let all = || self.statuses.values();
            if all().any(asks_for_operator)
                || all().count() == self.members().len()
                    && all().all(|status| self.is_ok_about_all(status) && self.is_upgraded(status))
            {
                return Ok(false);
            }
            self.pause(POLL_INTERVAL)?;
        }
        Ok(true)
    }

    /// Takes the next step in a group that has a quorum.
    fn mend(&mut self, at: usize, has_waited: bool) -> Checked {
        let status = self.statuses[&at].clone();
        let is_lost = |row: &&Value| {
            let is_out =
                (row["in_sync"] != true || row["serving"] != true) && !self.waits_for_ceremony(&status, row);
            self.machine_of(row).is_none() || names_conflict(&status, &row["member"]) || has_waited && is_out
        };
        let lost =
            Vec::from_iter(rows(&status).iter().filter(is_lost).map(|row| (row, self.machine_of(row))));
        let listed = self.listed(&status);
        let strangers =
            Vec::from_iter(self.members().into_iter().filter(|machine| !listed.contains(machine)));
        if !self.is_damaged && (!strangers.is_empty() || lost.iter().any(|(_, machine)| machine.is_some())) {
            return self.fail_recovery("a member that has lost nothing does not return");
        }
        let in_group = self.confirmed[&at].state.values();
        for machine in &strangers {
            self.rescue(*machine, &in_group)?;
            self.erase(*machine);
        }
        for (row, machine) in &lost {
            if let Some(machine) = *machine {
                let own = &self.only_on(machine) - &in_group;
                if names_conflict(&status, &row["member"]) {
                    self.count("conflicts named");
                    self.rotate(at, false)?;
                } else if !own.is_empty() {
                    let text =
                        format!("only m{machine} has the values {own:?}, but status names no conflict");
                    return Check::Keys.fails(format!("{text}: {}", status["findings"]));
                }
                if let Some(number) = self.rescue(machine, &in_group)? {
                    self.check_differences(at, number, &own)?;
                }
            }
            if self.remove_member(row["member"].as_str().unwrap_or_default(), at)? {
                machine.iter().for_each(|machine| self.erase(*machine));
            }
        }
        // Their machines are erased by now.
        for member in undeclared(&status) {
            self.attempt(at, &format!("member remove {member} --machine wiped"))?;
        }
        if lost.is_empty() && strangers.is_empty() && needs_ceremony(&status) {
            let lock = &status["lock"];
            if !lock["ceremony"].is_null() {
                return self.attempt(at, "ceremony cancel");
            }
            self.hold_ceremony(at, if has_items(&lock["waiting"]) { "deliver" } else { "rotate" })?;
        }
        Ok(())
    }

    /// The acknowledged keys that a machine can certainly give back.
    fn only_on(&self, machine: usize) -> BTreeSet<u32> {
        let values = self.model.disks[machine].values.intersection(&self.model.acknowledged);
        values.copied().filter(|_| !self.machines[machine].may_lack_token).collect()
    }

    /// Backs up a member that is about to be erased, if it has keys that the group lacks. Returns the backup's number.
    fn rescue(&mut self, machine: usize, in_group: &BTreeSet<u32>) -> Checked<Option<u32>> {
        let own = &self.only_on(machine) - in_group;
        if own.is_empty() {
            return Ok(None);
        }
        let number = self.backups.keys().copied().fold(FIRST_BACKUP, u32::max) + 1;
        if !self.back_up(machine, number)? {
            return Check::Keys
                .fails(format!("only m{machine} has the values {own:?}, and it writes no backup"));
        }
        match self.backups[&number].may_have(&own) {
            true => Ok(Some(number)),
            false => Check::Keys.fails(format!("the backup of m{machine} lacks some of its values {own:?}")),
        }
    }

    /// Begins a new epoch for a group that has lost its quorum for good. False if nothing is left of it.
    fn begin_again(&mut self, attempt: usize) -> Checked<bool> {
        let members = self.members();
        members.iter().try_for_each(|machine| self.rescue(*machine, &BTreeSet::new()).map(drop))?;
        for has_lost_token in [false, true].into_iter().skip(attempt) {
            for machine in &members {
                if self.force(*machine, has_lost_token)? {
                    return Ok(true);
                }
            }
        }
        let newest = self.backups.keys().next_back().copied();
        newest.map_or(Ok(false), |number| self.restore(0, number))
    }

    fn get_keys_back(&mut self) -> Checked {
        let Some((&at, view)) = self.confirmed.first_key_value() else { return Ok(()) };
        for value in &self.model.acknowledged - &view.state.values() {
            let copies = self.backups.iter().flat_map(|(number, backup)| {
                backup
                    .keys
                    .iter()
                    .map(move |(object, key)| ((*number, *object), key.clone(), backup.is_locked))
            });
            let Some((object, key, is_locked)) = copies.rev().find(|(_, key, _)| key.value == value) else {
                self.count("keys without a copy");
                self.model.acknowledged.remove(&value);
                continue;
            };
            if is_locked && self.locked_smk(at).is_none() {
                self.hold_ceremony(at, "lock")?;
                self.bring_to_ok(1)?;
            }
            let mut place = Place { partition: DEFAULT.into(), ..key.place };
            if self.model.possible().iter().any(|one| one.state.keys_at(&place).any(|other| other.protected))
            {
                place.partition = format!("back{value}");
                let line = format!("partition create {}", place.partition);
                self.change(at, &line, &Change::CreatePartition(place.partition.clone()))?;
            }
            let options = format!("--partition {} --allow-duplicate", place.partition);
            if self.restore_object(at, object, Key { place, ..key }, true, &options)? == Outcome::Done {
                self.count("keys got back");
            }
            self.check()?;
        }
        Ok(())
    }
}
