//! What has to change so that a group matches a file. Pure. An invalid file has no plan. A part of a valid file
//! that the group is known to refuse is left out with its fault, so that it delays neither revocations nor other teams.

mod clients; // clients and their grants
mod keys; // keys and key rings
mod order; // which steps come first, and which wait for others
mod partitions; // partitions and their PINs
mod quotas; // the quotas of clients
mod settings; // options and host configurations
#[cfg(test)]
mod tests;
mod tls_keys; // the TLS keys of clients, and who may have them

use super::file::{ClientTable, Declared, Fault, KeyPath};
use super::present::Present;
use crate::command::key::creation::traits::KeyTraits;
use crate::command::key_ring::RingName;
use crate::exit::Exit;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClientRole, GroupOption, KeyAlgorithm, KeyDefaults, LoginMethod, ManagementChange, Name, NewClient,
    Options, Role,
};
use keyraft_protocol::Enrollment;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::path::PathBuf;

pub(super) use clients::short_name;
pub(super) use keys::usages;
use order::Subject;
pub(super) use order::{Pass, Turn};
pub(super) use tls_keys::HolderCheck;
use tls_keys::OwnKey;

type Planned<T = ()> = Result<T, Fault>;

/// What a plan depends on beside the file and the group.
#[derive(Default)]
pub struct Context {
    pub prune: bool,
    /// True if a lower `audit_keep_mib` may delete records.
    pub may_shorten_audit_log: bool,
    /// The time, for the expiry of certificates.
    pub now: UnixMillis,
    /// The clients whose folders an earlier run has begun and not completed.
    pub unfinished: BTreeSet<Name>,
}

/// The difference between a file and a group.
#[derive(Default)]
pub struct Plan {
    /// In the order of their execution.
    pub(super) steps: Vec<Step>,
    /// The removals that were left out, because they need `--prune`.
    pub(super) prunable: Vec<Change>,
    pub(super) warnings: Vec<String>,
    /// The parts of the file that have no steps, because they contradict the group.
    pub(super) faults: Vec<Fault>,
    /// What those parts would have created.
    missing: BTreeSet<Subject>,
}

pub(super) struct Step {
    pub change: Change,
    pub request: Request,
    /// True for a grant whose approval can be requested beside that of its new client.
    is_requested_early: bool,
    /// True if the later steps of its client wait for it.
    precedes_grants: bool,
    /// For a grant that gives an application a further partition.
    pub holders: Option<HolderCheck>,
}

/// A step as the command shows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Change {
    pub action: Verb,
    pub kind: &'static str,
    pub name: String,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub(super) enum Verb {
    Create,
    Change,
    Remove,
}

impl Verb {
    fn of(self, kind: &'static str, name: impl Display, detail: impl Display) -> Change {
        Change { action: self, kind, name: name.to_string(), detail: detail.to_string() }
    }
}

impl Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, kind, name, detail } = self;
        write!(f, "{action} {kind} {name}{}{detail}", if detail.is_empty() { "" } else { ": " })
    }
}

/// What a step asks of the group.
pub(super) enum Request {
    SetOption(GroupOption),
    Manage(ManagementChange),
    SetPin {
        at: KeyPath,
        partition: Name,
        role: Role,
        file: PathBuf,
    },
    CreateKey {
        partition: Name,
        algorithm: KeyAlgorithm,
        traits: KeyTraits,
    },
    CreateRing {
        ring: RingName,
        protect: bool,
    },
    /// For a client that has its own TLS key.
    Enroll(Enrollment),
    /// For a client whose TLS key is generated into a folder.
    AddClient {
        name: Name,
        new: NewClient,
        is_for_kmip: bool,
    },
    RemoveClient(Name),
    /// For a key by its label, which a step before it may create, or else for the partition.
    RecordUses {
        partition: Name,
        label: Option<String>,
        is_on: bool,
    },
}

type Grants = Vec<(Name, ClientRole)>;

