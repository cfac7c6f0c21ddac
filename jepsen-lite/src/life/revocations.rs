//! A revocation that was reported as final holds at every member: also at one that is isolated, was down, or was removed.

use super::operator::{Check, Checked, Life};
use super::site::{Action, block_on};
use super::state::{Change, Place};
use crate::observations::encrypt;
use futures::future::join_all;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::{Feature, MemberId, ObjectId};
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::Requests;
use keyraft_protocol::{ClientRequest, SlotCall, SlotRequest};
use serde_json::Value;

/// How many of the last deleted keys are tried after every step.
const TRIED_KEYS: usize = 2;

/// True if a command has made its change, but says that a member may lack it.
pub fn is_made_but_not_final(error: &CommandError) -> bool {
    error.exit == Exit::NotFinal && error.message.starts_with("the change was made")
}

/// The removed members that `status` waits for.
pub fn undeclared(status: &Value) -> Vec<String> {
    let machines = status["absent_machines"].as_array().into_iter().flatten();
    let lacking = machines
        .filter(|it| it["removed"] == true && it["lacks"].as_array().is_some_and(|all| !all.is_empty()));
    lacking.filter_map(|machine| machine["member"].as_str().map(Into::into)).collect()
}

impl Life<'_> {
    /// True if the members that were confirmed before this step record what is final. After a rollback, a disk may have
    /// lost what its member has confirmed.
    pub fn promises_finality(&self) -> bool {
        let mut views = self.confirmed.values().peekable();
        !self.model.may_have_forked
            && views.peek().is_some()
            && views.all(|view| view.status.supports(Feature::Finality))
    }

    /// An operator's change was reported as done, and so as final.
    pub fn note_final(&mut self, change: &Change) {
        let is_revocation = matches!(
            change,
            Change::Delete { .. }
                | Change::RemoveApplication
                | Change::SetRole(_, _, None)
                | Change::SetPin(..)
        );
        if !is_revocation || !self.promises_finality() {
            return;
        }
        self.count("final revocations");
        self.model.note_applied_by(&self.members());
        self.is_application_revoked |= matches!(change, Change::RemoveApplication);
        if let Change::Delete { place, .. } = change {
            self.deleted_keys.extend(self.handle_of(place));
            self.deleted_keys.drain(..self.deleted_keys.len().saturating_sub(TRIED_KEYS));
        }
    }

    /// The handle of the only key that was at a place before this step.
    fn handle_of(&self, place: &Place) -> Option<(Place, ObjectId)> {
        let view = self.confirmed.values().next().filter(|_| self.model.undecided() == 0)?;
        let value = view.state.keys_at(place).next()?.value;
        view.handles.iter().find(|(_, known)| **known == value).map(|(handle, _)| (place.clone(), *handle))
    }

    /// Every running member without a quorum is asked to use the keys whose deletion was final.
    pub fn check_deleted_keys(&mut self) -> Checked {
        if self.model.may_have_forked {
            self.deleted_keys.clear();
        }
        let alone = Vec::from_iter(self.running().into_iter().filter(|at| !self.confirmed.contains_key(at)));
        let keys = self.deleted_keys.clone();
        for (at, (place, handle)) in alone.into_iter().flat_map(|at| keys.iter().map(move |key| (at, key))) {
            self.count("deleted keys tried without a quorum");
            if self.uses_any(at, &[(place.partition.clone(), *handle)]) {
                return Check::Finality
                    .fails(format!("m{at} uses {place}, whose deletion was reported as final"));
            }
        }
        Ok(())
    }

    /// The application tries every running member, whether it was removed or not.
    pub fn check_removed_application(&mut self) -> Checked {
        // It may have been added again.
        self.is_application_revoked &=
            !self.model.may_have_forked && self.model.possible().iter().all(|one| !one.state.has_application);
        let name = "web".parse().expect("is a name");
        // Before it is first added, a member without a quorum would only keep it waiting.
        let is_known = self.is_application_revoked || self.model.state().is_some_and(|it| it.has_application);
        for at in self.running().into_iter().filter(|_| is_known) {
            let Some(connection) = self.site.application_connection(at, &name) else { continue };
            let info = ClientRequest::Slot(SlotCall::new(SlotRequest::Info).into());
            let member = Requests::new(&connection, self.patience(1));
            let is_served = block_on(self.site, member.send(info)).is_ok();
            match (is_served, self.is_application_revoked) {
                (true, true) => {
                    return Check::Finality
                        .fails(format!("m{at} serves the client, whose removal was reported as final"));
                }
                (true, false) => self.count("calls of the client"),
                (false, true) => self.count("calls of the removed client refused"),
                (false, false) => {}
            }
        }
        Ok(())
    }

    /// A member whose removal was final is cut off, so that nobody can tell it any more, and asked to use the keys.
    pub fn check_removed_machine(&mut self, machine: usize) -> Checked {
        if !self.site.is_simulated() || !self.machines[machine].is_running || !self.promises_finality() {
            return Ok(());
        }
        self.act(machine, Action::Isolate(true));
        let places = self.model.state().into_iter().flat_map(|state| &state.keys).map(|key| &key.place);
        let keys =
            places.filter_map(|place| self.handle_of(place)).map(|(place, handle)| (place.partition, handle));
        let keys = Vec::from_iter(keys.take(TRIED_KEYS));
        self.count("removed machines tried");
        match self.uses_any(machine, &keys) {
            true => Check::Finality
                .fails(format!("m{machine} uses a key after its removal was reported as final")),
            false => Ok(()),
        }
    }

    /// True if the member on a machine itself uses one of these keys, each in the partition with that name.
    fn uses_any(&mut self, machine: usize, keys: &[(String, ObjectId)]) -> bool {
        let socket = self.site.socket(machine);
        let member = Requests::new(&socket, self.patience(1));
        let id = self.machines[machine]
            .member
            .as_ref()
            .and_then(|id| id.strip_prefix('m')?.parse().ok())
            .map(MemberId);
        let attempts = keys.iter().map(async |(partition, handle)| {
            let objects =
                ObjectClient::new(member, 0).in_partition_named(&partition.parse().ok()?).await.ok()?;
            encrypt(&objects.at(id), *handle).await.ok()
        });
        block_on(self.site, join_all(attempts)).iter().any(Option::is_some)
    }
}
