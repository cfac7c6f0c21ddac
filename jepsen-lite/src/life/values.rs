//! Puts, deletes, reads and watches of values. Each content is a number that no other put has.

use super::model::Versions;
use super::operator::{Check, Checked, Life, Watch, WatchedSecret, Write};
use super::site::block_on;
use super::state::{Change, Place, predictable};
use super::step::Step;
use super::view::{content_of, pin};
use crate::op::{Call, Condition, Ending, Op};
use crate::workload::values::send;
use keyraft_client::objects::ValueError;
use keyraft_core::domain::Revision;
use keyraft_core::limits::{RETIRED_GENERATIONS_MAX, VALUE_HISTORY_MAX_AGE, VALUE_MAX_BYTES};
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::{Objects, Requests};
use keyraft_protocol::{
    ApiError, Consistency, InvalidValue, SecretBytes, SlotRequest, ValueCall, ValueCondition, typed,
};
use serde_json::Value;
use std::time::Duration;

/// The name of the value that is edited as OpenBao's clients do it.
pub const SECRET: &str = "s";

/// Who makes a call, and where.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    pub at: usize,
    pub partition: &'a str,
    /// The number of the user's PIN. None for an operator.
    pub pin: Option<u32>,
}

impl<'a> Caller<'a> {
    /// For a step that begins with a machine and a partition.
    pub fn of(step: &'a Step, pin: Option<u32>) -> Self {
        Self { at: step.machine(0), partition: step.word(1), pin }
    }

    pub fn place(self, name: &str) -> Place {
        Place { partition: self.partition.into(), label: name.into() }
    }
}

/// The content in the output of `value get`.
pub fn shown_content(output: &Value) -> Checked<u32> {
    let data = data_encoding::BASE64.decode(output["data"].as_str().unwrap_or_default().as_bytes());
    Ok(content_of(&SecretBytes(data.or_else(|error| Check::Effects.fails(error))?.into())))
}

