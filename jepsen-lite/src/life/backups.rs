//! Backups, restores of keys, and the commands that begin a new cluster epoch.

use super::model::{Outcome, Version, Versions};
use super::operator::{Backup, Check, Checked, Life, NEW_TOKEN};
use super::recovery_keys::{self, KeyNames, key_option, of_group};
use super::site::{Action, MACHINES};
use super::state::{Change, Key, Permissions, Place, SERVICE, predictable};
use super::view::content_of;
use keyraft_core::domain::{AttributeType as A, Feature, ObjectClass, ObjectDifference, ObjectId};
use keyraft_protocol::SecretBytes;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

impl Backup {
    fn key_option(&self, at: usize) -> String {
        key_option("recovery-key", &self.recovery_keys, at)
    }

    pub fn may_have(&self, values: &BTreeSet<u32>) -> bool {
        self.listed.iter().any(|version| version.state.values().is_superset(values))
    }
}

/// What a backup's file has.
struct Listing {
    /// Each with the value 0.
    keys: BTreeMap<ObjectId, Key>,
    contents: BTreeMap<Place, u32>,
    is_locked: bool,
    is_unconfirmed: bool,
    recovery_keys: KeyNames,
}

fn list(path: &Path) -> Result<Listing, Box<dyn Error>> {
    let mut contents = BTreeMap::new();
    let ((mut backup, recovery_keys), mut keys) = (recovery_keys::open(path)?, BTreeMap::new());
    backup.for_each_object(|object| {
        let label = predictable(object.content.record.label());
        let place = Place { partition: object.partition.to_string(), label };
        // Only a restore of the whole group shows these.
        if place.partition == SERVICE {
            return;
        }
        if object.content.record.class == ObjectClass::Data {
            let content = content_of(&SecretBytes(object.content.record.bytes(A::VALUE).to_vec().into()));
            return contents.extend((!object.deleted && !object.expires).then_some((place, content)));
        }
        let [decrypts, extractable] =
            [A::DECRYPT, A::EXTRACTABLE].map(|flag| object.content.record.flag(flag));
        let key = Key {
            place,
            value: 0,
            protected: object.protected,
            permits: Permissions { decrypts, extractable },
        };
        keys.extend((!object.deleted).then_some((object.name.object, key)));
    })?;
    Ok(Listing {
        keys,
        contents,
        is_locked: backup.state().is_locked(),
        is_unconfirmed: backup.header().is_unconfirmed,
        recovery_keys,
    })
}

