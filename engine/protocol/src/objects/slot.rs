//! Requests to the virtual slot, which applications make through the PKCS#11 module. If there is a suitable
//! CKR_ constant, the error contains it ([`FailureKind::Pkcs11`](crate::FailureKind::Pkcs11)).
//! The order of the variants is the wire format.

use crate::InDoubt;
use crate::SecretBytes;
use crate::TopologyHint;
use crate::{CallTarget, DeletedObject, KeyLocks, KeyManagement, SlotName, ValueAnswer, ValueCall};
use crate::{CreateMethod, Persistence};
use crate::{KeyRef, Sealed};
use crate::{StreamId, StreamStep};
use cryptoki_sys::{CKF_DECAPSULATE, CKF_DERIVE, CKF_ENCAPSULATE, CKF_UNWRAP, CKF_WRAP};
use keyraft_core::domain::{
    AttributeRecord, Attributes, ClientId, ClientRole, ClusterEpoch, Generation, GroupId, LogIndex,
    LoginMethod, Mechanism, MechanismInfo, MemberId, Name, ObjectId, PartitionId, RequestId, ServiceMode,
    SessionObjectId, UseKind,
};
pub use keyraft_core::domain::{Principal, Role};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A call to the virtual slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotCall {
    /// The client's name. Set by the member that accepted the connection. A value from the client is
    /// replaced.
    pub who: Principal,
    /// The ticket of the application's login. None if it is not logged in.
    pub ticket: Option<Ticket>,
    /// The highest index in the answers that this application has received. The answer must be based on at
    /// least this index.
    pub seen: LogIndex,
    /// The number of this attempt, from 1, or 0 if the caller does not count. On the first attempt, a member
    /// that does not serve returns an error if another member could execute the call. It forwards later
    /// attempts.
    pub tries: u8,
    /// The request.
    pub request: SlotRequest,
    /// The slot.
    pub slot: SlotName,
    /// How long the caller still waits for the answer, milliseconds from sending the call, or 0 if it does
    /// not say. Members do not start work that nobody waits for any more.
    pub time_left_ms: u32,
    /// The number of members that were lost after they had received this call completely. The call may have
    /// crashed them. A hedged request, which is a first attempt, counts its silent member.
    pub members_lost: u8,
    /// True if the sender has selected this member among several. In service mode `distributed`, only the other
    /// calls are distributed.
    pub ranked: bool,
    /// A random number that identifies the sending process among those of its client, or 0 if it does not say.
    pub process: u64,
}

impl SlotCall {
    /// A call of a client that is not logged in and has not received any answer.
    pub fn new(request: SlotRequest) -> Self {
        Self {
            who: Principal::default(),
            ticket: None,
            seen: LogIndex(0),
            tries: 0,
            request,
            slot: SlotName::Default,
            time_left_ms: 0,
            members_lost: 0,
            ranked: false,
            process: 0,
        }
    }

    /// How long the caller still waits: [`limits::OVERALL`] unless it is specified, at most
    /// [`limits::CALLER_WAITS_MAX`].
    pub fn time_left(&self) -> Duration {
        time_left(self.time_left_ms)
    }

    /// Sets how long the caller still waits.
    pub fn set_time_left(&mut self, left: Duration) {
        self.time_left_ms = time_left_ms(left);
    }

    /// The partition that it is made in.
    pub fn partition(&self) -> PartitionId {
        self.slot.partition()
    }

    /// True for a call to the member's own slot: the member answers from its own state.
    pub fn is_to_member_slot(&self) -> bool {
        self.slot == SlotName::Member
    }

    /// True if an application uses a key of the group or of its session, or creates a session object: the work
    /// that the service mode assigns to members.
    pub fn is_use_by_application(&self) -> bool {
        let is_use = matches!(
            self.request,
            SlotRequest::Use { .. }
                | SlotRequest::Stream { .. }
                | SlotRequest::Wrap { .. }
                | SlotRequest::Create { keep: Persistence::Session, .. }
        );
        is_use && !self.is_to_member_slot() && !self.who.is_operator()
    }

