//! Callers and members in simulated time, to test how policies react to a slow member and to long calls.

use super::tests::rng;
use super::{Balancer, Clusters, Ranking};
use crate::health::{Call, CallOutcome, Class, HealthTracker};
use keyraft_core::clock::Clock;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// The call of a caller, by the time of its end. The earliest end is the greatest value.
type Running = (Reverse<Instant>, usize);

/// Callers that send the next call as soon as the last one is answered. A member serves one call at a time.
struct Simulation {
    balancer: Balancer,
    health: HealthTracker,
    rng: Box<dyn FnMut() -> u64>,
    now: Instant,
    /// Duration of a call at each member.
    call_times: Vec<Duration>,
    free_at: Vec<Instant>,
    running: BinaryHeap<Running>,
    /// The current call of each caller.
    calls: Vec<Option<Call>>,
    /// Calls answered by each member, and all durations.
    served: Vec<u32>,
    times: Vec<Duration>,
}

impl Simulation {
    fn new(ranking: Ranking, call_times: &[Duration], callers: usize) -> Self {
        let now = Clock.now();
        let count = call_times.len();
        let mut simulation = Self {
            balancer: Balancer::new(ranking, vec![1; count], Clusters::single(count)),
            health: HealthTracker::new(&vec![0; count]),
            rng: Box::new(rng(42)),
            now,
            call_times: call_times.to_vec(),
            free_at: vec![now; count],
            running: BinaryHeap::new(),
            calls: vec![None; callers],
            served: vec![0; count],
            times: Vec::new(),
        };
        (0..callers).for_each(|caller| simulation.start_call(caller));
        simulation
    }

    fn start_call(&mut self, caller: usize) {
        let order = self.balancer.order(&self.health, (0, Class::Signing), self.now, &mut self.rng);
        let probed = order.probe_due.filter(|due| self.health.begin_probe(*due, self.now).is_some());
        let member = probed.unwrap_or(order.members[0]);
        let call = self.health.begin(member, Class::Signing, self.now);
        self.balancer.begin(&call);
        let end = self.free_at[member].max(self.now) + self.call_times[member];
        self.free_at[member] = end;
        self.running.push((Reverse(end), caller));
        self.calls[caller] = Some(call);
    }

    /// Runs for a while with fresh counters.
    fn run(&mut self, time: Duration) {
        let stop = self.now + time;
        self.served.fill(0);
        self.times.clear();
        while let Some((Reverse(end), caller)) = self.running.peek().copied().filter(|(end, _)| end.0 <= stop)
        {
            self.running.pop();
            self.now = end;
            let call = self.calls[caller].take().expect("a call is in progress");
            if self.health.end(&call, CallOutcome::Answered, end) {
                self.balancer.reset_member(call.member);
            }
            self.balancer.end(&call, true, end);
            self.served[call.member] += 1;
            self.times.push(end - call.started);
            self.start_call(caller);
        }
        self.now = stop;
    }

    fn share(&self, member: usize) -> f64 {
        f64::from(self.served[member]) / f64::from(self.served.iter().sum::<u32>())
    }

    fn p99(&mut self) -> Duration {
        self.times.sort_unstable();
        self.times[self.times.len() * 99 / 100]
    }
}

const SECOND: Duration = Duration::from_secs(1);

/// A slow member gets almost no calls after 5 s, callers hardly notice it, and its share is back within 15 s
/// after it recovered.
fn check_slow_and_recovered_member(call_time: Duration, callers: usize, slow_for: Duration) {
    let mut two = Simulation::new(Ranking::LeastBusy, &[call_time; 2], callers);
    two.run(20 * SECOND);
    let without_slow = two.p99();
    let mut three = Simulation::new(Ranking::LeastBusy, &[call_time; 3], callers);
    three.run(5 * SECOND);
    three.call_times[2] = call_time * 10;
    three.run(5 * SECOND);
    three.run(slow_for);
    let scenario = format!("{callers} callers of {call_time:?}");
    assert!(three.share(2) < 0.01, "{scenario}: the share of the slow member is {}", three.share(2));
    let with_slow = three.p99();
    assert!(
        with_slow <= without_slow.mul_f64(1.5),
        "{scenario}: p99 of {with_slow:?} instead of {without_slow:?}"
    );
    three.call_times[2] = call_time;
    three.run(15 * SECOND);
    three.run(5 * SECOND);
    assert!(three.share(2) > 0.25, "{scenario}: the share of the recovered member is {}", three.share(2));
}

#[test]
fn slow_member_is_avoided_and_regains_its_share() {
    for callers in [3, 8, 16, 48] {
        for millis in [5, 20] {
            check_slow_and_recovered_member(Duration::from_millis(millis), callers, 25 * SECOND);
        }
    }
}

/// Every policy distributes calls equally over equal members.
#[test]
fn equal_members_get_equal_shares_and_are_fully_used() {
    for (name, ranking) in Ranking::NAMES {
        if ranking == Ranking::SourceAffinity {
            continue;
        }
        for members in [2, 4, 8] {
            let call_time = Duration::from_millis(5);
            let mut simulation = Simulation::new(ranking, &vec![call_time; members], 16 * members);
            simulation.run(2 * SECOND);
            simulation.run(10 * SECOND);
            let served: u32 = simulation.served.iter().sum();
            let possible = members as f64 * 10.0 / call_time.as_secs_f64();
            assert!(f64::from(served) >= 0.95 * possible, "{name} with {members}: {served} of {possible}");
            for member in 0..members {
                let share = simulation.share(member) * members as f64;
                assert!((0.8..1.25).contains(&share), "{name} with {members}: {:?}", simulation.served);
            }
        }
    }
}

/// Long calls are spread over all members, however many short ones each of them has.
#[test]
fn long_calls_are_spread_over_all_members() {
    let (now, mut rng) = (Clock.now(), rng(7));
    let mut balancer = Balancer::new(Ranking::LeastBusy, vec![1; 3], Clusters::single(3));
    let mut health = HealthTracker::new(&[0; 3]);
    // At first, short calls were fastest at the first member.
    for (member, micros) in [(0, 10), (1, 100), (2, 100)] {
        let call = health.begin(member, Class::Quick, now);
        balancer.begin(&call);
        balancer.end(&call, true, now + Duration::from_micros(micros));
    }
    let mut pending = [0; 3];
    for _ in 0..30 {
        let member = balancer.order(&health, (0, Class::Long), now, &mut rng).members[0];
        balancer.begin(&health.begin(member, Class::Long, now));
        pending[member] += 1;
    }
    assert!(pending.iter().all(|count| (7..=13).contains(count)), "{pending:?}");
    // Long calls do not push short calls to other members.
    assert_eq!(balancer.order(&health, (0, Class::Quick), now, &mut rng).members.len(), 3);
    let firsts =
        (0..300).filter(|_| balancer.order(&health, (0, Class::Quick), now, &mut rng).members[0] == 0);
    assert!(firsts.count() > 150);
}
