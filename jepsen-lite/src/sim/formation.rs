//! Machines that form their group themselves, during faults and the loss of disks.

use super::entropy;
use super::faults::FaultInjector;
use super::machine::PANICKED;
use super::probes::GroupObserver;
use super::simulation::Simulation;
use crate::history::Recorder;
use crate::nemesis::Fault;
use crate::rng::Rng;
use std::time::Duration;

/// The faults that a machine without a member can have. For such machines, [`Fault::Membership`] is the loss of a disk.
pub fn faults_of_peers() -> Vec<Fault> {
    let needs_member =
        |fault: &Fault| matches!(fault, Fault::Move | Fault::Copy | Fault::Ceremony | Fault::NewToken);
    Fault::ALL.iter().copied().filter(|fault| !needs_member(fault)).collect()
}

/// Runs one round of overlapping faults, and waits until all machines are members in sync. False if they are not.
///
/// # Errors
/// A process has panicked, or the simulation itself fails.
pub fn run_fault_round(simulation: &mut Simulation, faults: &[Fault], seed: u64) -> Result<bool, String> {
    let (observer, recorder) = (GroupObserver::default(), Recorder::new(entropy::elapsed));
    let until = simulation.now() + Duration::from_millis(1);
    let has_recovered =
        FaultInjector::new(simulation, &observer, &recorder, faults, Rng::new(seed), None).run(until)?;
    let history = format!("{:?}", recorder.history());
    if history.contains(PANICKED) { Err(history) } else { Ok(has_recovered) }
}