impl Life<'_> {
    /// Creates a backup, and compares it with the model. False if there is none.
    pub fn back_up(&mut self, at: usize, number: u32) -> Checked<bool> {
        // A member without a quorum first waits for one.
        let line = format!("backup create @backup-{number} --timeout {}", self.patience(10).as_secs());
        let (created, file) = (self.command(at, &line), self.site.dir().join(format!("backup-{number}")));
        let has_quorum = match &created {
            Ok(_) => true,
            Err(error) if error.message.contains("is unconfirmed") => false,
            Err(_) => return Ok(false),
        };
        let Listing { mut keys, contents, is_locked, is_unconfirmed, recovery_keys } =
            list(&file).or_else(|error| Check::Effects.fails(format!("the backup: {error}")))?;
        if has_quorum && is_unconfirmed {
            return Check::Effects.fails("the command has succeeded with an unconfirmed backup");
        }
        if created.is_ok_and(|created| created["recorded"] == true) && self.model.undecided() == 0 {
            self.has_newer_values = Some(false);
        }
        let possible = if has_quorum { self.model.possible() } else { self.model.possible_at(at) };
        let mut sorted = Vec::from_iter(keys.values().cloned());
        sorted.sort();
        let mut versions = possible.clone();
        versions.retain(|version| {
            let mut own =
                Vec::from_iter(version.state.keys.iter().map(|key| Key { value: 0, ..key.clone() }));
            own.sort();
            // Only a restore of the whole group shows the values that expire.
            let permanent = version.state.contents.iter().filter(|(_, content)| content.lifetime.is_none());
            own == sorted && permanent.map(|(place, content)| (place, &content.number)).eq(&contents)
        });
        if versions.is_empty() {
            return Check::Effects.fails(format!(
                "the backup has {sorted:?} and {contents:?}, and the model {:?}",
                self.model.state()
            ));
        }
        keys.retain(|_, key| {
            let place = key.place.clone();
            let mut values =
                versions.iter().flat_map(|version| version.state.keys_at(&place)).map(|key| key.value);
            key.value = values.next().unwrap_or_default();
            values.all(|value| value == key.value)
        });
        // A change that is in progress in the backup may be finished or dropped after a restore.
        let restored = if has_quorum && self.model.undecided() == 0 { versions.clone() } else { possible };
        self.backups.insert(
            number,
            Backup { versions: restored, listed: versions, keys, is_locked, is_unconfirmed, recovery_keys },
        );
        Ok(true)
    }

    /// The comparison of a member's backup with one of the group has to name the keys that only this member has.
    pub fn check_differences(&mut self, at: usize, number: u32, values: &BTreeSet<u32>) -> Checked {
        let other = self.new_file();
        if self.command(at, &format!("backup create {other}")).is_err() {
            return Ok(());
        }
        let (own, current) = (self.backups[&number].key_option(at), self.current_key_option(at));
        let line = format!("backup list @backup-{number} {own} {current} --compare {other}");
        let compared = self.command(at, &line).or_else(|error| Check::Keys.fails(error))?;
        let rows = compared["conflict"]["objects"].as_array().cloned().unwrap_or_default();
        let lost = self.backups[&number].keys.clone().into_iter();
        for (object, key) in lost.filter(|(_, key)| values.contains(&key.value)) {
            let names_it = |row: &Value| {
                row["object"] == object.0
                    && row["difference"] == ObjectDifference::Created.to_string()
                    && row["partition"] == key.place.partition
                    && predictable(row["label"].as_str().unwrap_or_default().into()) == key.place.label
            };
            if !rows.iter().any(names_it) {
                return Check::Keys.fails(format!("the list of the conflict omits {}: {rows:?}", key.place));
            }
            self.count("lost keys named");
        }
        Ok(())
    }

    pub fn restore_key(&mut self, at: usize, number: u32, place: &Place) -> Checked {
        let mut keys = self.backups.get(&number).into_iter().flat_map(|backup| &backup.keys);
        let Some((object, key)) = keys.find(|(_, key)| key.place == *place) else { return Ok(()) };
        let is_free = self.model.possible().iter().all(|version| {
            version.state.partitions.contains_key(&place.partition)
                && version.state.keys_at(place).next().is_none()
        });
        let is_present = self.model.possible().iter().all(|version| version.state.keys_at(place).eq([key]));
        let is_due =
            (is_free || is_present) && (!self.backups[&number].is_locked || self.locked_smk(at).is_some());
        self.restore_object(at, (number, *object), key.clone(), is_due, "").map(drop)
    }

    /// Restores an object of a backup, which has to give `key`.
    pub fn restore_object(
        &mut self,
        at: usize,
        (number, object): (u32, ObjectId),
        key: Key,
        is_due: bool,
        options: &str,
    ) -> Checked<Outcome> {
        let (own, current) = (self.backups[&number].key_option(at), self.current_key_option(at));
        let confirm = self.locked_smk(at).map(|smk| format!("--confirm {smk}")).unwrap_or_default();
        let line =
            format!("backup restore @backup-{number} {own} {current} {confirm} {options} --key id:{object}");
        self.change_by(at, &Change::Restore(key), is_due, |life| life.command(at, &line).map(drop))
    }

    /// Gives up all members, and creates the group from a backup. False if there is no such backup.
    pub fn restore(&mut self, machine: usize, number: u32) -> Checked<bool> {
        let Some(backup) = self.backups.get(&number).cloned() else { return Ok(false) };
        self.members().into_iter().for_each(|member| self.erase(member));
        self.check_processes()?;
        self.install_newest(machine);
        let (name, key) = (self.site.name(machine), backup.key_option(machine));
        let unconfirmed = if backup.is_unconfirmed { " --accept-unconfirmed" } else { "" };
        let line =
            format!("backup restore @backup-{number} {key} {NEW_TOKEN} --accept-token {name}{unconfirmed}");
        let restored = self.command(machine, &line).or_else(|error| Check::Keys.fails(error))?;
        self.machines[machine].member = restored["member"].as_str().map(Into::into);
        self.end_tokens(|_| true, true);
        self.is_damaged = false;
        self.begin_epoch(machine, self.restored(machine, backup.versions)).map(|()| true)
    }

    /// Continues with one member: with its token, or with a new one and the recovery key. False if that is refused.
    pub fn force(&mut self, machine: usize, has_lost_token: bool) -> Checked<bool> {
        self.act_on(&self.members(), Action::Kill)?;
        self.check_processes()?;
        let mut lines = vec!["force-quorum --discard-other-members".to_string()];
        if has_lost_token {
            self.act(machine, Action::LoseToken);
            (self.machines[machine].may_lack_token, self.is_damaged) = (true, true);
            // The model does not know which changes of the recovery keys this disk has.
            let options = format!("{NEW_TOKEN} --accept-token {}", self.site.name(machine));
            lines = recovery_keys::NAMES
                .map(|key| format!("force-restore --recovery-key @{key}.key {options}"))
                .into();
        }
        let Some(forced) = lines.iter().find_map(|line| self.command(machine, line).ok()) else {
            return Ok(false);
        };
        (0..MACHINES).filter(|other| *other != machine).for_each(|other| self.erase(other));
        self.machines[machine].may_lack_token &= !has_lost_token;
        // The command has warned that this member cannot use all keys.
        self.machines[machine].may_lack_token |= forced["warnings"].to_string().contains("lacks generation");
        self.is_damaged = self.machines[machine].may_lack_token;
        self.end_tokens(|_| true, has_lost_token);
        let versions = self.model.possible_at(machine);
        self.begin_epoch(machine, if has_lost_token { self.restored(machine, versions) } else { versions })
            .map(|()| true)
    }

    /// What a restore on this machine makes of the group.
    fn restored(&self, machine: usize, mut versions: Versions) -> Versions {
        if self.machines[machine].level.supports(Feature::SuspendedClients) {
            let suspend = |mut version: Version| {
                version.state.is_application_suspended = version.state.has_application;
                version
            };
            versions = versions.into_iter().map(suspend).collect();
        }
        versions
    }

    pub fn resume_application(&mut self, at: usize) -> Checked {
        if !self.confirmed.get(&at).is_some_and(|view| view.status.supports(Feature::SuspendedClients)) {
            return Ok(());
        }
        self.change(at, "client resume web", &Change::ResumeApplication)
    }

    fn begin_epoch(&mut self, machine: usize, versions: Versions) -> Checked {
        self.model.begin_epoch(versions);
        self.unrecorded.note_lost_history();
        self.deleted_keys.clear();
        self.is_application_revoked = false;
        self.unlocked_versions.clear();
        (self.approvals.is_later_approved, self.approvals.may_have_leftovers) = (Some(false), false);
        self.has_newer_values = None;
        self.watches.values_mut().for_each(|watch| watch.is_foreign = true);
        self.lease.iter_mut().for_each(|lease| lease.is_foreign = true);
        // Members of an earlier epoch have to stay down.
        self.snapshots.clear();
        self.compares_histories = false;
        self.start(&[machine])
    }

    /// The option with a key of the running group, according to the last check.
    pub fn current_key_option(&self, at: usize) -> String {
        let view = self.confirmed.get(&at).or(self.confirmed.values().next());
        key_option("current-recovery-key", &view.map(|view| of_group(&view.status)).unwrap_or_default(), at)
    }
}
