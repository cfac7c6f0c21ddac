//! A call to the group, with what is known about its attempts.

use super::GroupCallError;
use crate::health::{CallClass, LostMembers};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{LogIndex, UseKind};
use keyraft_core::limits::CIPHER_OVERHEAD_MAX_BYTES;
use keyraft_protocol::{Answer, ClientRequest, InDoubt, SlotAnswer, SlotRequest, ValueCall};
use std::time::{Duration, Instant};

/// The result of a call, and whether an attempt may have been executed although its answer was lost.
#[derive(Debug)]
pub struct GroupCallResult<A = Answer> {
    pub answer: Result<A, GroupCallError>,
    /// The answer to an attempt was lost: it may have been executed.
    pub answer_lost: bool,
}

/// A call in progress.
#[derive(Clone)]
pub(super) struct PendingCall {
    pub request: ClientRequest,
    pub class: CallClass,
    pub started: Instant,
    pub deadline: Instant,
    /// The timeout at one member, unless no other one is healthy.
    pub attempt_timeout: Duration,
    /// What is unknown if an attempt has no answer.
    pub in_doubt: InDoubt,
    /// True if it may be sent again after a loss.
    pub repeatable: bool,
    pub answer_lost: bool,
    /// The number of members that refused this application in the last round.
    pub refusals: usize,
    /// The number of rounds that were started.
    pub rounds: u32,
    pub members_lost: LostMembers,
    /// True if a member makes this call for an application, which repeats it if necessary.
    pub is_relayed: bool,
    /// True for the second attempt of a hedged request.
    pub is_hedge: bool,
    /// The member to try first, instead of the one that the load balancing selects.
    pub first_member: Option<usize>,
    /// The member of the last attempt.
    pub last_member: Option<usize>,
}

impl PendingCall {
    pub fn new(request: ClientRequest, class: CallClass, timeout: Duration, replay_bytes_max: usize) -> Self {
        let started = Clock.now();
        // A member that distributes a call continues the count of its caller.
        let members_lost = match &request {
            ClientRequest::Slot(call) => LostMembers::from(call.members_lost),
            _ => LostMembers::default(),
        };
        Self {
            repeatable: data_bytes(&request) <= replay_bytes_max,
            in_doubt: request.in_doubt(),
            attempt_timeout: request.timeout(class.attempt()),
            request,
            class,
            started,
            deadline: started + timeout,
            answer_lost: false,
            refusals: 0,
            rounds: 0,
            members_lost,
            is_relayed: false,
            is_hedge: false,
            first_member: None,
            last_member: None,
        }
    }

    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Clock.now())
    }

    /// True for an application's call that takes a hop more at any other member than the primary: a change, or a read
    /// of values that needs the read index. A call that waits for changes of values can wait anywhere.
    pub fn prefers_primary(&self) -> bool {
        let ClientRequest::Slot(call) = &self.request else { return false };
        let needs_primary = |values: &ValueCall| {
            // The primary is the first to know that a lock is free.
            matches!(values, ValueCall::AwaitLock { .. }) || !values.is_local() && values.wait().is_zero()
        };
        !call.is_to_member_slot()
            && (self.in_doubt != InDoubt::Nothing || call.request.values().is_some_and(needs_primary))
    }

    /// True for searches, and for the diagnostics that complete a status. A report that mixed the answers of two members
    /// would call the state of an isolated one confirmed, or that of a healthy one outdated.
    pub fn stays_at_one_member(&self) -> bool {
        self.class == CallClass::Search
            || self.class == CallClass::Slow && self.request.info().works_without_quorum
    }

    pub fn mechanism(&self) -> Option<u64> {
        match &self.request {
            ClientRequest::Slot(call) => call.request.mechanism(),
            _ => None,
        }
    }

    /// Tells the member how long its answer is awaited, and what happened to earlier attempts. `ranked`
    /// is true if the member was selected among several.
    pub fn describe_attempt(&mut self, ranked: bool) {
        self.request.set_time_left(self.time_left());
        if let ClientRequest::Slot(call) = &mut self.request {
            call.ranked |= ranked;
            call.tries = call.tries.saturating_add(1);
            // The silent member may be lost. If the hedged request were passed on to it, that would count twice.
            call.members_lost = self.members_lost.count().max(self.is_hedge.into());
        }
    }

    /// See [`super::Attempt::may_resend`]. After a loss, the member must send a greeting first. It may be the lost
    /// one, which must not be counted again.
    pub fn may_resend(&self) -> bool {
        self.repeatable && !self.members_lost.is_any()
    }

    /// True if it may be at two members at the same time. After a loss it may not, because it could crash both.
    pub fn may_hedge(&self) -> bool {
        let is_use = matches!(
            &self.request,
            ClientRequest::Slot(call) if matches!(call.request, SlotRequest::Use { .. })
        );
        is_use && self.repeatable && !self.is_relayed && !self.members_lost.is_any()
    }

    /// A copy for a hedged request. It counts as a first attempt, which a member that does not serve refuses.
    /// Otherwise that member would forward it, probably to the silent one.
    pub fn copy_for_hedge(&self) -> Self {
        let mut copy = Self { is_hedge: true, ..self.clone() };
        if let ClientRequest::Slot(call) = &mut copy.request {
            call.tries = 0;
        }
        copy
    }

    /// True if the answer belongs to the kind of request that was sent.
    pub fn is_answered_by(&self, answer: &Answer) -> bool {
        matches!(self.request, ClientRequest::Slot(_)) == matches!(answer, Answer::Slot(_))
    }

    pub fn end(self, answer: Result<Answer, GroupCallError>) -> GroupCallResult {
        let answer = answer.map_err(|error| match error {
            GroupCallError::Failed(failure) if self.answer_lost => {
                GroupCallError::Failed(failure.or_indeterminate(self.in_doubt))
            }
            error => error,
        });
        GroupCallResult { answer, answer_lost: self.answer_lost }
    }
}

/// The result of a search at a member without a primary, or of a read there that is older than what this client has seen.
#[derive(Clone, Copy)]
pub(super) struct UnconfirmedAnswer {
    pub index: LogIndex,
    pub is_empty: bool,
}

impl UnconfirmedAnswer {
    /// None for all other answers, and if the request names its member.
    pub fn of(request: &ClientRequest, answer: &Answer) -> Option<Self> {
        let reply = match (request, answer) {
            (_, Answer::Slot(reply)) => reply,
            (ClientRequest::Operator(call), Answer::Operator { reply, .. }) if call.at.member.is_none() => {
                reply
            }
            _ => return None,
        };
        let is_empty = match &reply.answer {
            SlotAnswer::Found { objects, .. } => objects.is_empty(),
            SlotAnswer::Partitions(partitions) => partitions.is_empty(),
            SlotAnswer::Record(_) | SlotAnswer::Records(_) => false,
            _ => return None,
        };
        reply.may_be_stale.then_some(Self { index: reply.index, is_empty })
    }
}

/// The length of the application's data in a request, bytes.
fn data_bytes(request: &ClientRequest) -> usize {
    match request {
        ClientRequest::Slot(call) => match &call.request {
            // If an encryption may be repeated, so may the decryption of its result.
            SlotRequest::Use { kind: UseKind::Decrypt, data, .. } => {
                data.0.len().saturating_sub(CIPHER_OVERHEAD_MAX_BYTES)
            }
            SlotRequest::Use { data, .. } => data.0.len(),
            _ => 0,
        },
        _ => 0,
    }
}
