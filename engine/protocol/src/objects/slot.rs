//! Requests to the virtual slot, which applications make through the PKCS#11 module. If there is a suitable
//! CKR_ constant, the error contains it ([`FailureKind::Pkcs11`](crate::FailureKind::Pkcs11)).
//! The order of the variants is the wire format.

use crate::declaration::requests;
use crate::objects::call::{alteration, query, setting, usage};
use crate::objects::key_management::is_revocation;
use crate::{
    BatchPart, CallInfo, CallRoute, Change, ClientRequest, CreateMethod, DeletedObject, GuardedCall, InDoubt,
    KeyLocks, KeyManagement, Persistence, Role, SecretBytes, StreamId, StreamStep, Ticket, TopologyHint,
    ValueAnswer, ValueCall,
};
use cryptoki_sys::{
    CKF_DECAPSULATE, CKF_DERIVE, CKF_ENCAPSULATE, CKF_UNWRAP, CKF_WRAP, CKM_SLH_DSA_KEY_PAIR_GEN,
};
use keyraft_core::domain::Feature::{Base, KeyUses, KmipSearches, RingSettings};
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, Attributes, ClientRole, Envelope, Generation, GroupId,
    KeyAlgorithm, KeyFingerprint, LogIndex, LoginMethod, Mechanism, MechanismInfo, MemberId, Name, ObjectId,
    PartitionId, RequestId, SessionObjectId, UseKind, is_slow_signature,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::time::Duration;

