//! What the model knows of one value: its content, its earlier contents, and when it expires, and how they change. Pure.

use super::state::{Change, Place, State, position_of, require};
use keyraft_core::limits::VALUE_VERSIONS_MAX;
use keyraft_protocol::ValueEdit;

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lifetime {
    /// At any moment. The step that puts it checks the time.
    Short,
    /// Long after the end of the life.
    Long,
    /// With the lease of this number, which lasts as long unless a step ends it.
    Lease(u32),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// The number that the last put has stored.
    pub number: u32,
    pub protected: bool,
    pub lifetime: Option<Lifetime>,
    /// The newest first.
    pub earlier: Vec<u32>,
}

impl Content {
    /// A new value.
    pub fn new(number: u32, lifetime: Option<Lifetime>) -> Self {
        Self { number, lifetime, ..Self::default() }
    }

    /// Without what a listing does not show.
    pub fn visible(&self) -> Self {
        Self { lifetime: self.lifetime.map(|_| Lifetime::Long), earlier: Vec::new(), ..*self }
    }

    /// The present content, and then the earlier ones.
    pub fn versions(&self) -> Vec<u32> {
        [&[self.number], &self.earlier[..]].concat()
    }

    /// The earlier contents that the value has after a put. `keeps` is false if its partition adds none.
    pub fn earlier_after_put(self, keeps: bool) -> Vec<u32> {
        let mut earlier = if keeps { self.permanent_versions() } else { self.earlier };
        earlier.truncate(VALUE_VERSIONS_MAX - 1);
        earlier
    }

    /// What a partition keeps after the deletion.
    pub fn kept(self) -> Option<Self> {
        let versions = self.permanent_versions();
        let (number, earlier) = versions.split_first()?;
        Some(Self { number: *number, earlier: earlier.into(), ..Self::default() })
    }

    /// A content that expires is never kept.
    fn permanent_versions(self) -> Vec<u32> {
        if self.lifetime.is_none() { self.versions() } else { self.earlier }
    }
}

impl State {
    /// True also for a hidden one.
    pub fn has_value(&self, place: &Place) -> bool {
        self.contents.contains_key(place) || self.hidden.contains_key(place)
    }

    pub(super) fn delete_value(&mut self, place: &Place) -> Option<()> {
        let hidden = self.hidden.remove(place).map(|_| Content::default());
        let content = self.contents.remove(place).or(hidden).filter(|content| !content.protected)?;
        let keeps = self.partitions.get(&place.partition)?.keeps_deleted;
        self.deleted_contents.extend(content.kept().filter(|_| keeps).map(|kept| (place.clone(), kept)));
        self.deleted_contents.sort();
        Some(())
    }

    fn put_value(&mut self, place: &Place, mut new: Content) -> Option<()> {
        let partition = self.partitions.get(&place.partition)?;
        if let Some(Lifetime::Lease(number)) = new.lifetime {
            require(partition.leases.contains(&number))?;
        }
        if let Some(old) = self.contents.remove(place) {
            require(!old.protected)?;
            new.earlier = old.earlier_after_put(partition.keeps_deleted && !self.lacks_transactions);
        }
        self.hidden.remove(place);
        self.contents.insert(place.clone(), new);
        Some(())
    }

    pub(super) fn apply_to_values(&mut self, change: &Change) -> Option<()> {
        match change {
            Change::WriteValue { place, content, condition } => {
                self.apply_to_values(&Change::Require(place.clone(), *condition))?;
                match content {
                    Some(number) => self.put_value(place, Content::new(*number, None))?,
                    None => self.delete_value(place)?,
                }
            }
            // Within a cluster epoch, each content has one revision. So a step names the content for the current revision, and
            // a revision only if that was replaced.
            Change::Require(place, condition) => {
                require(self.partitions.contains_key(&place.partition))?;
                require(condition.holds(self.contents.get(place).map(|it| it.number.into()), None))?;
            }
            Change::ProtectValue(place, protected) => {
                self.contents.get_mut(place).filter(|it| !protected || it.lifetime.is_none())?.protected =
                    *protected;
            }
            Change::MoveValue(from, partition) if from.partition != *partition => {
                let content = self.contents.remove(from).filter(|content| !content.protected)?;
                let lifetime = content.lifetime.filter(|it| !matches!(it, Lifetime::Lease(_)));
                let to = Place { partition: partition.clone(), ..from.clone() };
                require(self.partitions.contains_key(partition))?;
                require(self.contents.insert(to, Content::new(content.number, lifetime)).is_none())?;
            }
            Change::GetValue(place) | Change::MoveValue(place, _) => {
                require(self.contents.contains_key(place))?
            }
            Change::ReadValues(name) => {
                require(self.partitions.contains_key(name) && !self.is_guarded(name))?
            }
            Change::UndeleteValue(place) => {
                let at = position_of(self.deleted_contents.iter().map(|(own, _)| own), place)?;
                let (place, content) = self.deleted_contents.remove(at);
                require(self.contents.insert(place, content).is_none())?;
            }
            _ if self.lacks_transactions => return None,
            Change::PurgeValue(place) => {
                let has_deleted = self.deleted_contents.extract_if(.., |(own, _)| own == place).count() > 0;
                let present = self.contents.get_mut(place);
                require(present.as_ref().map_or(has_deleted, |content| !content.protected))?;
                present.into_iter().for_each(|content| content.earlier.clear());
            }
            Change::EditSecret(place, edit) => {
                let visible = self.contents.remove(place).map(|content| Some(content.number));
                match (visible.or(self.hidden.remove(place)), edit) {
                    (None, _) => {}
                    (Some(Some(number)), ValueEdit::Undelete(_)) => {
                        self.contents.insert(place.clone(), Content::new(number, None));
                    }
                    (Some(number), _) => {
                        self.hidden
                            .insert(place.clone(), number.filter(|_| !matches!(edit, ValueEdit::Destroy(_))));
                    }
                }
            }
            Change::ReadHistory(place) => require(self.contents.contains_key(place))?,
            Change::PutExpiring(place, number, lifetime) => {
                self.put_value(place, Content::new(*number, Some(*lifetime)))?;
            }
            Change::Transact(changes) => changes.iter().try_for_each(|change| match change {
                Change::WriteValue { place, content: None, .. } if !self.has_value(place) => Some(()),
                change => self.apply_to_values(change),
            })?,
            Change::GrantLease(name, number) => self.partitions.get_mut(name)?.leases.extend([*number]),
            Change::RenewLease(name, number) => require(self.partitions.get(name)?.leases.contains(number))?,
            Change::EndLease(name, number) => {
                self.partitions.get_mut(name)?.leases.remove(number);
                let mut leased = self.contents.clone();
                leased.retain(|_, content| content.lifetime == Some(Lifetime::Lease(*number)));
                leased.keys().try_for_each(|place| self.delete_value(place))?;
            }
            _ => return None,
        }
        Some(())
    }
}
