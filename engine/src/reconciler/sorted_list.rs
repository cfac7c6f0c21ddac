//! A sorted set for millions of small items. Unlike a `BTreeSet`, it is searched with any comparison, counts a range
//! without reading it, and takes little more memory than its items. Pure.

/// Items in one chunk. An insertion moves half of them, and a count reads the length of each chunk.
const CHUNK_MAX: usize = 256;

/// No chunk is empty. `is_before` always has to be true for the first items, and false for the others.
pub struct SortedList<T>(Vec<Vec<T>>);

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Ord> SortedList<T> {
    /// Adds an item that it does not contain.
    pub fn insert(&mut self, item: T) {
        let (number, at) = self.position(|other| *other < item);
        let Some(chunk) = self.0.get_mut(number) else {
            // Items often arrive in ascending order, and then fill their chunks.
            match self.0.last_mut().filter(|last| last.len() < CHUNK_MAX - 1) {
                Some(last) => last.push(item),
                None => self.0.push(vec![item]),
            }
            return;
        };
        chunk.insert(at, item);
        if chunk.len() == CHUNK_MAX {
            let second = chunk.split_off(CHUNK_MAX / 2);
            self.0.insert(number + 1, second);
        }
    }

    pub fn remove(&mut self, item: &T) {
        let (number, at) = self.position(|other| other < item);
        let Some(chunk) = self.0.get_mut(number).filter(|chunk| chunk[at] == *item) else { return };
        chunk.remove(at);
        if chunk.is_empty() {
            self.0.remove(number);
        } else if chunk.len() * 4 < chunk.capacity() {
            chunk.shrink_to(chunk.len() * 2);
        }
    }

    pub fn first(&self) -> Option<&T> {
        self.0.first()?.first()
    }

    /// The items after those that are before, in order.
    pub fn skip<F: Fn(&T) -> bool>(&self, is_before: F) -> impl Iterator<Item = &T> {
        self.slices(is_before).flatten()
    }

    /// Their number.
    pub fn count_after(&self, is_before: impl Fn(&T) -> bool) -> usize {
        self.slices(is_before).map(<[T]>::len).sum()
    }

    fn slices(&self, is_before: impl Fn(&T) -> bool) -> impl Iterator<Item = &[T]> {
        let (number, mut at) = self.position(is_before);
        self.0[number..].iter().map(move |chunk| &chunk[std::mem::take(&mut at)..])
    }

    /// The chunk of the first item that is not before, and its place there.
    fn position(&self, is_before: impl Fn(&T) -> bool) -> (usize, usize) {
        let number = self.0.partition_point(|chunk| chunk.last().is_some_and(&is_before));
        (number, self.0.get(number).map_or(0, |chunk| chunk.partition_point(&is_before)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn list_equals_a_set_across_splits_and_removals() {
        let (mut list, mut set) = (SortedList::default(), BTreeSet::new());
        let scattered = |count: u32| (0..count).map(|step| step * 7919 % 3001);
        for item in (0..1000).chain(scattered(6000)).chain(0..3001) {
            if set.insert(item) {
                list.insert(item);
            } else {
                set.remove(&item);
                list.remove(&item);
                list.remove(&item);
            }
            assert_eq!(list.count_after(|other| *other < item), set.range(item..).count());
            assert_eq!(list.first(), set.first());
        }
        assert!(set.len() > CHUNK_MAX && list.skip(|item| *item < 500).eq(set.range(500..)));
        set.iter().for_each(|item| list.remove(item));
        assert!(list.0.is_empty());
    }
}
