//! Implements the start and end of each fault.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyraft_core::clock::Clock;

use super::cluster::Cluster;
use super::probes::GroupObserver;
use super::switch::LinkQuality;
use crate::limits;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::nemesis::{AppliedFault, Fault};
use crate::rng::Rng;

/// The faults that are available with real members.
pub const FAULTS: &[Fault] = &[
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::Loss,
    Fault::Duplicate,
    Fault::Delay,
    Fault::Clock,
    Fault::DiskFull,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::ErringDisk,
    Fault::Power,
    Fault::TokenLost,
    Fault::TokenSlow,
    Fault::TokenHung,
    Fault::TokenLying,
    Fault::Membership,
    Fault::Snapshot,
    Fault::Rotation,
    Fault::Ceremony,
    Fault::NewToken,
];

/// CKR_DEVICE_REMOVED.
const REMOVED: &str = "* fail 0x32\n";
/// Calls that change the objects in a token. If they return a wrong error, objects are left or missing.
const CHANGES: [&str; 4] = ["C_GenerateKey", "C_UnwrapKey", "C_WrapKey", "C_DestroyObject"];
/// Maximum change of a clock, seconds.
const CLOCK_SECONDS: u64 = 120;

/// True if the power of a member's disk is cut.
fn has_no_power(member: usize, active: &[AppliedFault]) -> bool {
    active.iter().any(|applied| applied.fault == Fault::Power && applied.members.contains(&member))
}

fn describe_failure(action: &str, applied: &AppliedFault, member: usize, why: &str) -> String {
    format!("the fault '{}' could not be {action} at member {member}: {why}", applied.fault.name())
}

/// Starts and ends faults.
pub struct FaultInjector<'a> {
    /// The affected members.
    pub cluster: &'a mut Cluster,
    /// Observations of the members.
    pub observer: &'a GroupObserver,
    /// Holds the ceremonies of a locked group.
    pub operator: Option<CeremonyOperator<String>>,
    /// Ends everything early.
    pub stop: &'a AtomicBool,
}

