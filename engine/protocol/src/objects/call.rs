//! What surrounds a request to the virtual slot: who sends it, with which login, and how long the sender waits.

pub use keyraft_core::domain::{Principal, Role};

use std::fmt::{self, Display};
use std::time::Duration;

use cryptoki_sys::CKR_DEVICE_ERROR;
use keyraft_core::domain::{
    ClientId, ClusterEpoch, Feature, LogIndex, MemberId, ObjectId, PartitionId, RequestId, ServiceMode,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};

use crate::declaration::read;
use crate::{
    ApiError, CallTarget, FailureKind, Guarded, GuardedCall, InDoubt, KeyRef, Persistence, RequestInfo,
    SecretBytes, Senders, SlotName, SlotRequest,
};

/// The `process` of all calls of KMIP clients. Many of them open a connection for each request, and nothing shows
/// which connections belong together.
const KMIP_PROCESS: u64 = u64::MAX;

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
    pub request: SlotRequest,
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

    /// True if it comes from a KMIP client. Any client can set this mark, so it only counts after a member has admitted
    /// the call.
    pub fn is_marked_as_kmip(&self) -> bool {
        self.process == KMIP_PROCESS
    }

    /// Sets that mark, or removes it.
    pub fn mark_as_kmip(&mut self, is_kmip: bool) {
        if is_kmip != self.is_marked_as_kmip() {
            self.process = if is_kmip { KMIP_PROCESS } else { 0 };
        }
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
    pub client: ClientId,
    /// Its name. Only this client may use the ticket.
    pub who: Principal,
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
    pub request: RequestId,
    /// Requests with a lower sequence will not be repeated.
    pub watermark: u64,
}

/// What is declared about a request to the virtual slot. Members ask for it several times in each call, so it allocates
/// nothing.
pub struct CallInfo<'a> {
    pub route: CallRoute,
    /// What is unknown if an attempt has no answer.
    pub in_doubt: InDoubt,
    feature: Feature,
    /// True if only the members that receive it need the feature.
    works_during_upgrade: bool,
    /// True if it only lists objects, so that read-only operators may send it.
    is_listing: bool,
    /// The id of a change with which an operator takes access away.
    revocation: Option<Change>,
    effect: Option<Effect<'a>>,
}

/// Where a call to the virtual slot is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRoute {
    /// Where the service mode says. A member's own slot executes it itself.
    Use,
    /// At the primary. A member's own slot executes it itself.
    Change,
    /// At the member that receives it, whichever slot it names.
    Receiver,
    /// At the primary, whichever slot it names.
    Primary,
}

/// What an operator needs approval for.
enum Effect<'a> {
    Objects([Option<ObjectId>; 2], GuardedCall<'a>),
    Value(GuardedCall<'a>),
    AnyValues,
}

/// A call that changes nothing that others can see.
pub(crate) fn usage(feature: Feature) -> CallInfo<'static> {
    CallInfo {
        route: CallRoute::Use,
        in_doubt: InDoubt::Nothing,
        feature,
        works_during_upgrade: false,
        is_listing: false,
        revocation: None,
        effect: None,
    }
}

/// One that also uses no key, and returns no secret to an operator.
pub(crate) fn query(feature: Feature) -> CallInfo<'static> {
    CallInfo { is_listing: true, ..usage(feature) }
}

/// A call that creates or sets something.
pub(crate) fn setting(feature: Feature) -> CallInfo<'static> {
    CallInfo { route: CallRoute::Change, in_doubt: InDoubt::Creation, ..usage(feature) }
}

/// A call that changes or deletes an object.
pub(crate) fn alteration(feature: Feature) -> CallInfo<'static> {
    CallInfo { in_doubt: InDoubt::Modification, ..setting(feature) }
}

impl<'a> CallInfo<'a> {
    pub(crate) fn routed(self, route: CallRoute) -> Self {
        Self { route, ..self }
    }

    pub(crate) fn during_upgrade(self) -> Self {
        Self { works_during_upgrade: true, ..self }
    }

    pub(crate) fn revoking(self, revocation: Option<Change>) -> Self {
        Self { revocation, ..self }
    }

