//! Service mode `active-passive`: decides whether a member that is not the primary serves. Each member decides
//! from the answers of the others, because this has to work without a quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{ElectionRank, ServiceState};

/// What a passive member has heard from the others.
#[derive(Debug)]
pub struct Takeover {
    /// The last answer of each member that is not silent.
    answers: BTreeMap<MemberId, (Instant, ServiceState)>,
    /// When it last heard that the primary or an earlier member serves, or began to ask.
    last_served: Instant,
    serves: bool,
    own_pause: OwnPause,
}

impl Takeover {
    /// A member begins to ask the others. A former primary continues to serve until it hears its successor. So
    /// neither a transfer of the leadership nor the loss of the quorum interrupts the service.
    pub fn new(was_primary: bool, now: Instant) -> Self {
        Self {
            answers: BTreeMap::new(),
            last_served: now,
            serves: was_primary,
            own_pause: OwnPause::default(),
        }
    }

    pub fn note(&mut self, member: MemberId, state: ServiceState, now: Instant) {
        self.answers.insert(member, (now, state));
    }

    /// True if the member with this rank serves now. A pause since the previous call does not count as silence.
    pub fn decide(&mut self, own: ElectionRank, now: Instant) -> bool {
        let times = self.answers.values_mut().map(|(at, _)| at).chain([&mut self.last_served]);
        self.own_pause.skip(times, now);
        self.answers.retain(|_, (at, _)| now < *at + limits::MEMBER_DEAD);
        let mut wait = limits::MEMBER_DEAD;
        for (at, state) in self.answers.values() {
            match state {
                ServiceState::Unable => {}
                ServiceState::TakenOver(rank) | ServiceState::Waiting(rank) if *rank > own => {}
                ServiceState::Active | ServiceState::TakenOver(_) => {
                    self.last_served = self.last_served.max(*at);
                    self.serves = false;
                }
                ServiceState::Waiting(_) => wait = limits::TAKEOVER_WAIT_MAX,
            }
        }
        self.serves |= now >= self.last_served + wait;
        self.serves
    }

    /// The other member that has answered last that it serves.
    pub fn serving_member(&self) -> Option<MemberId> {
        let serves =
            |state: &ServiceState| matches!(state, ServiceState::Active | ServiceState::TakenOver(_));
        let serving = self.answers.iter().filter(|(_, (_, state))| serves(state));
        serving.max_by_key(|(_, (at, _))| *at).map(|(member, _)| *member)
    }
}

// While a process does not run, for example during the migration of its virtual machine, it hears no other
// member. That time must not count as their silence.

/// Measures the pauses of a task that runs at least once per [`limits::MEMBER_HEARTBEAT`].
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnPause {
    last_check: Option<Instant>,
}

impl OwnPause {
    /// How much later than one heartbeat after the previous call this call is. Zero for the first call.
    pub fn measure(&mut self, now: Instant) -> Duration {
        let last = self.last_check.replace(now).unwrap_or(now);
        now.saturating_duration_since(last).saturating_sub(limits::MEMBER_HEARTBEAT)
    }

    /// Moves the times at which others were heard forward by the pause since the previous call.
    pub fn skip<'a>(&mut self, times: impl Iterator<Item = &'a mut Instant>, now: Instant) {
        let pause = self.measure(now);
        times.for_each(|at| *at = now.min(*at + pause));
    }
}

#[cfg(test)]
mod tests {
    use ServiceState::{Active, TakenOver, Unable, Waiting};
    use keyraft_core::clock::Clock;

    use super::*;

    fn rank(position: u8) -> ElectionRank {
        // The ids are in the opposite order.
        ElectionRank { standby: false, position, priority: 128, member: MemberId(9 - u64::from(position)) }
    }

    /// The milliseconds from the primary's last answer until the member in position 2 serves, while it hears
    /// one other member.
    fn takes_over_after(other: ServiceState) -> Option<u64> {
        let start = Clock.now();
        let mut takeover = Takeover::new(false, start - Duration::from_secs(1));
        takeover.note(MemberId(9), Active, start);
        (0..10_000).step_by(100).find(|millis| {
            let now = start + Duration::from_millis(*millis);
            takeover.note(MemberId(1), other, now);
            takeover.decide(rank(2), now)
        })
    }

    #[test]
    fn first_reachable_member_takes_over_after_three_heartbeats() {
        let standby = ElectionRank { standby: true, ..rank(1) };
        for other in [Unable, Waiting(rank(3)), TakenOver(rank(3)), Waiting(standby)] {
            assert_eq!(takes_over_after(other), Some(900), "{other:?}");
        }
        assert_eq!(takes_over_after(Active), None);
        assert_eq!(takes_over_after(TakenOver(rank(1))), None);
    }

    #[test]
    fn earlier_member_that_does_not_take_over_is_not_awaited_for_ever() {
        assert_eq!(takes_over_after(Waiting(rank(1))), Some(2_700));
    }

    #[test]
    fn own_pause_does_not_count_as_silence() {
        let mut now = Clock.now();
        let mut takeover = Takeover::new(false, now);
        takeover.note(MemberId(9), Active, now);
        let serves = [0, 10_000, 300, 300].map(|millis| {
            now += Duration::from_millis(millis);
            takeover.decide(rank(2), now)
        });
        assert_eq!(serves, [false, false, false, true]);
    }

    #[test]
    fn former_primary_serves_until_it_hears_its_successor() {
        let now = Clock.now();
        let mut takeover = Takeover::new(true, now);
        takeover.note(MemberId(8), Waiting(rank(1)), now);
        assert_eq!((takeover.decide(rank(2), now), takeover.serving_member()), (true, None));
        takeover.note(MemberId(8), Active, now);
        assert_eq!((takeover.decide(rank(2), now), takeover.serving_member()), (false, Some(MemberId(8))));
    }
}
