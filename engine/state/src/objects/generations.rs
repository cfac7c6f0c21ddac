//! The number of envelopes under each generation. Every status asks for it, and an old generation stays for as long as a
//! member is away, so it is counted as envelopes come and go.

use crate::{Object, State};
use imbl::OrdMap;
use keyraft_core::domain::{ContentKey, Generation, ObjectClass, ObjectId};

/// By generation, and by whether they hold a secret or private key. No count is 0, so that equal states compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GenerationCounts(OrdMap<(Generation, bool), usize>);

impl GenerationCounts {
    pub fn of(objects: &OrdMap<ObjectId, Object>) -> Self {
        let mut counts = Self::default();
        objects.values().for_each(|object| counts.add(object.content, object.class));
        counts
    }

    pub fn add(&mut self, content: ContentKey, class: ObjectClass) {
        *self.0.entry((content.generation, class.is_resident())).or_default() += 1;
    }

    pub fn remove(&mut self, content: ContentKey, class: ObjectClass) {
        let key = (content.generation, class.is_resident());
        match self.0.get_mut(&key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(&key)),
        }
    }

    /// Moves an object to its new envelope.
    pub fn set_content(&mut self, object: &mut Object, content: ContentKey) {
        self.add(content, object.class);
        self.remove(std::mem::replace(&mut object.content, content), object.class);
    }

    fn get(&self, generation: Generation, are_keys: bool) -> usize {
        self.0.get(&(generation, are_keys)).copied().unwrap_or(0)
    }
}

impl State {
    pub(crate) fn insert_object(&mut self, object: Object) {
        self.generations.add(object.content, object.class);
        if let Some(old) = self.objects.insert(object.content.object, object) {
            self.generations.remove(old.content, old.class);
        }
    }

    /// The number of [`State::contents`] under a generation.
    pub fn content_count_of(&self, generation: Generation) -> usize {
        let in_both = self
            .pending_objects()
            .filter(|(_, row)| row.content.generation == generation && self.is_kept(row.content));
        (self.count_rows(generation, true) + self.count_rows(generation, false))
            .saturating_sub(in_both.count())
    }

    pub(crate) fn has_contents_under(&self, generation: Generation) -> bool {
        self.has_keys_under(generation) || self.count_rows(generation, false) > 0
    }

    /// True if an existing or kept secret or private key is encrypted under a generation.
    pub(crate) fn has_keys_under(&self, generation: Generation) -> bool {
        self.count_rows(generation, true) > 0
    }

    fn count_rows(&self, generation: Generation, are_keys: bool) -> usize {
        let all = [&self.generations, &self.deleted.kept.generations, &self.earlier.generations];
        all.into_iter().map(|counts| counts.get(generation, are_keys)).sum()
    }
}
