//! Decides which reads of values get a record, and counts the others (pure).
//!
//! A program may read its configuration for every request. So only a caller's first read of a content gets a record. At
//! the end of each period, further records say how often each caller has read each value again.

use super::values::add_revision;
use crate::audit::Record;
use crate::audit::chain::record::bounded;
use crate::audit::recording::requests::describe_values;
use crate::audit::recording::uses::share_of;
use keyraft_core::domain::{ObjectId, Revision};
use keyraft_core::limits::{AUDIT_READ_REVISIONS_MAX, AUDIT_READS_MAX, VALUE_PAGE_MAX};
use keyraft_protocol::DisclosedContent;
use std::collections::BTreeMap;

/// Everything that a record says about a caller.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reader {
    pub who: String,
    pub login_uid: Option<u32>,
    pub sudo_user: Option<String>,
    pub partition: Option<String>,
}

impl Reader {
    /// The record of a read of contents whose revisions lie between two.
    fn record(&self, label: Option<String>, objects: Vec<ObjectId>, (first, last): Span) -> Record {
        let Self { who, login_uid, sudo_user, partition } = self.clone();
        let share = Some(share_of(partition.as_deref()));
        let mut record =
            Record { who, login_uid, sudo_user, partition, share, label, objects, ..describe_values(&[]) };
        if first != last {
            record.add_detail(format!("from revision {first}"));
            record.set("first_revision", first);
        }
        add_revision(&mut record, last);
        record
    }
}

/// The lowest and the highest revision.
type Span = (Revision, Revision);

fn widen(span: Option<Span>, revision: Revision) -> Option<Span> {
    Some(span.map_or((revision, revision), |(first, last)| (first.min(revision), last.max(revision))))
}

/// What one caller has read of one value.
#[derive(Default)]
struct Reads {
    label: Option<String>,
    /// The last revisions that got a record, with its position in the queue.
    recorded: Vec<(Revision, u64)>,
    /// The reads without a record, and their revisions.
    repeats: u64,
    repeated: Option<Span>,
}

/// The reads of values in this period.
#[derive(Default)]
pub(crate) struct ValueReads {
    readers: BTreeMap<Reader, BTreeMap<ObjectId, Reads>>,
    /// The number of all their entries.
    entries: usize,
}

