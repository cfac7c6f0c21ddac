//! Records that wait for the disk. They stay here while it is full, and those that do not fit are counted.

use super::record::{Class, Outcome, Record};
use keyraft_core::limits::{AUDIT_BATCH_MAX, AUDIT_QUEUE_MAX};
use std::collections::VecDeque;

/// The action of the record that stands for those that did not fit.
pub(super) const RECORDS_LOST: &str = "records lost";

/// A bounded queue.
#[derive(Default)]
pub struct Queue {
    records: VecDeque<Record>,
    accepted: u64,
    lost: u64,
}

impl Queue {
    /// Adds a record. Returns the number of records that were ever added, or None if this one is lost. Uses cannot
    /// fill the last quarter, which is reserved for changes.
    pub fn push(&mut self, class: Class, record: Record) -> Option<u64> {
        let limit = match class {
            Class::Change => AUDIT_QUEUE_MAX,
            Class::Use => AUDIT_QUEUE_MAX / 4 * 3,
        };
        if self.records.len() >= limit {
            self.lost += 1;
            return None;
        }
        self.records.push_back(record);
        self.accepted += 1;
        Some(self.accepted)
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
        self.records.drain(..self.records.len().min(AUDIT_BATCH_MAX)).collect()
    }

    /// A record with the number of records that were lost since the last call, if there are any.
    pub fn take_loss(&mut self) -> Option<Record> {
        let lost = std::mem::take(&mut self.lost);
        (lost > 0).then(|| Record { outcome: Outcome::Failed, ..Record::new(RECORDS_LOST) }.with_detail(lost))
    }
}
