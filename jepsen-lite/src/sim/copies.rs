//! Copies of running members, as after cloning a virtual machine, and what is required of them.

use super::simulation::Simulation;
use crate::limits::{COPY_REFUSAL_TIMEOUT, OBSERVATION_TIMEOUT};
use keyraft_core::domain::Generation;
use keyraft_protocol::{Answer, ClientRequest};

/// Starts a copy of a member, and waits until it is refused. The inner error says what went wrong.
pub fn start(
    simulation: &mut Simulation,
    member: usize,
    keeps_address: bool,
) -> Result<Result<(), String>, String> {
    let index = simulation.machines.len() + member;
    let mut copy = simulation.machines[member].copy(index, keeps_address)?;
    copy.start(simulation.now())?;
    simulation.copies.push(copy);
    let end = simulation.now() + COPY_REFUSAL_TIMEOUT;
    while simulation.now() < end {
        if serves(simulation, index)? {
            return Ok(Err(format!("the copy of member {member} serves")));
        }
        if copies(simulation, index)? == Some(true) && copies(simulation, member)? == Some(false) {
            return Ok(Ok(()));
        }
    }
    let is_unreported = copies(simulation, index)? == Some(true) && copies(simulation, member)?.is_none();
    if is_unreported && has_missed_rotation(simulation, index, member)? {
        return Ok(Ok(()));
    }
    Ok(Err(format!("the copy of member {member} is not refused and reported")))
}

/// Ends the copy of a member, which must still be refused, whatever has happened to the original.
pub fn end(simulation: &mut Simulation, member: usize) -> Result<Result<(), String>, String> {
    let index = simulation.machines.len() + member;
    let is_refused = copies(simulation, index)? == Some(true) && !serves(simulation, index)?;
    for mut copy in simulation.copies.extract_if(.., |copy| copy.index == index) {
        copy.kill();
    }
    simulation.network.remove(index);
    Ok(if is_refused { Ok(()) } else { Err(format!("the copy of member {member} is no longer refused")) })
}

/// If the process on a machine reports a copy: whether that is itself.
fn copies(simulation: &mut Simulation, index: usize) -> Result<Option<bool>, String> {
    Ok(match simulation.operator_request(index, ClientRequest::Copies, OBSERVATION_TIMEOUT)? {
        Ok(Answer::Copies { is_copy, findings }) if !findings.is_empty() => Some(is_copy),
        _ => None,
    })
}

/// Such a copy cannot connect to the members any more, so they cannot report it.
fn has_missed_rotation(simulation: &mut Simulation, copy: usize, original: usize) -> Result<bool, String> {
    let generations = generation(simulation, copy)?.zip(generation(simulation, original)?);
    Ok(generations.is_some_and(|(of_copy, of_original)| of_copy < of_original))
}

fn generation(simulation: &mut Simulation, index: usize) -> Result<Option<Generation>, String> {
    Ok(match simulation.operator_request(index, ClientRequest::Status, OBSERVATION_TIMEOUT)? {
        Ok(Answer::Status(status)) => Some(status.smk.current),
        _ => None,
    })
}

fn serves(simulation: &mut Simulation, index: usize) -> Result<bool, String> {
    let member = simulation.network.member_at(index);
    Ok(match simulation.operator_request(index, ClientRequest::HealthReports, OBSERVATION_TIMEOUT)? {
        Ok(Answer::HealthReports(rows)) => rows
            .iter()
            .any(|row| Some(row.member) == member && row.report.as_ref().is_some_and(|own| own.serves)),
        _ => false,
    })
}
