//! kryoptic opens or closes a session only while no other call is in progress, and lets all later calls wait for that. So
//! during a slow call, sessions are taken from a reserve and returned to it.

use super::shards::shard_count;
use crate::backend::{Module, Session};
use crate::error::Fault;
use keyraft_core::limits;
use parking_lot::Mutex;

/// Besides one for each stream: two for each thread and each caller of a token with the default settings, and some more.
const RESERVE_EACH_THREAD: usize = 8;

/// The reserve of one token. It is empty until the first slow call.
#[derive(Default)]
pub(crate) struct SpareSessions(Mutex<State>);

#[derive(Default)]
struct State {
    slow_calls: usize,
    unused: Vec<Session>,
    /// They are closed as soon as that is possible, which destroys what they have left behind.
    returned: Vec<Session>,
}

/// A slow call, until this is dropped.
pub(crate) struct Reservation<'a>(&'a SpareSessions);

impl SpareSessions {
    pub fn reserve(&self, module: &'static Module, slot: u64) -> Reservation<'_> {
        let mut state = self.0.lock();
        if state.slow_calls == 0 {
            let reserve =
                limits::STREAMS_MAX + RESERVE_EACH_THREAD * limits::TOKEN_THREADS.max(shard_count());
            let missing = reserve.saturating_sub(state.unused.len());
            state.unused.extend((0..missing).map_while(|_| module.open(slot).ok()));
        }
        state.slow_calls += 1;
        Reservation(self)
    }

    /// Opens a session of the embedded token. No slow call begins meanwhile.
    pub fn open(&self, module: &'static Module, slot: u64) -> Result<Session, Fault> {
        let mut state = self.0.lock();
        let spare = (state.slow_calls > 0).then(|| state.returned.pop().or_else(|| state.unused.pop()));
        spare.flatten().map_or_else(|| module.open(slot), Ok)
    }

    pub fn close(&self, session: Session) {
        let mut state = self.0.lock();
        if state.slow_calls > 0 {
            session.cancel_operations();
            state.returned.push(session);
        } else {
            drop(session);
        }
    }

    /// The last session of a token ends its login.
    pub fn close_all(&self) {
        self.0.lock().unused.clear();
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.slow_calls -= 1;
        if state.slow_calls == 0 {
            state.returned.clear();
        }
    }
}
