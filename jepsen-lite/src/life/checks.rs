//! What must hold after every step.

use super::audit::{COMPLETED_WITHIN, WRITTEN_WITHIN};
use super::model::Mismatch;
use super::operator::{Check, Checked, Life, rows};
use super::site::{MACHINES, block_on};
use super::state::Key;
use super::view::{self, MachineClients};
use futures::future::join_all;
use keyraft_core::domain::{ContentKey, MemberId};
use keyraft_node::member_client::Requests;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// An undecided change or an expiry may happen while the members are read. They are then read again, this often at most.
const READS: usize = 3;

pub fn says_ok(status: &Value) -> bool {
    status["verdict"] == "ok"
}

impl Life<'_> {
    /// True if `status` says OK, and about all machines that have a member.
    pub fn is_ok_about_all(&self, status: &Value) -> bool {
        says_ok(status) && self.listed(status).len() == self.members().len()
    }

    pub fn read_statuses(&mut self) {
        let running = self.running();
        let statuses = self.site.statuses(&running, self.patience(2));
        self.statuses =
            running.into_iter().zip(statuses).filter_map(|(at, status)| Some((at, status?))).collect();
    }

    /// Adds what these members hold to `confirmed`. Returns why the others cannot be read.
    pub fn read_members(&mut self, machines: &[usize], limit: Duration) -> BTreeMap<usize, String> {
        let sockets = Vec::from_iter(machines.iter().map(|machine| self.site.socket(*machine)));
        let reads = sockets.iter().map(|socket| view::read(Requests::new(socket, limit), &self.values));
        let mut failures = BTreeMap::new();
        for (machine, view) in machines.iter().zip(block_on(self.site, join_all(reads))) {
            match view {
                Ok(view) => drop(self.confirmed.insert(*machine, view)),
                Err(failure) => drop(failures.insert(*machine, failure.message)),
            }
        }
        failures
    }

    pub fn check(&mut self) -> Checked {
        self.check_processes()?;
        for _ in 1..if self.model.undecided() > 0 || self.model.may_expire() { READS } else { 0 } {
            let before = self.model.clone();
            match self.check_members() {
                Ok(()) => return Ok(()),
                Err(violation) => self.note(format_args!("reading again after: {violation}")),
            }
            self.model = before;
            self.pause(self.patience(1))?;
        }
        self.check_members()
    }

    pub fn check_processes(&mut self) -> Checked {
        for (machine, why) in self.site.take_exits() {
            self.machines[machine].steady_since = None;
            if why.contains("panicked") || !self.is_damaged && self.machines[machine].member.is_some() {
                return Check::Processes.fails(format!("the member on m{machine} has ended: {why}"));
            }
        }
        Ok(())
    }

    fn check_members(&mut self) -> Checked {
        self.read_statuses();
        let statuses = self.statuses.clone();
        for (machine, status) in &statuses {
            self.note(format_args!("m{machine}: {} {}", status["summary"], status["findings"]));
        }
        let is_in_sync = |status: &Value| {
            let own = rows(status).iter().find(|row| row["member"] == status["answered_by"]);
            status["can_change"] == true && own.is_some_and(|own| own["in_sync"] == true)
        };
        let in_sync =
            Vec::from_iter(statuses.iter().filter(|(_, status)| is_in_sync(status)).map(|(at, _)| *at));
        self.check_erasure()?;
        let machine_clients = self.machine_clients();
        self.confirmed.clear();
        self.read_members(&in_sync, self.patience(1));
        self.check_machine_clients(&machine_clients)?;
        for (machine, status) in statuses.iter().filter(|(_, status)| says_ok(status)) {
            self.check_verdict(*machine, status)?;
        }
        let states = Vec::from_iter(self.confirmed.iter().map(|(machine, view)| (*machine, &view.state)));
        match self.model.observe(&states, self.answered, self.site.now()) {
            Ok(()) => self.answered = None,
            Err(Mismatch::Unknown(text)) => return Check::Effects.fails(text),
            Err(Mismatch::Dropped(text)) => {
                return Check::Keys.fails(format!("applied changes are lost: {text}"));
            }
        }
        for (at, machine) in self.machines.iter_mut().enumerate() {
            let is_confirmed = self.confirmed.contains_key(&at);
            machine.may_lack_token &= !is_confirmed;
            machine.steady_since = is_confirmed.then(|| machine.steady_since.unwrap_or(self.site.now()));
        }
        if let Some(expected) = self.has_newer_values.take().filter(|_| !self.model.may_have_forked)
            && let Some((at, _)) =
                self.confirmed.iter().find(|(_, view)| view.status.has_newer_values != expected)
        {
            return Check::Effects.fails(format!("newer_values is not {expected} in the status of m{at}"));
        }
        self.is_ok = statuses.values().any(|status| self.is_ok_about_all(status));
        if self.is_ok {
            self.count("checks with OK");
            (self.is_damaged, self.model.may_have_forked) = (false, false);
            self.compares_histories = true;
        }
        // A member that this step kills may have ended since it was read.
        let steady_since =
            self.machines.each_ref().map(|one| one.steady_since.filter(|_| !self.is_interrupted));
        self.unrecorded.note_check(self.is_ok && !self.is_interrupted, &steady_since, self.site.now());
        Ok(())
    }

    /// Ends a life. The logs that it has destroyed were read before.
    pub fn check_audit_logs(&mut self) -> Checked {
        // The last step's kills are over.
        self.is_interrupted = false;
        let read_all = |life: &mut Self| (0..MACHINES).for_each(|at| drop(life.read_audit_log(at)));
        read_all(self);
        for time in [WRITTEN_WITHIN, COMPLETED_WITHIN] {
            if !self.unrecorded.is_empty() {
                self.pause(time)?;
                self.check()?;
                read_all(self);
            }
        }
        match self.unrecorded.overdue() {
            Some(change) => Check::Audit.fails(format!("no audit log has the records of {change:?}")),
            None => Ok(()),
        }
    }

    /// After a step that has to wait for the end of a conflict: fails if `status` names one both before and after it.
    pub fn check_no_conflict(&mut self, at: usize, what: &str) -> Checked {
        let named = |status: Option<&Value>| {
            let confirmed = status.filter(|status| status["confirmed"] == true);
            confirmed.and_then(|status| status["conflicts"].as_array().cloned()).unwrap_or_default()
        };
        let before = named(self.statuses.get(&at));
        if before.is_empty() {
            return Ok(());
        }
        let after = named(self.site.statuses(&[at], self.patience(2))[0].as_ref());
        match before.iter().find(|member| after.contains(member)) {
            Some(member) => {
                Check::Effects.fails(format!("{what} has succeeded during the conflict of {member}"))
            }
            None => Ok(()),
        }
    }

    /// The members of a status that says OK all use the same keys under the same handles.
    fn check_verdict(&mut self, at: usize, status: &Value) -> Checked {
        let fails =
            |why: String| Check::Verdict.fails(format!("m{at} says {}, but {why}", status["summary"]));
        let listed = self.listed(status);
        if listed.len() < rows(status).len() {
            return fails("a member is gone".into());
        }
        let voters = rows(status).iter().filter(|row| row["voter"] == true).count();
        if status["well"] == true && voters < 3 {
            return fails(format!("{voters} voters can spare none"));
        }
        let missing = Vec::from_iter(listed.iter().copied().filter(|one| !self.confirmed.contains_key(one)));
        if let Some((machine, why)) = self.read_members(&missing, self.patience(3)).pop_first() {
            return fails(format!("the keys on m{machine} cannot be used: {why}"));
        }
        for (one, other) in listed.iter().zip(listed.iter().skip(1)) {
            let (first, second) = (&self.confirmed[one], &self.confirmed[other]);
            if first.state.settled() != second.state.settled() {
                let [has, lacks] = first.state.difference(&second.state);
                return fails(format!("m{one} has {has:?} where m{other} has {lacks:?}"));
            }
            if first.revisions != second.revisions {
                let (first, second) = (&first.revisions, &second.revisions);
                return fails(format!("m{one} has the revisions {first:?}, and m{other} {second:?}"));
            }
            if first.handles != second.handles {
                return fails(format!(
                    "m{one} has the handles {:?}, and m{other} {:?}",
                    first.handles, second.handles
                ));
            }
        }
        Ok(())
    }

    /// Those that the confirmed members list.
    fn machine_clients(&self) -> MachineClients {
        self.confirmed.values().flat_map(|view| view.machine_clients.clone()).collect()
    }

    /// A client that belongs to a member's machine has no part in the model: it ends with its member, and not before. `before`
    /// are the clients before the last step.
    fn check_machine_clients(&mut self, before: &MachineClients) -> Checked {
        for (at, view) in &self.confirmed {
            let is_member = |id: &MemberId| view.status.members.iter().any(|row| row.member == *id);
            if let Some((name, id)) = view.machine_clients.iter().find(|(_, id)| !is_member(id)) {
                return Check::Effects
                    .fails(format!("m{at} lists the client {name}, although {id} has left"));
            }
        }
        let now = self.machine_clients();
        if !self.confirmed.is_empty() && before.keys().any(|name| !now.contains_key(name)) {
            self.count("clients of machines ended");
        }
        Ok(())
    }

    /// While `status` says that the promise of a locked group holds, no member stores a version from before `key lock`.
    fn check_erasure(&mut self) -> Checked {
        // A disk that was rolled back has those versions until its member has caught up.
        if self.model.may_have_forked || self.is_damaged {
            self.unlocked_versions.clear();
        }
        let holds = |status: &&Value| status["lock"]["holds"] == true && status["confirmed"] == true;
        let Some(status) = self.statuses.values().find(holds).filter(|_| !self.unlocked_versions.is_empty())
        else {
            return Ok(());
        };
        for machine in self.listed(status) {
            let is_unlocked = |stored: &ContentKey| {
                self.unlocked_versions
                    .iter()
                    .any(|old| old.object == stored.object && stored.version <= old.version)
            };
            if let Some(stored) = self.site.stored_contents(machine).into_iter().find(is_unlocked) {
                return Check::Verdict
                    .fails(format!("the promise holds, but m{machine} stores the unlocked {stored}"));
            }
        }
        self.count("checks of erased versions");
        Ok(())
    }

    /// The group's keys, if every member that the library can reach has the same, and no change is in progress.
    pub fn certain_keys(&self, at: usize) -> Option<Vec<Key>> {
        let is_certain = self.running().iter().all(|machine| self.confirmed.contains_key(machine))
            && !self.model.may_have_forked
            && self.model.undecided() == 0;
        self.confirmed.get(&at).filter(|_| is_certain).map(|view| view.state.keys.clone())
    }
}