impl Life<'_> {
    pub fn call<T: std::fmt::Debug>(
        &mut self,
        caller: Caller<'_>,
        call: impl AsyncFnOnce(Objects<'_>) -> Result<T, ValueError>,
    ) -> Result<T, CommandError> {
        let socket = self.site.socket(caller.at);
        let mut objects = Requests::new(&socket, self.patience(3)).objects()?;
        if let Some(number) = caller.pin {
            objects = objects.with_pin(SecretBytes(pin(number).into()));
        }
        let partition = caller.partition.parse().map_err(CommandError::unexpected)?;
        let result = block_on(self.site, async { call(objects.in_partition_named(&partition).await?).await });
        self.note(format_args!("m{}: the call about values gives {result:?}", caller.at));
        Ok(result.map_err(ApiError::from)?)
    }

    /// [`Life::change`] for a command that has to succeed only at a member with a confirmed state. Returns its output.
    pub fn value_command(&mut self, at: usize, change: &Change, line: &str) -> Checked<Option<Value>> {
        let (is_due, mut output) = (self.confirmed.contains_key(&at), None);
        self.change_by(at, change, is_due, |life| life.command(at, line).map(|done| output = Some(done)))?;
        Ok(output)
    }

    /// Makes a call that needs a quorum, and compares its outcome with the model's. None if it has failed.
    pub fn predicted_call<T: std::fmt::Debug>(
        &mut self,
        caller: Caller<'_>,
        change: Change,
        call: impl AsyncFnOnce(Objects<'_>) -> Result<T, ValueError>,
    ) -> Checked<Option<T>> {
        let change = match caller.pin {
            // Without a quorum, a member may check a login in an old state.
            Some(_) if !self.confirmed.contains_key(&caller.at) => return Ok(None),
            Some(pin) => Change::AsUser { partition: caller.partition.into(), pin, change: change.into() },
            None => change,
        };
        let (is_due, mut answer) = (self.confirmed.contains_key(&caller.at), None);
        self.change_by(caller.at, &change, is_due, |life| {
            life.call(caller, call).map(|done| answer = Some(done))
        })?;
        Ok(answer)
    }

    /// The condition with this name, for the model and for the member. None if the life knows no such revision.
    pub fn condition(&mut self, at: usize, place: &Place, name: &str) -> Option<[Condition; 2]> {
        // After a rollback, a revision can stand for two contents.
        let view = self.confirmed.get(&at).filter(|_| !self.model.may_have_forked);
        let current =
            view.and_then(|view| Some((*view.revisions.get(place)?, view.state.contents.get(place)?.number)));
        let is_known = view.is_some();
        let earlier = match current {
            Some((revision, _)) => self.earlier_revisions.insert(place.clone(), revision),
            None => self.earlier_revisions.get(place).copied(),
        };
        match name {
            "always" => Some([Condition::Always; 2]),
            "if-absent" => Some([Condition::Absent; 2]),
            "if-current" => current.map(|(revision, content)| {
                [Condition::Content(content.into()), Condition::Revision(revision.0)]
            }),
            _ => earlier
                .filter(|earlier| is_known && current.is_none_or(|(revision, _)| revision != *earlier))
                .map(|earlier| [Condition::Revision(earlier.0); 2]),
        }
    }

    /// A put, or without a content a delete, for a step that begins with a machine and a partition.
    pub fn write_value(
        &mut self,
        step: &Step,
        pin: Option<u32>,
        name: &str,
        content: Option<u32>,
        condition: &str,
    ) -> Checked {
        let caller = Caller::of(step, pin);
        let place = caller.place(name);
        let Some([condition, sent]) = self.condition(caller.at, &place, condition) else { return Ok(()) };
        self.begin_write();
        let change = Change::WriteValue { place: place.clone(), content, condition };
        let written = match pin {
            Some(_) => {
                let call = Call::new(Op::WriteValue(content.map(u64::from), sent), name, None);
                let write = async |objects: Objects<'_>| match send(&objects, &call).await? {
                    Ending::Written(revision) => Ok(Revision(revision)),
                    _ => Err(ValueError::ConditionFailed { current: None }),
                };
                self.predicted_call(caller, change, write)?
            }
            None => {
                let line = self.write_command(&place, content, sent);
                self.value_command(caller.at, &change, &line)?
                    .and_then(|it| it["revision"].as_u64())
                    .map(Revision)
            }
        };
        if let Some(revision) = written {
            self.note_write(caller.partition, (revision, name.into(), content), false);
        } else if matches!(condition, Condition::Revision(_)) {
            self.count("earlier revisions refused");
        }
        Ok(())
    }

    /// Has to precede every call that may write a value.
    pub fn begin_write(&mut self) {
        self.values.has_contents = true;
        self.values.approvers.contents.get_mut().clear();
    }

    /// An acknowledged write, which the partition's watch has to show. So does `status`, unless the value `expires`.
    pub fn note_write(&mut self, partition: &str, write: Write, expires: bool) {
        self.count("values written");
        self.has_newer_values = write.2.filter(|_| !expires).map(|_| true);
        if let Some(watch) = self.watches.get_mut(partition) {
            watch.due.push(write);
        }
    }

    /// A put of one byte more than the limit. It is sent without the client's own check, so the member has to refuse it.
    pub fn put_too_much(&mut self, step: &Step, name: &str) -> Checked {
        let (caller, data) = (Caller::of(step, None), SecretBytes(vec![b'0'; VALUE_MAX_BYTES + 1].into()));
        let request = |change| {
            let (data, condition) = (Some(data.clone()), ValueCondition::Always);
            Ok(SlotRequest::Values(Box::new(ValueCall::Write { change, name: name.into(), data, condition })))
        };
        let put = async |objects: Objects<'_>| Ok(objects.change(request).await.map(drop)?);
        match self.call(caller, put) {
            Ok(()) => return Check::Effects.fails("a put above the limit has succeeded"),
            Err(error) if error.message.contains(&InvalidValue::TooLarge(data.0.len()).to_string()) => {
                self.count("puts refused for their size");
            }
            // The member, the partition or the feature may be missing.
            Err(_) => {}
        }
        Ok(())
    }

    pub fn write_command(&mut self, place: &Place, content: Option<u32>, condition: Condition) -> String {
        let verb = content.map_or("delete".into(), |number| {
            let file = self.new_file();
            self.write(&file, number.to_string().as_bytes());
            format!("put --in {file}")
        });
        let condition = match condition {
            Condition::Always | Condition::Content(_) => String::new(),
            Condition::Absent => "--if-absent".into(),
            Condition::Revision(revision) => format!("--if-revision {revision}"),
        };
        format!("value {verb} {} --partition {} {condition}", place.label, place.partition)
    }

    /// A linearizable get.
    pub fn get_value(&mut self, step: &Step, pin: Option<u32>, name: &str) -> Checked {
        let caller = Caller::of(step, pin);
        if pin.is_none() && self.may_be_guarded(caller.partition) {
            return self.get_approved_value(caller.at, &caller.place(name));
        }
        let get = async |objects: Objects<'_>| objects.get_value(name, Consistency::Linearizable).await;
        match self.predicted_call(caller, Change::ReadValues(caller.partition.into()), get)? {
            Some(value) => self.check_read(
                &caller.place(name),
                value.map(|value| content_of(&value.data)),
                self.model.possible(),
            ),
            None => Ok(()),
        }
    }

    fn may_be_guarded(&self, partition: &str) -> bool {
        self.model.possible().iter().any(|one| one.state.is_guarded(partition))
    }

    fn get_approved_value(&mut self, at: usize, place: &Place) -> Checked {
        let line = format!("value get {} --partition {}", place.label, place.partition);
        let Some(output) = self.value_command(at, &Change::GetValue(place.clone()), &line)? else {
            return Ok(());
        };
        self.check_read(place, Some(shown_content(&output)?), self.model.possible())
    }

    /// A local get, which needs no quorum, and must not lack what the member is known to have applied.
    pub fn get_local_value(&mut self, step: &Step, name: &str) -> Checked {
        let caller = Caller::of(step, None);
        // It would open a request, which needs a quorum.
        if self.may_be_guarded(caller.partition) {
            return Ok(());
        }
        let is_due = self.is_ok
            && self.confirmed.contains_key(&caller.at)
            && self.model.permits(&Change::ReadValues(caller.partition.into()));
        let get = async |objects: Objects<'_>| {
            let member = objects.requests().request(typed::status()).await?.answered_by;
            objects.at(Some(member)).get_value(name, Consistency::Local).await
        };
        match self.call(caller, get) {
            Ok(value) => {
                let versions = &self.model.possible_at(caller.at) | &self.model.possible();
                self.check_read(&caller.place(name), value.map(|value| content_of(&value.data)), versions)
            }
            Err(error) if is_due && self.site.is_simulated() => {
                Check::Effects.fails(format!("the group is OK, but a local get fails: {error}"))
            }
            Err(_) => Ok(()),
        }
    }

    fn check_read(&mut self, place: &Place, content: Option<u32>, versions: Versions) -> Checked {
        self.count("values read");
        match versions.iter().any(|version| version.state.contents.get(place).map(|it| it.number) == content)
        {
            true => Ok(()),
            false => Check::Effects.fails(format!("a get of {place} gives {content:?}")),
        }
    }

    /// A member that certainly has all changes that a watch lacks, and that answers if the watch continues on `at`.
    fn keeper_of_history(&self, watch: &Watch, at: usize) -> Option<usize> {
        let rotations = self.confirmed.get(&at)?.status.smk.current.0.saturating_sub(watch.generation.0);
        // Half of the age leaves room for clocks with another rate.
        let is_kept = (rotations as usize) < RETIRED_GENERATIONS_MAX
            && self.site.now() < watch.since + VALUE_HISTORY_MAX_AGE / 2;
        // A process on a busy machine can answer another member too late.
        let answers = |machine: usize| machine == at || self.is_ok && self.site.is_simulated();
        let is_steady =
            |machine: usize| self.machines[machine].steady_since.is_some_and(|since| since < watch.since);
        let keeper = self.running().into_iter().find(|machine| is_steady(*machine) && answers(*machine));
        keeper.filter(|_| is_kept && !self.is_interrupted)
    }

    /// Lets the watch of a partition catch up. If there is none, or it is refused, a listing begins a new one.
    pub fn watch(&mut self, step: &Step, pin: Option<u32>) -> Checked {
        // After a rollback, the manual asks for a restart of the programs that keep revisions.
        if self.model.may_have_forked {
            return Ok(());
        }
        let caller = Caller::of(step, pin);
        let generation =
            self.confirmed.get(&caller.at).map(|view| view.status.smk.current).unwrap_or_default();
        let read = Change::ReadValues(caller.partition.into());
        if let Some(watch) = self.watches.get(caller.partition) {
            let (partition, after) = (watch.partition, watch.revision);
            let catch_up = async |objects: Objects<'_>| {
                match objects.value_changes("", Some(after.into()), Duration::ZERO).await {
                    Err(error @ ValueError::Failed(_)) => Err(error),
                    // Another partition may have got the name.
                    answer => Ok((objects.partition() == partition).then_some(answer)),
                }
            };
            let Some(answer) = self.predicted_call(caller, read.clone(), catch_up)? else { return Ok(()) };
            match (answer, self.watches.remove(caller.partition)) {
                (Some(Ok(page)), Some(watch)) if !watch.is_foreign => {
                    let writes = page.changes.into_iter().map(|change| {
                        (
                            change.revision,
                            predictable(change.name),
                            change.value.map(|value| content_of(&value.data)),
                        )
                    });
                    return self.follow(
                        caller.partition,
                        Watch { generation, secret: WatchedSecret::Unchanged, ..watch },
                        writes.collect(),
                        page.next.complete_up_to(),
                    );
                }
                (Some(Err(ValueError::TooOld(_))), Some(watch)) if watch.precedes_grant && pin.is_some() => {}
                (Some(Err(ValueError::TooOld(_))), Some(watch))
                    if watch.secret == WatchedSecret::Withdrawn =>
                {
                    self.count("watches that needed a deleted version");
                }
                (Some(Err(ValueError::TooOld(_))), Some(watch)) => {
                    if let Some(keeper) = self.keeper_of_history(&watch, caller.at) {
                        return Check::Watches.fails(format!(
                            "the watch from {after} is too old, but m{keeper} has its changes"
                        ));
                    }
                    self.count("watches that were too old");
                }
                (Some(Err(ValueError::ForeignRevision(_))), Some(watch)) if watch.is_foreign => {
                    self.count("watches from an earlier epoch refused");
                }
                (None, _) => {}
                (Some(answer), _) => {
                    return Check::Watches
                        .fails(format!("the watch from {after} mistakes its epoch: {answer:?}"));
                }
            }
        }
        let list = async |objects: Objects<'_>| {
            Ok((objects.partition(), objects.list_values("", None, true, Consistency::Linearizable).await?))
        };
        let Some((partition, page)) = self.predicted_call(caller, read, list)? else { return Ok(()) };
        let rows =
            page.values.into_iter().filter_map(|row| Some((predictable(row.name), content_of(&row.data?))));
        let (revision, contents) = (page.revision, rows.collect());
        let since = self.site.now();
        let watch = Watch {
            partition,
            revision,
            since,
            generation,
            contents,
            due: Vec::new(),
            is_foreign: false,
            precedes_grant: false,
            secret: WatchedSecret::Unchanged,
        };
        self.follow(caller.partition, watch, Vec::new(), revision)
    }

    /// Follows every step. The model says what has become of each secret, so a call that was refused excuses no watch.
    pub fn note_secrets(&mut self) {
        use WatchedSecret::*;
        let possible = self.model.possible();
        for (partition, watch) in &mut self.watches {
            let place = Place { partition: partition.clone(), label: SECRET.into() };
            let mut contents = possible.iter().map(|one| one.state.contents.get(&place).map(|it| it.number));
            let known = watch.contents.get(SECRET).copied();
            for (from, to, happens) in [
                (Unchanged, Changed, contents.clone().any(|content| content != known)),
                (Changed, Needed, contents.any(|content| content.is_some())),
                (Needed, Withdrawn, possible.iter().any(|one| one.state.hidden.contains_key(&place))),
            ] {
                if happens && watch.secret == from {
                    watch.secret = to;
                }
            }
        }
    }

    /// Applies changes to a watch's copy. They must include the acknowledged writes, and lead to the model's contents.
    fn follow(
        &mut self,
        partition: &str,
        mut watch: Watch,
        writes: Vec<Write>,
        reached: Revision,
    ) -> Checked {
        let fails =
            |why: &str| Check::Watches.fails(format!("the watch of {partition} gets {writes:?}, {why}"));
        if let Some(missed) = watch.due.drain(..).find(|write| !writes.contains(write)) {
            return fails(&format!("without {missed:?}"));
        }
        let secret = Place { partition: partition.into(), label: SECRET.into() };
        if writes.iter().any(|(_, name, content)| name == SECRET && content.is_some())
            && self.model.possible().iter().all(|one| one.state.hidden.contains_key(&secret))
        {
            return fails("with a version that was deleted or destroyed");
        }
        let is_ordered = writes.is_sorted_by(|one, next| (one.0, &one.1) < (next.0, &next.1));
        for (revision, name, content) in &writes {
            let before = match content {
                Some(content) => watch.contents.insert(name.clone(), *content),
                None => watch.contents.remove(name),
            };
            if before == *content || *revision <= watch.revision || !is_ordered {
                return fails("which is repeated or out of order");
            }
            self.count("changes watched");
        }
        if self.model.possible().iter().all(|one| one.state.contents_in(partition) != watch.contents) {
            return fails(&format!("and then has {:?}", watch.contents));
        }
        self.watches.insert(partition.into(), Watch { revision: reached, since: self.site.now(), ..watch });
        Ok(())
    }
}
