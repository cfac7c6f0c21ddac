//! The commands in the log, and their results. `released/log.rs` has the number and the feature of each command. In the
//! other enums, the order of the variants is the log format: add new ones at the end, never behind a cfg.

pub(crate) mod rejection; // why a command is rejected
pub(crate) mod requests; // the results of earlier requests
pub(crate) mod summary; // one line for each command

use crate::access::pins::PinChange;
use crate::command::rejection::Rejection;
use crate::smk::rotation_change::{RotationChange, Smk};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AddressChange, ApplicationName, ClusterEpoch, ContentKey, Envelope, Fingerprint, Generation, GroupId,
    InviteId, KeyAlgorithm, LeaveReason, LogIndex, MemberId, MemberInfo, ObjectClass, ObjectId, PartitionId,
    Principal, RequestId, Role, ValueLeaseId, Version,
};
use keyraft_core::domain::{FeatureLevel, ServingRole};
use keyraft_core::domain::{GroupOption, ManagementChange, Name, Options};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A client's change request: its id, and the bound below which the client will not repeat any request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestContext {
    pub id: RequestId,
    /// Results of requests with a lower sequence may be dropped. Asking for one returns Expired.
    pub watermark: u64,
    /// A keyed MAC of the request's parameters, which reveals nothing about them. A request with the same id
    /// and other parameters is refused.
    pub parameters: [u8; 16],
    /// The generation of the key of that MAC. MACs of different generations cannot be compared.
    pub generation: Generation,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Command {
    /// The first entry of a group: its id, its first member (in sync), its first SMK generation.
    Bootstrap(Box<Bootstrap>),
    SetOption(GroupOption),
    /// Lets members use the commands and requests of this level. Refused unless all of them support it.
    Upgrade(FeatureLevel),
    /// Random bytes, with which a primary begins its term. They change only the digest of the history.
    MarkTerm([u8; 16]),
    /// All peers have joined a group that forms itself.
    MarkFormed,

    Invite {
        /// Its public id.
        id: InviteId,
        /// SHA-256 of its secret.
        secret_hash: [u8; 32],
        expires: UnixMillis,
        /// When the primary created it. Invitations that had expired by then are removed.
        at: UnixMillis,
        serving_role: ServingRole,
    },
    /// Admits the holder of an invitation as a new member, which is not in sync yet. The invitation is used
    /// up.
    Admit {
        invite: InviteId,
        /// When the primary checked it.
        at: UnixMillis,
        info: Box<MemberInfo>,
    },
    /// A member reports new data about itself: a new address, token or capability.
    Announce {
        member: MemberId,
        info: Box<MemberInfo>,
    },
    /// Removes a member permanently. Its id is never used again.
    RemoveMember {
        member: MemberId,
    },
    /// The same, with what the primary knows about the member's machine.
    EndMembership {
        member: MemberId,
        /// True if it has stored that it left the in-sync set.
        has_stopped: bool,
        /// The primary's join secret.
        join_secret: Option<keyraft_core::domain::JoinSecretCheck>,
    },
    /// These members have stored the revocations up to an entry, or cannot serve until they have.
    ConfirmRevocations {
        members: BTreeSet<MemberId>,
        up_to: LogIndex,
    },
    /// Makes a member active or a standby member. Refused for the last active member. Repeating this changes
    /// nothing.
    SetServingRole {
        member: MemberId,
        serving_role: ServingRole,
    },
    /// Sets a member's priority for the selection of the primary.
    SetPriority {
        member: MemberId,
        /// The lowest value is preferred.
        priority: u8,
    },
    /// Sets a member's share of the sources in service mode `distributed`.
    SetWeight {
        member: MemberId,
        /// Its weight. With 0, it gets calls only while no other member is healthy.
        weight: u32,
    },
    /// Adds, replaces or removes a virtual address.
    ChangeAddress(AddressChange),
    /// A member has stored on disk that fencing is enabled since this entry. From now on it never serves
    /// without a lease, whatever happens to it.
    ConfirmFence {
        member: MemberId,
        /// The entry that enabled fencing.
        since: LogIndex,
    },

    /// From this entry on, changes wait for this member too. It is in sync once it has reached this entry.
    EnterInSync {
        member: MemberId,
    },
    /// The member's reconciler has reached an index at or after its entry: it is in sync.
    ReachInSync {
        member: MemberId,
        /// The index that its reconciler has reached.
        reached: LogIndex,
    },
    /// Removes a member from the in-sync set. Refused for the last one.
    LeaveInSync {
        member: MemberId,
        reason: LeaveReason,
    },
    /// Counts a failed attempt to readmit a member to the in-sync set, because it could not be reached.
    CountRetry {
        member: MemberId,
    },
    /// An operator asks to readmit a member to the in-sync set, regardless of the number of attempts.
    RequestReadmission {
        member: MemberId,
    },

    /// Reserves the next block of object ids for one primary.
    ReserveIds {
        /// The primary.
        member: MemberId,
        count: u64,
    },
    /// Withdraws reserved ids, so that members destroy the keys that they have prepared for them.
    ReleaseIds(Vec<ObjectId>),
    /// Creates, replaces or deletes objects of a partition.
    ChangeObjects {
        request: RequestContext,
        /// Who makes the change, and where.
        author: Authorship,
        change: ObjectChange,
        /// The audit record of the request, if it is not on disk yet.
        record: Option<Box<crate::CarriedRecord>>,
    },
    /// An audit log has this member's carried records up to this entry.
    ReleaseRecords(MemberId, LogIndex),
    /// The comparison of a compare-and-set failed: its request ends, and the object does not change.
    CompareFailed {
        request: RequestContext,
        object: ObjectId,
        /// The compared version. Refused if the object was changed in the meantime.
        version: Version,
    },
    /// Records the labels of keys that this author is about to delete, move or rename.
    RetireLabels(Author, Vec<(keyraft_core::domain::LabelDigest, ObjectId)>),
    Finalize {
        /// One per request.
        finalizations: Vec<Finalization>,
    },
    /// Advances the timer of the deleted objects that are kept, and drops the expired ones.
    AgeKept {
        /// The timer's last step. Ignored if there was another one since.
        since: LogIndex,
        /// The time since then, by a monotonic clock.
        elapsed_ms: u64,
    },
    /// Lets the time of a lease begin anew.
    RenewLease(Author, ValueLeaseId),
    /// Ends leases whose time has passed since these entries, unless they were renewed. The time is the primary's.
    ExpireLeases(UnixMillis, Vec<(ValueLeaseId, LogIndex)>),
    /// Drops the earlier contents of a partition's values, because a full disk has refused a change.
    DropEarlierContents(PartitionId),
    /// Records a backup whose file is complete.
    RecordBackup(keyraft_core::domain::BackupPoint),
    /// Records objects that were restored from a backup, each with the id that it first had.
    RecordOrigins(Vec<(ObjectId, ObjectId)>),

    /// Allows an application to authenticate with a certificate. Repeating this changes nothing.
    AddClient {
        name: ApplicationName,
        /// The key of its certificate.
        tls: Fingerprint,
        /// The host configuration that it is bound to.
        host_config: Option<Name>,
    },
    /// Revokes an application's access.
    RemoveClient {
        name: ApplicationName,
    },
    /// Allows an operator to authenticate with a certificate. Repeating this changes nothing.
    AddOperator {
        name: Name,
        /// The key of its certificate.
        tls: Fingerprint,
        /// True if it changes nothing, and uses no key.
        is_read_only: bool,
    },
    /// Changes a host configuration, a binding or the list of operators, once for each request.
    Manage {
        request: RequestContext,
        change: Box<ManagementChange>,
    },
    /// Applies a command without a result of its own once for each request.
    Once(RequestContext, Inner),
    /// Applies a command that lists a TLS key for a client, and records the key's issuer. With a request, it is also
    /// a [`Command::Once`].
    Issued(keyraft_core::domain::KeyIssuer, Option<RequestContext>, Inner),
    /// Changes the requests that wait for approval, at this time by the primary's clock.
    Approval(UnixMillis, Box<keyraft_core::domain::ApprovalChange>),
    /// Adds, renews or ends access tokens.
    Tokens(keyraft_core::domain::TokenChange),
    /// Changes a PIN, or the counters of wrong ones.
    ChangePin {
        /// Who makes the change or the attempt, and where.
        author: Authorship,
        /// Whose PIN it is.
        role: Role,
        change: PinChange,
    },
    /// Replaces the CA by one of the current SMK generation.
    ReplaceAuthority(Authority),
    ChangeKmipAuthority(crate::KmipAuthorityChange),

    /// A step of the rotation of the SMK.
    Rotation(RotationChange),
    Lock(Box<crate::LockChange>),
}