requests! {
    /// A request to the virtual slot.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum SlotRequest -> CallInfo<'_> {
        /// Information about the slot and its token.
        Info => query(Base);

        /// C_Login. If it is repeated with the same attempt id, a wrong PIN counts once.
        Login {
            role: Role,
            pin: SecretBytes,
            /// Identifies the attempt.
            attempt: RequestId,
        } => usage(Base).routed(CallRoute::Change);

        /// Replaces a ticket by a new one that is created with the latest envelope key.
        Renew => usage(Base);

        /// C_SetPIN, for the role that is logged in, or for the user if nobody is. A logged-in caller receives a
        /// ticket for the new PIN, others receive Done. The request id of the change also identifies the attempt
        /// with the old PIN.
        // This and the next two need no approval: the state machine refuses them from operators, who have `pin set` and
        // `key delete`.
        SetPin {
            /// Identifies the attempt.
            change: Change,
            old: SecretBytes,
            new: SecretBytes,
        } => setting(Base);

        /// C_InitPIN, by the security officer.
        InitPin {
            change: Change,
            /// The user's new PIN.
            pin: SecretBytes,
        } => setting(Base);

        /// C_InitToken: deletes all objects of the group, if the group's option allows it.
        InitToken {
            change: Change,
            /// The security officer's PIN.
            pin: SecretBytes,
        } => setting(Base);

        /// C_FindObjectsInit: the handles of matching objects of the group, ascending.
        Find {
            /// All attributes must be equal.
            template: Attributes,
            /// Continue after this object.
            after: Option<ObjectId>,
        } => {
            // A search for a value would confirm a guessed one.
            let find = if template.keys().any(|attribute| attribute.is_secret_part()) { usage } else { query };
            // A member of release 0.3.0 would find nothing.
            let is_by_index = template.contains_key(&AttributeType::KMIP_SEARCH);
            let feature = if template.contains_key(&AttributeType::RING_SEARCH) { RingSettings } else { Base };
            if is_by_index { find(KmipSearches).during_upgrade() } else { find(feature) }
        };

        /// The readable attributes of an object of the group.
        // No read needs approval, because the values of keys and data objects are left out of an operator's answers.
        Read(object: ObjectId) => query(Base);

        /// Creates objects by any function of PKCS#11.
        Create {
            change: Change,
            /// Whether they are token objects or session objects.
            keep: Persistence,
            /// The function with its parameters.
            by: Box<CreateMethod>,
        } => match keep {
            Persistence::Replicated | Persistence::Protected => setting(Base),
            // A session object without an answer has no owner, and does not matter.
            Persistence::Session => usage(Base),
        }
        .guarded([by.used_key(), None], GuardedCall::Create(*keep, by));

        /// C_SetAttributeValue.
        SetAttributes {
            change: Change,
            /// The object.
            key: KeyRef,
            attributes: Attributes,
        } => match key {
            KeyRef::Object(_) if attributes.contains_key(&AttributeType::RING_CHANGE) => alteration(RingSettings),
            KeyRef::Object(_) => alteration(Base),
            KeyRef::Session { .. } => usage(Base),
        }
        .revoking(is_revocation(attributes).then_some(*change))
        .guarded([Some(key), None], GuardedCall::Modify(attributes));

        /// C_DestroyObject for an object of the group.
        Destroy { change: Change, object: ObjectId } =>
            alteration(Base).guarded_object(*object, GuardedCall::Delete);

        /// A complete operation with a key.
        Use {
            key: KeyRef,
            kind: UseKind,
            mechanism: Mechanism,
            data: SecretBytes,
        } => usage(Base).guarded([Some(key), None], GuardedCall::Use(kind, mechanism, &data.0));

        /// C_WrapKey.
        Wrap {
            mechanism: Mechanism,
            wrapping: KeyRef,
            /// The key to wrap.
            key: KeyRef,
        } => usage(Base).guarded([Some(key), Some(wrapping)], GuardedCall::Wrap(mechanism, key, wrapping));

        /// C_GenerateRandom with a member's token.
        Random {
            /// The number of bytes, at most [`RANDOM_MAX_BYTES`](keyraft_core::limits::RANDOM_MAX_BYTES).
            bytes: u32,
        } => usage(Base);

        /// Like Read, and includes the attributes of the objects that the application will probably read next.
        ReadAhead {
            /// The requested object.
            object: ObjectId,
            /// The next objects, at most [`READ_AHEAD_MAX`](keyraft_core::limits::READ_AHEAD_MAX).
            next: Vec<ObjectId>,
        } => query(Base);

        /// Encrypts a session object under the current generation, so that it outlives its own.
        Reseal {
            /// Its name, which stays the same.
            name: SessionObjectId,
            /// The object.
            sealed: Box<Sealed>,
        } => usage(Base);

        /// The caller's partitions, whichever slot the call names.
        Partitions => query(Base).routed(CallRoute::Receiver);

        /// A call that only operators may make.
        Manage(call: KeyManagement) => call.info();

        /// A step of an operation that is too long for Use.
        Stream {
            key: KeyRef,
            kind: UseKind,
            mechanism: Mechanism,
            step: StreamStep,
        } => usage(Base).guarded([Some(key), None], GuardedCall::Stream);

        /// Like Read, for KMIP's Get. Members leave the values of keys out of all other answers to KMIP, so that the audit
        /// log names only the keys that its clients have received.
        ReadValue(object: ObjectId) => query(Base);

        /// Stores, deletes, reads or watches values.
        Values(call: Box<ValueCall>) => call.info();

        /// Succeeds once no member can use keys without what was acknowledged before. Needs feature level 9.
        AwaitMembers => usage(KeyUses).routed(CallRoute::Primary);
    }
}

impl SlotRequest {
    /// What is unknown if an attempt has no answer.
    pub fn in_doubt(&self) -> InDoubt {
        self.info().in_doubt
    }

