//! The threads of a group's watches, updates, leases, locks and mirrors. Each uses at most one connection at a time, and all
//! together leave room in what a member allows one client.

use super::long_polls::LongPolls;
use crate::Error;
use crate::calls::waiting::Alarms;
use crate::calls::worker_pool::WorkerPool;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The writes of updates that are sent at the same time. In an outage, each can last much longer than a call.
const UPDATES_MAX: usize = 32;
/// The renewals and releases that are sent at the same time. Each lease or lock has at most one of them in the queue.
const RENEWALS_MAX: usize = 16;
/// The calls that wait for a lock at the same time.
const LOCK_WAITERS_MAX: usize = 64;
#[cfg(feature = "mirror")]
const MIRRORS_MAX: usize = 64;

pub(crate) struct ValueThreads {
    pub(super) long_polls: LongPolls,
    pub(super) alarms: Arc<Alarms>,
    pub(super) updates: WorkerPool,
    pub(super) renewals: WorkerPool,
    pub(super) lock_waits: WorkerPool,
    pub(super) lock_waiters: Permits,
    #[cfg(feature = "mirror")]
    pub(super) mirrors: Permits,
}

impl Default for ValueThreads {
    fn default() -> Self {
        let permits = |max, what| Permits { taken: Arc::default(), max, what };
        Self {
            long_polls: LongPolls::default(),
            alarms: Arc::default(),
            updates: WorkerPool::new("keyraft-update", UPDATES_MAX),
            renewals: WorkerPool::new("keyraft-lease", RENEWALS_MAX),
            lock_waits: WorkerPool::new("keyraft-lock", LOCK_WAITERS_MAX),
            lock_waiters: permits(LOCK_WAITERS_MAX, "calls that wait for a lock: let fewer wait at once"),
            #[cfg(feature = "mirror")]
            mirrors: permits(MIRRORS_MAX, "mirrors: clone a mirror, or use one for a shorter prefix"),
        }
    }
}

/// Bounds how many of something exist.
pub(super) struct Permits {
    taken: Arc<AtomicUsize>,
    max: usize,
    /// What it counts, and what helps.
    what: &'static str,
}

pub(super) struct Permit(Arc<AtomicUsize>);

impl Permits {
    pub fn take(&self) -> Result<Permit, Error> {
        let (before, permit) = (self.taken.fetch_add(1, Ordering::Relaxed), Permit(self.taken.clone()));
        if before >= self.max {
            return Err(Error::Unavailable(format!(
                "this Group has its maximum of {} {}",
                self.max, self.what
            )));
        }
        Ok(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
