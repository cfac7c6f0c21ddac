//! Which keys exist, with which values, what was put, and who may do what. Pure.

use super::contents::{Content, Lifetime};
use crate::op::Condition;
use derive_more::Display;
use keyraft_core::domain::{ClientRole, PartitionId};
use keyraft_protocol::{ValueEdit, lock_of};
use std::collections::{BTreeMap, BTreeSet};

pub const DEFAULT: &str = PartitionId::DEFAULT_NAME;
/// The labels of the key ring's versions begin with this and a slash.
pub const RING: &str = "key-ring/life";
/// The client that uses the HTTP port, and its partition.
pub const SERVICE: &str = "service";

/// Each allows less than the one before it.
pub const SCOPES: [&str; 3] = ["all", "ring:life=encrypt,decrypt", "ring:life=encrypt"];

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
    /// The position of the application's scope in [`SCOPES`].
    pub scope: usize,
    /// The number of its user PIN.
    pub pin: Option<u32>,
    /// Its quota of objects.
    pub objects_max: Option<u64>,
    /// The numbers of its leases and of its locks' entries.
    pub leases: BTreeSet<u32>,
}

/// A key ring of [`SERVICE`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceRing {
    /// The step that has added it, which tells it from other rings with its name.
    pub began: u32,
    /// By its number, the step that has added each version.
    pub versions: BTreeMap<u32, u32>,
    /// Its lowest version that decrypts or verifies.
    pub minimum: u32,
}

impl ServiceRing {
    pub fn newest(&self) -> u32 {
        self.versions.keys().copied().max().unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    pub partitions: BTreeMap<String, Partition>,
    /// Sorted. A place can have several keys.
    pub keys: Vec<Key>,
    /// The deleted keys that are kept, sorted.
    pub deleted: Vec<Key>,
    pub contents: BTreeMap<Place, Content>,
    /// The secrets whose present version is deleted, with its number, or destroyed.
    pub hidden: BTreeMap<Place, Option<u32>>,
    /// The deleted values that are kept, sorted.
    pub deleted_contents: Vec<(Place, Content)>,
    /// True until the group has the feature level of transactions and earlier contents.
    pub lacks_transactions: bool,
    pub has_application: bool,
    /// True from a restore until the application is resumed.
    pub is_application_suspended: bool,
    /// True while the third approver is suspended.
    pub is_approver_suspended: bool,
    /// The partitions with an approval rule. None is the group.
    pub rules: BTreeSet<Option<String>>,
    pub rings: BTreeMap<String, ServiceRing>,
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
    /// A put of a value that expires.
    PutExpiring(Place, u32, Lifetime),
    /// A condition on a value that is not written.
    Require(Place, Condition),
    /// All of these changes or none. It may delete a value that does not exist.
    Transact(Vec<Change>),
    /// Each with a partition, and the number of the lease.
    GrantLease(String, u32),
    RenewLease(String, u32),
    EndLease(String, u32),
    /// Erases the earlier contents of a value, and the deleted values with its name.
    PurgeValue(Place),
    UndeleteValue(Place),
    /// Deletes, undeletes or destroys the present version.
    EditSecret(Place, ValueEdit),
    /// A listing of the versions of a value that exists.
    ReadHistory(Place),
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
    /// Makes the application a user with one of [`SCOPES`].
    SetScope(String, usize),
    /// What becomes of a ring of [`SERVICE`]. None deletes it.
    SetRing(String, Option<ServiceRing>),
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

/// A label as the model has it, which is without the random part of a version or of a lock's entry.
pub fn predictable(label: String) -> String {
    if let Some(lock) = lock_of(&label) {
        return lock.into();
    }
    version_in(&label).map_or(label, |number| place_of_version(number).label)
}

pub fn place_of_version(number: u32) -> Place {
    Place { partition: DEFAULT.into(), label: format!("{RING}/v{number}") }
}

/// The position of the only one of these places that equals this one.
pub(super) fn position_of<'a>(places: impl Iterator<Item = &'a Place>, place: &Place) -> Option<usize> {
    let mut found = places.enumerate().filter(|(_, own)| *own == place);
    found.next().filter(|_| found.next().is_none()).map(|(at, _)| at)
}

/// The position of the only key at a place.
fn find(keys: &[Key], place: &Place) -> Option<usize> {
    position_of(keys.iter().map(|key| &key.place), place)
}

pub(super) fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl State {
    /// That of a new group, which may be one of the previous release.
    pub fn initial() -> Self {
        let default = Partition {
            keeps_deleted: true,
            roles: [(Client::User, ClientRole::Officer)].into(),
            ..Partition::default()
        };
        Self { partitions: [(DEFAULT.into(), default)].into(), lacks_transactions: true, ..Self::default() }
    }

    pub fn values(&self) -> BTreeSet<u32> {
        self.keys.iter().map(|key| key.value).collect()
    }

    pub fn keys_at(&self, place: &Place) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter(move |key| key.place == *place)
    }

    /// The number that each value of a partition contains, by its name.
    pub fn contents_in(&self, partition: &str) -> BTreeMap<String, u32> {
        let own = self.contents.iter().filter(|(place, _)| place.partition == partition);
        own.map(|(place, content)| (place.label.clone(), content.number)).collect()
    }

    /// The states that can follow without a command: the feature level rises, a value expires, or a partition that keeps
    /// nothing any more drops its earlier contents.
    pub fn next_by_itself(&self) -> Vec<Self> {
        let mut all = Vec::from_iter(
            self.lacks_transactions.then(|| Self { lacks_transactions: false, ..self.clone() }),
        );
        for place in self.expiring() {
            let mut next = self.clone();
            all.extend(next.delete_value(place).map(|()| next));
        }
        for (name, _) in self.partitions.iter().filter(|(_, partition)| !partition.keeps_deleted) {
            all.push(self.without_earlier(|place| place.partition == *name));
        }
        all
    }