impl ValueReads {
    /// Notes the contents of one answer, and hands the record of the new ones to `enqueue`. A value that changes all the
    /// time would give each watcher a record for each change, so its later revisions are only counted, unless `is_strict`.
    ///
    /// Returns the position of the last record that has one of these contents, or None if the new record is lost.
    pub(super) fn note(
        &mut self,
        reader: &Reader,
        contents: &[DisclosedContent<'_>],
        is_strict: bool,
        enqueue: impl FnOnce(Record) -> Option<u64>,
    ) -> Option<u64> {
        let (mut new, mut position) = (Vec::new(), 0);
        let mut known = self.readers.get_mut(reader);
        for content in contents {
            let Some(reads) = known.as_mut().and_then(|known| known.get_mut(&content.object)) else {
                new.push(content);
                continue;
            };
            let recorded = reads.recorded.iter().find(|(revision, _)| *revision == content.revision);
            if recorded.is_none() && (is_strict || reads.recorded.len() < AUDIT_READ_REVISIONS_MAX) {
                new.push(content);
                continue;
            }
            position = position.max(recorded.map_or(0, |(_, position)| *position));
            (reads.repeats, reads.repeated) = (reads.repeats + 1, widen(reads.repeated, content.revision));
        }
        let Some(span) = new.iter().fold(None, |span, content| widen(span, content.revision)) else {
            return Some(position);
        };
        let mut objects = Vec::new();
        for content in &new {
            if !objects.contains(&content.object) {
                objects.push(content.object);
            }
        }
        let position = enqueue(reader.record(bounded(new[0].name), objects, span))?;
        let known = self.readers.entry(reader.clone()).or_default();
        for content in new {
            let reads = known.entry(content.object).or_insert_with(|| {
                self.entries += 1;
                Reads { label: bounded(content.name), ..Reads::default() }
            });
            if reads.recorded.len() >= AUDIT_READ_REVISIONS_MAX {
                reads.recorded.remove(0);
            }
            reads.recorded.push((content.revision, position));
        }
        Some(position)
    }

    /// True if the period has to end early.
    pub(super) fn is_full(&self) -> bool {
        self.entries >= AUDIT_READS_MAX
    }

    /// The records of the reads that were only counted. Values that were read equally often share one, as in a listing,
    /// unless the caller has read several of their revisions.
    pub(super) fn into_records(self) -> Vec<Record> {
        let mut records = Vec::new();
        for (reader, values) in self.readers {
            let mut alike = BTreeMap::<_, Vec<_>>::new();
            for (object, reads) in values.into_iter().filter(|(_, reads)| reads.repeats > 0) {
                let own = (reads.recorded.len() > 1).then_some(object);
                alike.entry((reads.repeats, own)).or_default().push((object, reads));
            }
            for part in alike.values().flat_map(|all| all.chunks(VALUE_PAGE_MAX)) {
                let revisions = part.iter().filter_map(|(_, reads)| reads.repeated).flat_map(<[_; 2]>::from);
                let Some(span) = revisions.fold(None, widen) else { continue };
                let (first, objects) = (&part[0].1, part.iter().map(|(object, _)| *object).collect());
                let record = reader.record(first.label.clone(), objects, span);
                records.push(
                    record.with_detail(format!("{} more times", first.repeats)).with("count", first.repeats),
                );
            }
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Log {
        reads: ValueReads,
        records: Vec<Record>,
        is_strict: bool,
    }

    impl Log {
        /// Each content is an object and a revision.
        fn read(&mut self, who: &str, contents: &[(u64, u64)]) -> Option<u64> {
            let reader = Reader { who: who.into(), login_uid: None, sudo_user: None, partition: None };
            let content = |&(object, revision): &(u64, u64)| DisclosedContent {
                name: "name",
                object: ObjectId(object),
                revision: Revision(revision),
            };
            let contents = Vec::from_iter(contents.iter().map(content));
            self.reads.note(&reader, &contents, self.is_strict, |record| {
                self.records.push(record);
                Some(self.records.len() as u64)
            })
        }

        fn end(self) -> Vec<String> {
            let show = |it: Record| {
                let objects = Vec::from_iter(it.objects.iter().map(|id| id.0));
                format!("{} {objects:?} {}", it.who, it.detail.unwrap_or_default())
            };
            self.records.into_iter().chain(self.reads.into_records()).map(show).collect()
        }
    }

    #[test]
    fn first_read_of_each_content_by_each_caller_has_a_record_and_the_others_are_counted() {
        let mut log = Log::default();
        for _ in 0..1000 {
            assert_eq!([log.read("web", &[(7, 40)]), log.read("ca", &[(7, 40)])], [Some(1), Some(2)]);
        }
        assert_eq!(log.read("web", &[(7, 40), (8, 41), (7, 43), (8, 44)]), Some(3));
        assert_eq!(
            log.end(),
            [
                "web [7] revision 40",
                "ca [7] revision 40",
                "web [8, 7] from revision 41, revision 44",
                "ca [7] revision 40, 999 more times",
                "web [7] revision 40, 1000 more times",
            ]
        );
    }

    #[test]
    fn later_revisions_of_a_busy_value_are_only_counted_unless_each_needs_its_record() {
        let watch = |is_strict| {
            let mut log = Log { is_strict, ..Log::default() };
            let positions = Vec::from_iter((1..=100).map(|revision| log.read("web", &[(7, revision)])));
            assert!(!is_strict || positions.into_iter().eq((1..=100).map(Some)));
            log.end()
        };
        assert_eq!(watch(true).len(), 100);
        assert_eq!(
            watch(false)[9..],
            ["web [7] revision 10", "web [7] from revision 11, revision 100, 90 more times"]
        );
    }

    #[test]
    fn repeated_listing_has_two_records_for_each_page() {
        let (mut log, values) = (Log::default(), Vec::from_iter((1..=1000).map(|object| (object, object))));
        for page in (0..3).flat_map(|_| values.chunks(VALUE_PAGE_MAX)) {
            log.read("web", page);
        }
        let records = log.end();
        assert_eq!(records.len(), 8);
        assert!(
            records[7].ends_with("999, 1000] from revision 769, revision 1000, 2 more times"),
            "{}",
            records[7]
        );
    }

    #[test]
    fn read_whose_record_is_lost_is_not_remembered() {
        let mut log = Log::default();
        let reader = Reader { who: "web".into(), login_uid: None, sudo_user: None, partition: None };
        let content = DisclosedContent { name: "name", object: ObjectId(7), revision: Revision(40) };
        assert_eq!(log.reads.note(&reader, &[content], true, |_| None), None);
        log.read("web", &[(7, 40)]);
        assert_eq!(log.end(), ["web [7] revision 40"]);
    }

    #[test]
    fn table_is_full_at_its_limit() {
        let mut log = Log::default();
        for object in 0..AUDIT_READS_MAX as u64 {
            assert!(!log.reads.is_full());
            log.read("web", &[(object, 1), (object, 2)]);
        }
        assert!(log.reads.is_full());
    }
}
