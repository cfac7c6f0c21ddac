//! The steps about approval rules and approvers. No command may run too early, or twice.

use super::approvers::{NAMES, THIRD};
use super::operator::{Check, Checked, Life, request_of};
use super::site::block_on;
use super::state::{Change, State};
use super::view::View;
use keyraft_core::domain::{ApprovalId, ClusterEpoch, Feature};
use keyraft_engine::transport::pki;
use keyraft_node::member_client::Requests;
use keyraft_protocol::typed;
use serde_json::Value;

/// An invitation that no other step asks for.
const LATER: &str = "invite --life 61s";

impl Life<'_> {
    /// Sets or removes the rule of a partition, or with `group` that of the group.
    pub fn set_rule(&mut self, at: usize, scope: &str, is_set: bool) -> Checked {
        if !self.confirmed.contains_key(&at) {
            return Ok(());
        }
        self.add_approvers(at);
        if is_set && self.confirmed[&at].status.epoch > ClusterEpoch(1) && !self.replace_approvers(at) {
            return Ok(());
        }
        let partition = (scope != "group").then(|| scope.to_string());
        let option = partition.as_ref().map(|name| format!("--partition {name}")).unwrap_or_default();
        let verb = if is_set { "set --required 2 --approvers ann,bob,eve" } else { "reset" };
        self.change(at, &format!("approval {verb} {option}"), &Change::SetRule(partition, is_set))
    }

    /// A restored group refuses a rule whose approvers still have their old keys. True if all have new ones.
    fn replace_approvers(&mut self, at: usize) -> bool {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(3));
        let mut is_done = true;
        for approver in 0..NAMES.len() {
            is_done &= block_on(self.site, self.values.approvers.replace_key(member, approver)).is_ok();
        }
        self.approvals.may_have_leftovers |= !is_done;
        is_done
    }

    /// True if the group then lists the third one.
    fn add_approvers(&mut self, at: usize) -> bool {
        let socket = self.site.socket(at);
        let member = Requests::new(&socket, self.patience(3));
        for (approver, name) in NAMES.into_iter().enumerate() {
            let request =
                pki::signing_request(&self.values.approvers.key(approver).borrow()).expect("is valid");
            let add = typed::add_operator(name.parse().expect("is a name"), request, true);
            let _ = block_on(self.site, member.request(add));
        }
        let listed = block_on(self.site, member.request(typed::operators())).unwrap_or_default();
        listed.iter().any(|(name, _)| name.to_string() == NAMES[THIRD])
    }

    /// Suspends or resumes the third approver. While it is suspended, it must not be able to approve its own return.
    pub fn suspend_approver(&mut self, at: usize, suspends: bool) -> Checked {
        let is_supported = |view: &View| view.status.supports(Feature::SuspendedOperators);
        if !self.confirmed.get(&at).is_some_and(is_supported) || !self.add_approvers(at) {
            return Ok(());
        }
        let line = format!("operator {} {}", if suspends { "suspend" } else { "resume" }, NAMES[THIRD]);
        let is_guarded = |state: &State| state.is_approver_suspended && !state.rules.is_empty();
        if !suspends
            && self.is_ok
            && !self.approvals.may_have_leftovers
            && self.model.possible().iter().all(|one| is_guarded(&one.state))
            && let Some(id) = request_of(&self.command_once(at, &line))
        {
            let socket = self.site.socket(at);
            let member = Requests::new(&socket, self.patience(3));
            if let Ok(row) = block_on(self.site, member.approval(id)) {
                let approval = self.values.approvers.sign(&row.status.request, THIRD);
                if block_on(self.site, member.request(typed::approve(id, approval))).is_ok() {
                    return Check::Effects.fails("a suspended operator has approved a request");
                }
                self.count("approvals of a suspended operator refused");
            }
        }
        self.change(at, &line, &Change::SuspendApprover(suspends))
    }

    /// Approves what a peer has asked for.
    pub fn approve_all(&mut self, at: usize) {
        let list = self.command_once(at, "approval list").unwrap_or_default();
        let of_peer = |row: &&Value| {
            ["remove the member", "valid for 5m"].iter().any(|text| row["steps"].to_string().contains(text))
        };
        for row in list["requests"].as_array().into_iter().flatten().filter(of_peer) {
            let id = ApprovalId(row["request"].as_u64().unwrap_or_default());
            let _ = self.approve(at, id, 0) && self.approve(at, id, 1);
        }
    }

    /// Runs a command whose approval stays open across other steps. It must run exactly once for each approval.
    pub fn run_later(&mut self, at: usize, approves: bool) -> Checked {
        let is_certain = self.is_ok && self.model.possible().iter().all(|one| !one.state.rules.is_empty());
        let expected = self.approvals.is_later_approved.take().filter(|_| is_certain);
        let result = self.command_once(at, LATER);
        let is_approved = match (request_of(&result), result.is_ok(), expected) {
            (_, true, Some(false)) => {
                return Check::Effects.fails("an invitation was created without approval");
            }
            (Some(_), _, Some(true)) => return Check::Effects.fails("the approval of an invitation is lost"),
            (Some(id), ..) if approves => {
                (self.approve(at, id, 0) && self.approve(at, id, 1)).then_some(true)
            }
            // The next request must not count the approvals of a cancelled one.
            (Some(id), ..) => {
                let _ = self.approve(at, id, 0) && self.approve(at, id, 1);
                self.command_once(at, &format!("approval cancel {id}")).is_ok().then_some(false)
            }
            (None, false, _) => None,
            _ => Some(false),
        };
        if expected == Some(true) {
            self.count("approvals that were used later");
        }
        self.approvals.is_later_approved = is_approved.filter(|_| is_certain);
        Ok(())
    }
}