    /// True if the primary executes it in a slot of the group.
    pub fn is_change(&self) -> bool {
        matches!(self.info().route, CallRoute::Change | CallRoute::Primary)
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

/// The answer to a [`crate::SlotCall`].
#[derive(Debug, Serialize, Deserialize)]
pub struct SlotReply {
    /// The last index that the answering member has applied.
    pub index: LogIndex,
    pub answer: SlotAnswer,
    /// True if a search was answered without contact to a primary, so that new objects may be missing. Also true
    /// for attributes from a state that is older than [`crate::SlotCall::seen`].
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
    Fingerprints(Vec<KeyFingerprint>),
    /// The answer to Values.
    Values(ValueAnswer),
}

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
    pub id: PartitionId,
    /// Its name. Except for `default`, this is the label of its token.
    pub name: Name,
    pub role: ClientRole,
    /// Its token, except for operators. Only the first one of a list has the mechanisms, which all share.
    pub token: Option<SlotInfo>,
}

/// Information about the slot and its token (CK_SLOT_INFO, CK_TOKEN_INFO).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotInfo {
    /// The group. Its id in hexadecimal is the serial number.
    pub group: GroupId,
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

impl SlotRequest {
    /// The calls as which it counts against a quota: about one for each tenth of a second that a token works on it.
    pub fn cost(&self) -> u32 {
        let generation =
            |mechanism: &Mechanism, public: &Attributes| match public.get(&AttributeType::MODULUS_BITS) {
                Some(AttributeValue::Number(0..=2048)) => 2,
                Some(AttributeValue::Number(2049..=4096)) => 20,
                Some(_) => 200,
                None if mechanism.number == CKM_SLH_DSA_KEY_PAIR_GEN => 2,
                None => 1,
            };
        let of_part = |part: &BatchPart| match part {
            BatchPart::GeneratePair { mechanism, public, .. } => generation(mechanism, public) - 1,
            _ => 0,
        };
        match self {
            Self::Use { kind, mechanism, .. } if is_slow_signature(kind, mechanism) => 10,
            Self::Create { by, .. } => match &**by {
                CreateMethod::GeneratePair { mechanism, public, .. } => generation(mechanism, public),
                CreateMethod::Batch(batch) => batch.parts.iter().map(of_part).fold(1, u32::saturating_add),
                _ => 1,
            },
            _ => 1,
        }
    }

    /// True if it generates a key for which [`KeyAlgorithm::is_large_rsa`] holds.
    pub fn generates_large_key(&self) -> bool {
        let Self::Create { by, .. } = self else { return false };
        match &**by {
            CreateMethod::GeneratePair { public, .. } => is_large(public),
            CreateMethod::Batch(batch) => batch
                .parts
                .iter()
                .any(|part| matches!(part, BatchPart::GeneratePair { public, .. } if is_large(public))),
            _ => false,
        }
    }
}

impl ClientRequest {
    /// The time for this request, if others have `usual`.
    pub fn timeout(&self, usual: Duration) -> Duration {
        if self.generates_large_key() { usual.max(limits::CALLER_WAITS_MAX) } else { usual }
    }

    fn generates_large_key(&self) -> bool {
        match self {
            Self::Slot(call) => call.request.generates_large_key(),
            Self::Operator(call) => call.request.generates_large_key(),
            _ => false,
        }
    }
}

fn is_large(public: &Attributes) -> bool {
    let Some(AttributeValue::Number(bits)) = public.get(&AttributeType::MODULUS_BITS) else { return false };
    KeyAlgorithm::of_rsa(*bits).is_some_and(KeyAlgorithm::is_large_rsa)
}

/// Refers to an object: an object of the group by its handle, or a session object by its encrypted form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRef {
    /// An object of the group.
    Object(ObjectId),
    /// A session object. If `sealed` is missing, a member that does not know the name answers
    /// [`SlotAnswer::SendSealed`].
    Session {
        name: SessionObjectId,
        /// The encrypted object.
        sealed: Option<Box<Sealed>>,
    },
}

/// A session object as stored by the module: an [`EnvelopeContent`](keyraft_core::domain::EnvelopeContent),
/// encrypted with the group's envelope key, with group and name as associated data. Only members can decrypt
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The generation of the envelope key.
    pub generation: Generation,
    /// The encrypted content.
    pub envelope: Envelope,
}
