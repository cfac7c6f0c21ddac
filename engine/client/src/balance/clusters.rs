//! Clusters: members in an order of preference, usually one cluster per site. One cluster serves at a time, and the
//! calls are balanced within it.

use std::time::{Duration, Instant};

/// How a group's members are divided into clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clusters {
    /// The cluster of each member. The one with the lowest number is preferred.
    of_members: Vec<usize>,
    /// The share of a cluster's members that must be available, percent. At least one is always necessary.
    failover_threshold: u8,
    /// The number of members that are used before all others, whatever their health is. They are the first ones.
    preferred: usize,
    /// The number of members in the client's configuration. The rest is known only from the group's list.
    configured: usize,
    /// How long an earlier cluster must have reached its threshold before it serves again.
    failback_delay: Duration,
}

/// What the failback delay needs to know about earlier choices.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failback {
    /// The cluster that served last.
    serving: Option<usize>,
    /// An earlier cluster that has reached its threshold, and since when.
    waiting: Option<(usize, Instant)>,
}

/// The members of a cluster, and how many of them are available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Availability {
    members: usize,
    available: usize,
}

impl Availability {
    fn reaches(self, failover_threshold: u8) -> bool {
        self.available >= required_members(self.members, failover_threshold)
    }
}

/// The cluster that serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Serving {
    pub cluster: usize,
    /// False if no cluster has enough members available.
    pub reaches_threshold: bool,
}

impl Serving {
    /// True if another cluster may serve once one of its members is back.
    pub fn may_be_replaced_by(self, cluster: usize) -> bool {
        cluster <= self.cluster || !self.reaches_threshold
    }
}

impl Clusters {
    /// All members belong to one cluster.
    pub fn single(members: usize) -> Self {
        Self::new(vec![0; members], 0)
    }

    /// The cluster of each member, and the failover threshold in percent.
    pub fn new(of_members: Vec<usize>, failover_threshold: u8) -> Self {
        let preferred = of_members.len();
        Self {
            of_members,
            failover_threshold,
            preferred,
            configured: preferred,
            failback_delay: Duration::ZERO,
        }
    }

    /// The same clusters with another threshold, in percent.
    #[must_use]
    pub fn with_failover_threshold(self, failover_threshold: u8) -> Self {
        Self { failover_threshold, ..self }
    }

    /// Delays the return to an earlier cluster, unless the serving one is below its threshold.
    #[must_use]
    pub fn with_failback_delay(self, failback_delay: Duration) -> Self {
        Self { failback_delay, ..self }
    }

    /// The number of clusters.
    pub fn count(&self) -> usize {
        self.of_members.iter().max().map_or(0, |last| last + 1)
    }

    /// One cluster whose first members are used before all others, whatever their health is.
    pub fn with_preferred(preferred: usize, members: usize) -> Self {
        Self { preferred, ..Self::single(members) }
    }

    /// Adds members from the group's list to a single cluster. Reserves form a second cluster.
    pub(crate) fn with_listed(&self, listed: usize, are_reserves: bool) -> Self {
        let of_members = [self.of_members.clone(), vec![usize::from(are_reserves); listed]].concat();
        let preferred = if self.preferred == self.configured { of_members.len() } else { self.preferred };
        Self { of_members, preferred, failover_threshold: 0, ..*self }
    }

    /// The members that only the group's list names.
    pub(crate) fn listed(&self) -> std::ops::Range<usize> {
        self.configured..self.of_members.len()
    }

    /// True if this member is used before those that are not preferred.
    pub fn is_preferred(&self, member: usize) -> bool {
        member < self.preferred
    }

    /// The cluster of each member.
    pub fn of_members(&self) -> &[usize] {
        &self.of_members
    }

    /// The cluster of a member.
    pub fn of_member(&self, member: usize) -> usize {
        self.of_members.get(member).copied().unwrap_or_default()
    }

    /// The cluster that serves: the first one with enough available members, otherwise the first one with any. None if
    /// there are several clusters and no member is available.
    pub(super) fn serving(
        &self,
        available: impl IntoIterator<Item = bool>,
        failback: &mut Failback,
        now: Instant,
    ) -> Option<Serving> {
        let count = self.count();
        // There is no choice, and most groups have one cluster: the health of the members need not be read.
        if count == 1 && self.failover_threshold == 0 {
            return Some(Serving { cluster: 0, reaches_threshold: true });
        }
        let mut clusters = vec![Availability::default(); count];
        for (cluster, available) in self.of_members.iter().zip(available) {
            clusters[*cluster].members += 1;
            clusters[*cluster].available += usize::from(available);
        }
        let last = std::mem::take(failback);
        let mut serving = choose(&clusters, self.failover_threshold)?;
        if let Some(current) = last.serving.filter(|current| serving.cluster < *current)
            && clusters.get(current).is_some_and(|cluster| cluster.reaches(self.failover_threshold))
        {
            let waiting = last.waiting.filter(|(cluster, _)| *cluster == serving.cluster);
            let since = waiting.map_or(now, |(_, since)| since);
            if now.saturating_duration_since(since) < self.failback_delay {
                failback.waiting = Some((serving.cluster, since));
                serving.cluster = current;
            }
        }
        failback.serving = Some(serving.cluster);
        Some(serving)
    }
}

