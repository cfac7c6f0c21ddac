//! The time by which tokens and JWTs expire.
//!
//! A member asks the others for their wall clocks. If a majority agrees, it takes their median, and counts on from there
//! by its boot clock. So its own wall clock matters only until it has heard a majority once.

use crate::context::{Context, calls};
use futures::future::join_all;
use keyraft_core::clock::{BootTime, MemberClock, UnixMillis};
use keyraft_core::limits;
use keyraft_core::time_format::millis;
use parking_lot::Mutex;
use std::time::Duration;

/// How often the clocks are compared, in a group that has tokens or bindings.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);

/// An agreed time, and this member's boot clock at that moment.
#[derive(Clone, Copy)]
struct Reading(UnixMillis, BootTime);

impl Reading {
    fn at(self, boot: BootTime) -> UnixMillis {
        UnixMillis(self.0.0.saturating_add(millis(boot.0.saturating_sub(self.1.0))))
    }
}

#[derive(Default)]
pub(super) struct GroupTime {
    /// The first agreement of this process, and the latest.
    agreed: Mutex<Option<[Reading; 2]>>,
    /// When the clocks were last compared.
    compared: tokio::sync::Mutex<Option<BootTime>>,
}

impl GroupTime {
    pub fn now(&self, clock: &MemberClock) -> UnixMillis {
        self.agreed.lock().map_or_else(|| clock.unix(), |[_, latest]| latest.at(clock.boot()))
    }

    /// The present by the first and by the latest agreement. They differ after most clocks have jumped, which in a group of
    /// one takes a single mistake.
    pub fn by_both_agreements(&self, clock: &MemberClock) -> Option<[UnixMillis; 2]> {
        self.agreed.lock().map(|both| both.map(|reading| reading.at(clock.boot())))
    }

    /// Precedes a decision, because a group without tokens compares no clocks.
    pub async fn learn(&self, cx: &Context) {
        let is_recent = |[_, latest]: [Reading; 2]| cx.clock.boot().0 < latest.1.0 + 2 * COMPARISON_INTERVAL;
        if !self.agreed.lock().is_some_and(is_recent) {
            self.compare_if_due(cx).await;
        }
    }

    pub async fn compare_if_due(&self, cx: &Context) {
        let mut compared = self.compared.lock().await;
        if compared.is_some_and(|last| cx.clock.boot().0 < last.0 + COMPARISON_INTERVAL) {
            return;
        }
        let members = cx.members();
        let read = |member| async move {
            let time = match member == cx.me {
                true => cx.clock.unix(),
                false => {
                    cx.call_member(member, calls::health_report(), limits::HEALTH_REPORT_TIMEOUT)
                        .await
                        .ok()?
                        .clock
                }
            };
            Some(Reading(time, cx.clock.boot()))
        };
        let readings = join_all(members.iter().copied().map(read)).await;
        let boot = *compared.insert(cx.clock.boot());
        let times = readings.into_iter().flatten().map(|reading| reading.at(boot)).collect();
        if let Some(latest) = agreed_time(times, members.len()).map(|time| Reading(time, boot)) {
            let mut agreed = self.agreed.lock();
            *agreed = Some([agreed.map_or(latest, |[first, _]| first), latest]);
        }
    }
}

/// The median of a majority of clocks that lie within the tolerance of each other.
fn agreed_time(mut times: Vec<UnixMillis>, members: usize) -> Option<UnixMillis> {
    times.sort_unstable();
    let spread = |clocks: &&[UnixMillis]| clocks[clocks.len() - 1].0 - clocks[0].0;
    let closest = times.windows(members / 2 + 1).min_by_key(spread)?;
    (spread(&closest) <= millis(limits::CLOCK_TOLERANCE)).then(|| closest[closest.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_sets_the_time() {
        let (now, wrong) = (1_000_000, 9_000_000);
        let cases: [(&[u64], usize, Option<u64>); 7] = [
            (&[now], 1, Some(now)),
            (&[wrong, now, now + 5], 3, Some(now + 5)),
            (&[now + 5, 0, now], 3, Some(now + 5)),
            (&[now, now], 3, Some(now)),
            (&[now, wrong], 3, None),
            (&[wrong], 3, None),
            (&[], 0, None),
        ];
        for (clocks, members, expected) in cases {
            let times = clocks.iter().copied().map(UnixMillis).collect();
            assert_eq!(agreed_time(times, members), expected.map(UnixMillis), "{clocks:?} of {members}");
        }
    }
}
