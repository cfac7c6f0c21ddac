//! Hands out the connections to one member, and the turns to open one, to callers in the order of their arrival.

use super::Connection;
use crate::balance::{BURST_MAX, thread_number};
use keyraft_core::clock::Clock;
use keyraft_core::domain::PoolSize;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Idle connections per member, unless the minimum of the pool is higher.
const IDLE_MAX: usize = 64;
/// A connection that was idle for this long may be broken, so it is used only if no new one can be opened.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Connections that are opened at the same time. Hundreds of handshakes at once would time out, and make a member that
/// works look dead.
const OPENING_MAX: usize = 8;
/// How long callers share the existing connections after a sign that they get no more.
const OPENING_PAUSE: Duration = Duration::from_millis(100);

/// The connections to one member, and the callers that wait for one.
pub(super) struct ConnectionQueue {
    size: PoolSize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// With the time since they are idle, most recently used last.
    idle: Vec<(Instant, Connection)>,
    /// The turns that exist.
    turns: usize,
    /// Those of them that are opening a connection.
    opening: usize,
    paused_until: Option<Instant>,
    /// Only the first is woken, because hundreds of threads may wait.
    waiting: VecDeque<Arc<Condvar>>,
}

/// A caller's right to one connection, until it is dropped.
pub(super) struct Turn<'a> {
    queue: &'a ConnectionQueue,
    is_opening: bool,
}

impl ConnectionQueue {
    pub fn new(size: PoolSize) -> Self {
        Self { size, state: Mutex::default() }
    }

    /// Waits for a turn, which comes with an idle connection or else permits a new one. With `needs_new`, it is an idle one
    /// only while no more can be opened. None at `until`, and when the member has failed another caller.
    pub fn take(&self, needs_new: bool, until: Instant) -> Option<(Turn<'_>, Option<Connection>)> {
        let mut state = self.state.lock();
        if state.waiting.is_empty()
            && let Some(granted) = self.grant(&mut state, needs_new)
        {
            return Some(granted);
        }
        let own = Arc::new(Condvar::new());
        state.waiting.push_back(own.clone());
        let granted = self.wait_for_turn(&mut state, &own, needs_new, until);
        state.waiting.retain(|other| !Arc::ptr_eq(other, &own));
        state.wake_first();
        granted
    }

    fn wait_for_turn(
        &self,
        state: &mut MutexGuard<'_, State>,
        own: &Arc<Condvar>,
        needs_new: bool,
        until: Instant,
    ) -> Option<(Turn<'_>, Option<Connection>)> {
        loop {
            let is_first = state.waiting.iter().position(|other| Arc::ptr_eq(other, own))? == 0;
            let now = Clock.now();
            if is_first && let Some(granted) = self.grant(state, needs_new) {
                return Some(granted);
            }
            if now >= until {
                return None;
            }
            let end_of_pause = state.paused_until.filter(|end| is_first && now < *end);
            own.wait_for(state, end_of_pause.map_or(until, |end| end.min(until)) - now);
        }
    }

    fn grant(&self, state: &mut State, needs_new: bool) -> Option<(Turn<'_>, Option<Connection>)> {
        let (now, max) = (Clock.now(), usize::from(self.size.max));
        if state.turns >= max {
            return None;
        }
        let is_paused = state.paused_until.is_some_and(|end| now < end);
        let is_usable = |since| is_paused || !needs_new && (self.size.min > 0 || !is_expired(since, now));
        let next = state.next_idle(now).filter(|position| is_usable(state.idle[*position].0));
        let idle = next.map(|position| state.idle.remove(position).1);
        if idle.is_none() {
            if state.opening >= OPENING_MAX || is_paused && state.turns > state.opening {
                return None;
            }
            state.opening += 1;
            if state.turns + state.idle.len() >= max {
                state.idle.pop();
            }
        }
        state.turns += 1;
        Some((Turn { queue: self, is_opening: idle.is_none() }, idle))
    }

    /// The connections that are idle or in use.
    pub fn count(&self) -> usize {
        let state = self.state.lock();
        state.idle.len() + state.turns
    }

