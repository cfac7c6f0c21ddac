//! A member whose machine repeatedly stops for a moment, like an overloaded one. It was the leader before,
//! and because of its uptime it remains the best candidate.

use super::leaks::PlaintextSearch;
use super::run::{form, in_simulation};
use super::simulation::Simulation;
use crate::limits;
use crate::rng::Rng;
use crate::workload::mark;
use keyraft_core::domain::Options;
use keyraft_protocol::{Answer, ClientRequest, GroupStatus};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const MEMBERS: usize = 3;
/// How long the machine stops: long enough for the others to elect another leader.
const STALL_TIME: Duration = Duration::from_millis(700);
/// How long it runs in between.
const RUN_TIME: Duration = Duration::from_secs(4);

/// Simulates a group of three in which the leader's machine stops repeatedly, and returns the number of
/// leader changes. Needs a separate process, like [`super::simulate`].
///
/// # Errors
/// The group could not be created, or the simulation itself fails.
pub fn leader_changes(seed: u64, time: Duration) -> Result<u32, String> {
    in_simulation(seed, |dir| stall(seed, time, dir))
}

fn stall(seed: u64, time: Duration, dir: &Path) -> Result<u32, String> {
    let mut rng = Rng::new(seed);
    let search = Arc::new(PlaintextSearch::new(mark(seed)));
    let mut simulation = Simulation::new(MEMBERS, dir, &mut rng, &search)?;
    form(&mut simulation, Options::default())?;
    let leader = status(&mut simulation, 0)?.primary.and_then(|member| simulation.network.machine_of(member));
    let leader_index = leader.ok_or("the group has no leader")?;
    let end = simulation.now() + time;
    while simulation.now() < end {
        for (paused, time) in [(true, STALL_TIME), (false, RUN_TIME)] {
            simulation.machines.get_mut(leader_index).ok_or("there is no such machine")?.pause(paused);
            simulation.advance(time)?;
        }
    }
    Ok(status(&mut simulation, (leader_index + 1) % MEMBERS)?.leader_changes)
}

fn status(simulation: &mut Simulation, index: usize) -> Result<GroupStatus, String> {
    match simulation.operator_request(index, ClientRequest::Status, limits::OBSERVATION_TIMEOUT * 5)? {
        Ok(Answer::Status(status)) => Ok(*status),
        other => Err(format!("member {index} does not show the group: {other:?}")),
    }
}
