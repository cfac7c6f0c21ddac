//! The envelopes that a state names: those of existing objects, of kept ones, and of the earlier contents of values.

use keyraft_core::domain::{ContentKey, ObjectId};
use keyraft_core::limits::OBJECT_OVERHEAD_BYTES;

use super::deleted::{Pool, Scope};
use crate::State;

impl State {
    /// The envelopes that a checkpoint of this state must keep, ascending.
    pub fn contents(&self) -> impl Iterator<Item = ContentKey> {
        self.contents_after(None)
    }

    /// Like [`State::contents`], but only those of objects with an id above `last`.
    pub fn contents_after(&self, last: Option<ObjectId>) -> impl Iterator<Item = ContentKey> {
        let mut existing = self.objects_after(last).map(|(_, row)| row.content).peekable();
        let mut kept = self.deleted.kept_after(last).map(|row| row.content).peekable();
        let mut earlier = self.earlier.contents_after(last).peekable();
        std::iter::from_fn(move || {
            let next = *existing.peek().into_iter().chain(kept.peek()).chain(earlier.peek()).min()?;
            existing.next_if_eq(&next);
            kept.next_if_eq(&next);
            earlier.next_if_eq(&next);
            Some(next)
        })
    }

    /// Those of one object. Only a data object can have several.
    pub fn contents_of(&self, object: ObjectId) -> impl Iterator<Item = ContentKey> {
        self.contents_after(object.0.checked_sub(1).map(ObjectId))
            .take_while(move |content| content.object == object)
    }

    /// True if [`State::contents`] includes this envelope.
    pub fn has_content(&self, content: ContentKey) -> bool {
        self.objects.get(&content.object).is_some_and(|object| object.content == content)
            || self.is_kept(content)
            || self.earlier.value_of(content).is_some()
    }

    pub(super) fn is_kept(&self, content: ContentKey) -> bool {
        self.deleted.kept(content.object).is_some_and(|kept| kept.content == content)
    }

    /// The length of [`State::contents`].
    pub fn content_count(&self) -> usize {
        let in_both = self.pending_objects().filter(|(_, row)| self.is_kept(row.content)).count();
        (self.objects.len() + self.deleted.kept.rows.len() + self.earlier.total().objects as usize)
            .saturating_sub(in_both)
    }

    /// What they take on a disk, bytes. The size of an object that was last written before the group had partitions is
    /// unknown.
    pub fn live_bytes(&self) -> u64 {
        let placed: u64 = self.partitions.iter().map(|(id, _)| self.partition_usage(id).bytes).sum();
        let (kept, earlier) = (self.deleted.kept.usage(&Scope::Group, Pool::ALL), self.earlier.total());
        let objects = self.objects.len() as u64 + kept.objects + earlier.objects;
        placed + kept.bytes + earlier.bytes + objects * OBJECT_OVERHEAD_BYTES
    }
}