    /// True if the member that receives this call from its application distributes it.
    pub fn is_distributed_in(&self, mode: ServiceMode) -> bool {
        mode == ServiceMode::Distributed && !self.ranked && self.is_use_by_application()
    }
}

/// A call to the virtual slot by an operator: root or the member's own user at its socket, or a program that
/// contains the member. Operators need no PIN. They may do what the logged-in user may. They get an error
/// instead of an answer that may be outdated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OperatorCall {
    /// The member and the partition.
    pub at: CallTarget,
    /// Like [`SlotCall::seen`].
    pub seen: LogIndex,
    /// The request.
    pub request: SlotRequest,
    /// Like [`SlotCall::time_left_ms`].
    pub time_left_ms: u32,
}

/// Converts the milliseconds in a call. 0 means unspecified.
pub(crate) fn time_left(millis: u32) -> Duration {
    match millis {
        0 => limits::OVERALL,
        millis => Duration::from_millis(millis.into()).min(limits::CALLER_WAITS_MAX),
    }
}

/// Converts a duration into the milliseconds for a call.
pub(crate) fn time_left_ms(left: Duration) -> u32 {
    // 0 would mean unspecified.
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// Identifies the PIN of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinMark {
    /// The cluster epoch of the version. In another one, the same version may be a different PIN.
    pub epoch: ClusterEpoch,
    /// Increases whenever the PIN is changed.
    pub version: u32,
}

/// Shows that the holder of a ticket has presented the PIN.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinProof {
    /// The PIN.
    pub mark: PinMark,
    /// The key that is derived from the PIN, masked for this ticket only.
    pub masked_key: [u8; 32],
    /// HMAC-SHA256 over the ticket with the ticket key, for members that do not know this PIN yet.
    pub mac: [u8; 32],
}

/// Proof of a login, which all members accept until the PIN or the client's login method is changed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The application.
    pub client: ClientId,
    /// Its name. Only this client may use the ticket.
    pub who: Principal,
    /// The role.
    pub role: Role,
    /// None for a login by certificate, which the connection proves.
    pub pin: Option<PinProof>,
}

/// Without the fields that would allow somebody to use the ticket.
impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("who", &self.who).field("role", &self.role).finish_non_exhaustive()
    }
}

/// Identifies a change, so that repeating it executes it once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The request id.
    pub request: RequestId,
    /// Requests with a lower sequence will not be repeated.
    pub watermark: u64,
}

