//! `apply` and `export`. For the model, a file is the list of the changes that it needs.

use super::audit::Subject;
use super::changes::outcome;
use super::model::Outcome;
use super::operator::{Check, Checked, Life};
use super::state::{Change, Client, DEFAULT, Key, Permissions, Place, State};
use keyraft_core::clock::Clock;
use keyraft_node::exit::Exit;
use std::collections::BTreeMap;

/// A file whose key is refused still creates its partition, which the model does not expect.
fn refusal_flag(state: &State, partition: &str) -> &'static str {
    if state.partitions.contains_key(partition) { "" } else { "--dry-run" }
}

impl Life<'_> {
    /// Declares a partition, which may exist, with a new key.
    pub fn apply(&mut self, at: usize, partition: &str, value: u32, protected: bool) -> Checked {
        let Some(state) = self.certain_state() else { return Ok(()) };
        let place = Place { partition: partition.into(), label: self.values.generate(value) };
        let text = format!(
            "[partitions.{partition}.keys.{}]\ntype = 'aes:256'\nprotected = {protected}",
            place.label
        );
        let file = self.new_file();
        self.write(&file, format!("{text}\ngenerate = false").as_bytes());
        match self
            .is_ok
            .then(|| self.command(at, &format!("apply {file} {}", refusal_flag(&state, partition))))
        {
            Some(Ok(_)) => return Check::Effects.fails(format!("'apply' succeeds without {place:?}")),
            Some(Err(error)) if error.message.contains("lacks this key") => self.count("keys not generated"),
            _ => {}
        }
        self.apply_deleted_key(at, &state)?;
        let is_new = !state.partitions.contains_key(partition);
        let mut changes = Vec::from_iter(is_new.then(|| Change::CreatePartition(partition.into())));
        changes.push(Change::Create(Key { place, value, protected, permits: Permissions::USUAL }));
        self.apply_file(at, &text, "", &changes)
    }

    /// A file that names the last deleted key generates no other one, whether the key is kept or not.
    fn apply_deleted_key(&mut self, at: usize, state: &State) -> Checked {
        let is_free = |place: &&Place| state.keys_at(place).next().is_none() && !place.label.contains('/');
        let last = self.deleted_keys.last().map(|(place, _)| place).filter(is_free);
        let Some(Place { partition, label }) = last.filter(|_| self.is_ok).cloned() else { return Ok(()) };
        let file = self.new_file();
        self.write(&file, format!("[partitions.{partition}.keys.{label}]\ntype = 'aes:256'").as_bytes());
        match self.command(at, &format!("apply {file} {}", refusal_flag(state, &partition))) {
            Ok(_) => {
                return Check::Effects.fails(format!("'apply' replaces the deleted key {partition}/{label}"));
            }
            Err(error) if error.message.contains("had this name") => {
                self.count("labels that have left refused")
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Prunes all that can be pruned. The checks after the step find every key that this would lose.
    pub fn prune(&mut self, at: usize) -> Checked {
        let Some(state) = self.certain_state() else { return Ok(()) };
        let mut changes = vec![Change::SetQuota(DEFAULT.into(), None), Change::RemoveApplication];
        for name in state.partitions.keys().filter(|name| *name != DEFAULT) {
            changes.extend([
                Change::SetRole(name.clone(), Client::User, None),
                Change::DeletePartition(name.clone()),
            ]);
        }
        changes.retain(|change| state.after(change).is_some_and(|next| next != state));
        let kept = self.confirmed.get(&at).filter(|_| self.is_ok).map(|view| view.machine_clients.clone());
        self.end_tokens(|_| true, false);
        self.apply_file(at, "[partitions.default]", "--prune", &changes)?;
        for name in kept.into_iter().flat_map(BTreeMap::into_keys) {
            if self.command(at, &format!("client show {name}")).is_err_and(|it| it.exit == Exit::NotFound) {
                return Check::Effects
                    .fails(format!("'apply --prune' has removed {name}, a machine's client"));
            }
        }
        Ok(())
    }

    pub fn export(&mut self, at: usize) -> Checked {
        match self.command(at, "export") {
            Ok(exported) if self.certain_state().is_some() => {
                self.check_match(at, exported["toml"].as_str().unwrap_or_default(), "--prune")
            }
            _ => Ok(()),
        }
    }

    /// What a file changes depends on the state, so the model has to know that.
    pub fn certain_state(&self) -> Option<State> {
        let state = self.model.state().filter(|_| self.model.undecided() == 0)?;
        self.model.possible().iter().all(|one| one.state.settled() == state.settled()).then(|| state.clone())
    }

    fn apply_file(&mut self, at: usize, text: &str, flag: &str, changes: &[Change]) -> Checked {
        let after = self
            .certain_state()
            .and_then(|state| changes.iter().try_fold(state, |it, change| it.after(change)));
        let (file, is_due) = (self.new_file(), self.is_ok && after.is_some());
        self.write(&file, text.as_bytes());
        let (before, start) = (self.model.possible(), Clock.unix());
        let result = self.command(at, &format!("apply {file} {flag}"));
        let is_partial = result.as_ref().is_err_and(|error| error.message.contains("only in part"));
        let outcome = if is_partial { Outcome::Undecided } else { outcome(&result) };
        if !changes.iter().all(|change| self.model.record(change, outcome, self.site.now())) {
            return Check::Effects.fails(format!("the model refuses {changes:?}, but 'apply' has succeeded"));
        }
        match result {
            Ok(_) => {
                self.answered = Some(at);
                let subjects = changes.iter().flat_map(|change| Subject::all_of(change, &before));
                self.expect_records(at, subjects.collect(), start);
                self.check_match(at, text, flag)
            }
            Err(error) if is_due && (self.site.is_simulated() || error.exit != Exit::TryAgain) => {
                Check::Effects.fails(format!("the group is OK, but 'apply' fails: {error}"))
            }
            Err(_) => Ok(()),
        }
    }

    fn check_match(&mut self, at: usize, text: &str, flag: &str) -> Checked {
        let file = self.new_file();
        self.write(&file, text.as_bytes());
        match self.command(at, &format!("apply {file} --dry-run {flag}")) {
            Ok(_) => self.count("files without a difference"),
            Err(error) if error.exit == Exit::Differs || error.message.contains(", line ") => {
                return Check::Effects.fails(format!("the group should match {text:?}: {error}"));
            }
            Err(_) => {}
        }
        Ok(())
    }
}
