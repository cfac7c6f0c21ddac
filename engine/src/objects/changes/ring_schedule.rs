//! Rotates the key rings that have a schedule.
//!
//! Each version carries its date, so a new primary knows what is due, and one rotation makes up for an outage of any length.
//! Wall clocks can be wrong, so every member also measures on its boot clock for how long a version has been the newest.

use crate::objects::Objects;
use crate::reconciler::ring_index::{RingIndex, RingKey};
use crate::timer::next_tick;
use futures::FutureExt;
use keyraft_core::clock::{BootTime, UnixMillis};
use keyraft_core::domain::{ObjectId, format_rotation};
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// The time between two looks at the rings with a schedule.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a rotation has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(120);
const SHORTEST_PERIOD: Duration = Duration::from_secs(*limits::RING_ROTATION_SECONDS.start());

/// The newest version of a ring, as this member has seen it.
#[derive(Clone, Copy)]
struct Watched {
    object: ObjectId,
    created: Option<UnixMillis>,
    period: Duration,
    /// When this member first saw it as the newest.
    since: BootTime,
    /// After a rotation, no date makes another one due for the shortest period. So clocks that disagree cause no storm.
    not_before: BootTime,
}

impl Watched {
    /// A version without a date, or with one that lies in the future, may have any age.
    fn is_due(&self, boot: BootTime, now: UnixMillis) -> bool {
        let age =
            self.created.and_then(|created| created.age(now)).map_or(Duration::MAX, Duration::from_millis);
        boot >= self.not_before && age.max(boot.0.saturating_sub(self.since.0)) >= self.period
    }
}

fn watch(
    rings: &RingIndex,
    before: &BTreeMap<RingKey, Watched>,
    now: BootTime,
) -> BTreeMap<RingKey, Watched> {
    let watched = rings.scheduled().filter_map(|(key, ring)| {
        let period = Duration::from_secs(ring.latest().settings.rotation_seconds);
        let (object, created) = ring.newest()?;
        let (since, not_before) = match before.get(key) {
            Some(same) if same.object == object => (same.since, same.not_before),
            Some(_) => (now, BootTime(now.0 + SHORTEST_PERIOD)),
            None => (now, now),
        };
        Some((key.clone(), Watched { object, created, period, since, not_before }))
    });
    watched.collect()
}

impl Objects {
    pub async fn rotate_rings_on_schedule(self: Arc<Self>) {
        let mut watched = BTreeMap::new();
        loop {
            next_tick(CHECK_INTERVAL).await;
            let clock = &self.cx.clock;
            watched = self.lookup.read_rings(|rings| watch(rings, &watched, clock.boot()));
            for ((_, ring), newest) in &mut watched {
                if !newest.is_due(clock.boot(), clock.unix())
                    || !self.cx.leads()
                    || self.cx.check_no_conflicts().is_err()
                {
                    continue;
                }
                let reason =
                    format!("is older than the period of {}", format_rotation(newest.period.as_secs()));
                if let Err(failure) = self.rotate_ring(newest.object, &reason).boxed().await {
                    newest.not_before = BootTime(clock.boot().0 + FAILURE_PAUSE);
                    let object = newest.object;
                    warn!(
                        code = Event::RotationDelayed.code(), %ring, %object, %failure,
                        "a key ring was not rotated, although its schedule says so"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    #[test]
    fn date_or_boot_clock_makes_a_rotation_due_but_not_right_after_another() {
        let (boot, unix) =
            (|hours| BootTime(Duration::from_secs(hours * HOUR)), |hours| UnixMillis(hours * HOUR * 1000));
        let period = Duration::from_secs(24 * HOUR);
        let day = Watched {
            object: ObjectId(1),
            created: Some(unix(100)),
            period,
            since: boot(5),
            not_before: boot(6),
        };
        assert_eq!([123, 124, 9000].map(|now| day.is_due(boot(7), unix(now))), [false, true, true]);
        assert!(day.is_due(boot(29), unix(101)), "the wall clock stands still");
        assert!(day.is_due(boot(7), unix(50)), "a clock that is ahead has dated it");
        assert!(Watched { created: None, ..day }.is_due(boot(7), unix(101)));
        assert!(!day.is_due(boot(5), unix(9000)) && !day.is_due(boot(5), unix(50)));
    }
}
