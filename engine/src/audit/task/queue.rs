//! Records that wait for the disk. They stay here while it is full, and those that do not fit are counted.

use crate::audit::chain::record::{Class, Outcome, Record};
use crate::context::internal;
use keyraft_core::limits::{
    AUDIT_BATCH_MAX, AUDIT_QUEUE_MAX, AUDIT_SHARE_RESERVE, AUDIT_SHARE_WRITES_MAX, AUDIT_WRITES_MAX,
};
use keyraft_protocol::ApiResult;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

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

    /// True if the writer needs several batches to catch up.
    pub fn is_behind(&self) -> bool {
        self.records.len() >= AUDIT_QUEUE_MAX / 8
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

/// A transaction takes a permit for each write, so that the queue has room for the results of all that have begun. One
/// share can only take a small part of them.
pub(crate) struct TransactionRoom {
    all: Arc<Semaphore>,
    shares: Mutex<BTreeMap<Option<String>, Arc<Semaphore>>>,
}

impl Default for TransactionRoom {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(AUDIT_WRITES_MAX)), shares: Mutex::default() }
    }
}

impl TransactionRoom {
    pub async fn take(&self, share: Option<String>, writes: usize) -> ApiResult<[OwnedSemaphorePermit; 2]> {
        let of_share = {
            let mut shares = self.shares.lock();
            shares.retain(|_, permits| Arc::strong_count(permits) > 1);
            shares.entry(share).or_insert_with(|| Arc::new(Semaphore::new(AUDIT_SHARE_WRITES_MAX))).clone()
        };
        let writes = u32::try_from(writes).map_err(internal)?;
        let of_share = of_share.acquire_many_owned(writes).await.map_err(internal)?;
        Ok([of_share, self.all.clone().acquire_many_owned(writes).await.map_err(internal)?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn transactions_of_one_partition_wait_only_for_each_other() {
        let room = TransactionRoom::default();
        let take = |share: &str| room.take(Some(share.into()), 128).now_or_never().and_then(Result::ok);
        let taken = Vec::from_iter((0..1000).map_while(|_| take("web")));
        assert_eq!((taken.len(), take("ca").is_some()), (AUDIT_SHARE_WRITES_MAX / 128, true));
        drop(taken);
        assert!(take("web").is_some());
    }
}
