//! What must hold after every step.

use super::model::Mismatch;
use super::run::{Check, Checked, Life};
use super::view;
use futures::future::join_all;
use keyraft_node::member_client::Requests;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// An undecided change may happen while the members are read. They are then read again, this often at most.
const READS: usize = 3;

/// The rows of the members in the output of `status`.
pub fn rows(status: &Value) -> &[Value] {
    status["members"].as_array().map_or(&[], Vec::as_slice)
}

pub fn says_ok(status: &Value) -> bool {
    status["verdict"] == "ok"
}

impl Life<'_> {
    /// The machine that has the member in a row of `status`.
    pub fn machine_of(&self, row: &Value) -> Option<usize> {
        self.members().into_iter().find(|machine| {
            row["name"] == self.site.name(*machine)
                && self.machines[*machine].member.as_deref() == row["member"].as_str()
        })
    }

    /// The machines of the members in the output of `status`.
    pub fn listed(&self, status: &Value) -> Vec<usize> {
        rows(status).iter().filter_map(|row| self.machine_of(row)).collect()
    }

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
        for (machine, view) in machines.iter().zip(super::block_on(self.site, join_all(reads))) {
            match view {
                Ok(view) => drop(self.confirmed.insert(*machine, view)),
                Err(failure) => drop(failures.insert(*machine, failure.message)),
            }
        }
        failures
    }

    pub fn check(&mut self) -> Checked {
        self.check_processes()?;
        for _ in 1..if self.model.undecided() > 0 { READS } else { 0 } {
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
        Ok(())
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
            if first.state != second.state {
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
}
