//! Which keys exist, with which values, what was put, and who may do what. Pure.

use crate::op::Condition;
use derive_more::Display;
use keyraft_core::domain::{ClientRole, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

pub const DEFAULT: &str = PartitionId::DEFAULT_NAME;
/// The labels of the key ring's versions begin with this and a slash.
pub const RING: &str = "key-ring/life";

/// Where commands find a key, or what was put.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
#[display("{partition}/{label}")]
pub struct Place {
    pub partition: String,
    pub label: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub place: Place,
    /// The number of its value, which no other creation has.
    pub value: u32,
    pub protected: bool,
    pub permits: Permissions,
}

/// What a key permits beside encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permissions {
    pub decrypts: bool,
    pub extractable: bool,
}

impl Permissions {
    /// Those of a key for which nothing is chosen.
    pub const USUAL: Self = Self { decrypts: true, extractable: false };
    /// `--only encrypt --extractable`. No locked SMK wraps such a key until `key lock`.
    pub const RESTRICTED: Self = Self { decrypts: false, extractable: true };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// The user of the sockets.
    User,
    /// The application with a certificate.
    Application,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    pub keeps_deleted: bool,
    pub roles: BTreeMap<Client, ClientRole>,
    /// The number of its user PIN.
    pub pin: Option<u32>,
    /// Its quota of objects.
    pub objects_max: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    pub partitions: BTreeMap<String, Partition>,
    /// Sorted. A place can have several keys.
    pub keys: Vec<Key>,
    /// The deleted keys that are kept, sorted.
    pub deleted: Vec<Key>,
    /// The number that the last put of each name has stored.
    pub contents: BTreeMap<Place, u32>,
    /// The names whose contents are protected.
    pub protected_contents: BTreeSet<Place>,
    /// The names of the deleted contents that are kept, sorted.
    pub deleted_contents: Vec<Place>,
    pub has_application: bool,
    /// True from a restore until the application is resumed.
    pub is_application_suspended: bool,
    /// True while the third approver is suspended.
    pub is_approver_suspended: bool,
    /// The partitions with an approval rule. None is the group.
    pub rules: BTreeSet<Option<String>>,
}

#[derive(Clone, Debug)]
pub enum Change {
    Create(Key),
    Delete {
        place: Place,
        force: bool,
    },
    Undelete(Place),
    Purge(Place),
    Protect(Place, bool),
    /// Also a new label.
    Move {
        from: Place,
        to: Place,
    },
    /// From a backup.
    Restore(Key),
    Use(Place),
    /// `key lock`, which leaves a key that is not extractable as it is.
    Lock(Place),
    /// `key restrict`, which also changes a protected key.
    Restrict(Place),
    /// A decryption with a session copy of the key.
    DecryptWithCopy(Place),
    /// The same with the key wrapped and unwrapped again.
    DecryptWithUnwrapped(Place),
    /// A put, or without a content the delete of a value that exists.
    WriteValue {
        place: Place,
        content: Option<u32>,
        condition: Condition,
    },
    ProtectValue(Place, bool),
    /// To the partition with this name.
    MoveValue(Place, String),
    /// An operator's get of a value that exists.
    GetValue(Place),
    /// A get, a listing or a watch in this partition, which under a rule only a user can make.
    ReadValues(String),
    SetQuota(String, Option<u64>),
    CreatePartition(String),
    DeletePartition(String),
    KeepDeleted(String, bool),
    SetPin(String, u32),
    SetRule(Option<String>, bool),
    AddApplication,
    RemoveApplication,
    ResumeApplication,
    /// A change of a client that the model does not know.
    OtherClient,
    /// Suspends the third approver, or resumes it.
    SuspendApprover(bool),
    SetRole(String, Client, Option<ClientRole>),
    /// By [`Client::User`], who logs in with this PIN.
    AsUser {
        partition: String,
        pin: u32,
        change: Box<Change>,
    },
}

/// The number of a key ring's version. None for the label of another key.
pub fn version_in(label: &str) -> Option<u32> {
    label.strip_prefix(RING)?.strip_prefix("/v")?.split('-').next()?.parse().ok()
}

