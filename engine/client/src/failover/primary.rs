//! Finds the server that is the primary, so that changes need not be forwarded, and reads of values need not ask for the
//! read index. Any member accepts these calls, so a wrong or old result only costs that hop.

/// Calls after which the next server is asked. For a program that makes fewer, asking costs more than it saves.
const SEARCH_EVERY: u32 = 32;
/// Calls after which the primary is asked whether it still is, or the next server if none was.
const CONFIRM_EVERY: u32 = 256;

/// Asks one server at a time, until one is the primary.
#[derive(Default)]
pub(super) struct PrimarySearch {
    /// The server that was asked last.
    asked: usize,
    is_primary: bool,
    /// How many servers in a row were not.
    misses: usize,
    calls: u32,
}

impl PrimarySearch {
    pub fn primary(&self) -> Option<usize> {
        self.is_primary.then_some(self.asked)
    }

    /// Counts a call that prefers the primary. Returns which of the `usable` servers to ask now, if that is due.
    pub fn count_call(&mut self, servers: usize, usable: impl Fn(usize) -> bool) -> Option<usize> {
        self.is_primary &= usable(self.asked);
        self.calls += 1;
        if self.calls < if self.is_primary || self.misses >= servers { CONFIRM_EVERY } else { SEARCH_EVERY } {
            return None;
        }
        self.calls = 0;
        let mut in_turn =
            (1..=servers).map(|step| (self.asked + step) % servers).filter(|next| usable(*next));
        // With a single server, there is nothing to choose.
        self.primary().or(in_turn.next().filter(|_| in_turn.next().is_some()))
    }

    pub fn record(&mut self, server: usize, is_primary: bool) {
        (self.asked, self.is_primary) = (server, is_primary);
        self.misses = if is_primary { 0 } else { self.misses.saturating_add(1) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_asked_in_turn_until_one_is_the_primary() {
        let mut search = PrimarySearch::default();
        let mut asked = |calls, primary, usable: &[usize]| {
            let call = |_| {
                let server = search.count_call(4, |server| usable.contains(&server))?;
                search.record(server, server == primary);
                Some(server)
            };
            ((0..calls).filter_map(call).collect::<Vec<_>>(), search.primary())
        };
        assert_eq!(asked(SEARCH_EVERY - 1, 3, &[0, 1, 3]), (vec![], None));
        assert_eq!(asked(SEARCH_EVERY + 1, 3, &[0, 1, 3]), (vec![1, 3], Some(3)));
        assert_eq!(asked(CONFIRM_EVERY, 3, &[0, 1, 3]), (vec![3], Some(3)));
        assert_eq!(
            asked(CONFIRM_EVERY + SEARCH_EVERY, 0, &[0, 1, 3]),
            (vec![3, 0], Some(0)),
            "it stepped down"
        );
        assert_eq!(asked(SEARCH_EVERY, 1, &[1, 3]), (vec![1], Some(1)), "it was lost");
        assert_eq!(asked(CONFIRM_EVERY, 3, &[3]), (vec![], None));
        assert_eq!(asked(CONFIRM_EVERY, 2, &[1, 3]), (vec![3, 1, 3, 1], None), "it is at another site");
    }
}
