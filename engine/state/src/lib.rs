//! The replicated state machine: what the members of a group have agreed on.
//!
//! Raft gives every member the same sequence of [`Command`]s, and [`State::apply`] turns it into the same [`State`]. So
//! `apply` uses no clock, no random numbers, no IO and no token. Whatever of these a change needs, the primary puts into
//! the command. `apply` sends nothing either: it returns [`Effects`], and the member's tasks act on those, or compare their
//! token with the state.
//!
//! **The state checks each change again.** A proposer decides from a state that may be outdated when its entry is applied,
//! and may have been deposed. So roles, quotas, protection, approvals and generations are checked here, in the order of the
//! log, and a command that fails gets a [`Rejection`] on every member alike. A request that is repeated after a lost
//! answer gets its first result from the [`RequestTable`].
//!
//! **The state knows no key and no label.** Those are in *envelopes*, which contain most of the data, and which the store
//! keeps under their [`ContentKey`]. An envelope never changes, and is deleted once no checkpoint refers to it. So the state
//! has only an index entry for each object. Its maps share their structure, so a clone is cheap, and a checkpoint is
//! written from one while further entries are applied.
//!
//! **What `apply` does to an entry never changes.** Logs are replayed by later releases, and members of two releases apply
//! the same log during an upgrade. So new behaviour waits for a feature level, which the folder `released` explains.
//!
//! Begin with `command` and `apply`. Each other folder has one part of the state, with the commands that change it.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod access; // clients, operators, PINs and certificate authorities
mod apply; // applies a command
mod approvals; // rules that demand several operators, and their requests
mod carried_records; // audit records that may not be in an audit log yet
pub mod command; // commands and their results
mod history; // the digest of the applied entries
pub mod log; // the Raft log, for all kinds of disks
mod members; // members, invitations and the in-sync set
mod objects; // objects
mod partitions; // partitions and their objects
pub mod raft; // openraft's types
mod released; // stored formats, and the rules of earlier feature levels
mod retirements; // revoked TLS keys, and labels that keys have left
mod shared; // deserializes maps
mod smk; // generations of the SMK, and locked groups
pub mod store; // what Raft needs of a store
#[cfg(test)]
mod tests; // scripts and properties
mod values; // transactions, revisions, leases and earlier contents

pub use access::clients::{Applications, ClientExpiry, ClientExpiryKind, Clients};
pub use access::kmip_authority::KmipAuthorityChange;
pub use access::operators::OperatorLimit;
pub use access::partition_pins::{OldPin, PinId};
pub use access::pins::{AttemptTag, Pin, PinChange, PinHash, Pins};
pub use access::token_table::{StoredToken, TokenTable};
pub use access::{Access, ManagementRejection};
pub use approvals::{ApprovalRejection, Approvals};
pub use carried_records::{CarriedRecord, CarriedRecords, KeptRecord};
pub use command::rejection::Rejection;
pub use command::requests::RequestTable;
pub use command::{
    Author, Authority, Authorship, Bootstrap, Command, CommandResult, DeletionKind, Finalization,
    FinalizationResult, Holders, NewObject, ObjectChange, Refusal, RequestContext, RequestState,
};
pub use history::{EntryDigest, History, Relation};
pub use members::Fence;
pub use objects::deleted::{Deleted, KeptMarks, KeptObject};
pub use objects::erasure::Erasure;
pub use objects::quotas::{QuotaExceeded, Quotas};
pub use partitions::grants::Grants;
pub use partitions::partition_rejection::PartitionRejection;
pub use partitions::scopes::ScopedGrant;
pub use partitions::{Partition, Partitions, Placement};
pub use smk::lock::{Lock, ReportedToken};
pub use smk::lock_change::{AnswerId, Ceremony, LockChange, LockRejection, TaggedSmk};
pub use smk::recovery_keys::{RecoveryChange, RecoveryInstallation};
pub use smk::rotation::Rotation;
pub use smk::rotation_change::{ClonedFor, Installation, MemberCopy, RotationChange, Smk};
pub use values::changes::{DataChange, DataObject};
pub use values::earlier::{EarlierContent, EarlierContents};
pub use values::edits::{EditedValue, Hiding, Retention};
pub use values::leases::{LeaseChange, ValueLease, ValueLeases};
pub use values::revisions::Revisions;
pub use values::writes::{ValueAction, ValueStep, ValueTransaction, ValueWrite};

