//! The rules for leases in a group with fencing. Pure: times are arguments.
//!
//! A member's lease starts when it sends its request, by its own boot clock. The primary counts from the
//! arrival of the request, by its own clock, and assumes a duration that is a tenth longer. So whenever the
//! primary considers a lease expired, it has expired.

use keyraft_core::clock::BootTime;
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::limits;
use keyraft_state::{Command, Fence, Member, State, SyncState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A member's own lease: a single number, which is checked before and after every use of a key.
#[derive(Debug, Default)]
pub struct Lease {
    /// Its end on the boot clock, nanoseconds. 0 if there was none.
    end: AtomicU64,
}

impl Lease {
    /// A request that was sent at this time was granted.
    pub fn extend(&self, sent: BootTime) {
        self.end.fetch_max(nanos(sent.0 + limits::LEASE), Ordering::AcqRel);
    }

    pub fn is_valid(&self, now: BootTime) -> bool {
        nanos(now.0) < self.end.load(Ordering::Acquire)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// What a primary knows about the leases that it granted, and which members have confirmed fencing.
#[derive(Clone, Debug, Default)]
pub struct Grants {
    /// The arrival of each member's last granted request. Members that were removed from the member list are
    /// included, because they may still serve.
    last: BTreeMap<MemberId, Instant>,
    /// The members that have stored on disk that fencing is enabled since this entry.
    pub fenced_since: BTreeMap<MemberId, LogIndex>,
}

impl Grants {
    /// A request that arrived at this time is being granted.
    pub fn note(&mut self, member: MemberId, received: Instant) {
        let last = self.last.entry(member).or_insert(received);
        *last = received.max(*last);
    }

    /// How long a member that is not in `applied_by` may still have a valid lease. Zero if there is none.
    /// `applied_by` are the members that have already applied the change in question. `since` is this
    /// primary's election: it does not know which leases earlier primaries granted before it.
    pub fn remaining(&self, since: Instant, applied_by: &BTreeSet<MemberId>, now: Instant) -> Duration {
        let others = self
            .last
            .iter()
            .filter(|(member, _)| !applied_by.contains(member))
            .map(|(_, received)| *received);
        let last = others.chain([since]).max().unwrap_or(since);
        limits::LEASE_WAIT.saturating_sub(now.saturating_duration_since(last))
    }

    pub fn remove_expired(&mut self, now: Instant) {
        self.last.retain(|_, received| now.saturating_duration_since(*received) < limits::LEASE_WAIT);
    }
}

/// True if a member with this row in the member list, which has applied the log up to `applied`, may receive
/// a lease: it must be a member that deletions wait for. One that is about to be in sync must already know
/// that, because its state may be older than its removal from the in-sync set.
pub fn may_grant(row: Option<&Member>, applied: LogIndex) -> bool {
    match row.map(|row| &row.sync_state) {
        Some(SyncState::InSync) => true,
        Some(SyncState::Entering(entered)) => applied >= *entered,
        Some(SyncState::OutOfSync(_)) | None => false,
    }
}

/// The members that have neither confirmed fencing nor applied the change in question. They may have been cut
/// off before fencing was enabled, and still serve without a lease.
fn unconfirmed_members(fence: &Fence, applied_by: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
    fence.unconfirmed.difference(applied_by).copied().collect()
}

/// The confirmations of fencing that the primary should propose.
pub fn fence_confirmations(state: &State, grants: &Grants) -> Vec<Command> {
    let Some(fence) = state.fence() else { return Vec::new() };
    let confirmed =
        fence.unconfirmed.iter().filter(|member| grants.fenced_since.get(member) == Some(&fence.since));
    confirmed.map(|member| Command::ConfirmFence { member: *member, since: fence.since }).collect()
}

/// True if a deletion that all members in `applied_by` have executed may be acknowledged: no other member can
/// use the key.
pub fn may_acknowledge_deletion(
    state: &State,
    grants: &Grants,
    since: Option<Instant>,
    applied_by: &BTreeSet<MemberId>,
    now: Instant,
) -> bool {
    let Some(fence) = state.fence() else { return true };
    let remaining = since.map_or(Duration::MAX, |since| grants.remaining(since, applied_by, now));
    remaining.is_zero() && unconfirmed_members(fence, applied_by).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::ServingRole;
    use proptest::prelude::*;

    const M: MemberId = MemberId(2);

    fn start() -> Instant {
        keyraft_core::clock::Clock.now()
    }

    #[test]
    fn lease_starts_when_its_request_is_sent() {
        let lease = Lease::default();
        let at = |millis| BootTime(Duration::from_millis(millis));
        assert!(!lease.is_valid(at(0)) && !lease.is_valid(at(5_000)), "no lease was granted yet");
        lease.extend(at(5_000));
        assert!(lease.is_valid(at(5_000)) && lease.is_valid(at(5_999)));
        assert!(!lease.is_valid(at(6_000)));
        lease.extend(at(4_000));
        assert!(lease.is_valid(at(5_999)), "a late answer does not shorten the lease");
        lease.extend(at(5_500));
        assert!(lease.is_valid(at(6_499)) && !lease.is_valid(at(6_500)));
    }

    #[test]
    fn new_primary_waits_for_leases_from_its_election() {
        let (grants, since) = (Grants::default(), start());
        let nobody = BTreeSet::new();
        assert_eq!(grants.remaining(since, &nobody, since), limits::LEASE_WAIT);
        let later = since + limits::LEASE_WAIT;
        assert_eq!(grants.remaining(since, &nobody, later), Duration::ZERO);
    }

    #[test]
    fn member_that_dropped_the_key_is_not_waited_for() {
        let (mut grants, since) = (Grants::default(), start());
        let now = since + limits::LEASE_WAIT * 5;
        grants.note(M, now - Duration::from_millis(100));
        grants.note(M, now - Duration::from_millis(400));
        let remaining = grants.remaining(since, &BTreeSet::new(), now);
        assert_eq!(remaining, limits::LEASE_WAIT - Duration::from_millis(100));
        assert_eq!(grants.remaining(since, &[M].into(), now), Duration::ZERO);
        grants.remove_expired(now);
        assert_eq!(grants.remaining(since, &BTreeSet::new(), now), remaining, "the lease has not expired");
        grants.remove_expired(now + limits::LEASE_WAIT);
        assert!(grants.last.is_empty());
    }

    #[test]
    fn only_members_that_deletions_wait_for_get_a_lease() {
        let info = crate::primary::in_sync_set::tests::info("a");
        let row = |sync_state| Member::new(info.clone(), sync_state, ServingRole::Active, LogIndex(1));
        assert!(!may_grant(None, LogIndex(9)));
        assert!(!may_grant(Some(&row(SyncState::OutOfSync(None))), LogIndex(9)));
        assert!(may_grant(Some(&row(SyncState::InSync)), LogIndex(0)));
        assert!(!may_grant(Some(&row(SyncState::Entering(LogIndex(5)))), LogIndex(4)));
        assert!(may_grant(Some(&row(SyncState::Entering(LogIndex(5)))), LogIndex(5)));
    }

    #[test]
    fn fence_lists_members_that_have_not_confirmed() {
        let fence = Fence { since: LogIndex(3), unconfirmed: [M, MemberId(3)].into() };
        assert_eq!(unconfirmed_members(&fence, &[M].into()), [MemberId(3)].into());
        assert!(unconfirmed_members(&fence, &[M, MemberId(3)].into()).is_empty());
    }

    proptest! {
        /// The rates of two clocks differ by up to a tenth, and lease requests are delayed or lost. Whenever
        /// the primary considers the member's lease expired, it has expired.
        #[test]
        fn lease_has_expired_when_the_primary_considers_it_expired(
            requests in proptest::collection::vec((0u64..3_000, 0u64..800, any::<bool>()), 1..20),
            checks in proptest::collection::vec(0u64..6_000, 1..40),
            member_rate in 1_000u64..=1_050,
            primary_rate in 955u64..=1_045,
        ) {
            // The rates are thousandths of real time. The primary's clock is at most a tenth faster than the
            // member's.
            prop_assume!(primary_rate * 10 <= member_rate * 11);
            let by = |rate: u64, millis: u64| Duration::from_micros(millis * rate);
            let origin = start();
            let (lease, mut grants) = (Lease::default(), Grants::default());
            let mut events: Vec<(u64, Option<u64>)> = requests
                .iter()
                .filter(|(_, _, arrives)| *arrives)
                .map(|(sent, delay, _)| (sent + delay, Some(*sent)))
                .chain(checks.iter().map(|at| (*at, None)))
                .collect();
            events.sort_unstable();
            for (at, sent) in events {
                let now = origin + by(primary_rate, at);
                match sent {
                    Some(sent) => {
                        grants.note(M, now);
                        lease.extend(BootTime(by(member_rate, sent)));
                    }
                    None if grants.remaining(origin, &BTreeSet::new(), now).is_zero() => {
                        prop_assert!(!lease.is_valid(BootTime(by(member_rate, at))), "at {at} ms");
                    }
                    None => {}
                }
                grants.remove_expired(now);
            }
        }
    }
}
