//! Compares the candidates for primary by one criterion after the other. Each criterion keeps the best
//! candidates and drops the rest, so the result does not depend on the order of the candidates, even though
//! uptimes within a margin count as equal.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::Fitness;

/// A member that may become primary: a voter that is reachable and in sync, with a healthy token and an
/// up-to-date log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub member: MemberId,
    /// True for an active member. A standby member becomes primary only if no active member can.
    pub active: bool,
    /// True if an operator made it step down or chose another member since. Such a member is considered last.
    pub failed_over: bool,
    /// True if its data directory is writable.
    pub disk_healthy: bool,
    /// True if it has a cloning domain in common with every member that is in sync.
    pub shares_domains: bool,
    /// Monitored interfaces that are up.
    pub ports: u32,
    /// Time since it started, its token failed, or a monitored interface changed.
    pub uptime: Duration,
    /// The configured priority. The lowest value is preferred.
    pub priority: u8,
    /// Its token's serial number. If everything else is equal, the greatest one is preferred.
    pub serial: String,
}

/// The group's options for the comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Compare the priority before the uptime.
    pub priority_first: bool,
    /// Uptimes that differ by at most this much count as equal.
    pub uptime_margin: Duration,
}

fn keep_greatest<K: Ord>(remaining: &mut Vec<&Candidate>, key: impl Fn(&Candidate) -> K) {
    if let Some(greatest) = remaining.iter().map(|candidate| key(candidate)).max() {
        remaining.retain(|candidate| key(candidate) == greatest);
    }
}

/// The best candidate. None if there are no candidates.
pub fn winner(candidates: &[Candidate], rule: Rule) -> Option<MemberId> {
    best(candidates.iter().collect(), rule)
}

fn best(mut remaining: Vec<&Candidate>, rule: Rule) -> Option<MemberId> {
    keep_greatest(&mut remaining, |c| c.active);
    keep_greatest(&mut remaining, |c| !c.failed_over);
    keep_greatest(&mut remaining, |c| c.disk_healthy);
    keep_greatest(&mut remaining, |c| c.shares_domains);
    keep_greatest(&mut remaining, |c| c.ports);
    if rule.priority_first {
        keep_greatest(&mut remaining, |c| Reverse(c.priority));
    }
    if let Some(longest) = remaining.iter().map(|c| c.uptime).max() {
        remaining.retain(|c| longest - c.uptime <= rule.uptime_margin);
    }
    if !rule.priority_first {
        keep_greatest(&mut remaining, |c| Reverse(c.priority));
    }
    keep_greatest(&mut remaining, |c| c.serial.clone());
    // Serial numbers are assigned by the tokens' vendors. If two are equal, there must still be only one
    // winner.
    remaining.iter().map(|c| c.member).min()
}

/// All candidates, best first: the order in which they start an election when the primary is lost.
pub fn ranking(candidates: &[Candidate], rule: Rule) -> Vec<MemberId> {
    let mut remaining: Vec<&Candidate> = candidates.iter().collect();
    let mut order = Vec::with_capacity(remaining.len());
    while let Some(member) = best(remaining.clone(), rule) {
        remaining.retain(|candidate| candidate.member != member);
        order.push(member);
    }
    order
}