/// A label as the model has it, which is without the random part of a version.
pub fn predictable(label: String) -> String {
    version_in(&label).map_or(label, |number| place_of_version(number).label)
}

pub fn place_of_version(number: u32) -> Place {
    Place { partition: DEFAULT.into(), label: format!("{RING}/v{number}") }
}

/// The position of the only key at a place.
fn find(keys: &[Key], place: &Place) -> Option<usize> {
    let mut found = (0..keys.len()).filter(|at| keys[*at].place == *place);
    found.next().filter(|_| found.next().is_none())
}

fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl State {
    /// That of a new group.
    pub fn initial() -> Self {
        let default = Partition {
            keeps_deleted: true,
            roles: [(Client::User, ClientRole::Officer)].into(),
            ..Partition::default()
        };
        Self { partitions: [(DEFAULT.into(), default)].into(), ..Self::default() }
    }

    pub fn values(&self) -> BTreeSet<u32> {
        self.keys.iter().map(|key| key.value).collect()
    }

    pub fn keys_at(&self, place: &Place) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter(move |key| key.place == *place)
    }

    /// Without what only a later login or restore shows: the PINs, and all of a deleted key but its place.
    pub fn visible(&self) -> Self {
        let mut state = self.clone();
        state.partitions.values_mut().for_each(|partition| partition.pin = partition.pin.map(|_| 0));
        state
            .deleted
            .iter_mut()
            .for_each(|key| (key.value, key.protected, key.permits) = (0, false, Permissions::default()));
        state
    }

    /// The state after a change. None if the group must refuse it.
    pub fn after(&self, change: &Change) -> Option<Self> {
        let mut next = self.clone();
        next.apply(change)?;
        next.keys.sort();
        next.deleted.sort();
        next.deleted_contents.sort();
        let exceeds_quota = |(name, partition): (&String, &Partition)| {
            partition.objects_max.is_some_and(|max| next.objects_in(name) > max.max(self.objects_in(name)))
        };
        require(!next.partitions.iter().any(exceeds_quota))?;
        Some(next)
    }

    fn objects_in(&self, partition: &str) -> u64 {
        let places = self.keys.iter().map(|key| &key.place).chain(self.contents.keys());
        places.filter(|place| place.partition == partition).count() as u64
    }

    fn add(&mut self, key: Key) -> Option<()> {
        require(self.partitions.contains_key(&key.place.partition))?;
        self.keys.push(key);
        Some(())
    }

    fn add_unique(&mut self, key: Key) -> Option<()> {
        require(self.keys_at(&key.place).next().is_none())?;
        self.add(key)
    }

    fn add_duplicate(&mut self, key: Key) -> Option<()> {
        require(self.keys_at(&key.place).all(|other| !other.protected))?;
        self.add(key)
    }

    fn take(&mut self, place: &Place) -> Option<Key> {
        Some(self.keys.remove(find(&self.keys, place)?))
    }

    fn take_deleted(&mut self, place: &Place) -> Option<Key> {
        Some(self.deleted.remove(find(&self.deleted, place)?))
    }

    fn apply(&mut self, change: &Change) -> Option<()> {
        match change {
            Change::Create(key) => self.add_unique(key.clone())?,
            Change::Delete { place, force } => {
                let key = self.take(place).filter(|key| *force || !key.protected)?;
                self.deleted.extend(self.partitions.get(&place.partition)?.keeps_deleted.then_some(key));
            }
            Change::Undelete(place) => {
                // A backup may have brought it back, and it may have been moved since.
                let key = self.take_deleted(place).filter(|key| !self.values().contains(&key.value))?;
                self.add_unique(key)?;
            }
            Change::Purge(place) => drop(self.take_deleted(place)?),
            Change::Protect(place, protected) => {
                self.take(place).and_then(|key| self.add(Key { protected: *protected, ..key }))?;
            }
            Change::Move { from, to } if from.label == to.label => {
                let key = self.take(from).filter(|key| !key.protected || from == to)?;
                self.add_unique(Key { place: to.clone(), ..key })?;
            }
            Change::Move { from, to } => {
                let key = self.take(from).filter(|key| !key.protected)?;
                self.add_duplicate(Key { place: to.clone(), ..key })?;
            }
            Change::Restore(key) if self.values().contains(&key.value) => {}
            Change::Restore(key) => self.add_duplicate(key.clone())?,
            Change::Use(place) => drop(find(&self.keys, place)?),
            Change::Lock(place) | Change::Restrict(place) => {
                let is_lock = matches!(change, Change::Lock(_));
                let key =
                    self.take(place).filter(|key| !(is_lock && key.protected && key.permits.extractable))?;
                self.add(Key { permits: Permissions { extractable: false, ..key.permits }, ..key })?;
            }
            Change::DecryptWithCopy(place) | Change::DecryptWithUnwrapped(place) => {
                let key = &self.keys[find(&self.keys, place)?];
                let role = self.partitions.get(&place.partition)?.roles.get(&Client::User);
                let may_change = role == Some(&ClientRole::Officer) && !key.protected;
                require(key.permits.decrypts || may_change)?;
                require(key.permits.extractable || matches!(change, Change::DecryptWithCopy(_)))?;
            }
            Change::WriteValue { place, content, condition } => {
                let keeps_deleted = self.partitions.get(&place.partition)?.keeps_deleted;
                let before = self.contents.remove(place);
                require(content.or(before).is_some() && !self.protected_contents.contains(place))?;
                // Within a cluster epoch, each content has one revision. So a step names the content for the current revision,
                // and a revision only if that was replaced.
                require(condition.holds(before.map(u64::from), None))?;
                self.contents.extend(content.map(|content| (place.clone(), content)));
                let is_kept = keeps_deleted && content.is_none();
                self.deleted_contents.extend(is_kept.then(|| place.clone()));
            }
            Change::ProtectValue(place, protected) => {
                require(self.contents.contains_key(place))?;
                self.protected_contents.remove(place);
                self.protected_contents.extend(protected.then(|| place.clone()));
            }
            Change::MoveValue(from, partition) => {
                let content = self.contents.remove(from)?;
                let to = Place { partition: partition.clone(), ..from.clone() };
                require(self.partitions.contains_key(partition))?;
                require(*from == to || !self.protected_contents.contains(from))?;
                require(self.contents.insert(to, content).is_none())?;
            }
            Change::GetValue(place) => require(self.contents.contains_key(place))?,
            Change::ReadValues(name) => {
                require(self.partitions.contains_key(name) && !self.is_guarded(name))?
            }
            Change::SetQuota(name, max) => self.partitions.get_mut(name)?.objects_max = *max,
            Change::CreatePartition(name) => {
                let keeps_deleted = self.partitions.get(DEFAULT)?.keeps_deleted;
                let new = Partition { keeps_deleted, ..Partition::default() };
                require(self.partitions.insert(name.clone(), new).is_none())?;
            }
            Change::DeletePartition(name) => {
                let mut kept = self.deleted.iter().map(|key| &key.place).chain(&self.deleted_contents);
                require(
                    name != DEFAULT
                        && self.objects_in(name) == 0
                        && kept.all(|place| place.partition != *name),
                )?;
                self.partitions.remove(name)?;
                self.rules.remove(&Some(name.clone()));
            }
            Change::SetRule(scope, is_set) => {
                require(scope.iter().all(|name| self.partitions.contains_key(name)))?;
                self.rules.remove(scope);
                self.rules.extend(is_set.then(|| scope.clone()));
            }
            Change::KeepDeleted(name, keeps) => self.partitions.get_mut(name)?.keeps_deleted = *keeps,
            Change::SetPin(name, pin) => self.partitions.get_mut(name)?.pin = Some(*pin),
            Change::AddApplication => {
                require(!std::mem::replace(&mut self.has_application, true))?;
                self.partitions.get_mut(DEFAULT)?.roles.insert(Client::Application, ClientRole::Officer);
            }
            Change::ResumeApplication => {
                require(self.has_application)?;
                self.is_application_suspended = false;
            }
            Change::OtherClient => {}
            Change::SuspendApprover(is_suspended) => self.is_approver_suspended = *is_suspended,
            Change::RemoveApplication => {
                require(std::mem::take(&mut self.has_application))?;
                self.is_application_suspended = false;
                for partition in self.partitions.values_mut() {
                    partition.roles.remove(&Client::Application);
                }
            }
            Change::SetRole(name, client, role) => {
                require(*client == Client::User || self.has_application)?;
                let roles = &mut self.partitions.get_mut(name)?.roles;
                require(roles.remove(client).or(*role).is_some())?;
                roles.extend(role.map(|role| (*client, role)));
            }
            Change::AsUser { partition, pin, change } => {
                let is_use = matches!(
                    **change,
                    Change::Use(_)
                        | Change::DecryptWithCopy(_)
                        | Change::DecryptWithUnwrapped(_)
                        | Change::ReadValues(_)
                );
                let needed = if is_use { ClientRole::User } else { ClientRole::Officer };
                let partition = self.partitions.get(partition)?;
                require(partition.pin == Some(*pin) && partition.roles.get(&Client::User) >= Some(&needed))?;
                if !matches!(**change, Change::ReadValues(_)) {
                    self.apply(change)?;
                }
            }
        }
        Some(())
    }

    /// What only this state has, and what only the other has.
    pub fn difference(&self, other: &Self) -> [Vec<String>; 2] {
        let [mut own, mut others] = [self.lines(), other.lines()];
        own.retain(|line| others.iter().position(|same| same == line).map(|at| others.remove(at)).is_none());
        [own, others]
    }

    fn lines(&self) -> Vec<String> {
        let keys = self.keys.iter().map(|Key { place, value, protected, permits }| {
            format!(
                "{}key {place} with value {value} and {permits:?}",
                if *protected { "protected " } else { "" }
            )
        });
        let deleted = self.deleted.iter().map(|key| format!("deleted key {}", key.place));
        let partitions = self.partitions.iter().map(|(name, partition)| format!("{name}: {partition:?}"));
        keys.chain(deleted)
            .chain(self.contents.iter().map(|(place, content)| format!("{place} with the content {content}")))
            .chain(self.protected_contents.iter().map(|place| format!("protected content {place}")))
            .chain(self.deleted_contents.iter().map(|place| format!("deleted content {place}")))
            .chain(partitions)
            .chain(self.rules.iter().map(|scope| format!("a rule for {scope:?}")))
            .chain(self.has_application.then(|| "the application".into()))
            .chain(self.is_application_suspended.then(|| "a suspended application".into()))
            .chain(self.is_approver_suspended.then(|| "a suspended approver".into()))
            .collect()
    }

    pub fn is_guarded(&self, partition: &str) -> bool {
        self.rules.contains(&None) || self.rules.contains(&Some(partition.into()))
    }

    /// True if an operator must not make this change alone.
    pub fn demands_approval(&self, change: &Change) -> bool {
        let partition = match change {
            Change::GetValue(place) => &place.partition,
            _ if self.after(change).as_ref() == Some(self) => return false,
            Change::SetRule(..) | Change::SuspendApprover(false) => return !self.rules.is_empty(),
            Change::Delete { place, .. }
            | Change::Purge(place)
            | Change::Protect(place, false)
            | Change::Move { from: place, .. }
            | Change::Lock(place)
            | Change::Restrict(place)
            | Change::ProtectValue(place, false)
            | Change::MoveValue(place, _) => &place.partition,
            Change::WriteValue { place, .. } if self.contents.contains_key(place) => &place.partition,
            Change::DeletePartition(name) | Change::KeepDeleted(name, false) => name,
            Change::SetPin(name, _) if self.partitions.get(name).is_some_and(|it| it.pin.is_some()) => name,
            Change::SetRole(name, client, role)
                if self.partitions.get(name).is_some_and(|it| it.roles.get(client) < role.as_ref()) =>
            {
                name
            }
            Change::AddApplication => DEFAULT,
            Change::ResumeApplication => {
                let mut granted =
                    self.partitions.iter().filter(|(_, it)| it.roles.contains_key(&Client::Application));
                return granted.any(|(name, _)| self.is_guarded(name));
            }
            _ => return false,
        };
        self.is_guarded(partition)
    }
}