/// The command within [`Command::Once`] or [`Command::Issued`], which is never such a command itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inner(#[serde(deserialize_with = "keyraft_core::codec::not_nested")] pub Box<Command>);

/// What an entry says about who makes a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorship {
    /// Its role is checked when the change is applied.
    Checked(Author),
    /// A group without partitions has no roles. It names only the client whose wrong PINs are counted.
    Unchecked(Option<Principal>),
    /// Like Checked, for an author with a scope. The primary has compared the change with the scope as it was after this
    /// entry, so the change is rejected if the scope was narrowed since.
    Scoped(Author, LogIndex),
}

/// Who changes objects or PINs, and in which partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The client, or an operator.
    pub who: Principal,
    pub partition: PartitionId,
}

impl Author {
    /// An operator in a partition.
    pub fn operator(partition: PartitionId) -> Self {
        Self { who: Principal::operator(), partition }
    }

    /// The client whose quotas apply. Operators have none.
    pub fn owner(&self) -> Option<&Principal> {
        (!self.who.is_operator()).then_some(&self.who)
    }
}

/// A change to the objects of a partition. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChange {
    /// Creates objects. They are invisible until they are finalized.
    Create {
        /// One object, a key pair, or a batch.
        objects: Vec<NewObject>,
        protected: bool,
    },
    /// Replaces a finalized object by its next version, with the same class and exclusions. The change is visible
    /// immediately, and members import the object again.
    Replace(NewObject),
    /// Deletes objects. They are invisible immediately. The deletion is complete when all in-sync members have deleted
    /// their copies.
    Remove {
        objects: Vec<ObjectId>,
        /// When the primary proposed it.
        at: UnixMillis,
        kind: DeletionKind,
    },
    /// Like Create, from deleted objects. They are kept until it is finalized.
    Restore {
        deleted: Vec<ObjectId>,
        /// The new ones, in the same order.
        objects: Vec<NewObject>,
    },
    /// Like Replace, by a version that permits less. Members erase the earlier ones.
    Restrict {
        object: NewObject,
        /// True if it is locked, and the last one was not.
        locks: bool,
    },
    /// Stores or deletes a value. The change is visible and complete immediately.
    Value(crate::ValueWrite),
    /// Like Remove, and the partition remembers the object.
    Destroy(ObjectId, DeletionKind, keyraft_core::domain::Tombstone),
    /// Like Create, for copies of keys whose uses the audit log records.
    CreateRecorded {
        /// One object, or a key pair.
        objects: Vec<NewObject>,
        protected: bool,
    },
    /// Like Restrict, for a protected key that an operator makes unextractable, or whose key ring it configures.
    RestrictProtected {
        object: NewObject,
        /// True if it is locked, and the last one was not.
        locks: bool,
    },
    /// Like Value, for several values at once.
    Transact(crate::ValueTransaction),
    /// Grants or ends a lease of values.
    Lease(crate::LeaseChange),
    /// Like Create or CreateRecorded, for objects that members have imported already. It also finalizes them, if these are
    /// all the members that changes wait for.
    CreatePrepared { objects: Vec<NewObject>, protected: bool, is_recorded: bool, holders: Holders },
}

