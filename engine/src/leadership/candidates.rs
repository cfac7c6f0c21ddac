//! The latest report of each member about its fitness to lead, and since when it has been up according to
//! this member's clock.

use super::election::Candidate;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::Fitness;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The reports that the primary has received.
#[derive(Clone, Debug, Default)]
pub struct CandidateTable(BTreeMap<MemberId, Entry>);

#[derive(Clone, Debug)]
struct Entry {
    fitness: Fitness,
    at: Instant,
    /// The earliest start time implied by its reports since its last restart. Network delay makes a start
    /// look later than it was, so the minimum is kept.
    up_since: Instant,
}

/// What the replicated state says about a member that may lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandidateContext {
    /// True for an active member, false for a standby member.
    pub active: bool,
    /// True if it has a cloning domain in common with every member that is in sync.
    pub shares_domains: bool,
    pub priority: u8,
    /// The serial number of its token.
    pub serial: String,
}

impl CandidateTable {
    pub fn note(&mut self, member: MemberId, fitness: Fitness, now: Instant) {
        let uptime = Duration::from_millis(fitness.uptime_ms);
        let mut up_since = now.checked_sub(uptime).unwrap_or(now);
        // A member that was silent for long may have restarted in the meantime. If its uptime were
        // overestimated by more than a primary's preference for itself, this member and another one would
        // transfer the leadership back and forth forever.
        let is_same_start = |old: &&Entry| {
            let younger = up_since.saturating_duration_since(old.up_since);
            old.fitness.uptime_ms <= fitness.uptime_ms && younger < limits::LEADER_TRANSFER_BIAS
        };
        if let Some(old) = self.0.get(&member).filter(is_same_start) {
            up_since = up_since.min(old.up_since);
        }
        self.0.insert(member, Entry { fitness, at: now, up_since });
    }

    /// Removes members that are not in the member list any more.
    pub fn retain(&mut self, on_roster: impl Fn(MemberId) -> bool) {
        self.0.retain(|member, _| on_roster(*member));
    }

    /// The members whose last report says that their disk is full, read-only or hangs.
    pub fn with_unhealthy_disk(&self) -> Vec<MemberId> {
        self.0.iter().filter(|(_, entry)| !entry.fitness.disk_healthy).map(|(member, _)| *member).collect()
    }

    /// The current candidates: members that were heard recently and are fit according to the replicated
    /// state.
    pub fn candidates(
        &self,
        now: Instant,
        fit: impl Fn(MemberId) -> Option<CandidateContext>,
    ) -> Vec<Candidate> {
        let preference = self.last_preference();
        let fresh = |entry: &Entry| now.saturating_duration_since(entry.at) < limits::MEMBER_DEAD;
        self.0
            .iter()
            .filter(|(_, entry)| fresh(entry))
            .filter_map(|(member, entry)| {
                let context = fit(*member)?;
                Some(Candidate {
                    member: *member,
                    active: context.active,
                    failed_over: preference.is_against(*member),
                    disk_healthy: entry.fitness.disk_healthy,
                    shares_domains: context.shares_domains,
                    ports: entry.fitness.ports,
                    uptime: now.saturating_duration_since(entry.up_since),
                    priority: context.priority,
                    serial: context.serial,
                })
            })
            .collect()
    }

    /// The operator's latest decision. Decisions are ordered by term, so there is only one latest.
    fn last_preference(&self) -> LeaderPreference {
        let latest = |term_of: fn(&Fitness) -> Option<u64>| {
            self.0.iter().filter_map(move |(member, entry)| Some((term_of(&entry.fitness)?, *member))).max()
        };
        match (latest(|f| f.chosen), latest(|f| f.stepped_down)) {
            (Some((chosen, member)), stepped) if stepped.is_none_or(|(term, _)| term <= chosen) => {
                LeaderPreference::For(member)
            }
            (_, Some((_, member))) => LeaderPreference::Against(member),
            _ => LeaderPreference::None,
        }
    }
}