/// The table of an application, with its values read.
struct Application<'a> {
    at: &'a KeyPath,
    name: Name,
    table: &'a ClientTable,
    login: Option<LoginMethod>,
    keys: Option<KeyDefaults>,
    own_key: Option<OwnKey>,
    /// In hexadecimal.
    tls_key: Option<String>,
    /// In seconds.
    overlap: Option<u32>,
}

fn role_in(grants: &[(Name, ClientRole)], partition: &Name) -> Option<ClientRole> {
    grants.iter().find(|(name, _)| name == partition).map(|(_, role)| *role)
}

struct Planner<'a> {
    file: &'a Declared,
    group: &'a Present,
    context: &'a Context,
    /// The group's options after the plan.
    options: Options,
    plan: Plan,
    /// The steps that need `--prune`.
    prunable: Vec<Step>,
}

/// Compares a file with a group.
pub fn plan(file: &Declared, group: &Present, context: &Context) -> Planned<Plan> {
    let mut planner = Planner {
        file,
        group,
        context,
        options: group.settings.options,
        plan: Plan::default(),
        prunable: Vec::new(),
    };
    planner.set_options()?;
    // The number of host configurations is limited, so those that no client has to leave first make room.
    planner.prune_host_configs(false);
    planner.put_host_configs()?;
    planner.put_partitions()?;
    planner.put_clients()?;
    planner.set_default_quotas()?;
    planner.prune_clients()?;
    planner.prune_host_configs(true);
    planner.prune_partitions();
    let Planner { mut plan, mut prunable, .. } = planner;
    [&mut plan.steps, &mut prunable]
        .into_iter()
        .for_each(|steps| steps.sort_by_key(|step| !step.is_urgent()));
    Ok(Plan { prunable: prunable.into_iter().map(|step| step.change).collect(), ..plan })
}

impl Planner<'_> {
    /// All steps pass through here, so none removes anything without `--prune`.
    fn add(&mut self, change: Change, request: Request) {
        let is_left_out = change.action == Verb::Remove && !self.context.prune;
        let steps = if is_left_out { &mut self.prunable } else { &mut self.plan.steps };
        steps.push(Step {
            change,
            request,
            is_requested_early: false,
            precedes_grants: false,
            holders: None,
        });
    }

    fn manage(&mut self, change: Change, request: ManagementChange) {
        self.add(change, Request::Manage(request));
    }

    /// Plans one part of the file, or else records its fault and returns false. Only an invalid value is an error.
    fn attempt(&mut self, part: impl FnOnce(&mut Self) -> Planned) -> Planned<bool> {
        let (steps, warnings) = (self.plan.steps.len(), self.plan.warnings.len());
        match part(self) {
            Err(fault) if fault.error.exit != Exit::Usage => {
                self.plan.steps.truncate(steps);
                self.plan.warnings.truncate(warnings);
                self.plan.faults.push(fault);
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    /// False if a table would have too many entries, so that it gets no new ones.
    fn has_room<T: Ord>(&mut self, table: &str, all: impl Iterator<Item = T>, max: usize) -> bool {
        let count = BTreeSet::from_iter(all).len();
        let why = format!("{count} would exceed the limit of {max}, so none is added");
        self.plan.faults.extend((count > max).then(|| KeyPath::of(table).refused(why, "remove some first")));
        count <= max
    }

    /// Says why `--prune` does not remove something.
    fn keep(&mut self, what: impl Display, why: impl Display) {
        self.plan
            .warnings
            .extend(self.context.prune.then(|| format!("{what} is not in the file, but stays: {why}")));
    }

    /// A reference to something outside the file is valid only as long as nothing is pruned. Somebody else may have deleted
    /// that, so its lack stops only the steps that need it.
    fn check_reference(
        &mut self,
        at: &KeyPath,
        (table, subject): (String, Subject),
        is_declared: bool,
        exists: bool,
    ) -> Planned {
        let (why, help) = (format!("the file has no table [{table}]"), "add it, or correct the name");
        if !is_declared && self.context.prune {
            return Err(at.invalid(format!("{why}: {help}")));
        }
        if !is_declared && !exists {
            self.plan.faults.push(at.refused(format!("{why}, and the group lacks it too"), help));
            self.plan.missing.insert(subject);
        }
        Ok(())
    }
}