pub use keyraft_core::{
    bounded_read, clock, codec, domain, events, free_space, group_size, limits, mutant, simulation,
    staged_file,
};

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClusterEpoch, ContentKey, Envelope, Generation, GroupId, InviteId, KeyAlgorithm, LeaveReason, LogIndex,
    MemberId, MemberInfo, ObjectClass, ObjectId, Options, Places, RejoinAttempts, RequestId, ServingRole,
};
use keyraft_core::limits::{PRIORITY_DEFAULT, TEXT_MAX_BYTES};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether a member belongs to the in-sync set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncState {
    /// Not in the set: it is catching up, is unreachable, or its token has failed. With the reason, for the
    /// operator.
    OutOfSync(Option<LeaveReason>),
    /// Changes wait for it since this entry. It serves once it has reached the entry.
    Entering(LogIndex),
    /// It has all finalized objects that it supports.
    InSync,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The data that it reports about itself.
    pub info: MemberInfo,
    pub sync_state: SyncState,
    /// The entry that last changed this row.
    pub index: LogIndex,
    pub serving_role: ServingRole,
    /// The attempts to readmit it to the in-sync set.
    pub rejoin_attempts: RejoinAttempts,
    /// Its priority as primary. The lowest value is preferred.
    pub priority: u8,
}

impl Member {
    /// A member that was just added to the member list.
    pub fn new(info: MemberInfo, sync_state: SyncState, serving_role: ServingRole, index: LogIndex) -> Self {
        Self {
            info,
            sync_state,
            index,
            serving_role,
            rejoin_attempts: RejoinAttempts::default(),
            priority: PRIORITY_DEFAULT,
        }
    }

    /// True if it left the in-sync set and is only readmitted when an operator asks for it.
    pub fn awaits_operator(&self, options: &Options) -> bool {
        let has_left = matches!(self.sync_state, SyncState::OutOfSync(Some(_)));
        has_left
            && !self.rejoin_attempts.requested
            && !options.auto_recovery.has_attempts_left(self.rejoin_attempts.tries)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Committed, but not acknowledged yet: it is invisible, and all members import it.
    Creating(RequestId),
    /// Finalized.
    Active,
    /// Deleted, but not by all members yet: it is invisible, and all members delete it.
    Deleting(RequestId),
}

/// An object: an index entry. Its envelope is in the store under `content`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub content: ContentKey,
    pub class: ObjectClass,
    /// The type of a secret or private key that is not approved in FIPS mode.
    pub not_approved: Option<KeyAlgorithm>,
    pub phase: Phase,
    /// Members that do not support it, with the reason.
    pub excluded: BTreeMap<MemberId, Refusal>,
    /// The entry that last changed this row.
    pub index: LogIndex,
}

impl Object {
    /// True if `member` should have it in its token.
    pub fn is_held_by(&self, member: MemberId) -> bool {
        self.class.is_resident()
            && !matches!(self.phase, Phase::Deleting(_))
            && !self.excluded.contains_key(&member)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// SHA-256 of its secret.
    pub secret_hash: [u8; 32],
    pub expires: UnixMillis,
    pub serving_role: ServingRole,
}

/// The identity of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub id: GroupId,
    pub epoch: ClusterEpoch,
    /// The virtual token's label.
    pub label: String,
    pub authority: Authority,
}

