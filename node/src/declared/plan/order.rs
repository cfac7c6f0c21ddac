//! Which steps come first, and which wait for an earlier one that has not succeeded.

use super::{Plan, Request, Step, Verb};
use keyraft_core::domain::{
    ClientChange, ClientRole, KeyDefaults, LoginMethod, ManagementChange as M, Name, NewClient,
    PartitionChange as P, Principal,
};
use keyraft_protocol::{Enrollment, EnrollmentPurpose};
use std::collections::BTreeMap;

/// Something that one step prepares, and that later ones rely on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    HostConfig(Name),
    Partition(Name),
    /// By its partition and its label.
    Key(Name, String),
    /// It exists, has the TLS key that the file means, and has lost what the file takes away.
    Client(Principal),
}

impl Step {
    /// True if it takes access away. So does a new TLS key that ends the old ones at once.
    fn is_revocation(&self) -> bool {
        match &self.request {
            Request::RemoveClient(_) => true,
            Request::Enroll(Enrollment { purpose, .. }) => {
                matches!(purpose, EnrollmentPurpose::Renew { overlap_seconds: 0 })
            }
            Request::Manage(M::Partition(_, P::Grant(_, ClientRole::User))) => {
                self.change.action == Verb::Change
            }
            Request::Manage(change) => matches!(
                change,
                M::Partition(_, P::Revoke(_))
                    | M::RevokeOldKeys(_)
                    | M::SetLogin { method: LoginMethod::Pin, .. }
                    | M::Client(_, ClientChange::SetKeys(KeyDefaults::Protected))
            ),
            _ => false,
        }
    }

    /// An unfinished folder can be completed only while its client has the grant with which it was added.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_revocation()
            || self.change.action == Verb::Change && matches!(self.request, Request::AddClient { .. })
    }

    fn client(&self) -> Option<Principal> {
        match &self.request {
            Request::Manage(M::Partition(_, P::Grant(who, _) | P::Revoke(who)))
            | Request::Manage(M::SetQuotas { client: Some(who), .. } | M::ResetQuotas(Some(who))) => {
                Some(who.clone())
            }
            Request::Manage(
                M::BindClient { client: name, .. }
                | M::SetLogin { client: name, .. }
                | M::Client(name, _)
                | M::RevokeOldKeys(name),
            )
            | Request::Enroll(Enrollment { name, .. })
            | Request::AddClient { name, .. } => Some(Principal::of_application(name)),
            _ => None,
        }
    }

    fn new_client(&self) -> Option<&NewClient> {
        match &self.request {
            Request::AddClient { new, .. }
            | Request::Enroll(Enrollment { purpose: EnrollmentPurpose::Add(new), .. }) => Some(new),
            _ => None,
        }
    }

    fn prepares(&self) -> Option<Subject> {
        match &self.request {
            Request::Manage(M::PutHostConfig { name, .. }) => Some(Subject::HostConfig(name.clone())),
            Request::Manage(M::Partition(name, P::Create(_) | P::RefuseUnlocked(true))) => {
                Some(Subject::Partition(name.clone()))
            }
            Request::CreateKey { partition, traits, .. } => {
                Some(Subject::Key(partition.clone(), traits.label.clone()?))
            }
            _ if self.is_revocation() || self.precedes_grants || self.new_client().is_some() => {
                self.client().map(Subject::Client)
            }
            _ => None,
        }
    }

    fn needs(&self) -> Vec<Subject> {
        let (partition, host_config) = match &self.request {
            // A new key must not get a role that the file ends. No other revocation waits for anything.
            Request::Manage(_) if self.is_revocation() => return Vec::new(),
            Request::RecordUses { partition, label: Some(label), .. } => {
                return vec![
                    Subject::Partition(partition.clone()),
                    Subject::Key(partition.clone(), label.clone()),
                ];
            }
            Request::Manage(M::Partition(partition, _))
            | Request::SetPin { partition, .. }
            | Request::CreateKey { partition, .. }
            | Request::RecordUses { partition, .. } => (Some(partition.clone()), None),
            Request::CreateRing { ring, .. } => (Some(ring.partition.clone()), None),
            Request::Manage(M::BindClient { host_config, .. }) => (None, host_config.clone()),
            _ => self
                .new_client()
                .map(|new| (new.partition.clone(), new.host_config.clone()))
                .unwrap_or_default(),
        };
        let all = [
            partition.map(Subject::Partition),
            host_config.map(Subject::HostConfig),
            self.client().map(Subject::Client),
        ];
        all.into_iter().flatten().collect()
    }
}

/// What can be done about a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::declared) enum Turn {
    Now,
    /// It cannot succeed yet, but sending it opens its request for approval.
    RequestOnly,
    /// It waits for an earlier step.
    Later,
}

/// One pass through the steps of a plan.
pub(in crate::declared) struct Pass {
    /// What is not prepared, each with true if only an approval is missing.
    missing: BTreeMap<Subject, bool>,
}

impl Pass {
    pub fn through(plan: &Plan) -> Self {
        Self { missing: plan.missing.iter().map(|subject| (subject.clone(), false)).collect() }
    }

    pub fn turn_of(&self, step: &Step) -> Turn {
        let needs = step.needs();
        match Vec::from_iter(needs.iter().filter_map(|subject| self.missing.get_key_value(subject)))[..] {
            [] => Turn::Now,
            [(Subject::Client(_), true)] if step.is_requested_early => Turn::RequestOnly,
            _ => Turn::Later,
        }
    }

    /// Records that a step was not executed.
    pub fn leave(&mut self, step: &Step, awaits_approval: bool) {
        if let Some(subject) = step.prepares() {
            self.missing.entry(subject).or_insert(awaits_approval);
        }
    }
}
