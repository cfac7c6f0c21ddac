//! Compares the candidates for primary by one criterion after the other. Each criterion keeps the best
//! candidates and drops the rest, so the result does not depend on the order of the candidates, even though
//! uptimes within a margin count as equal.

use keyraft_core::domain::MemberId;
use std::cmp::Reverse;
use std::time::Duration;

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

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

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
}
