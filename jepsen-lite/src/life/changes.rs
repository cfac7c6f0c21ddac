//! The steps that the model predicts.

use super::audit::Subject;
use super::model::Outcome;
use super::operator::{Check, Checked, Life};
use super::revocations::is_made_but_not_final;
use super::site::block_on;
use super::state::{Change, Client, Key, Permissions, Place, State};
use super::step::Step;
use super::view::{Values, pin};
use crate::observations::{BLOCK, encrypt};
use cryptoki_sys::{CKK_AES, CKM_AES_ECB, CKM_AES_KEY_GEN, CKM_AES_KEY_WRAP_KWP, CKO_SECRET_KEY};
use keyraft_client::objects::{NewObject, ObjectClient};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ClientRole, ContentKey, Feature, KeyAlgorithm, Mechanism,
    ObjectId, UseKind,
};
use keyraft_core::limits::OVERALL;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ApiError, CreateMethod, KeyRef, Persistence, SecretBytes, SlotRequest};

/// Each one can double the number of possible states.
const UNDECIDED_MAX: usize = 4;

/// What an error tells its reader.
pub fn outcome<T>(result: &Result<T, CommandError>) -> Outcome {
    match result {
        Ok(_) => Outcome::Done,
        Err(error) if is_made_but_not_final(error) => Outcome::Done,
        Err(error) if error.exit == Exit::NotFinal => Outcome::Failed,
        Err(error)
            if ["may still", "may have happened", "the change was made"]
                .iter()
                .any(|words| error.to_string().contains(words)) =>
        {
            Outcome::Undecided
        }
        Err(_) => Outcome::Failed,
    }
}

fn labelled(label: &str) -> Attributes {
    [(AttributeType::LABEL, AttributeValue::Bytes(label.into()))].into()
}