    /// Only token objects count. A session object is the caller's own, or comes from a call that was approved.
    pub(crate) fn guarded(self, keys: [Option<&KeyRef>; 2], call: GuardedCall<'a>) -> Self {
        let objects = keys.map(|key| if let Some(KeyRef::Object(id)) = key { Some(*id) } else { None });
        Self { effect: (objects != [None, None]).then_some(Effect::Objects(objects, call)), ..self }
    }

    pub(crate) fn guarded_object(self, object: ObjectId, call: GuardedCall<'a>) -> Self {
        self.guarded([Some(&KeyRef::Object(object)), None], call)
    }

    pub(crate) fn guarded_value(self, call: GuardedCall<'a>) -> Self {
        Self { effect: Some(Effect::Value(call)), ..self }
    }

    pub(crate) fn revealing_any_values(self) -> Self {
        Self { effect: Some(Effect::AnyValues), ..self }
    }

    /// What follows for the request that carries the call.
    fn of_request(self, request: &'a SlotRequest, partition: PartitionId) -> RequestInfo<'a> {
        let Self { in_doubt, works_during_upgrade, .. } = self;
        let guarded = self.effect.and_then(|effect| match effect {
            Effect::Objects(ids, call) => {
                Some(Guarded::Call(partition, ids.into_iter().flatten().collect(), call))
            }
            Effect::Value(call) => request.values().map(|value| Guarded::Value(partition, value, call)),
            Effect::AnyValues => Some(Guarded::AnyValues(partition)),
        });
        RequestInfo { in_doubt, works_during_upgrade, guarded, ..read(self.feature) }
    }
}

impl SlotCall {
    pub(crate) fn info(&self) -> RequestInfo<'_> {
        let mut call = self.request.info();
        // Applications do what their roles permit. A program that contains the member can call as an operator.
        call.effect.take_if(|_| !self.who.is_operator());
        call.of_request(&self.request, self.partition()).sent_by(Senders::SlotClients)
    }
}

impl OperatorCall {
    pub(crate) fn info(&self) -> RequestInfo<'_> {
        let call = self.request.info();
        let senders = if call.is_listing { Senders::AllOperators } else { Senders::FullOperators };
        let (id, may_revoke) = (call.revocation, call.revocation.is_some());
        RequestInfo { senders, id, may_revoke, ..call.of_request(&self.request, self.at.partition) }
    }
}

// The steps of an operation that is too long for one call. Each may be repeated. The order of the variants is the
// wire format.

/// Identifies a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamId {
    /// The member whose token executes it. Other members pass its steps on.
    pub member: MemberId,
    /// A random name.
    pub name: [u8; 16],
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamStep {
    /// Begins it at any member.
    Begin {
        /// The length of the ciphertext of a decryption, for which the member reserves memory. Otherwise 0.
        ciphertext_bytes: u64,
    },
    Continue {
        id: StreamId,
        /// The number of bytes in all earlier parts.
        offset: u64,
        /// True if the client would rather begin again than wait for this member.
        can_replay: bool,
        /// What to do.
        action: StreamAction,
    },
    /// Frees it, if it still exists.
    Close(StreamId),
}

/// What a stream does next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamAction {
    /// Adds at most [`STREAM_PART_BYTES`](keyraft_core::limits::STREAM_PART_BYTES). Only an encryption has output.
    Update(SecretBytes),
    /// Ends the data, and returns as much of the remaining output. A shorter answer is the last one.
    Finish {
        /// The number of bytes that earlier steps of this kind have returned.
        from: u64,
    },
}

impl StreamStep {
    /// None if it begins a stream.
    pub fn id(&self) -> Option<StreamId> {
        match self {
            Self::Begin { .. } => None,
            Self::Continue { id, .. } | Self::Close(id) => Some(*id),
        }
    }
}

impl ApiError {
    /// The error of a stream that cannot continue at its member.
    pub fn stream_lost(why: impl Display) -> Self {
        Self::pkcs11(
            CKR_DEVICE_ERROR,
            format!("the operation has lost its member and has to be repeated: {why}"),
        )
    }

    /// True for [`ApiError::stream_lost`], and for the same code from a token.
    pub fn is_stream_lost(&self) -> bool {
        self.kind == FailureKind::Pkcs11 { code: CKR_DEVICE_ERROR }
    }
}
