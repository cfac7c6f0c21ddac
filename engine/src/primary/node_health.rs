//! This member's fitness to lead: its uptime, its disk, its monitored interfaces, and the decisions of
//! operators.

use super::Primary;
use crate::blocking;
use crate::blocking::BlockingTask;
use crate::context::{calls, ticks};
use keyraft_core::bounded_read;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Fitness, TokenHealth};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use tracing::warn;

/// What this member observes to determine its fitness.
pub struct NodeHealth {
    pub dir: PathBuf,
    /// The network interfaces that it monitors.
    pub interfaces: Vec<String>,
    state: Mutex<HealthState>,
}

struct HealthState {
    up_since: Instant,
    /// The result of the last check.
    last: Option<(MachineStatus, bool)>,
    stepped_down: Option<u64>,
    chosen: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MachineStatus {
    disk_healthy: bool,
    ports: u32,
    /// The number of monitored interfaces, which changes with the virtual addresses.
    monitored: usize,
}

impl NodeHealth {
    /// Creates the state of a member that starts now.
    pub fn new(dir: PathBuf, interfaces: Vec<String>, started: Instant) -> Self {
        let state = HealthState { up_since: started, last: None, stepped_down: None, chosen: None };
        Self { dir, interfaces, state: Mutex::new(state) }
    }

    /// An operator made this member step down in this term. None resets that. Returns the previous value.
    pub(super) fn note_stepped_down(&self, term: Option<u64>) -> Option<u64> {
        std::mem::replace(&mut self.state.lock().stepped_down, term)
    }

    /// An operator chose this member as primary, in this term.
    pub(super) fn note_chosen(&self, term: u64) {
        self.state.lock().chosen = Some(term);
    }

    /// Stores the result of a check. The uptime is reset when the token fails or an interface changes its
    /// state.
    fn update(&self, status: MachineStatus, token_works: bool, now: Instant) {
        let mut state = self.state.lock();
        let changed = state.last.is_some_and(|(before, worked)| {
            (before.monitored == status.monitored && before.ports != status.ports) || worked != token_works
        });
        if changed {
            state.up_since = now;
        }
        state.last = Some((status, token_works));
    }

    /// The problem with the disk of the data directory, according to the last check.
    pub(super) fn disk_finding(&self) -> Option<String> {
        let unfit = self.state.lock().last.is_some_and(|(status, _)| !status.disk_healthy);
        unfit.then(|| {
            format!("the disk of {} is read-only, or hangs: see the system's log", self.dir.display())
        })
    }

    pub(super) fn fitness(&self, now: Instant) -> Fitness {
        let state = self.state.lock();
        let uptime = now.saturating_duration_since(state.up_since);
        Fitness {
            uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
            disk_healthy: state.last.is_none_or(|(status, _)| status.disk_healthy),
            ports: state.last.map_or(0, |(status, _)| status.ports),
            stepped_down: state.stepped_down,
            chosen: state.chosen,
        }
    }
}

impl Primary {
    /// Says that this member's disk is full, and what helps.
    pub fn full_disk_finding(&self) -> Option<String> {
        self.cx.consensus.is_disk_full()?.then(|| {
            format!(
                "the disk of {} is full: free some space for {}, or delete keys or values and purge them",
                self.cx.named(self.cx.me),
                self.node_health.dir.display()
            )
        })
    }

    /// At the primary: finds out which of the disks that members report as unhealthy are full.
    async fn find_full_members(&self) {
        let asks = self.cx.leads() && self.cx.consensus.is_disk_full().is_some();
        let suspects = if asks { self.candidates.lock().with_unhealthy_disk() } else { Vec::new() };
        let answers = suspects.into_iter().filter(|member| *member != self.cx.me).map(|member| async move {
            let report = self.cx.call_member(member, calls::health_report(), limits::MEMBER_DEAD).await;
            report.ok()?.full_disk.map(|_| member)
        });
        let full = futures::future::join_all(answers).await;
        self.cx.consensus.set_full_members(full.into_iter().flatten().collect());
    }