impl Life<'_> {
    /// Runs a command, which has to make this change.
    pub fn change(&mut self, at: usize, line: &str, change: &Change) -> Checked {
        self.change_by(at, change, true, |life| life.command(at, line).map(drop)).map(drop)
    }

    /// With `is_due`, a group that is OK must not refuse what the model permits.
    pub fn change_by(
        &mut self,
        at: usize,
        change: &Change,
        is_due: bool,
        execute: impl FnOnce(&mut Self) -> Result<(), CommandError>,
    ) -> Checked<Outcome> {
        if self.model.undecided() >= UNDECIDED_MAX {
            self.pause(OVERALL)?;
            self.model.decide();
        }
        let is_due = is_due && self.is_ok && self.model.permits(change);
        let (before, start) = (self.model.possible(), Clock.unix());
        let must_wait =
            !self.approvals.may_have_leftovers && before.iter().all(|one| one.state.demands_approval(change));
        let result = execute(self);
        let outcome = outcome(&result);
        if must_wait && outcome == Outcome::Done && !self.approvals.has_waited {
            return Check::Effects.fails(format!("{change:?} has succeeded without approval"));
        }
        if matches!(change, Change::SetRule(..) | Change::DeletePartition(_)) {
            self.approvals.is_later_approved = None;
        }
        if !self.model.record(change, outcome, self.site.now()) {
            return Check::Effects.fails(format!("the model refuses {change:?}, but it has succeeded"));
        }
        match result {
            Ok(()) => {
                self.answered = Some(at);
                self.expect_records(at, Subject::all_of(change, &before), start);
                self.note_final(change);
            }
            // Processes on a busy machine can be too slow.
            Err(error) if is_due && (self.site.is_simulated() || error.exit != Exit::TryAgain) => {
                return Check::Effects.fails(format!("the group is OK, but {change:?} fails: {error}"));
            }
            Err(_) if outcome == Outcome::Done => {
                self.answered = Some(at);
                self.count("changes that are not final");
            }
            Err(_) => {
                self.count(if outcome == Outcome::Failed { "failed changes" } else { "undecided changes" })
            }
        }
        Ok(outcome)
    }

    /// A command of `key`, for a step that begins with a machine and a place.
    pub fn change_key(&mut self, step: &Step, command: &str, change: Change) -> Checked {
        let Place { partition, label } = step.place(1);
        self.change(step.machine(0), &format!("key {command} {label} --partition {partition}"), &change)
    }

    pub fn purge(&mut self, step: &Step) -> Checked {
        self.change_key(step, "purge", Change::Purge(step.place(1)))?;
        self.answered.map_or(Ok(()), |at| self.check_no_conflict(at, "a purge"))
    }

    pub fn create(&mut self, at: usize, partition: &str, value: u32, kind: &str) -> Checked {
        let place = Place { partition: partition.into(), label: self.values.generate(value) };
        self.add_key(at, "create aes:256", place, value, kind)
    }

    pub fn import(&mut self, at: usize, partition: &str, label: &str, value: u32, kind: &str) -> Checked {
        let (file, bytes) = (self.new_file(), self.values.import(value));
        self.write(&file, &bytes);
        let place = Place { partition: partition.into(), label: label.into() };
        self.add_key(at, &format!("import {file} --type aes:256 --encoding raw --unique"), place, value, kind)
    }

    /// `kind` is `plain`, `protected`, `restricted` or `protected-restricted`.
    fn add_key(&mut self, at: usize, command: &str, place: Place, value: u32, kind: &str) -> Checked {
        let (protected, Place { partition, label }) = (kind.contains("protected"), &place);
        let (permits, only) = match kind.contains("restricted") {
            true => (Permissions::RESTRICTED, "--only encrypt --extractable"),
            false => (Permissions::USUAL, ""),
        };
        let protect = if protected { "--protect" } else { "" };
        let line = format!("key {command} --label {label} --partition {partition} {protect} {only}");
        self.change(at, &line, &Change::Create(Key { place, value, protected, permits }))
    }

    pub fn set_role(
        &mut self,
        at: usize,
        client: &str,
        partition: &str,
        role: Option<ClientRole>,
    ) -> Checked {
        let (client, name) = match client {
            "user" => (Client::User, format!("uid:{}", self.site.uid())),
            name => (Client::Application, name.into()),
        };
        let command = role.map_or("revoke".into(), |role| format!("grant --role {role}"));
        let lacks_grant =
            |state: &State| state.partitions.get(partition).is_none_or(|it| !it.roles.contains_key(&client));
        let is_new = role.is_some() && self.model.possible().iter().any(|one| lacks_grant(&one.state));
        if let Some(watch) = self.watches.get_mut(partition) {
            watch.precedes_grant |= is_new && client == Client::User;
        }
        let line = format!("client {command} {name} --partition {partition}");
        self.change(at, &line, &Change::SetRole(partition.into(), client, role))
    }

    pub fn set_pin(&mut self, at: usize, partition: &str, number: u32) -> Checked {
        let file = self.new_file();
        self.write(&file, &pin(number));
        let line = format!("pin set --role user --pin-file {file} --partition {partition}");
        self.change(at, &line, &Change::SetPin(partition.into(), number))
    }

    pub fn create_as_user(&mut self, at: usize, partition: &str, pin: u32, value: u32) -> Checked {
        let place = Place { partition: partition.into(), label: self.values.generate(value) };
        self.act_as_user(
            at,
            &place,
            pin,
            Change::Create(Key {
                place: place.clone(),
                value,
                protected: false,
                permits: Permissions::USUAL,
            }),
        )
    }

    pub fn rename_as_user(&mut self, step: &Step) -> Checked {
        let (from, label) = (step.place(1), step.word(3).to_string());
        if from.label == label || self.values.is_unseen(&from.label) {
            return Ok(());
        }
        self.change_as_user(step, Change::Move { to: Place { label, ..from.clone() }, from })
    }

    /// For a step that begins with a machine, a place and a PIN.
    pub fn change_as_user(&mut self, step: &Step, change: Change) -> Checked {
        self.act_as_user(step.machine(0), &step.place(1), step.number(2), change)
    }

    /// Such a member may answer from an old state, but not from one before a revocation that was final.
    fn use_without_quorum(&mut self, at: usize, place: &Place, pin: u32, whole: &Change) -> Checked {
        let socket = self.site.socket(at);
        let (member, change) = (Requests::new(&socket, self.patience(3)), Change::Use(place.clone()));
        let result = block_on(self.site, call_as_user(member, place, pin, &change, &self.values));
        self.note(format_args!("m{at}: the user calls the slot without a quorum: {result:?}"));
        let is_permitted =
            self.model.possible_at(at).iter().any(|version| version.state.after(whole).is_some());
        if result.is_ok() && !is_permitted && !self.is_damaged {
            return Check::Finality
                .fails(format!("m{at} permits {whole:?}, which no state that it may have does"));
        }
        Ok(())
    }

    pub fn keep_deleted(&mut self, at: usize, partition: &str, time: &str) -> Checked {
        // The upgrade to this feature turns it on again, at a moment that the model does not know.
        if time == "off" && !self.latest_status(at).is_some_and(|status| status.supports(Feature::Finality)) {
            return Ok(());
        }
        let line = format!("partition set {partition} --keep-deleted {time}");
        self.change(at, &line, &Change::KeepDeleted(partition.into(), time != "off"))
    }

    fn act_as_user(&mut self, at: usize, place: &Place, pin: u32, change: Change) -> Checked {
        let whole = Change::AsUser { partition: place.partition.clone(), pin, change: change.clone().into() };
        if !self.confirmed.contains_key(&at) {
            return if matches!(change, Change::Use(_)) {
                self.use_without_quorum(at, place, pin, &whole)
            } else {
                Ok(())
            };
        }
        let mut used = None;
        self.change_by(at, &whole, true, |life| {
            let socket = life.site.socket(at);
            let member = Requests::new(&socket, life.patience(3));
            let result = block_on(life.site, call_as_user(member, place, pin, &change, &life.values));
            life.note(format_args!("m{at}: the user calls the slot: {result:?}"));
            result.map(|value| used = value)
        })?;
        let Some(used) = used else { return Ok(()) };
        self.count("uses by the user");
        match self.model.possible().iter().any(|one| one.state.keys_at(place).any(|key| key.value == used)) {
            true => Ok(()),
            false => Check::Effects.fails(format!("the user gets the value {used} for {place}")),
        }
    }

    /// `key lock`, for a step that begins with a machine and a place. It fails in a group that is not locked.
    pub fn lock_key(&mut self, step: &Step) -> Checked {
        let (at, place) = (step.machine(0), step.place(1));
        let unlocked = self.unlocked_version(at, &place);
        let line = format!("key lock {} --partition {}", place.label, place.partition);
        let outcome =
            self.change_by(at, &Change::Lock(place), false, |life| life.command(at, &line).map(drop))?;
        if outcome == Outcome::Done {
            self.unlocked_versions.extend(unlocked);
        }
        Ok(())
    }

    /// `key restrict`, for such a step. Below its feature level, the group refuses it for a protected key.
    pub fn restrict_key(&mut self, step: &Step) -> Checked {
        let view = self.confirmed.get(&step.machine(0));
        if !view.is_some_and(|view| view.status.supports(Feature::ProtectedRestrictions)) {
            return Ok(());
        }
        self.change_key(step, "restrict", Change::Restrict(step.place(1)))
    }

    /// The present version of an extractable key, if the simulated disk of an OK group shows it.
    fn unlocked_version(&self, at: usize, place: &Place) -> Option<ContentKey> {
        let view = self.confirmed.get(&at).filter(|_| self.is_ok)?;
        let key = view.state.keys_at(place).find(|key| key.permits.extractable)?;
        let (object, _) = view.handles.iter().find(|(_, value)| **value == key.value)?;
        self.site.stored_contents(at).into_iter().filter(|stored| stored.object == *object).max()
    }
}