/// A request to the virtual slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SlotRequest {
    /// Information about the slot and its token.
    Info,
    /// C_Login. If it is repeated with the same attempt id, a wrong PIN counts once.
    Login {
        /// The role.
        role: Role,
        /// The PIN.
        pin: SecretBytes,
        /// Identifies the attempt.
        attempt: RequestId,
    },
    /// Replaces a ticket by a new one that is created with the latest envelope key.
    Renew,
    /// C_SetPIN, for the role that is logged in, or for the user if nobody is. A logged-in caller receives a
    /// ticket for the new PIN, others receive Done. The request id of the change also identifies the attempt
    /// with the old PIN.
    SetPin {
        /// Identifies the attempt.
        change: Change,
        /// The old PIN.
        old: SecretBytes,
        /// The new PIN.
        new: SecretBytes,
    },
    /// C_InitPIN, by the security officer.
    InitPin {
        /// The change.
        change: Change,
        /// The user's new PIN.
        pin: SecretBytes,
    },
    /// C_InitToken: deletes all objects of the group, if the group's option allows it.
    InitToken {
        /// The change.
        change: Change,
        /// The security officer's PIN.
        pin: SecretBytes,
    },
    /// C_FindObjectsInit: the handles of matching objects of the group, ascending.
    Find {
        /// All attributes must be equal.
        template: Attributes,
        /// Continue after this object.
        after: Option<ObjectId>,
    },
    /// The readable attributes of an object of the group.
    Read(ObjectId),
    /// Creates objects by any function of PKCS#11.
    Create {
        /// The change.
        change: Change,
        /// Whether they are token objects or session objects.
        keep: Persistence,
        /// The function with its parameters.
        by: Box<CreateMethod>,
    },
    /// C_SetAttributeValue.
    SetAttributes {
        /// The change.
        change: Change,
        /// The object.
        key: KeyRef,
        /// The new values.
        attributes: Attributes,
    },
    /// C_DestroyObject for an object of the group.
    Destroy {
        /// The change.
        change: Change,
        /// The object.
        object: ObjectId,
    },
    /// A complete operation with a key.
    Use {
        /// The key.
        key: KeyRef,
        /// The operation.
        kind: UseKind,
        /// The mechanism.
        mechanism: Mechanism,
        /// The data.
        data: SecretBytes,
    },
    /// C_WrapKey.
    Wrap {
        /// The mechanism.
        mechanism: Mechanism,
        /// The wrapping key.
        wrapping: KeyRef,
        /// The key to wrap.
        key: KeyRef,
    },
    /// C_GenerateRandom with a member's token.
    Random {
        /// The number of bytes, at most [`RANDOM_MAX_BYTES`](keyraft_core::limits::RANDOM_MAX_BYTES).
        bytes: u32,
    },
    /// Like Read, and includes the attributes of the objects that the application will probably read next.
    ReadAhead {
        /// The requested object.
        object: ObjectId,
        /// The next objects, at most [`READ_AHEAD_MAX`](keyraft_core::limits::READ_AHEAD_MAX).
        next: Vec<ObjectId>,
    },
    /// Encrypts a session object under the current generation, so that it outlives its own.
    Reseal {
        /// Its name, which stays the same.
        name: SessionObjectId,
        /// The object.
        sealed: Box<Sealed>,
    },
    /// The caller's partitions, whichever slot the call names.
    Partitions,
    /// A call that only operators may make.
    Manage(KeyManagement),
    /// A step of an operation that is too long for Use.
    Stream {
        /// The key.
        key: KeyRef,
        /// The operation.
        kind: UseKind,
        /// The mechanism.
        mechanism: Mechanism,
        /// The step.
        step: StreamStep,
    },
    /// Like Read, for KMIP's Get. Members leave the values of keys out of all other answers to KMIP, so that the audit
    /// log names only the keys that its clients have received.
    ReadValue(ObjectId),
    /// Stores, deletes, reads or watches values.
    Values(Box<ValueCall>),
    /// Succeeds once no member can use keys without what was acknowledged before. Needs feature level 9.
    AwaitMembers,
}

impl SlotRequest {
    /// What is unknown if an attempt has no answer. A session object without an answer has no owner, and does
    /// not matter.
    pub fn in_doubt(&self) -> InDoubt {
        match self {
            Self::Create { keep: Persistence::Replicated | Persistence::Protected, .. }
            | Self::Manage(KeyManagement::Restore(..))
            | Self::SetPin { .. }
            | Self::InitPin { .. }
            | Self::InitToken { .. } => InDoubt::Creation,
            Self::SetAttributes { key: KeyRef::Object(_), .. }
            | Self::Destroy { .. }
            | Self::Manage(KeyManagement::ForceDestroy(..) | KeyManagement::Destroy(..)) => {
                InDoubt::Modification
            }
            Self::Values(call) if call.is_write() => InDoubt::Creation,
            Self::Values(_)
            | Self::Info
            | Self::Login { .. }
            | Self::Renew
            | Self::Find { .. }
            | Self::Read(_)
            | Self::ReadValue(_)
            | Self::ReadAhead { .. }
            | Self::Create { keep: Persistence::Session, .. }
            | Self::SetAttributes { key: KeyRef::Session { .. }, .. }
            | Self::Use { .. }
            | Self::Stream { .. }
            | Self::Wrap { .. }
            | Self::Reseal { .. }
            | Self::Partitions
            | Self::AwaitMembers
            | Self::Manage(
                KeyManagement::ListProtected(_)
                | KeyManagement::ListDeleted(_)
                | KeyManagement::ListLocks(_)
                | KeyManagement::ListFingerprints(_),
            )
            | Self::Random { .. } => InDoubt::Nothing,
        }
    }

