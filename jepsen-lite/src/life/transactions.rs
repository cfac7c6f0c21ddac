//! Transactions, lifetimes, earlier contents, leases and locks of values. A lease or a lock lasts across the following steps.

use super::contents::Lifetime;
use super::model::Outcome;
use super::operator::{Check, Checked, Lease, Life};
use super::state::{Change, Place, State};
use super::step::Step;
use super::values::{Caller, SECRET, shown_content};
use super::view::UNKNOWN;
use crate::op::{Call, Condition, Ending, Op};
use crate::workload::values::send;
use keyraft_client::objects::LockRequest;
use keyraft_core::domain::{Revision, ValueOutcome};
use keyraft_core::limits::VALUE_LIFE;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::Objects;
use keyraft_protocol::{ApiError, Consistency, NameRange, PRESENT_VERSION, SecretBytes, ValueEdit};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const SHORT_LIFE: Duration = *VALUE_LIFE.start();
/// No life lasts as long.
const LONG_LIFE: Duration = Duration::from_secs(24 * 3600);
/// How often a step looks whether a value has expired.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

fn write(place: Place, content: Option<u32>) -> Change {
    Change::WriteValue { place, content, condition: Condition::Always }
}

/// What the model calls the entry of the lock with this number.
fn lock_name(number: u32) -> String {
    format!("lock{number}")
}

