//! Shares the threads and sessions of a token among clients. Pure.

/// Whose work a call is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// 0 is the member itself.
    pub client: u64,
    pub pace: Pace,
}

/// How long a call occupies a thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// About a millisecond.
    #[default]
    Quick,
    /// Some more, for which no writer should wait. It may still have every thread.
    Moderate,
    /// Up to seconds.
    Slow,
    /// Up to minutes, or under the exclusive lock. Only one such call of a client runs at a time.
    Slowest,
}

/// The calls that have a thread.
#[derive(Debug, Default)]
pub(crate) struct Running {
    calls: Vec<Share>,
    /// The threads for slow calls.
    slow_max: usize,
}

impl Running {
    /// Slow calls get half of the threads and one more, but never all.
    pub fn on_threads(threads: usize) -> Self {
        Self { calls: Vec::new(), slow_max: (threads / 2 + 1).min(threads.saturating_sub(1)).max(1) }
    }

    pub fn count(&self) -> usize {
        self.calls.len()
    }

    pub fn begin(&mut self, call: Share) {
        self.calls.push(call);
    }

    pub fn end(&mut self, call: Share) {
        if let Some(position) = self.calls.iter().position(|other| *other == call) {
            self.calls.swap_remove(position);
        }
    }

    /// The position of the waiting call that goes next: the oldest of the clients that run the fewest.
    pub fn choose(&self, waiting: impl Iterator<Item = Share>) -> Option<usize> {
        let mut best = None;
        for (position, call) in waiting.enumerate().filter(|(_, call)| self.may_begin(*call)) {
            let running = self.calls.iter().filter(|other| other.client == call.client).count();
            if running == 0 {
                return Some(position);
            }
            best = best.filter(|(fewest, _)| *fewest <= running).or(Some((running, position)));
        }
        best.map(|(_, position)| position)
    }

    /// One of the threads for slow calls is left to other clients, and to calls that end within seconds.
    fn may_begin(&self, call: Share) -> bool {
        let at_least = |pace| self.calls.iter().filter(move |other| other.pace >= pace);
        let own = |pace| at_least(pace).filter(|other| other.client == call.client).count();
        let all_but_one = self.slow_max.saturating_sub(1).max(1);
        let is_slow_free = || at_least(Pace::Slow).count() < self.slow_max && own(Pace::Slow) < all_but_one;
        match call.pace {
            Pace::Quick | Pace::Moderate => true,
            Pace::Slow => is_slow_free(),
            Pace::Slowest => {
                is_slow_free() && own(Pace::Slowest) == 0 && at_least(Pace::Slowest).count() < all_but_one
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Pace::{Quick, Slow, Slowest};
    use super::*;

    fn choose(running: &[(u64, Pace)], waiting: &[(u64, Pace)]) -> Option<usize> {
        let share = |&(client, pace): &(u64, Pace)| Share { client, pace };
        let mut threads = Running::on_threads(4);
        running.iter().map(share).for_each(|call| threads.begin(call));
        threads.choose(waiting.iter().map(share))
    }

    #[test]
    fn client_that_runs_the_fewest_calls_goes_first() {
        assert_eq!(choose(&[], &[(1, Quick), (2, Quick)]), Some(0));
        assert_eq!(choose(&[(1, Quick)], &[(1, Quick), (1, Quick), (2, Quick)]), Some(2));
        assert_eq!(
            choose(&[(1, Quick), (1, Slow), (2, Quick)], &[(1, Quick), (2, Quick), (2, Quick)]),
            Some(1)
        );
    }

    #[test]
    fn slow_calls_leave_a_thread_to_other_clients_and_one_to_quick_calls() {
        assert_eq!(choose(&[(1, Slow)], &[(1, Slow)]), Some(0));
        assert_eq!(choose(&[(1, Slow), (1, Slowest)], &[(1, Slow), (2, Slow)]), Some(1));
        assert_eq!(choose(&[(1, Slow), (1, Slow), (2, Slow)], &[(3, Slow), (1, Quick)]), Some(1));
        assert_eq!(choose(&[(1, Slowest)], &[(1, Slowest)]), None);
        assert_eq!(choose(&[(1, Slowest), (2, Slowest)], &[(3, Slowest), (3, Slow)]), Some(1));
    }
}