    /// The request about values, if it is one.
    pub fn values(&self) -> Option<&ValueCall> {
        if let Self::Values(call) = self { Some(call) } else { None }
    }

    /// The stream that it continues or closes.
    pub fn stream(&self) -> Option<StreamId> {
        if let Self::Stream { step, .. } = self { step.id() } else { None }
    }

    /// The mechanism in the request.
    pub fn mechanism(&self) -> Option<u64> {
        match self {
            Self::Use { mechanism, .. } | Self::Stream { mechanism, .. } | Self::Wrap { mechanism, .. } => {
                Some(mechanism.number)
            }
            Self::Create { by, .. } => match &**by {
                CreateMethod::Generate { mechanism, .. }
                | CreateMethod::GeneratePair { mechanism, .. }
                | CreateMethod::Unwrap { mechanism, .. }
                | CreateMethod::Derive { mechanism, .. }
                | CreateMethod::Encapsulate { mechanism, .. }
                | CreateMethod::Decapsulate { mechanism, .. } => Some(mechanism.number),
                CreateMethod::Batch(batch) => batch.mechanism(),
                CreateMethod::Create { .. } | CreateMethod::Copy { .. } => None,
            },
            Self::Info
            | Self::Login { .. }
            | Self::Renew
            | Self::SetPin { .. }
            | Self::InitPin { .. }
            | Self::InitToken { .. }
            | Self::Find { .. }
            | Self::Read(_)
            | Self::ReadValue(_)
            | Self::ReadAhead { .. }
            | Self::SetAttributes { .. }
            | Self::Destroy { .. }
            | Self::Reseal { .. }
            | Self::Partitions
            | Self::AwaitMembers
            | Self::Manage(_)
            | Self::Values(_)
            | Self::Random { .. } => None,
        }
    }

    /// The mechanism that a key is used with, and the function (CKF_). None if no key is used.
    pub fn key_use(&self) -> Option<(&Mechanism, u64)> {
        match self {
            Self::Use { kind, mechanism, .. } | Self::Stream { kind, mechanism, .. } => {
                Some((mechanism, kind.function()))
            }
            Self::Wrap { mechanism, .. } => Some((mechanism, CKF_WRAP)),
            Self::Create { by, .. } => match &**by {
                CreateMethod::Unwrap { mechanism, .. } => Some((mechanism, CKF_UNWRAP)),
                CreateMethod::Derive { mechanism, .. } => Some((mechanism, CKF_DERIVE)),
                CreateMethod::Encapsulate { mechanism, .. } => Some((mechanism, CKF_ENCAPSULATE)),
                CreateMethod::Decapsulate { mechanism, .. } => Some((mechanism, CKF_DECAPSULATE)),
                CreateMethod::Generate { .. }
                | CreateMethod::GeneratePair { .. }
                | CreateMethod::Create { .. }
                | CreateMethod::Batch(_)
                | CreateMethod::Copy { .. } => None,
            },
            _ => None,
        }
    }
}

/// The answer to a [`SlotCall`].
#[derive(Debug, Serialize, Deserialize)]
pub struct SlotReply {
    /// The last index that the answering member has applied.
    pub index: LogIndex,
    /// The answer.
    pub answer: SlotAnswer,
    /// True if a search was answered without contact to a primary, so that new objects may be missing. Also true
    /// for attributes from a state that is older than [`SlotCall::seen`].
    pub may_be_stale: bool,
    /// Set for applications and operators with a certificate, by the member that they are connected to.
    pub topology: Option<TopologyHint>,
    /// The member's newest generation. Older session objects need [`SlotRequest::Reseal`].
    pub generation: Generation,
}

impl SlotReply {
    /// An answer that is based on the state at this index.
    pub fn new(index: LogIndex, answer: SlotAnswer) -> Self {
        Self { index, answer, may_be_stale: false, topology: None, generation: Generation::default() }
    }
}