/// The replicated state. Cloning is cheap, because maps share their structure. So a checkpoint is written
/// from a clone while further entries are applied. `released/checkpoint.rs` has its encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    group: Option<Group>,
    options: Options,
    level: released::Level,
    applied: LogIndex,
    history: history::History,
    requests: RequestTable,
    carried_records: CarriedRecords,

    members: members::Members,
    next_member: u64,
    invites: OrdMap<InviteId, Invite>,
    fence: Option<Fence>,
    finality: Arc<members::finality::Finality>,
    vacancies: Arc<Places>,
    former_members: Arc<members::epoch::FormerMembers>,
    is_marked_formed: bool,
    recovery: smk::recovery_keys::RecoveryChanges,

    objects: OrdMap<ObjectId, Object>,
    /// Follows from the objects.
    generations: objects::generations::GenerationCounts,
    recorded_uses: partitions::recorded_uses::RecordedUses,
    pending: OrdSet<RequestId>,
    object_ids: objects::ids::ObjectIds,
    partitions: partitions::Partitions,
    scopes: partitions::scopes::Scopes,
    quotas: Quotas,
    deleted: objects::deleted::Deleted,
    tombstones: objects::tombstones::Tombstones,
    retirements: retirements::Retirements,
    origins: access::origins::Origins,
    erasure: Erasure,
    key_uses: std::sync::Arc<smk::key_uses::KeyUses>,
    backups: objects::backups::Backups,
    revisions: Revisions,
    leases: ValueLeases,
    earlier: EarlierContents,

    access: Access,
    operator_limits: access::operators::OperatorLimits,
    approvals: Arc<approvals::Approvals>,
    applications: Applications,
    clients: access::clients::Clients,
    suspension: Arc<access::suspension::Suspension>,
    suspended_operators: Arc<std::collections::BTreeSet<keyraft_core::domain::Name>>,
    http_logins: access::http_logins::HttpLogins,
    admissions: access::Admissions,
    pins: access::partition_pins::PartitionPins,
    kmip_authorities: access::kmip_authority::KmipAuthorities,

    smks: OrdMap<Generation, Smk>,
    rotation: Rotation,
    lock: Arc<Lock>,
}

/// The effects of an applied command, for those who process them after the state has changed further.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The result for the proposer.
    pub outcome: CommandResult,
    /// Envelopes that the store has to keep from now on.
    pub contents: Vec<(ContentKey, Envelope)>,
    /// Objects that were added, changed or removed.
    pub objects: Vec<ObjectId>,
    /// What has happened to finalized data objects, for the index of values.
    pub data_changes: Vec<DataChange>,
    /// True if the member list, the options, the invitations, the SMKs or [`Access`] changed.
    pub group_data_changed: bool,
}

/// The result of applying a command: its effects, or a rejection that changed nothing.
type Applied = Result<Effects, Rejection>;

impl State {
    /// Applies a committed command. The same state and command give the same result on every member. An index
    /// that was already applied changes nothing.
    pub fn apply(&mut self, index: LogIndex, command: Command) -> Effects {
        apply::apply(self, index, command)
    }

    /// Records the index of an entry without a command (a blank or membership entry).
    pub fn skip(&mut self, index: LogIndex) {
        self.applied = self.applied.max(index);
    }

    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The group. None before Bootstrap.
    pub fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    pub fn options(&self) -> Options {
        self.options
    }

    /// When fencing was enabled, and which members have not confirmed it. None if it is disabled.
    pub fn fence(&self) -> Option<&Fence> {
        self.fence.as_ref()
    }