/// The number of members of a cluster that must be available.
pub fn required_members(members: usize, failover_threshold: u8) -> usize {
    (members * usize::from(failover_threshold)).div_ceil(100).max(1)
}

fn choose(clusters: &[Availability], failover_threshold: u8) -> Option<Serving> {
    let find = |is_suitable: &dyn Fn(&Availability) -> bool| clusters.iter().position(is_suitable);
    let enough = find(&|cluster| cluster.reaches(failover_threshold));
    let any = || find(&|cluster| cluster.available > 0);
    match enough {
        Some(cluster) => Some(Serving { cluster, reaches_threshold: true }),
        None => any().map(|cluster| Serving { cluster, reaches_threshold: false }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::cases;
    use super::*;
    use keyraft_core::clock::Clock;

    fn number(case: &serde_json::Value, key: &str) -> usize {
        usize::try_from(case[key].as_u64().expect("is a number")).expect("is small")
    }

    fn percent(case: &serde_json::Value) -> u8 {
        u8::try_from(number(case, "percent")).expect("is a percentage")
    }

    #[test]
    fn matches_failover_threshold_vectors() {
        for case in cases(include_str!("../../vectors/failover_threshold.json")) {
            assert_eq!(
                required_members(number(&case, "servers"), percent(&case)),
                number(&case, "required"),
                "{case}"
            );
        }
    }

    #[test]
    fn matches_cluster_choice_vectors() {
        for case in cases(include_str!("../../vectors/cluster_choice.json")) {
            let clusters = case["clusters"].as_array().expect("is a list").iter();
            let clusters: Vec<_> = clusters
                .map(|cluster| Availability {
                    members: number(cluster, "servers"),
                    available: number(cluster, "available"),
                })
                .collect();
            let expected = match case["state"].as_str().expect("is a word") {
                "no_connection" => None,
                state => {
                    let (cluster, reaches_threshold) = (number(&case, "chosen"), state == "normal");
                    Some(Serving { cluster, reaches_threshold })
                }
            };
            assert_eq!(choose(&clusters, percent(&case)), expected, "{case}");
        }
    }

    fn serving(clusters: &Clusters, available: &[bool]) -> Option<usize> {
        clusters
            .serving(available.iter().copied(), &mut Failback::default(), Clock.now())
            .map(|serving| serving.cluster)
    }

    #[test]
    fn members_with_clusters_of_their_own_serve_in_order() {
        let clusters = Clusters::new(vec![0, 1, 2], 0);
        assert_eq!(serving(&clusters, &[true; 3]), Some(0));
        assert_eq!(serving(&clusters, &[false, false, true]), Some(2));
    }

    #[test]
    fn members_are_counted_in_their_clusters() {
        let clusters = Clusters::new(vec![0, 1, 0, 1], 60);
        assert_eq!(serving(&clusters, &[true; 4]), Some(0));
        assert_eq!(serving(&clusters, &[true, true, false, true]), Some(1), "60 % of two members are two");
        assert_eq!(serving(&clusters, &[true, false, false, true]), Some(0), "neither has enough");
        assert_eq!(serving(&clusters, &[false; 4]), None);
        assert_eq!(serving(&Clusters::single(2), &[false, true]), Some(0));
    }

    #[test]
    fn failback_is_delayed_only_while_the_serving_cluster_reaches_its_threshold() {
        let clusters = Clusters::new(vec![0, 1, 1], 60).with_failback_delay(Duration::from_secs(10));
        let (start, mut failback) = (Clock.now(), Failback::default());
        for (second, available, expected) in [
            (0, [false, true, true], 1),
            (1, [true, true, true], 1),
            (9, [false, true, true], 1),
            // The delay starts again.
            (10, [true, true, true], 1),
            (19, [true, true, true], 1),
            (20, [true, true, true], 0),
            (21, [false, true, true], 1),
            (22, [true, true, true], 1),
            (23, [true, true, false], 0),
        ] {
            let serving = clusters.serving(available, &mut failback, start + Duration::from_secs(second));
            assert_eq!(serving.map(|serving| serving.cluster), Some(expected), "second {second}");
        }
    }

    #[test]
    fn later_cluster_may_return_only_if_the_threshold_is_missed() {
        let clusters = Clusters::new(vec![0, 0, 1, 1], 60);
        let complete = clusters
            .serving([true, true, false, false], &mut Failback::default(), Clock.now())
            .expect("serves");
        assert!(!complete.may_be_replaced_by(1) && complete.may_be_replaced_by(0));
        let incomplete = clusters
            .serving([true, false, false, false], &mut Failback::default(), Clock.now())
            .expect("serves");
        assert!(incomplete.may_be_replaced_by(1));
    }
}