/// The operator's latest decision about the leader.
enum LeaderPreference {
    None,
    For(MemberId),
    Against(MemberId),
}

impl LeaderPreference {
    fn is_against(&self, member: MemberId) -> bool {
        match self {
            Self::None => false,
            Self::For(chosen) => *chosen != member,
            Self::Against(stepped) => *stepped == member,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;

    fn fitness(uptime_ms: u64) -> Fitness {
        Fitness { uptime_ms, disk_healthy: true, ..Fitness::default() }
    }

    fn start() -> Instant {
        let now = Clock.now();
        now + Duration::from_secs(3600)
    }

    fn everyone(_: MemberId) -> Option<CandidateContext> {
        Some(CandidateContext { active: true, shares_domains: true, priority: 1, serial: "s".into() })
    }

    fn failed_over(table: &CandidateTable, now: Instant) -> Vec<u64> {
        let all = table.candidates(now, everyone);
        all.iter().filter(|c| c.failed_over).map(|c| c.member.0).collect()
    }

    #[test]
    fn only_a_restart_reduces_the_uptime() {
        let (mut table, now) = (CandidateTable::default(), start());
        let uptime = |table: &CandidateTable, at| table.candidates(at, everyone)[0].uptime;
        table.note(MemberId(1), fitness(10_000), now);
        table.note(MemberId(1), fitness(10_300), now + Duration::from_millis(800));
        assert_eq!(uptime(&table, now + Duration::from_millis(800)), Duration::from_millis(10_800));
        table.note(MemberId(1), fitness(5), now + Duration::from_secs(1));
        assert_eq!(uptime(&table, now + Duration::from_secs(1)), Duration::from_millis(5));
    }

    #[test]
    fn restart_during_silence_reduces_the_uptime() {
        let (mut table, now) = (CandidateTable::default(), start());
        table.note(MemberId(1), fitness(5_000), now);
        let later = now + Duration::from_secs(43);
        table.note(MemberId(1), fitness(9_000), later);
        assert_eq!(table.candidates(later, everyone)[0].uptime, Duration::from_secs(9));
    }

    #[test]
    fn silent_and_unfit_members_are_not_candidates() {
        let (mut table, now) = (CandidateTable::default(), start());
        table.note(MemberId(1), fitness(1), now);
        table.note(MemberId(2), fitness(1), now + limits::MEMBER_DEAD);
        let later = table.candidates(now + limits::MEMBER_DEAD, everyone);
        assert_eq!(later.iter().map(|c| c.member.0).collect::<Vec<_>>(), [2]);
        assert!(table.candidates(now + limits::MEMBER_DEAD, |_| None).is_empty());
        table.retain(|member| member == MemberId(1));
        assert!(table.candidates(now + limits::MEMBER_DEAD, everyone).is_empty());
    }

    #[test]
    fn latest_operator_decision_counts() {
        let (mut table, now) = (CandidateTable::default(), start());
        for member in 1..=3 {
            table.note(MemberId(member), fitness(9), now);
        }
        assert_eq!(failed_over(&table, now), [] as [u64; 0]);
        table.note(MemberId(1), Fitness { stepped_down: Some(4), ..fitness(9) }, now);
        assert_eq!(failed_over(&table, now), [1]);
        // Member 2 was told to step down in favour of 3, so none of the others is preferred to 3.
        table.note(MemberId(2), Fitness { stepped_down: Some(5), ..fitness(9) }, now);
        table.note(MemberId(3), Fitness { chosen: Some(5), ..fitness(9) }, now);
        assert_eq!(failed_over(&table, now), [1, 2]);
        // Then member 3 is told to step down without a designated successor.
        let both = Fitness { chosen: Some(5), stepped_down: Some(7), ..fitness(9) };
        table.note(MemberId(3), both, now);
        assert_eq!(failed_over(&table, now), [3]);
        // It restarts: the decision about member 2 is the latest again.
        table.note(MemberId(3), fitness(0), now);
        assert_eq!(failed_over(&table, now), [2]);
    }
}