    /// The configured interfaces and those of all virtual addresses. The order of an address does not matter, or its
    /// members would be preferred as the primary.
    fn monitored_interfaces(&self) -> Vec<String> {
        let mut names = self.node_health.interfaces.clone();
        self.cx
            .state
            .read(|state| names.extend(state.access().addresses().iter().map(|a| a.interface.clone())));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Keeps this member's fitness up to date.
    pub(super) async fn node_health_loop(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        let (mut was_healthy, mut stall) = (true, ApplyStall::default());
        let mut running_check: Option<BlockingTask<MachineStatus>> = None;
        loop {
            tick.tick().await;
            // A check that hangs blocks its thread, so there is only one at a time.
            let check = running_check.get_or_insert_with(|| {
                let (dir, interfaces) = (self.node_health.dir.clone(), self.monitored_interfaces());
                let store = self.cx.state.store();
                blocking::spawn_blocking(move || {
                    store.measure_disk();
                    check_machine(&dir, &interfaces)
                })
            });
            let result = tokio::time::timeout(limits::ATTEMPT, check).await;
            if result.is_ok() {
                running_check = None;
            }
            let is_stalled = stall.update(self.cx.consensus.apply_lag(), self.cx.clock.now());
            let status = match result {
                Ok(Ok(status)) => {
                    let is_full = self.cx.consensus.is_disk_full() == Some(true);
                    MachineStatus { disk_healthy: status.disk_healthy && !is_stalled && !is_full, ..status }
                }
                // The disk hangs.
                Ok(Err(_)) | Err(_) => MachineStatus {
                    disk_healthy: false,
                    ports: 0,
                    monitored: self.monitored_interfaces().len(),
                },
            };
            if was_healthy && !status.disk_healthy {
                let dir = self.node_health.dir.display();
                warn!(
                    code = Event::DiskUnhealthy.code(), %dir,
                    "the data directory's disk is full, read-only or hangs: another member should be primary"
                );
            }
            was_healthy = status.disk_healthy;
            let token_works = self.progress.token() == TokenHealth::Healthy;
            self.node_health.update(status, token_works, self.cx.clock.now());
            self.find_full_members().await;
        }
    }
}

/// Checks the machine. Blocks if the disk hangs.
fn check_machine(dir: &Path, interfaces: &[String]) -> MachineStatus {
    let up = |name: &&String| {
        let path = Path::new("/sys/class/net").join(name).join("operstate");
        let state = bounded_read::text(path, limits::SYSTEM_FILE_MAX_BYTES);
        // A loopback or tunnel interface does not know its state and always works.
        state.is_ok_and(|state| matches!(state.trim(), "up" | "unknown"))
    };
    let is_usable = |disk: rustix::fs::StatVfs| !disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
    MachineStatus {
        disk_healthy: rustix::fs::statvfs(dir).is_ok_and(is_usable),
        ports: u32::try_from(interfaces.iter().filter(up).count()).unwrap_or(u32::MAX),
        monitored: interfaces.len(),
    }
}

/// Detects a disk that hangs on writes: committed entries are not applied. Reads may still work, because they
/// come from the cache.
#[derive(Debug, Default)]
struct ApplyStall {
    /// The applied index at the last check, and since when it has not changed.
    lagging_index: Option<(u64, Instant)>,
    last_check: Option<Instant>,
}

impl ApplyStall {
    /// `lagging_index` is this member's applied index while a quorum has stored later entries. True if it has
    /// not changed for too long.
    fn update(&mut self, lagging_index: Option<u64>, now: Instant) -> bool {
        // If this process was stopped itself, it has not observed the time in between.
        let is_recent = |at| now.saturating_duration_since(at) < limits::ATTEMPT * 2;
        let was_running = self.last_check.is_some_and(is_recent);
        self.last_check = Some(now);
        let since = match (self.lagging_index, lagging_index) {
            (Some((before, since)), Some(index)) if before == index && was_running => since,
            _ => now,
        };
        self.lagging_index = lagging_index.map(|index| (index, since));
        now.saturating_duration_since(since) >= limits::ATTEMPT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use std::time::Duration;

    #[test]
    fn uptime_restarts_when_an_interface_or_the_token_fails() {
        let start = Clock.now();
        let health = NodeHealth::new(PathBuf::from("/"), Vec::new(), start);
        let at = |seconds| start + Duration::from_secs(seconds);
        let status = |ports| MachineStatus { disk_healthy: true, ports, monitored: 2 };
        let checks = [
            (status(2), true, 5, 5000),
            (status(1), true, 6, 0),
            (status(1), true, 8, 2000),
            (status(1), false, 9, 0),
            (MachineStatus { disk_healthy: false, ports: 1, monitored: 2 }, false, 10, 1000),
            (MachineStatus { monitored: 3, ..status(2) }, false, 11, 2000),
        ];
        for (status, works, second, uptime_ms) in checks {
            health.update(status, works, at(second));
            assert_eq!(health.disk_finding().is_none(), status.disk_healthy);
            let fitness = health.fitness(at(second));
            assert_eq!((fitness.uptime_ms, fitness.disk_healthy), (uptime_ms, status.disk_healthy));
        }
    }

    #[test]
    fn disk_counts_as_hung_if_committed_entries_are_not_applied() {
        let (start, mut stall) = (Clock.now(), ApplyStall::default());
        let mut is_stalled = |index, millis| stall.update(index, start + Duration::from_millis(millis));
        assert!(!is_stalled(Some(7), 0) && !is_stalled(Some(7), 1_900));
        assert!(is_stalled(Some(7), 2_000));
        // It makes progress, although it lags behind.
        assert!(!is_stalled(Some(8), 2_300) && !is_stalled(Some(9), 4_600));
        assert!(!is_stalled(None, 9_000) && !is_stalled(Some(9), 9_300));
    }

    #[test]
    fn counts_interfaces_that_are_up() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let status = check_machine(dir.path(), &["lo".into(), "no-such-interface".into()]);
        assert_eq!(status, MachineStatus { disk_healthy: true, ports: 1, monitored: 2 });
        assert!(!check_machine(&dir.path().join("missing"), &[]).disk_healthy);
    }
}