    /// The values that may expire at any moment.
    pub fn expiring(&self) -> impl Iterator<Item = &Place> {
        self.contents.iter().filter(|(_, it)| it.lifetime == Some(Lifetime::Short)).map(|(place, _)| place)
    }

    fn without_earlier(&self, is_dropped: impl Fn(&Place) -> bool) -> Self {
        let mut state = self.clone();
        let deleted = state.deleted_contents.iter_mut().map(|(place, content)| (&*place, content));
        let all = state.contents.iter_mut().chain(deleted);
        all.filter(|(place, _)| is_dropped(place)).for_each(|(_, content)| content.earlier.clear());
        state.deleted_contents.sort();
        state
    }

    /// Without the feature level and the earlier contents, which can change at any moment, and decide no other command.
    pub fn settled(&self) -> Self {
        Self { lacks_transactions: false, ..self.without_earlier(|_| true) }
    }

    /// Without what only a later call shows: the PINs, the leases, the earlier and hidden contents, the keys of the service's
    /// rings, and all of a deleted key or value but its place.
    pub fn visible(&self) -> Self {
        let mut state = self.clone();
        for partition in state.partitions.values_mut() {
            partition.pin = partition.pin.map(|_| 0);
            partition.leases.clear();
        }
        state.hidden.clear();
        for ring in state.rings.values_mut() {
            ring.versions.values_mut().chain([&mut ring.began]).for_each(|step| *step = 0);
        }
        state.contents.values_mut().for_each(|content| *content = content.visible());
        state.deleted_contents.iter_mut().for_each(|(_, content)| *content = Content::default());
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
        let exceeds_quota = |(name, partition): (&String, &Partition)| {
            partition.objects_max.is_some_and(|max| next.objects_in(name) > max.max(self.objects_in(name)))
        };
        require(!next.partitions.iter().any(exceeds_quota))?;
        Some(next)
    }

    fn objects_in(&self, partition: &str) -> u64 {
        let places =
            self.keys.iter().map(|key| &key.place).chain(self.contents.keys()).chain(self.hidden.keys());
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
            Change::SetQuota(name, max) => self.partitions.get_mut(name)?.objects_max = *max,
            Change::CreatePartition(name) => {
                let keeps_deleted = self.partitions.get(DEFAULT)?.keeps_deleted;
                let new = Partition { keeps_deleted, ..Partition::default() };
                require(self.partitions.insert(name.clone(), new).is_none())?;
            }
            Change::DeletePartition(name) => {
                let contents = self.deleted_contents.iter().map(|(place, _)| place);
                let mut kept = self.deleted.iter().map(|key| &key.place).chain(contents);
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
            Change::SetRing(name, ring) => {
                self.rings.remove(name);
                self.rings.extend(ring.clone().map(|ring| (name.clone(), ring)));
            }
            Change::SuspendApprover(is_suspended) => self.is_approver_suspended = *is_suspended,
            Change::RemoveApplication => {
                require(std::mem::take(&mut self.has_application))?;
                self.is_application_suspended = false;
                for partition in self.partitions.values_mut() {
                    partition.roles.remove(&Client::Application);
                    partition.scope = 0;
                }
            }
            Change::SetRole(name, client, role) => {
                require(*client == Client::User || self.has_application)?;
                let Partition { roles, scope, .. } = self.partitions.get_mut(name)?;
                require(roles.remove(client).or(*role).is_some())?;
                roles.extend(role.map(|role| (*client, role)));
                *scope *= usize::from(roles.contains_key(&Client::Application));
            }
            Change::SetScope(name, scope) => {
                let partition = self.partitions.get_mut(name).filter(|_| self.has_application)?;
                partition.roles.insert(Client::Application, ClientRole::User);
                partition.scope = *scope;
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
            _ => self.apply_to_values(change)?,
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
            .chain(self.contents.iter().map(|(place, content)| format!("{place} with {content:?}")))
            .chain(self.deleted_contents.iter().map(|(place, _)| format!("deleted content {place}")))
            .chain(self.lacks_transactions.then(|| "no transactions".into()))
            .chain(partitions)
            .chain(self.rings.iter().map(|(name, ring)| format!("{name}: {ring:?}")))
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
            Change::Transact(changes) => return changes.iter().any(|change| self.demands_approval(change)),
            Change::SetRule(..) | Change::SuspendApprover(false) => return !self.rules.is_empty(),
            Change::Delete { place, .. }
            | Change::Purge(place)
            | Change::Protect(place, false)
            | Change::Move { from: place, .. }
            | Change::Lock(place)
            | Change::Restrict(place)
            | Change::ProtectValue(place, false)
            | Change::PurgeValue(place)
            | Change::MoveValue(place, _) => &place.partition,
            Change::WriteValue { place, .. } | Change::PutExpiring(place, ..) if self.has_value(place) => {
                &place.partition
            }
            Change::DeletePartition(name) | Change::KeepDeleted(name, false) => name,
            Change::SetPin(name, _) if self.partitions.get(name).is_some_and(|it| it.pin.is_some()) => name,
            Change::SetRole(name, client, role)
                if self.partitions.get(name).is_some_and(|it| it.roles.get(client) < role.as_ref()) =>
            {
                name
            }
            Change::SetScope(name, scope) => {
                let holds =
                    |it: &Partition| it.roles.contains_key(&Client::Application) && it.scope <= *scope;
                return self.is_guarded(name) && !self.partitions.get(name).is_none_or(holds);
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
