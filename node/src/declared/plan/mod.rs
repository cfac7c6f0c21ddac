//! What has to change so that a group matches a file. Pure. An invalid file has no plan. A part of a valid file
//! that the group is known to refuse is left out with its fault, so that it delays neither revocations nor other teams.

mod clients; // clients and their grants
mod jwt_bindings; // the JWT bindings of clients
mod keys; // keys and key rings
mod partitions; // partitions, their PINs, and all quotas
mod scopes; // what grants name
mod settings; // options and host configurations
#[cfg(test)]
mod tests;
mod tls_keys; // the TLS keys of clients, and who may have them

pub(super) use clients::short_name;
pub(super) use keys::usages;
pub(super) use tls_keys::HolderCheck;

use super::file::{ClientTable, Declared, Fault, KeyPath};
use super::present::Present;
use crate::command::key::creation::traits::KeyTraits;
use crate::command::key_ring::RingPlace;
use crate::exit::Exit;
use keyraft_client::objects::rings::{RingChange, RingSpec};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::HttpLoginChange;
use keyraft_core::domain::{
    ClientChange, ClientRole, GrantScope, GroupOption, KeyAlgorithm, KeyDefaults, LoginMethod,
    ManagementChange, ManagementChange as M, Name, NewClient, Options, PartitionChange as P, Principal, Role,
};
use keyraft_protocol::{Enrollment, EnrollmentPurpose};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::path::PathBuf;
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
    /// True if a step may open a request for approval.
    is_guarded: bool,
}

pub(super) struct Step {
    pub change: Change,
    pub request: Request,
    /// True for a grant whose approval can be requested beside that of its new client.
    is_requested_early: bool,
    /// True if the later steps of its client wait for it.
    precedes_grants: bool,
    /// True for a grant that allows nothing new.
    narrows_scope: bool,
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
        ring: RingPlace,
        spec: RingSpec,
        protect: bool,
    },
    SetRing(RingPlace, RingChange),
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
    bindings: jwt_bindings::Bindings,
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
    /// The scopes that the file states for the client that is being planned, by partition.
    allowed: BTreeMap<Name, Option<GrantScope>>,
}

/// Compares a file with a group.
pub fn plan(file: &Declared, group: &Present, context: &Context) -> Planned<Plan> {
    let mut planner = Planner {
        file,
        group,
        context,
        options: group.settings.options,
        plan: Plan { is_guarded: !group.rules.active.is_empty(), ..Plan::default() },
        prunable: Vec::new(),
        allowed: BTreeMap::new(),
    };
    planner.set_options()?;
    // The number of host configurations is limited, so those that no client has to leave first make room.
    planner.prune_host_configs(false);
    planner.put_host_configs()?;
    planner.put_partitions()?;
    planner.check_roles()?;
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
            narrows_scope: false,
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

// Which steps come first, and which wait for an earlier one that has not succeeded.

/// Something that one step prepares, and that later ones rely on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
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
            Request::SetRing(_, change) => change.may_restrict(),
            Request::Enroll(Enrollment { purpose, .. }) => {
                matches!(purpose, EnrollmentPurpose::Renew { overlap_seconds: 0 })
            }
            Request::Manage(M::Partition(_, P::Grant(_, ClientRole::User))) => {
                self.change.action == Verb::Change
            }
            Request::Manage(M::Partition(_, P::GrantScope(..))) => self.narrows_scope,
            Request::Manage(change) => matches!(
                change,
                M::Partition(_, P::Revoke(_))
                    | M::RevokeOldKeys(_)
                    | M::HttpLogin(_, HttpLoginChange::Unbind(_))
                    | M::SetLogin { method: LoginMethod::Pin, .. }
                    | M::Client(_, ClientChange::SetKeys(KeyDefaults::Protected))
            ),
            _ => false,
        }
    }

    /// An unfinished folder can be completed only while its client has the grant with which it was added.
    fn is_urgent(&self) -> bool {
        self.is_revocation()
            || self.change.action == Verb::Change && matches!(self.request, Request::AddClient { .. })
    }

    fn client(&self) -> Option<Principal> {
        match &self.request {
            Request::Manage(M::Partition(_, P::Grant(who, _) | P::GrantScope(who, ..) | P::Revoke(who)))
            | Request::Manage(M::SetQuotas { client: Some(who), .. } | M::ResetQuotas(Some(who))) => {
                Some(who.clone())
            }
            Request::Manage(
                M::BindClient { client: name, .. }
                | M::SetLogin { client: name, .. }
                | M::Client(name, _)
                | M::HttpLogin(name, _)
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
            | Request::Manage(M::HttpLogin(_, HttpLoginChange::AddClient(new)))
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
            Request::CreateRing { ring, .. } | Request::SetRing(ring, _) => {
                (Some(ring.partition.clone()), None)
            }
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

// Which steps are made at the same time.

/// The steps of one key or one client, which are made in their order. Any other step is a chain by itself.
pub(in crate::declared) type Chain<'a> = &'a [Step];

/// Neighbouring chains of the same kind do not depend on each other.
#[derive(PartialEq)]
enum ChainKind {
    Key,
    /// Its creation warns of the EC keys that it hides from libp11, so it waits for those before it.
    OtherPair,
    Client,
}

impl Step {
    /// The one key or client that it changes. A revocation has none, because all that follows it waits for it.
    fn target(&self) -> Option<Subject> {
        match &self.request {
            _ if self.is_urgent() => None,
            Request::CreateKey { .. } => self.prepares(),
            Request::CreateRing { ring, .. } => Some(Subject::Key(ring.partition.clone(), ring.name.id())),
            Request::RecordUses { partition, label, .. } => {
                Some(Subject::Key(partition.clone(), label.clone()?))
            }
            _ => self.client().map(Subject::Client),
        }
    }

    /// The kind of the chain that it begins. None if that is made alone.
    fn chain_kind(&self) -> Option<ChainKind> {
        match (self.target()?, &self.request) {
            (Subject::Client(_), _) => Some(ChainKind::Client),
            (
                _,
                Request::CreateKey { algorithm, .. }
                | Request::CreateRing { spec: RingSpec { algorithm, .. }, .. },
            ) => {
                match algorithm {
                    // Such a key would use up its timeout while the token generates the others.
                    KeyAlgorithm::Rsa { .. } | KeyAlgorithm::SlhDsa(..) => None,
                    KeyAlgorithm::Ec(_) => Some(ChainKind::Key),
                    _ if algorithm.is_pair() => Some(ChainKind::OtherPair),
                    _ => Some(ChainKind::Key),
                }
            }
            _ => Some(ChainKind::Key),
        }
    }
}

impl Plan {
    /// Its steps in their order, in stages. The chains of a stage may be made at the same time. Under an approval rule a
    /// stage has only one, so that the requests are numbered in the order of the plan, and the first steps get theirs first.
    pub(in crate::declared) fn stages(&self) -> Vec<Vec<Chain<'_>>> {
        let chains = self.steps.chunk_by(|a, b| a.target().is_some_and(|it| Some(it) == b.target()));
        let are_independent = |a: &Chain<'_>, b: &Chain<'_>| {
            !self.is_guarded && a[0].chain_kind().is_some_and(|it| Some(it) == b[0].chain_kind())
        };
        Vec::from_iter(chains).chunk_by(are_independent).map(<[_]>::to_vec).collect()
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