/// The members that have imported new objects before their entry was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    pub members: BTreeSet<MemberId>,
    /// The last entry that the primary had applied when it asked them. A member whose record has changed since does not
    /// count, because it may have another token.
    pub since: LogIndex,
}

/// How a deletion was requested. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionKind {
    /// By a program. The kept object may be evicted for its later deletions.
    Ordinary,
    /// Like Manual, and protected objects are deleted too.
    Forced,
    /// By `key delete`. The kept object is never evicted.
    Manual,
}

impl Command {
    /// A change to the objects of a partition.
    pub fn of_objects(request: RequestContext, author: Author, change: ObjectChange) -> Self {
        Self::ChangeObjects { request, author: Authorship::Checked(author), change, record: None }
    }

    /// A change to a PIN of a partition.
    pub fn of_pin(author: Author, role: Role, change: PinChange) -> Self {
        Self::ChangePin { author: Authorship::Checked(author), role, change }
    }

    /// An operator's change, which is applied once if its request has an id.
    #[must_use]
    pub fn once(self, request: Option<RequestContext>) -> Self {
        match request {
            Some(request) => Self::Once(request, Inner(Box::new(self))),
            None => self,
        }
    }

    /// The same for a change that lists a TLS key for a client.
    #[must_use]
    pub fn issued_by(
        self,
        issuer: Option<keyraft_core::domain::KeyIssuer>,
        request: Option<RequestContext>,
    ) -> Self {
        match issuer {
            Some(issuer) => Self::Issued(issuer, request, Inner(Box::new(self))),
            None => self.once(request),
        }
    }

    /// True for the frequent commands that only create objects, write values or finalize changes. No task of a member waits
    /// for them, so members can save work.
    pub fn is_routine(&self) -> bool {
        matches!(self, Self::ReserveIds { .. } | Self::Finalize { .. } | Self::RenewLease(..))
            || self.changes_values()
            || !self.new_objects().is_empty()
    }