    /// The PINs of the virtual token, and the counters of wrong PINs.
    pub fn pins(&self) -> &Pins {
        &self.pins.default
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// The applications that have a certificate.
    pub fn applications(&self) -> &Applications {
        &self.applications
    }

    /// How the group is reached.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// All members, by id.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        self.members.iter().map(|(id, member)| (*id, member))
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The id of the next member. A lower one that is not listed never will be.
    pub fn next_member_id(&self) -> MemberId {
        MemberId(self.next_member)
    }

    /// True if [`Command::MarkFormed`] was applied.
    pub fn is_marked_formed(&self) -> bool {
        self.is_marked_formed
    }

    /// True if the group no longer waits for peers. One that was in use before it got peers never does.
    pub fn has_formed(&self) -> bool {
        self.is_marked_formed
            || self.object_ids.next > 1
            || self.applications().all().next().is_some()
            || self.access().operators().next().is_some()
    }

    /// True if this id may belong to a member that a later state admits: ids only increase.
    pub fn is_future_member(&self, id: MemberId) -> bool {
        id.0 >= self.next_member
    }

    /// True if this id was given out, and is no longer listed.
    pub fn has_removed(&self, id: MemberId) -> bool {
        self.group().is_some() && self.member(id).is_none() && !self.is_future_member(id)
    }

    pub fn has_open_invite(&self, now: UnixMillis) -> bool {
        self.invites.values().any(|invite| invite.expires > now)
    }

    /// The members that changes wait for: in sync, or about to be.
    pub fn required(&self) -> BTreeSet<MemberId> {
        self.members
            .iter()
            .filter(|(_, m)| !matches!(m.sync_state, SyncState::OutOfSync(_)))
            .map(|(id, _)| *id)
            .collect()
    }

    pub fn in_sync(&self) -> BTreeSet<MemberId> {
        self.members.iter().filter(|(_, m)| m.sync_state == SyncState::InSync).map(|(id, _)| *id).collect()
    }

    pub fn invite(&self, id: InviteId) -> Option<&Invite> {
        self.invites.get(&id)
    }

    /// All live SMK generations, oldest first.
    pub fn smks(&self) -> impl Iterator<Item = &Smk> {
        self.smks.values()
    }

    /// The current generation. See [`State::writable_generation`] for new keys.
    pub fn generation(&self) -> Option<Generation> {
        self.smks.get_max().map(|(generation, _)| *generation)
    }

    /// All objects in any phase.
    pub fn objects(&self) -> impl Iterator<Item = (ObjectId, &Object)> {
        self.objects.iter().map(|(id, object)| (*id, object))
    }

    /// Like [`State::objects`], but only those with an id above `last`.
    pub fn objects_after(&self, last: Option<ObjectId>) -> impl Iterator<Item = (ObjectId, &Object)> {
        self.objects.range(last.map_or(ObjectId(0), ObjectId::next)..).map(|(id, object)| (*id, object))
    }

    /// The number of objects in any phase.
    pub fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// The number of finalized objects.
    pub fn active_count(&self) -> usize {
        self.objects.len().saturating_sub(self.pending_objects().count())
    }

    /// An object in any phase.
    pub fn object(&self, id: ObjectId) -> Option<&Object> {
        self.objects.get(&id)
    }

    /// Requests that wait to be finalized, oldest client first.
    pub fn pending(&self) -> impl Iterator<Item = RequestId> {
        self.pending.iter().copied()
    }

    /// Objects that wait to be finalized.
    pub fn pending_objects(&self) -> impl Iterator<Item = (ObjectId, &Object)> {
        self.pending.iter().flat_map(|request| self.objects_of(*request))
    }

    /// The objects of a request that waits to be finalized.
    pub fn objects_of(&self, request: RequestId) -> impl Iterator<Item = (ObjectId, &Object)> {
        let ids = match self.requests.get(request) {
            Some(RequestState::Creating(ids) | RequestState::Removing(ids)) => ids,
            _ => Vec::new(),
        };
        ids.into_iter().filter_map(|id| self.objects.get(&id).map(|object| (id, object)))
    }

    /// The state of a request. None if it was never applied, or if its client is unknown.
    pub fn request(&self, id: RequestId) -> Option<RequestState> {
        self.requests.get(id)
    }

    /// The state of exactly this request. None if it is not in the table.
    ///
    /// # Errors
    /// [`Rejection::ParametersDiffer`] if its id was used for another request.
    pub fn repeated(&self, request: &RequestContext) -> Result<Option<RequestState>, Rejection> {
        self.requests.known(request)
    }

    /// The members that a Done for this pending request must include now. Empty if no token has to act, or if
    /// the request is not pending.
    pub fn waits_for(&self, id: RequestId) -> BTreeSet<MemberId> {
        match self.request(id) {
            Some(RequestState::Creating(objects) | RequestState::Removing(objects)) => {
                objects.iter().flat_map(|object| self.must_act(*object)).collect()
            }
            _ => BTreeSet::new(),
        }
    }

    /// The members whose tokens must import or delete this object now.
    fn must_act(&self, id: ObjectId) -> BTreeSet<MemberId> {
        match self.objects.get(&id) {
            Some(object) if object.class.is_resident() => {
                let mut members = self.required();
                members.retain(|member| !object.excluded.contains_key(member));
                members
            }
            _ => BTreeSet::new(),
        }
    }
}

/// Shortens a reason to its limit: a token's long error message must not prevent the finalization that
/// contains it.
fn truncate(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_MAX_BYTES));
    text
}

fn truncate_refusal(refusal: Refusal) -> Refusal {
    Refusal { reason: truncate(refusal.reason), ..refusal }
}

fn truncate_reason(reason: LeaveReason) -> LeaveReason {
    match reason {
        LeaveReason::TokenFailed(text) => LeaveReason::TokenFailed(truncate(text)),
        other => other,
    }
}

fn malformed(reason: &str) -> Rejection {
    Rejection::Malformed(reason.into())
}
