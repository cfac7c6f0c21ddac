//! Decides when the primary transfers the leadership to a better candidate: immediately after its election
//! and when it is unfit itself. Otherwise only to a member that has been better for a while, and not again
//! soon.

use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use std::time::{Duration, Instant};

/// Pause between two leadership transfers that a primary starts by itself.
const LEADER_TRANSFER_PAUSE: Duration = Duration::from_secs(30);

/// What a primary remembers about the candidates. Reset when it is elected.
#[derive(Clone, Debug)]
pub struct TransferPolicy {
    elected: Instant,
    /// The member that is better than this primary, and since when.
    rival: Option<(MemberId, Instant)>,
    last_transfer: Option<Instant>,
    /// False until the first decision with reports from all members.
    has_decided: bool,
}

/// What the primary knows at one moment.
#[derive(Clone, Copy, Debug)]
pub struct LeadershipView {
    /// The primary itself.
    pub me: MemberId,
    /// False if its token has failed, or only its disk is full: then any other candidate is better.
    pub fit: bool,
    pub best: Option<MemberId>,
    /// True if every voter whose process runs has reported since the election.
    pub all_reported: bool,
}

impl TransferPolicy {
    /// The state of a primary that was elected at this moment.
    pub fn new(elected: Instant) -> Self {
        Self { elected, rival: None, last_transfer: None, has_decided: false }
    }

    /// The member to transfer the leadership to now, if any.
    pub fn decide(&mut self, view: LeadershipView, now: Instant) -> Option<MemberId> {
        let since = |then: Instant| now.saturating_duration_since(then);
        let all_reported = view.all_reported || since(self.elected) >= limits::MEMBER_DEAD;
        let Some(best) = view.best.filter(|best| *best != view.me) else {
            self.has_decided |= all_reported;
            self.rival = None;
            return None;
        };
        let better_since = match self.rival {
            Some((rival, better_since)) if rival == best => better_since,
            _ => now,
        };
        self.rival = Some((best, better_since));
        let pause = if view.fit { LEADER_TRANSFER_PAUSE } else { limits::HEALTH_CHECK_INTERVAL };
        if self.last_transfer.is_some_and(|at| since(at) < pause) {
            return None;
        }
        let due = !view.fit
            || (!self.has_decided && all_reported)
            || since(better_since) >= limits::LEADER_TRANSFER_STEADY;
        if !due {
            return None;
        }
        self.has_decided = true;
        self.last_transfer = Some(now);
        Some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use std::time::Duration;

    const ME: MemberId = MemberId(1);
    const OTHER: MemberId = MemberId(2);

    fn view(best: MemberId) -> LeadershipView {
        LeadershipView { me: ME, fit: true, best: Some(best), all_reported: true }
    }

    #[test]
    fn new_primary_transfers_leadership_after_hearing_all_members() {
        let now = Clock.now();
        let mut policy = TransferPolicy::new(now);
        assert_eq!(policy.decide(LeadershipView { all_reported: false, ..view(OTHER) }, now), None);
        assert_eq!(policy.decide(view(OTHER), now), Some(OTHER));
        // Or once all silent members count as dead.
        let mut policy = TransferPolicy::new(now);
        let later = now + limits::MEMBER_DEAD;
        assert_eq!(policy.decide(LeadershipView { all_reported: false, ..view(OTHER) }, later), Some(OTHER));
    }

    #[test]
    fn primary_transfers_leadership_only_to_a_steady_candidate() {
        let mut now = Clock.now();
        let mut policy = TransferPolicy::new(now);
        assert_eq!(policy.decide(view(ME), now), None);
        // A member that is the best only now and then is not preferred.
        for best in [OTHER, ME, OTHER, MemberId(3), OTHER] {
            now += limits::LEADER_TRANSFER_STEADY - Duration::from_millis(1);
            assert_eq!(policy.decide(view(best), now), None);
        }
        now += limits::LEADER_TRANSFER_STEADY;
        assert_eq!(policy.decide(view(OTHER), now), Some(OTHER));
        // The transfer failed: it is not repeated at once.
        assert_eq!(policy.decide(view(OTHER), now + limits::LEADER_TRANSFER_STEADY), None);
        assert_eq!(policy.decide(view(OTHER), now + LEADER_TRANSFER_PAUSE), Some(OTHER));
    }

    #[test]
    fn unfit_primary_transfers_leadership_at_once() {
        let now = Clock.now();
        let mut policy = TransferPolicy::new(now);
        assert_eq!(policy.decide(view(ME), now), None);
        let unfit = LeadershipView { fit: false, ..view(OTHER) };
        assert_eq!(policy.decide(unfit, now), Some(OTHER));
        assert_eq!(policy.decide(unfit, now), None);
        assert_eq!(policy.decide(unfit, now + limits::HEALTH_CHECK_INTERVAL), Some(OTHER));
        // There is no other candidate.
        assert_eq!(policy.decide(LeadershipView { best: None, ..unfit }, now + LEADER_TRANSFER_PAUSE), None);
    }
}