    /// True for the commands that watches and the contenders for a lock wait for.
    pub fn changes_values(&self) -> bool {
        matches!(
            self,
            Self::ExpireLeases(..)
                | Self::ChangeObjects {
                    change: ObjectChange::Value(_) | ObjectChange::Transact(_) | ObjectChange::Lease(_),
                    ..
                }
        )
    }

    /// The objects that this command creates.
    pub fn new_objects(&self) -> &[NewObject] {
        match self {
            Self::ChangeObjects {
                change:
                    ObjectChange::Create { objects, .. }
                    | ObjectChange::CreateRecorded { objects, .. }
                    | ObjectChange::CreatePrepared { objects, .. },
                ..
            } => objects,
            _ => &[],
        }
    }
}

/// The initial state of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    pub group: GroupId,
    /// 1 for a new group.
    pub epoch: ClusterEpoch,
    /// The virtual token's label.
    pub label: String,
    pub info: MemberInfo,
    pub smk: Smk,
    pub authority: Authority,
    pub options: Options,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// The SMK generation that it belongs to.
    pub generation: Generation,
    /// Its private key (PKCS#8), encrypted with the envelope key of that generation.
    pub sealed_key: Envelope,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority(..)")
    }
}

/// A new object as created by the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewObject {
    /// Its name. The id comes from a block reserved for this primary.
    pub content: ContentKey,
    /// Its class, which determines whether members import it.
    pub class: ObjectClass,
    /// The type of a secret or private key that is not approved in FIPS mode.
    pub not_approved: Option<KeyAlgorithm>,
    /// Its encrypted content.
    pub envelope: Envelope,
    /// Members that do not support it (only with `partial_keys = allow`), with the reason.
    pub excluded: BTreeMap<MemberId, Refusal>,
    /// The client whose quotas it counts against. With None, a new object has no owner, and a new version keeps
    /// the previous one.
    pub owner: Option<Principal>,
}

/// The end of a pending creation or deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finalization {
    /// The request that started it.
    pub request: RequestId,
    pub result: FinalizationResult,
}

/// The result of a pending request. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinalizationResult {
    /// These members have imported (creation) or deleted (deletion) the object. Only valid if they include
    /// the whole in-sync set.
    Done {
        holders: BTreeSet<MemberId>,
        /// Members whose tokens refused it, with `partial_keys = allow`.
        excluded: BTreeMap<MemberId, Refusal>,
    },
    /// A healthy token refused the object: it is deleted everywhere. Only for creations.
    Aborted(Refusal),
}

/// Why a healthy member refused an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub member: MemberId,
    /// The reason, for the operator. At most `limits::TEXT_MAX_BYTES`.
    pub reason: String,
}

/// The result of an applied command, which is the same on every member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    /// Applied without a further result (also for openraft's own entries).
    #[default]
    Applied,
    /// The id of the new member.
    Admitted(MemberId),
    /// The reserved ids: `first` to `first + count - 1`.
    Reserved { first: ObjectId, count: u64 },
    /// The state of the request after this command: for the commands that have one.
    Request(RequestState),
    /// For each finished request, in order, whether it was applied now.
    Finalized(Vec<bool>),
    /// The command changed nothing.
    Rejected(Rejection),
    /// The client's number of wrong PINs including this one: for [`PinChange::CountAttempt`].
    PinAttempts(u32),
    /// The request after a [`Command::Approval`], unless it has ended.
    Approval(Option<Box<keyraft_core::domain::ApprovalStatus>>),
}

/// The state of a request. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestState {
    /// Created, waiting for the in-sync members.
    Creating(Vec<ObjectId>),
    /// Deleted, waiting for the in-sync members to delete their copies.
    Removing(Vec<ObjectId>),
    /// All in-sync members have the object.
    Created(Vec<ObjectId>),
    /// All in-sync members have deleted the object.
    Removed(Vec<ObjectId>),
    /// A healthy token refused the object. It was deleted everywhere.
    Aborted(Refusal),
    /// Rejected by `apply`: nothing was created or deleted.
    Rejected(Rejection),
    /// Replaced by a new version.
    Replaced(ObjectId),
    /// The comparison of a compare-and-set failed.
    Differs(ObjectId),
    /// A change without objects was applied.
    Applied,
    /// A change of values or leases has ended.
    Value(keyraft_core::domain::ValueOutcome),
}

/// The version of a new object.
pub const FIRST_VERSION: Version = Version(1);
