//! Clients that belong to a member's machine. They have no part in the model: each ends with its member, and not before.

use super::model::Outcome;
use super::run::{Check, Checked, Life};
use super::state::Change;
use keyraft_core::domain::{Feature, MemberId, Name};
use std::collections::BTreeMap;

/// Each client with the member to whose machine it belongs.
pub type MachineClients = BTreeMap<Name, MemberId>;

impl Life<'_> {
    /// Adds a client, and gives it to the member on `machine`.
    pub fn add_machine_client(&mut self, at: usize, machine: usize, number: u32) -> Checked {
        let is_supported =
            self.confirmed.get(&at).is_some_and(|view| view.status.supports(Feature::ClientOrigins));
        let Some(member) = self.machines[machine].member.clone().filter(|_| is_supported) else {
            return Ok(());
        };
        // With its `m`, the id could be the name of another member.
        let member = member.trim_start_matches('m');
        let add = format!("client add host-{number} --out {}", self.new_file());
        for line in [add, format!("client set host-{number} --machine {member}")] {
            let execute = |life: &mut Self| life.command(at, &line).map(drop);
            if self.change_by(at, &Change::OtherClient, true, execute)? != Outcome::Done {
                break;
            }
        }
        Ok(())
    }

    /// Those that the confirmed members list.
    pub fn machine_clients(&self) -> MachineClients {
        self.confirmed.values().flat_map(|view| view.machine_clients.clone()).collect()
    }

    /// `before` are the clients before the last step.
    pub fn check_machine_clients(&mut self, before: &MachineClients) -> Checked {
        for (at, view) in &self.confirmed {
            let is_member = |id: &MemberId| view.status.members.iter().any(|row| row.member == *id);
            if let Some((name, id)) = view.machine_clients.iter().find(|(_, id)| !is_member(id)) {
                return Check::Effects
                    .fails(format!("m{at} lists the client {name}, although {id} has left"));
            }
        }
        let now = self.machine_clients();
        if !self.confirmed.is_empty() && before.keys().any(|name| !now.contains_key(name)) {
            self.count("clients of machines ended");
        }
        Ok(())
    }
}