impl Life<'_> {
    /// `value txn` with a condition on `x` and a put of `y`. `kind` says what happens to `x`.
    pub fn transact(&mut self, step: &Step, kind: &str, number: u32, condition: &str) -> Checked {
        let caller = Caller::of(step, None);
        let Some([condition, sent]) = self.condition(caller.at, &caller.place("x"), condition) else {
            return Ok(());
        };
        let conditions = match sent {
            Condition::Absent => json!([{"name": "x", "exists": false}]),
            Condition::Revision(revision) => json!([{"name": "x", "revision": revision}]),
            Condition::Always | Condition::Content(_) => json!([]),
        };
        let (puts, deletes): (&[&str], &[&str]) = match kind {
            "put-both" => (&["x", "y"], &[]),
            "put-other" => (&["y"], &[]),
            _ => (&["y"], &["x"]),
        };
        let mut changes = vec![Change::Require(caller.place("x"), condition)];
        changes.extend(puts.iter().map(|name| write(caller.place(name), Some(number))));
        changes.extend(deletes.iter().map(|name| write(caller.place(name), None)));
        let put = Vec::from_iter(puts.iter().map(|name| json!({"name": name, "text": number.to_string()})));
        let file = self.new_file();
        self.write(&file, json!({"if": conditions, "put": put, "delete": deletes}).to_string().as_bytes());
        let line = format!("value txn {file} --partition {}", caller.partition);
        self.write_by_command(caller, &Change::Transact(changes), &line, puts, number).map(drop)
    }

    /// Runs a command that puts a number under these names, all with one revision. False if it has failed.
    fn write_by_command(
        &mut self,
        caller: Caller<'_>,
        change: &Change,
        line: &str,
        names: &[&str],
        number: u32,
    ) -> Checked<bool> {
        self.begin_write();
        let Some(output) = self.value_command(caller.at, change, line)? else { return Ok(false) };
        let revision = Revision(output["revision"].as_u64().unwrap_or_default());
        for name in names {
            self.note_write(
                caller.partition,
                (revision, name.to_string(), Some(number)),
                matches!(change, Change::PutExpiring(..)),
            );
        }
        Ok(true)
    }

    /// `value put --expires`. A short lifetime is waited for. It must not end early, and in a group that is OK not much later.
    pub fn put_expiring(&mut self, step: &Step, name: &str, number: u32, is_short: bool) -> Checked {
        let (caller, start) = (Caller::of(step, None), self.site.now());
        let (lifetime, life) =
            if is_short { (Lifetime::Short, SHORT_LIFE) } else { (Lifetime::Long, LONG_LIFE) };
        let put = self.write_command(&caller.place(name), Some(number), Condition::Always);
        let line = format!("{put} --expires {}s", life.as_secs());
        let change = Change::PutExpiring(caller.place(name), number, lifetime);
        if !self.write_by_command(caller, &change, &line, &[name], number)? || !is_short {
            return Ok(());
        }
        // Otherwise something else may remove the value, or keep it.
        let is_certain = self.is_ok && self.model.undecided() == 0;
        let end = self.site.now() + SHORT_LIFE + self.patience(1);
        let list = async |objects: Objects<'_>| {
            let names = NameRange::Prefix(name.into());
            Ok(objects.range_values(names, None, 1, false, Consistency::Linearizable).await?.values.len())
        };
        while let Ok(count) = self.call(caller, list) {
            let now = self.site.now();
            match (count, is_certain) {
                (0, true) if now < start + SHORT_LIFE => {
                    return Check::Effects.fails(format!("{change:?} has expired after {:?}", now - start));
                }
                (0, true) => self.count("values that have expired in time"),
                (1.., _) if now < end => {
                    self.pause(EXPIRY_INTERVAL)?;
                    continue;
                }
                (1.., true) if self.site.is_simulated() => {
                    return Check::Effects.fails(format!("the group is OK, but {change:?} does not expire"));
                }
                _ => {}
            }
            break;
        }
        Ok(())
    }

    /// `value history`, and `value get --version` for each version. They have to give the model's contents.
    pub fn check_history(&mut self, step: &Step, name: &str) -> Checked {
        let (at, place) = (step.machine(0), Caller::of(step, None).place(name));
        let options = format!("{name} --partition {}", place.partition);
        let read = Change::ReadHistory(place.clone());
        let Some(history) = self.value_command(at, &read, &format!("value history {options}"))? else {
            return Ok(());
        };
        let (possible, mut versions) = (self.model.possible(), Vec::new());
        for row in history["versions"].as_array().into_iter().flatten() {
            let (line, mut output) = (format!("value get {options} --version {}", row["version"]), None);
            // An earlier content may have left since.
            self.change_by(at, &Change::GetValue(place.clone()), possible.len() == 1, |life| {
                life.command(at, &line).map(|done| output = Some(done))
            })?;
            let Some(output) = output else { return Ok(()) };
            versions.push(shown_content(&output)?);
        }
        let expected = Vec::from_iter(
            possible.iter().filter_map(|one| Some(one.state.contents.get(&place)?.versions())),
        );
        if !expected.contains(&versions) {
            return Check::Effects
                .fails(format!("{place} has the versions {versions:?}, not one of {expected:?}"));
        }
        versions.iter().skip(1).for_each(|_| self.count("earlier contents read"));
        Ok(())
    }

    /// The user writes the secret, or deletes, undeletes or destroys its present version.
    pub fn edit_secret(&mut self, step: &Step, number: u32, kind: &str) -> Checked {
        let (caller, present) = (Caller::of(step, Some(step.number(2))), vec![PRESENT_VERSION]);
        let edit = match kind {
            "put" => ValueEdit::Put { data: SecretBytes(number.to_string().into_bytes().into()), cas: None },
            "delete" => ValueEdit::Delete(present),
            "undelete" => ValueEdit::Undelete(present),
            _ => ValueEdit::Destroy(present),
        };
        let change = match edit {
            ValueEdit::Put { .. } => Change::Transact(vec![write(caller.place(SECRET), Some(number))]),
            _ => Change::EditSecret(caller.place(SECRET), edit.clone()),
        };
        self.begin_write();
        let send = async |objects: Objects<'_>| Ok(objects.edit_value(SECRET, &edit).await?.0);
        let outcome = self.predicted_call(caller, change, send)?;
        if kind == "undelete" && matches!(outcome, Some(ValueOutcome::Committed { .. })) {
            self.count("versions undeleted");
        }
        Ok(())
    }

    pub fn purge_value(&mut self, step: &Step, name: &str) -> Checked {
        let (caller, line) =
            (Caller::of(step, None), format!("value purge {name} --partition {}", step.word(1)));
        // The history of watches loses the purged contents too.
        self.machines.iter_mut().for_each(|machine| machine.steady_since = None);
        self.value_command(caller.at, &Change::PurgeValue(caller.place(name)), &line).map(drop)
    }

    pub fn undelete_value(&mut self, step: &Step, name: &str) -> Checked {
        let (caller, line) =
            (Caller::of(step, None), format!("key restore {name} --partition {}", step.word(1)));
        self.begin_write();
        self.value_command(caller.at, &Change::UndeleteValue(caller.place(name)), &line).map(drop)
    }

    /// The state for a command that writes what it has listed, in one transaction.
    fn listed_state(&self, at: usize) -> Option<State> {
        self.confirmed
            .get(&at)
            .filter(|view| !view.state.lacks_transactions && !self.model.may_have_forked)?;
        self.certain_state()
    }

    /// `value delete` for a prefix, or for `all` values. It leaves the entries of locks alone.
    pub fn delete_values(&mut self, step: &Step, prefix: &str) -> Checked {
        let caller = Caller::of(step, None);
        let Some(state) = self.listed_state(caller.at) else { return Ok(()) };
        let (option, prefix) = if prefix == "all" { ("--all", "") } else { ("--prefix", prefix) };
        let mut names = state.contents_in(caller.partition);
        names.retain(|name, number| name.starts_with(prefix) && *name != lock_name(*number));
        let hidden =
            Some(caller.place(SECRET)).filter(|it| prefix.is_empty() && state.hidden.contains_key(it));
        let places = names.keys().map(|name| caller.place(name)).chain(hidden);
        let deletes = Vec::from_iter(places.map(|place| write(place, None)));
        if deletes.is_empty() {
            return Ok(());
        }
        let line = format!("value delete {option} {prefix} --partition {}", caller.partition);
        self.value_command(caller.at, &Change::Transact(deletes), &line).map(drop)
    }

    /// `value export` has to give all values but those of leases and locks. `value import` writes them into a partition.
    pub fn copy_values(&mut self, step: &Step, to: &str) -> Checked {
        let (from, file) = (Caller::of(step, None), self.new_file());
        let Some(mut state) = self.listed_state(from.at) else { return Ok(()) };
        state.contents.retain(|_, content| !matches!(content.lifetime, Some(Lifetime::Lease(_))));
        let (expected, present) = (state.contents_in(from.partition), state.contents_in(to));
        let line = format!("value export --all --out {file} --partition {}", from.partition);
        let read = Change::ReadValues(from.partition.into());
        if expected.is_empty() || self.value_command(from.at, &read, &line)?.is_none() {
            return Ok(());
        }
        let exported = self.exported_values(&file)?;
        if exported != expected {
            return Check::Effects.fails(format!("the export has {exported:?} in place of {expected:?}"));
        }
        // A watch could not tell the same content again from a repeated change.
        if exported.iter().any(|(name, number)| present.get(name) == Some(number)) {
            return Ok(());
        }
        let to = Caller { partition: to, ..from };
        let puts = exported.iter().map(|(name, number)| match state.contents[&from.place(name)].lifetime {
            Some(lifetime) => Change::PutExpiring(to.place(name), *number, lifetime),
            None => write(to.place(name), Some(*number)),
        });
        self.begin_write();
        let line = format!("value import {file} --overwrite --partition {}", to.partition);
        self.value_command(to.at, &Change::Transact(puts.collect()), &line).map(drop)
    }

    fn exported_values(&self, file: &str) -> Checked<BTreeMap<String, u32>> {
        let bytes = std::fs::read(self.site.dir().join(file.trim_start_matches('@'))).unwrap_or_default();
        let export: Value = serde_json::from_slice(&bytes)
            .or_else(|error| Check::Effects.fails(format!("the export: {error}")))?;
        let row = |put: &Value| {
            let number = put["text"].as_str().and_then(|text| text.parse().ok()).unwrap_or(UNKNOWN);
            (put["name"].as_str().unwrap_or_default().to_string(), number)
        };
        Ok(export["put"].as_array().into_iter().flatten().map(row).collect())
    }

    /// The user gets a lease, or a lock that nobody else asks for. The step has a machine, a partition, a PIN and a number.
    pub fn take_lease(&mut self, step: &Step, is_lock: bool) -> Checked {
        let (pin, number) = (step.number(2), step.number(3));
        let (caller, name) = (Caller::of(step, Some(pin)), lock_name(number));
        let mut changes = vec![Change::GrantLease(caller.partition.into(), number)];
        changes.extend(
            is_lock.then(|| Change::PutExpiring(caller.place(&name), number, Lifetime::Lease(number))),
        );
        let take = async |objects: Objects<'_>| {
            if !is_lock {
                return Ok((objects.grant_lease(LONG_LIFE).await?, None));
            }
            let data = SecretBytes(number.to_string().into_bytes().into());
            let mut request = LockRequest::new(&name, data, LONG_LIFE);
            objects.contend_for_lock(&mut request).await.map(|holder| (holder.lease, Some(holder)))
        };
        self.begin_write();
        // After a rollback, the new lease may get the id of the last one.
        self.lease = self.predicted_call(caller, Change::Transact(changes), take)?.map(|(term, holder)| {
            Lease { number, partition: caller.partition.into(), pin, term, holder, is_foreign: false }
        });
        Ok(())
    }

    /// Renews the last lease, and puts a value with it. For a lock, it asks whether it is held, and the put requires it.
    pub fn use_lease(&mut self, at: usize, name: &str, content: u32) -> Checked {
        let Some(mut lease) = self.lease.clone() else { return Ok(()) };
        let (number, partition) = (lease.number, lease.partition.clone());
        let caller = Caller { at, partition: &partition, pin: Some(lease.pin) };
        let mut call = Call::new(Op::Transact { until_decided: false }, "", None);
        call.writes.push((name.into(), Some(content.into())));
        let (condition, put) = match &lease.holder {
            Some(holder) => {
                let by_token = Condition::Revision(holder.token.0);
                call.conditions.push((holder.entry.clone(), by_token));
                let condition = if lease.is_foreign { by_token } else { Condition::Content(number.into()) };
                (condition, write(caller.place(name), Some(content)))
            }
            None => {
                call.key = Some(lease.term.id.0);
                (Condition::Always, Change::PutExpiring(caller.place(name), content, Lifetime::Lease(number)))
            }
        };
        let holds = Change::Require(caller.place(&lock_name(number)), condition);
        let (is_lock, is_foreign) = (lease.holder.is_some(), lease.is_foreign);
        let renew = async |objects: Objects<'_>| {
            objects.renew_lease(&mut lease.term).await?;
            let Some(holder) = &mut lease.holder else { return Ok(()) };
            if objects.wait_for_lock(holder, Duration::ZERO).await? { Ok(()) } else { Err(holder.lost()) }
        };
        let renewal = Change::RenewLease(partition.clone(), number);
        self.predicted_call(caller, Change::Transact(vec![holds.clone(), renewal]), renew)?;
        self.begin_write();
        let transact = async |objects: Objects<'_>| match send(&objects, &call).await? {
            Ending::Written(revision) => Ok(Revision(revision)),
            _ => Err(ApiError::unexpected_answer().into()),
        };
        match self.predicted_call(caller, Change::Transact(vec![holds, put]), transact)? {
            Some(revision) => {
                self.note_write(&partition, (revision, name.into(), Some(content)), !is_lock);
                self.count(if is_lock { "writes with a lock" } else { "writes with a lease" });
            }
            None if is_lock && is_foreign => self.count("locks of an earlier epoch refused"),
            None => {}
        }
        Ok(())
    }

    /// Ends the last lease, or releases the last lock. A later step may still try to use it.
    pub fn end_lease(&mut self, at: usize) -> Checked {
        let Some(Lease { number, partition, pin, term, .. }) = self.lease.clone() else { return Ok(()) };
        let caller = Caller { at, partition: &partition, pin: Some(pin) };
        let end = async |objects: Objects<'_>| objects.end_lease(term.id).await;
        self.predicted_call(caller, Change::EndLease(partition.clone(), number), end).map(drop)
    }

    /// `value lock`. Its entry has to be gone if it succeeds, and otherwise may stay until it expires.
    pub fn run_locked(&mut self, step: &Step, number: u32) -> Checked {
        let (caller, name) = (Caller::of(step, None), lock_name(number));
        let entry = Change::PutExpiring(caller.place(&name), UNKNOWN, Lifetime::Short);
        let is_due = self.is_ok && self.model.permits(&entry);
        let options = format!("--partition {} --timeout {}", caller.partition, self.patience(3).as_secs());
        self.begin_write();
        // The output is that of the program.
        match self.command(caller.at, &format!("value lock {name} {options} -- echo {{}}")) {
            Ok(_) => {}
            Err(error) if is_due && error.exit != Exit::TryAgain => {
                return Check::Effects.fails(format!("the group is OK, but 'value lock' fails: {error}"));
            }
            Err(_) => drop(self.model.record(&entry, Outcome::Undecided, self.site.now())),
        }
        Ok(())
    }
}