impl FaultInjector<'_> {
    /// Starts a fault. `active` are all active faults including this one.
    ///
    /// # Errors
    /// It could not be started, so the run would not test what it claims.
    pub fn begin(
        &mut self,
        applied: &AppliedFault,
        active: &[AppliedFault],
        rng: &mut Rng,
    ) -> Result<(), String> {
        if active.iter().any(|applied| applied.fault == Fault::Rotation) {
            let member = self.observer.primary().unwrap_or(0);
            match self.cluster.run_keyraft(member, &["--timeout", "5", "smk", "rotate"], self.stop) {
                Err(why) if active.len() == 1 && self.operator.is_none() => {
                    return Err(describe_failure("started", applied, member, &why));
                }
                // During other faults and ceremonies, it may not start.
                _ => std::thread::sleep(Duration::from_millis(rng.below(limits::ROTATION_LEAD_MS))),
            }
        }
        self.cluster
            .set_cut_links(active.iter().flat_map(|applied| applied.cut_links.iter().copied()).collect());
        if applied.fault == Fault::Snapshot {
            self.set_isolated_service("serve");
            self.set_isolated_service("fence");
        }
        for member in applied.members.iter().copied() {
            let no_power = has_no_power(member, active);
            self.begin_on_member(applied.fault, member, no_power, rng)
                .map_err(|why| describe_failure("started", applied, member, &why))?;
        }
        Ok(())
    }

    fn begin_on_member(
        &mut self,
        fault: Fault,
        member: usize,
        no_power: bool,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let cluster = &mut *self.cluster;
        let change_links = |change: &dyn Fn(&mut LinkQuality)| cluster.change_link_quality(member, change);
        match fault {
            Fault::Kill => cluster.kill(member),
            Fault::Pause => cluster.pause(member, true)?,
            Fault::Partition | Fault::Snapshot | Fault::Rotation | Fault::Ceremony => {}
            Fault::NewToken => cluster.replace_token(member, self.stop)?,
            Fault::Move | Fault::Copy => return Err("only the simulation has this fault".into()),
            Fault::Loss => {
                let loss = 5 + rng.below(20);
                change_links(&|quality| quality.loss = loss);
            }
            Fault::Duplicate => {
                let duplicate = 20 + rng.below(60);
                change_links(&|quality| quality.duplicate = duplicate);
            }
            Fault::Delay => {
                let delay_ms = 20 + rng.below(130);
                change_links(&|quality| quality.delay_ms = delay_ms);
            }
            Fault::Clock => {
                let seconds = i64::try_from(1 + rng.below(CLOCK_SECONDS)).unwrap_or(1);
                cluster.set_clock(member, if rng.below(2) == 0 { seconds } else { -seconds })?;
            }
            Fault::DiskFull => {
                // If another fault has cut the power, the disk cannot be filled.
                if !no_power {
                    cluster.disk(member)?.fill()?;
                }
            }
            Fault::SlowDisk => cluster.disk(member)?.slow_down(),
            Fault::HungDisk => cluster.disk(member)?.freeze()?,
            Fault::ErringDisk => cluster.disk(member)?.cut_power()?,
            Fault::Power => {
                cluster.pause(member, true)?;
                cluster.disk(member)?.cut_power()?;
                cluster.kill(member);
            }
            Fault::TokenLost => cluster.set_token_faults(member, REMOVED)?,
            Fault::TokenSlow => {
                cluster.set_token_faults(member, &format!("* delay {}\n", 5 + rng.below(26)))?
            }
            Fault::TokenHung => cluster.set_token_faults(member, "* hang\n")?,
            Fault::TokenLying => {
                let function = rng.choose(&CHANGES).copied().unwrap_or_default();
                cluster.set_token_faults(member, &format!("{function} lie 0x30\n"))?;
            }
            Fault::Membership => self.remove(member)?,
        }
        Ok(())
    }

    /// Changes an option of the group, for which every member writes a snapshot before it takes effect.
    /// During other faults no member may answer. Then the option does not change, and the next attempt causes
    /// the snapshot.
    fn set_isolated_service(&mut self, value: &str) {
        let arguments = ["--timeout", "2", "option", "set", "isolated_service", value];
        let succeeds = |member: usize| self.cluster.run_keyraft(member, &arguments, self.stop).is_ok();
        (0..self.cluster.count()).any(succeeds);
    }

    /// Another member removes it from the group, then its data is deleted.
    fn remove(&mut self, member: usize) -> Result<(), String> {
        let id = self.observer.id(member).ok_or_else(|| format!("member {member} has no id"))?.to_string();
        let other = (member + 1) % self.cluster.count();
        let end = Clock.now() + limits::COMMAND_TIMEOUT;
        while let Err(why) = self.cluster.run_keyraft(other, &["member", "remove", &id], self.stop) {
            if Clock.now() > end || self.stop.load(Ordering::Relaxed) {
                return Err(why);
            }
            // The primary cannot be removed, so it transfers its leadership first.
            let _ = self.cluster.run_keyraft(member, &["step-down"], self.stop);
        }
        self.cluster.wipe_member(member)
    }

    /// Ends a fault. `others` are the remaining active ones.
    pub fn end(&mut self, applied: &AppliedFault, others: &[AppliedFault]) -> Result<(), String> {
        self.cluster.set_cut_links(others.iter().flat_map(|other| other.cut_links.clone()).collect());
        if applied.fault == Fault::Snapshot {
            self.set_isolated_service("serve");
        }
        for member in applied.members.iter().copied() {
            let is_active = |faults: &[Fault]| {
                others.iter().any(|other| faults.contains(&other.fault) && other.members.contains(&member))
            };
            let result = self.end_on_member(applied.fault, member, has_no_power(member, others));
            result.map_err(|why| describe_failure("ended", applied, member, &why))?;
            let stays_down = is_active(&[Fault::Kill, Fault::Power, Fault::ErringDisk]);
            if applied.fault.needs_restart() && !stays_down {
                self.cluster.restart_if_exited(member)?;
                if is_active(&[Fault::Pause]) {
                    self.cluster.pause(member, true)?;
                }
            }
        }
        Ok(())
    }

    fn end_on_member(&mut self, fault: Fault, member: usize, no_power: bool) -> Result<(), String> {
        let cluster = &mut *self.cluster;
        let change_links = |change: &dyn Fn(&mut LinkQuality)| cluster.change_link_quality(member, change);
        match fault {
            Fault::Kill
            | Fault::Partition
            | Fault::Snapshot
            | Fault::Rotation
            | Fault::Ceremony
            | Fault::NewToken
            | Fault::Move
            | Fault::Copy => {}
            Fault::Pause => cluster.pause(member, false)?,
            Fault::Loss => change_links(&|quality| quality.loss = 0),
            Fault::Duplicate => change_links(&|quality| quality.duplicate = 0),
            Fault::Delay => change_links(&|quality| quality.delay_ms = 0),
            Fault::Clock => cluster.set_clock(member, 0)?,
            Fault::DiskFull => {
                if !no_power {
                    cluster.disk(member)?.delete_filler()?;
                }
                // The reserve may have been too small, and the member may be restarting.
                cluster.kill(member);
            }
            Fault::SlowDisk => cluster.disk(member)?.speed_up(),
            Fault::HungDisk => cluster.disk(member)?.thaw()?,
            Fault::Power | Fault::ErringDisk => {
                cluster.kill(member);
                cluster.disk(member)?.restore()?;
                cluster.disk(member)?.delete_filler()?;
            }
            Fault::TokenLost | Fault::TokenSlow | Fault::TokenHung | Fault::TokenLying => {
                cluster.set_token_faults(member, "")?;
            }
            Fault::Membership => {
                let other = (member + 1) % cluster.count();
                cluster.join(member, other, self.stop)?;
                self.observer.refresh_id(cluster, member)?;
            }
        }
        Ok(())
    }
}

// Runs without network namespaces: the released program and module as normal local processes of any user.
// Only faults of processes are possible.

/// The faults that are available in this type of run.
pub const OUTSIDE_FAULTS: &[Fault] = &[Fault::Kill, Fault::Pause];

/// A build with test hooks contains the name of this variable.
const TEST_HOOK: &[u8] = b"KEYRAFT_MUTANT";

/// Checks that a file was built for release, without test hooks.
///
/// # Errors
/// It contains test hooks, or cannot be read.
pub fn check_release_build(file: &Path) -> Result<(), String> {
    let bytes = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    if bytes.windows(TEST_HOOK.len()).any(|window| window == TEST_HOOK) {
        return Err(format!(
            "{} is built with test hooks, but --rung outside tests released files: build its package alone \
             with --release, and give its path with --keyraft or --module",
            file.display()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_with_test_hooks_is_refused() {
        let file = |bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().expect("is created");
            std::fs::write(file.path(), bytes).expect("is written");
            check_release_build(file.path())
        };
        assert_eq!(file(b"as it is shipped"), Ok(()));
        let why = file(&[b"\0\x01", TEST_HOOK, b"\0"].concat()).expect_err("has hooks");
        assert!(why.contains("test hooks") && why.contains("--release"), "{why}");
        let dir = tempfile::tempdir().expect("creates a directory");
        check_release_build(&dir.path().join("missing")).expect_err("is missing");
    }
}
