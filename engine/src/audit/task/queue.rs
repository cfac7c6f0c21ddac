//! Records that wait for the disk. They stay here while it is full, and those that do not fit are counted.

use crate::audit::chain::record::{Class, Outcome, Record};
use keyraft_core::limits::{AUDIT_BATCH_MAX, AUDIT_QUEUE_MAX, AUDIT_SHARE_RESERVE};
use std::collections::{BTreeMap, VecDeque};

/// The action of the record that stands for those that did not fit.
pub(crate) const RECORDS_LOST: &str = "records lost";

#[derive(Default)]
pub struct Queue {
    records: VecDeque<Record>,
    accepted: u64,
    lost: BTreeMap<String, u64>,
    /// What each share has taken of the reserve for each class since the last batch.
    reserve_taken: BTreeMap<(Option<String>, bool), usize>,
}

impl Queue {
    /// Adds a record. Returns the number of records that were ever added, or None if this one is lost. Uses cannot
    /// fill the last quarter, which is reserved for changes. One share cannot fill the last eighth of either.
    pub fn push(&mut self, class: Class, record: Record) -> Option<u64> {
        let limit = match class {
            Class::Change => AUDIT_QUEUE_MAX,
            Class::Use => AUDIT_QUEUE_MAX / 4 * 3,
        };
        let is_in_reserve = self.records.len() >= limit - AUDIT_QUEUE_MAX / 8;
        if self.records.len() >= limit || is_in_reserve && !self.take_reserve(class, &record) {
            *self.lost.entry(record.share.unwrap_or_default()).or_default() += 1;
            return None;
        }
        self.records.push_back(record);
        self.accepted += 1;
        Some(self.accepted)
    }

    fn take_reserve(&mut self, class: Class, record: &Record) -> bool {
        let taken = self.reserve_taken.entry((record.share.clone(), class == Class::Use)).or_default();
        *taken += 1;
        *taken <= AUDIT_SHARE_RESERVE
    }

    /// The position of the last record. None while a loss is not in the queue.
    pub fn end(&self) -> Option<u64> {
        self.lost.is_empty().then_some(self.accepted)
    }

    /// True if no record waits.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// True if only requests that have already begun are sure to fit.
    pub fn is_congested(&self) -> bool {
        self.records.len() >= AUDIT_QUEUE_MAX / 2
    }

    /// Removes the oldest records.
    pub fn take_batch(&mut self) -> Vec<Record> {
        self.reserve_taken.clear();
        self.records.drain(..self.records.len().min(AUDIT_BATCH_MAX)).collect()
    }

    /// Adds a record for each share that has lost some, however full the queue is. Returns the number of lost records.
    pub fn push_losses(&mut self, complete: impl Fn(Record) -> Record) -> u64 {
        let lost = std::mem::take(&mut self.lost);
        for (share, count) in &lost {
            let record = Record { outcome: Outcome::Failed, ..Record::new(RECORDS_LOST) };
            self.records
                .push_back(complete(record.with_detail(count).with("count", count).with("share", share)));
            self.accepted += 1;
        }
        lost.values().sum()
    }
}