/// Answers of the virtual slot.
#[derive(Debug, Serialize, Deserialize)]
pub enum SlotAnswer {
    /// Success without a result.
    Done,
    /// The answer to Info.
    Info(Box<SlotInfo>),
    /// The answer to Login and Renew, and to SetPin of a logged-in caller.
    Ticket(Ticket),
    /// The answer to Find.
    Found {
        /// Handles, ascending.
        objects: Vec<ObjectId>,
        /// True if there are further handles.
        more: bool,
    },
    /// The answer to Read, ReadValue and SetAttributes: the readable attributes of the object. CKA_VALUE is only
    /// included if it may be read. The answer to SetAttributes is Done if the object was deleted in the
    /// meantime.
    Record(Box<AttributeRecord>),
    /// The answer to Create: one entry for each created object.
    Created(Vec<CreatedObject>),
    /// The answer to Use, Wrap and Random.
    Output(SecretBytes),
    /// The member does not have this session object. Repeat the call with its encrypted form.
    SendSealed(SessionObjectId),
    /// The answer to ReadAhead if the application may use copies of the attributes for
    /// [`READ_AHEAD_LIFE`](keyraft_core::limits::READ_AHEAD_LIFE): the object, then the next ones that exist
    /// and fit. A group with fencing answers Record instead.
    Records(Vec<(ObjectId, AttributeRecord)>),
    /// The answer to Reseal.
    Resealed(Sealed),
    /// The answer to Partitions, the oldest grant first.
    Partitions(Vec<GrantedPartition>),
    /// The answer to [`KeyManagement::ListDeleted`].
    Deleted {
        /// Ascending by id.
        objects: Vec<DeletedObject>,
        /// True if there are further ones.
        more: bool,
    },
    /// The answer to [`StreamStep::Begin`].
    Stream(StreamId),
    /// The answer to [`KeyManagement::ListLocks`]. None unless the group is locked.
    Locks(Option<KeyLocks>),
    /// The answer to [`KeyManagement::ListFingerprints`], in the same order. It may end after the first object.
    Fingerprints(Vec<keyraft_core::domain::KeyFingerprint>),
    /// The answer to Values.
    Values(ValueAnswer),
}

/// A created object.
#[derive(Debug, Serialize, Deserialize)]
pub struct CreatedObject {
    /// Its handle, or its encrypted form.
    pub key: KeyRef,
    /// Its readable attributes. None if it was deleted in the meantime.
    pub record: Option<AttributeRecord>,
    /// A message for each member that does not get it.
    pub warnings: Vec<String>,
}

/// A partition in which the caller has a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedPartition {
    /// Its number.
    pub id: PartitionId,
    /// Its name. Except for `default`, this is the label of its token.
    pub name: Name,
    /// The caller's role.
    pub role: ClientRole,
    /// Its token, except for operators. Only the first one of a list has the mechanisms, which all share.
    pub token: Option<SlotInfo>,
}

/// Information about the slot and its token (CK_SLOT_INFO, CK_TOKEN_INFO).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotInfo {
    /// The group. Its id in hexadecimal is the serial number.
    pub group: GroupId,
    /// The token's label.
    pub label: String,
    /// The value of `born` for a client program that starts now.
    pub applied: LogIndex,
    /// The mechanisms that at least one member has, by number.
    pub mechanisms: Vec<MechanismInfo>,
    /// True if members without a quorum do not answer (`isolated_service = fence`).
    pub fences: bool,
    /// How the calling client logs in as the user.
    pub login: LoginMethod,
    /// The state of the user's PIN.
    pub user_pin: PinState,
    /// The state of the security officer's PIN.
    pub so_pin: PinState,
    /// For a member's own slot: the id and name of the member.
    pub member: Option<(MemberId, String)>,
}

/// The state of a PIN for the calling client, as in the CKF_*_PIN_* flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinState {
    /// False if no PIN is set.
    pub set: bool,
    /// This client's wrong PINs since its last successful login.
    pub tries: u32,
    /// The number of wrong PINs after which it is locked for this client.
    pub tries_max: u32,
}