/// Makes a change as an application does. For a use, returns the value of the key.
async fn call_as_user(
    member: Requests<'_>,
    place: &Place,
    pin_number: u32,
    change: &Change,
    values: &Values,
) -> Result<Option<u32>, CommandError> {
    let partition = place.partition.parse().map_err(CommandError::unexpected)?;
    let user = member.objects()?.with_pin(SecretBytes(pin(pin_number).into()));
    let (user, label) = (user.in_partition_named(&partition).await?, labelled(&place.label));
    if let Change::Create(_) = change {
        user.create(&NewObject::Generated(KeyAlgorithm::Aes { bits: 256 }), &label).await?;
        return Ok(None);
    }
    let [key] = user.find(&label, None).await?.0[..] else {
        return Err(CommandError::new(Exit::NotFound, format!("{place} is not exactly one key"), ""));
    };
    match change {
        Change::Delete { .. } => user.delete(key).await?,
        Change::Move { to, .. } => user.set_attributes(key, &labelled(&to.label)).await?,
        Change::DecryptWithCopy(_) | Change::DecryptWithUnwrapped(_) => {
            let ciphertext =
                decrypt_indirectly(&user, key, matches!(change, Change::DecryptWithCopy(_))).await?;
            return Ok(Some(values.number(&place.label, ciphertext)));
        }
        _ => return Ok(Some(values.number(&place.label, encrypt(&user, key).await?))),
    }
    Ok(None)
}