// The latest report of each member about its fitness to lead, and since when it has been up according to
// this member's clock.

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
    use keyraft_core::clock::Clock;
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Vectors {
        cases: Vec<Case>,
    }

    #[derive(Deserialize)]
    struct Case {
        #[serde(rename = "override")]
        priority_first: bool,
        #[serde(default)]
        uptime_margin_s: u64,
        members: BTreeMap<String, Member>,
        winner: String,
    }

    #[derive(Deserialize)]
    struct Member {
        ports: u32,
        uptime_s: u64,
        priority: u8,
        serial: String,
    }

    fn candidate(member: u64) -> Candidate {
        Candidate {
            member: MemberId(member),
            active: true,
            failed_over: false,
            disk_healthy: true,
            shares_domains: true,
            ports: 1,
            uptime: Duration::from_secs(100),
            priority: 5,
            serial: member.to_string(),
        }
    }

    fn winner_of(candidates: &[Candidate]) -> u64 {
        winner(candidates, Rule::default()).expect("there is a winner").0
    }

    #[test]
    fn matches_primary_election_vectors() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/vectors/primary_election.json");
        let text = std::fs::read_to_string(path).expect("reads the vectors");
        let vectors: Vectors = serde_json::from_str(&text).expect("parses the vectors");
        assert!(vectors.cases.len() >= 5);
        for case in vectors.cases {
            let names: Vec<&String> = case.members.keys().collect();
            let mut candidates: Vec<Candidate> = (0..)
                .zip(case.members.values())
                .map(|(index, m)| Candidate {
                    ports: m.ports,
                    uptime: Duration::from_secs(m.uptime_s),
                    priority: m.priority,
                    serial: m.serial.clone(),
                    ..candidate(index)
                })
                .collect();
            let rule = Rule {
                priority_first: case.priority_first,
                uptime_margin: Duration::from_secs(case.uptime_margin_s),
            };
            for _ in 0..2 {
                let best = winner(&candidates, rule).expect("there is a winner");
                assert_eq!(*names[best.0 as usize], case.winner);
                candidates.reverse();
            }
        }
    }

    #[test]
    fn operator_choice_and_disk_health_are_compared_first() {
        let better = Candidate { ports: 9, uptime: Duration::from_secs(999), priority: 0, ..candidate(1) };
        assert_eq!(winner_of(&[better.clone(), candidate(2)]), 1);
        assert_eq!(winner_of(&[Candidate { failed_over: true, ..better.clone() }, candidate(2)]), 2);
        let disk_failed = Candidate { disk_healthy: false, ..candidate(2) };
        assert_eq!(winner_of(&[Candidate { disk_healthy: false, ..better.clone() }, candidate(2)]), 2);
        assert_eq!(winner_of(&[Candidate { failed_over: true, ..better }, disk_failed]), 2);
        let standby = Candidate { active: false, ..candidate(1) };
        let stepped_down = Candidate { failed_over: true, ..candidate(2) };
        assert_eq!(
            winner_of(&[standby.clone(), stepped_down]),
            2,
            "a standby becomes primary only if no active member can"
        );
        assert_eq!(winner_of(&[standby]), 1);
        assert_eq!(winner(&[], Rule::default()), None);
    }

    #[test]
    fn common_domains_come_before_ports_uptime_and_priority() {
        let better = Candidate { ports: 9, uptime: Duration::from_secs(999), priority: 0, ..candidate(1) };
        assert_eq!(winner_of(&[Candidate { shares_domains: false, ..better }, candidate(2)]), 2);
    }

    #[test]
    fn ranking_contains_every_candidate_once() {
        let mut three = [candidate(1), candidate(2), candidate(3)];
        three[1].ports = 3;
        three[2].failed_over = true;
        assert_eq!(ranking(&three, Rule::default()), [MemberId(2), MemberId(1), MemberId(3)]);
    }

    /// 1000, 900 and 700 seconds with a margin of 250: each is equal to its neighbour, but the last is not
    /// equal to the first.
    #[test]
    fn uptime_margin_is_measured_from_the_longest_uptime() {
        let uptimes = [(1, 1000, 9), (2, 900, 5), (3, 700, 1)];
        let mut three = uptimes.map(|(member, seconds, priority)| Candidate {
            uptime: Duration::from_secs(seconds),
            priority,
            ..candidate(member)
        });
        let rule = Rule { priority_first: false, uptime_margin: Duration::from_secs(250) };
        for _ in 0..3 {
            three.rotate_left(1);
            assert_eq!(winner(&three, rule), Some(MemberId(2)));
        }
    }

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