    /// Keeps a connection for the next call.
    pub fn keep_idle(&self, mut connection: Connection) {
        connection.last_thread = thread_number();
        let now = Clock.now();
        let mut state = self.state.lock();
        let expired = state.idle.partition_point(|(since, _)| is_expired(*since, now));
        let (min, max) = (usize::from(self.size.min), usize::from(self.size.max));
        let above_min = (state.idle.len() + 1).saturating_sub(min);
        let expired: Vec<_> = state.idle.drain(..expired.min(above_min)).collect();
        if state.idle.len() < IDLE_MAX.max(min).min(max) + state.waiting.len() {
            state.idle.push((now, connection));
        }
        state.wake_first();
        // The lock is released first, because closing may take a moment.
        drop(state);
        drop(expired);
    }

    /// Closes an idle connection that a new one has replaced.
    pub fn close_replaced(&self) {
        let mut state = self.state.lock();
        let replaced = (state.idle.len() > self.size.min.into()).then(|| state.idle.remove(0));
        drop(state);
        drop(replaced);
    }

    pub fn close_idle(&self) {
        let idle = std::mem::take(&mut self.state.lock().idle);
        drop(idle);
    }

    /// The same in a forked child, unless another thread was using the list at the time of the fork.
    pub fn close_idle_in_child(&self) {
        if let Some(mut state) = self.state.try_lock() {
            state.idle.clear();
        }
    }

    /// Lets callers share the existing connections for a while. False if there are none.
    pub fn pause_opening(&self) -> bool {
        let mut state = self.state.lock();
        let has_connections = !state.idle.is_empty() || state.turns > state.opening;
        state.paused_until = has_connections.then(|| Clock.now() + OPENING_PAUSE);
        state.wake_first();
        has_connections
    }

    /// Sends the waiting callers to other members. Otherwise they would find out in turn that this one is silent.
    pub fn dismiss_waiting(&self) {
        for caller in self.state.lock().waiting.drain(..) {
            caller.notify_one();
        }
    }

    /// For tests: makes the idle connections look old.
    #[cfg(test)]
    pub fn backdate_idle(&self) {
        for (since, _) in &mut self.state.lock().idle {
            *since = since.checked_sub(IDLE_TIMEOUT).expect("the machine runs for longer");
        }
    }
}

impl State {
    /// The position of the connection that this thread has just used, or else of the most recently used one.
    fn next_idle(&self, now: Instant) -> Option<usize> {
        let newest_first = self.idle.iter().enumerate().rev();
        let mut recent = newest_first.take_while(|(_, (since, _))| now < *since + BURST_MAX);
        let own = recent.find(|(_, (_, connection))| connection.last_thread == thread_number());
        own.map(|(position, _)| position).or(self.idle.len().checked_sub(1))
    }

    fn wake_first(&self) {
        if let Some(first) = self.waiting.front() {
            first.notify_one();
        }
    }
}

impl Turn<'_> {
    /// Lets the next caller open a connection.
    pub fn finish_opening(&mut self) {
        if std::mem::take(&mut self.is_opening) {
            let mut state = self.queue.state.lock();
            state.opening -= 1;
            state.wake_first();
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.turns -= 1;
        state.opening -= usize::from(self.is_opening);
        state.wake_first();
    }
}

fn is_expired(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) >= IDLE_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(max: u16) -> ConnectionQueue {
        ConnectionQueue::new(PoolSize { max, min: 0, step: 1 })
    }

    /// Runs `then` while another caller waits. True if that one gets a turn.
    fn is_served(queue: &ConnectionQueue, then: impl FnOnce()) -> bool {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| queue.take(false, Clock.now() + Duration::from_secs(600)));
            while queue.state.lock().waiting.is_empty() {
                std::thread::yield_now();
            }
            then();
            waiting.join().expect("ends").is_some()
        })
    }

    #[test]
    fn waiting_caller_gets_the_turn_before_a_new_one() {
        let queue = queue(1);
        let first = queue.take(false, Clock.now()).expect("is free");
        assert!(queue.take(false, Clock.now() + Duration::from_millis(1)).is_none());
        assert!(is_served(&queue, || {
            drop(first);
            assert!(queue.take(false, Clock.now()).is_none());
        }));
        assert_eq!(queue.count(), 0);
    }

    #[test]
    fn few_connections_are_opened_at_once_and_a_failure_dismisses_the_waiting_callers() {
        let queue = queue(u16::MAX);
        let mut turns = Vec::from_iter((0..100).map_while(|_| queue.take(false, Clock.now())));
        assert_eq!(turns.len(), OPENING_MAX);
        assert!(!is_served(&queue, || queue.dismiss_waiting()));
        assert!(is_served(&queue, || turns[0].0.finish_opening()));
    }
}
