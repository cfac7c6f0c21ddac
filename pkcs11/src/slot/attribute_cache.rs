//! A cache of the attributes of the group's objects. An operation may be started with any cached record,
//! because members check it again. C_GetAttributeValue uses the cache only during a search, and only if no
//! relevant change can be hidden: see [`AttributeCache::get_recent`].

use crate::attribute::matches;
use keyraft_client::domain::{AttributeRecord, AttributeType, Attributes, ObjectId};
use keyraft_client::limits;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of cached records.
const RECORDS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct AttributeCache(Mutex<Inner>);

#[derive(Clone, Default)]
struct Inner {
    records: HashMap<ObjectId, CachedRecord>,
    /// When this application last changed an object, logged in or logged out.
    last_change: Option<Instant>,
}

#[derive(Clone)]
struct CachedRecord {
    record: Arc<AttributeRecord>,
    /// When the record was requested. None if its attributes may not be returned from the cache.
    readable_since: Option<Instant>,
}

impl AttributeCache {
    /// Adds records. `readable` is when they were requested, or None if every read must ask a member.
    pub fn insert(&self, records: Vec<(ObjectId, Arc<AttributeRecord>)>, readable: Option<Instant>) {
        let mut inner = self.0.lock();
        if inner.records.len() + records.len() > RECORDS_MAX {
            inner.records.clear();
        }
        inner.records.extend(
            records
                .into_iter()
                .map(|(object, record)| (object, CachedRecord { record, readable_since: readable })),
        );
    }

    /// A record of any age. The object may have changed since.
    pub fn get(&self, object: ObjectId) -> Option<Arc<AttributeRecord>> {
        self.0.lock().records.get(&object).map(|cached| cached.record.clone())
    }

    /// A record that may be returned in a search that started at `search`: it was requested after the start
    /// of the search, after the last change by this application, and at most [`limits::READ_AHEAD_LIFE`]
    /// before `now`. So an application sees its own changes immediately, and those of others after a moment.
    pub fn get_recent(
        &self,
        object: ObjectId,
        search: Instant,
        now: Instant,
    ) -> Option<Arc<AttributeRecord>> {
        let inner = self.0.lock();
        let cached = inner.records.get(&object)?;
        let requested = cached.readable_since?;
        let is_recent = requested >= search
            && inner.last_change.is_none_or(|changed| requested > changed)
            && now.saturating_duration_since(requested) < limits::READ_AHEAD_LIFE;
        is_recent.then(|| cached.record.clone())
    }

    /// The objects whose cached records match a template, for a search that no member answers.
    pub fn matching(&self, template: &Attributes, with_private: bool) -> Vec<ObjectId> {
        let inner = self.0.lock();
        let is_visible = |record: &AttributeRecord| with_private || !record.flag(AttributeType::PRIVATE);
        let matching = inner
            .records
            .iter()
            .filter(|(_, cached)| is_visible(&cached.record) && matches(&cached.record, template));
        let mut found: Vec<ObjectId> = matching.map(|(object, _)| *object).collect();
        found.sort_unstable();
        found
    }

    /// Takes over the cache of a forked process's parent, unless another thread was using it at the time of
    /// the fork.
    pub fn inherit(&self, parent: &Self) {
        if let Some(parent_cache) = parent.0.try_lock() {
            *self.0.lock() = parent_cache.clone();
        }
    }

    /// Called when this application changes something: answers to earlier requests are outdated.
    pub fn record_change(&self, now: Instant) {
        self.0.lock().last_change = Some(now);
    }

    pub fn remove(&self, object: ObjectId) {
        self.0.lock().records.remove(&object);
    }

    /// Removes all records, because the login with which they were read has ended.
    pub fn clear(&self, now: Instant) {
        let mut inner = self.0.lock();
        inner.records.clear();
        // A read in progress may still return attributes that only a logged-in user may see.
        inner.last_change = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::clock::Clock;
    use keyraft_client::domain::{AttributeValue, ObjectClass};
    use std::time::Duration;

    const KEY: ObjectId = ObjectId(1);

    fn record() -> Arc<AttributeRecord> {
        Arc::new(AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes: Attributes::new() })
    }

    /// A function that returns the time this many milliseconds after the start.
    fn times() -> impl Fn(u64) -> Instant {
        let first = Clock.now();
        move |millis| first + Duration::from_millis(millis)
    }

    #[test]
    fn search_without_an_answer_returns_cached_objects() {
        let records = AttributeCache::default();
        let key = |label: &str, private| {
            let attributes = Attributes::from([
                (AttributeType::LABEL, AttributeValue::Bytes(label.into())),
                (AttributeType::PRIVATE, AttributeValue::Bool(private)),
            ]);
            Arc::new(AttributeRecord { class: ObjectClass::PrivateKey, algorithm: None, attributes })
        };
        records.insert(vec![(ObjectId(2), key("web", true)), (KEY, key("web", false))], None);
        let template =
            |label: &str| Attributes::from([(AttributeType::LABEL, AttributeValue::Bytes(label.into()))]);
        let child = AttributeCache::default();
        child.inherit(&records);
        assert_eq!(child.matching(&template("web"), true), [KEY, ObjectId(2)]);
        assert_eq!(child.matching(&template("web"), false), [KEY], "without a login");
        assert_eq!(child.matching(&template("mail"), true), []);
    }

    #[test]
    fn attributes_are_cached_briefly_for_the_same_search() {
        let (records, at) = (AttributeCache::default(), times());
        records.insert(vec![(KEY, record())], Some(at(10)));
        let life = u64::try_from(limits::READ_AHEAD_LIFE.as_millis()).expect("is short");
        assert!(records.get_recent(KEY, at(10), at(9 + life)).is_some());
        assert!(records.get_recent(KEY, at(10), at(10 + life)).is_none(), "others may have changed it");
        assert!(records.get_recent(KEY, at(11), at(12)).is_none(), "a later search");
        assert!(records.get_recent(ObjectId(2), at(10), at(11)).is_none());
    }

    #[test]
    fn change_or_logout_invalidates_cached_attributes() {
        let (records, at) = (AttributeCache::default(), times());
        let recent = |now| records.get_recent(KEY, at(0), at(now)).is_some();
        records.insert(vec![(KEY, record())], Some(at(1)));
        records.record_change(at(2));
        assert!(!recent(3) && records.get(KEY).is_some());
        // It was requested while the change was in progress.
        records.insert(vec![(KEY, record())], Some(at(2)));
        assert!(!recent(3));
        records.insert(vec![(KEY, record())], Some(at(3)));
        assert!(recent(4));
        records.clear(at(5));
        assert!(!recent(6) && records.get(KEY).is_none());
        records.insert(vec![(KEY, record())], Some(at(4)));
        assert!(!recent(6), "it was requested under the login that has ended");
    }

    #[test]
    fn attributes_are_not_cached_if_every_read_asks_a_member() {
        let (records, at) = (AttributeCache::default(), times());
        records.insert(vec![(KEY, record())], None);
        assert!(records.get(KEY).is_some() && records.get_recent(KEY, at(0), at(1)).is_none());
    }

    #[test]
    fn number_of_cached_records_is_limited() {
        let records = AttributeCache::default();
        for id in 0..3 * RECORDS_MAX as u64 {
            records.insert(vec![(ObjectId(id), record())], None);
        }
        assert!(records.0.lock().records.len() <= RECORDS_MAX);
    }
}