/// Tries a way around the guards of a key: decrypts with a session copy of a key, or with the key unwrapped again. Returns the ciphertext.
async fn decrypt_indirectly(
    user: &ObjectClient<Requests<'_>>,
    key: ObjectId,
    by_copy: bool,
) -> Result<Vec<u8>, ApiError> {
    let create = async |by: CreateMethod| {
        let request =
            |change| Ok(SlotRequest::Create { change, keep: Persistence::Session, by: by.clone().into() });
        user.change(request)
            .await?
            .created()?
            .pop()
            .map(|created| created.key)
            .ok_or_else(ApiError::unexpected_answer)
    };
    let (key_ref, decrypts) = (KeyRef::Object(key), (AttributeType::DECRYPT, AttributeValue::Bool(true)));
    let other = if by_copy {
        create(CreateMethod::Copy { of: key_ref, template: [decrypts].into() }).await?
    } else {
        let (mechanism, template) = (
            Mechanism::plain(CKM_AES_KEY_GEN),
            [(AttributeType::VALUE_LEN, AttributeValue::Number(32))].into(),
        );
        let wrapping = create(CreateMethod::Generate { mechanism, template }).await?;
        let mechanism = Mechanism::plain(CKM_AES_KEY_WRAP_KWP);
        let wrap =
            SlotRequest::Wrap { mechanism: mechanism.clone(), wrapping: wrapping.clone(), key: key_ref };
        let wrapped = user.call(wrap).await?.output()?.0.to_vec();
        let template = [
            (AttributeType::CLASS, AttributeValue::Number(CKO_SECRET_KEY)),
            (AttributeType::KEY_TYPE, AttributeValue::Number(CKK_AES)),
            decrypts,
        ]
        .into();
        create(CreateMethod::Unwrap { mechanism, unwrapping: wrapping, wrapped, template }).await?
    };
    let ciphertext = encrypt(user, key).await?;
    let (mechanism, data) = (Mechanism::plain(CKM_AES_ECB), SecretBytes(ciphertext.clone().into()));
    let plaintext = user
        .call(SlotRequest::Use { key: other, kind: UseKind::Decrypt, mechanism, data })
        .await?
        .output()?;
    if *plaintext.0 == BLOCK { Ok(ciphertext) } else { Err(ApiError::unexpected_answer()) }
}
