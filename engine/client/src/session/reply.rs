//! The answers of the virtual slot, by the type that a caller expects.

use crate::failover::GroupCallError;
use cryptoki_sys::CKR_DEVICE_ERROR;
use keyraft_core::domain::{AttributeRecord, MemberId, ObjectId};
use keyraft_protocol::{
    Answer, ApiError, CreatedObject, Sealed, SecretBytes, SlotAnswer, SlotInfo, SlotReply, Ticket,
};

/// An answer does not belong to its request.
#[derive(Clone, Copy, Debug)]
pub struct UnexpectedAnswer;

impl From<UnexpectedAnswer> for ApiError {
    fn from(_: UnexpectedAnswer) -> Self {
        Self::unexpected_answer()
    }
}

impl From<UnexpectedAnswer> for GroupCallError {
    fn from(_: UnexpectedAnswer) -> Self {
        Self::Failed(ApiError::pkcs11(CKR_DEVICE_ERROR, ApiError::unexpected_answer()))
    }
}

/// The reply to a call of an application or of an operator.
#[derive(Debug)]
pub struct Reply {
    /// What the virtual slot has sent.
    pub body: Box<SlotReply>,
    /// The member that executed the call. Only operators learn it.
    pub by: Option<MemberId>,
}

/// The result of a search.
#[derive(Debug)]
pub struct Found {
    /// The ids, ascending.
    pub objects: Vec<ObjectId>,
    /// True if there are more.
    pub more: bool,
    /// False if no primary has confirmed it, so that new objects may be missing.
    pub is_confirmed: bool,
}

impl TryFrom<Answer> for Reply {
    type Error = UnexpectedAnswer;

    fn try_from(answer: Answer) -> Result<Self, UnexpectedAnswer> {
        match answer {
            Answer::Slot(body) => Ok(Self { body, by: None }),
            Answer::Operator { by, reply } => Ok(Self { body: reply, by: Some(by) }),
            _ => Err(UnexpectedAnswer),
        }
    }
}

macro_rules! expect {
    ($reply:expr, $($answer:pat => $value:expr),+) => {
        match $reply.body.answer {
            $($answer => Ok($value),)+
            _ => Err(UnexpectedAnswer),
        }
    };
}

impl Reply {
    /// The answer to Destroy.
    pub fn done(self) -> Result<(), UnexpectedAnswer> {
        expect!(self, SlotAnswer::Done => ())
    }

    /// The answer to Info.
    pub fn info(self) -> Result<SlotInfo, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Info(info) => *info)
    }

    /// The answer to Login and Renew.
    pub fn ticket(self) -> Result<Ticket, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Ticket(ticket) => ticket)
    }

    /// The answer to Find.
    pub fn found(self) -> Result<Found, UnexpectedAnswer> {
        let is_confirmed = !self.body.may_be_stale;
        expect!(self, SlotAnswer::Found { objects, more } => Found { objects, more, is_confirmed })
    }

    /// The answer to Read.
    pub fn record(self) -> Result<AttributeRecord, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Record(record) => *record)
    }

    /// The answer to ReadAhead for `object`.
    pub fn records(self, object: ObjectId) -> Result<Vec<(ObjectId, AttributeRecord)>, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Record(one) => vec![(object, *one)], SlotAnswer::Records(all) => all)
    }

    /// The answer to Create.
    pub fn created(self) -> Result<Vec<CreatedObject>, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Created(created) => created)
    }

    /// The answer to Use, Wrap and Random.
    pub fn output(self) -> Result<SecretBytes, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Output(output) => output)
    }

    /// The answer to Reseal.
    pub fn resealed(self) -> Result<Sealed, UnexpectedAnswer> {
        expect!(self, SlotAnswer::Resealed(sealed) => sealed)
    }

    /// True if the call has to be repeated with the encrypted forms of its session objects.
    pub fn needs_sealed(&self) -> bool {
        matches!(self.body.answer, SlotAnswer::SendSealed(_))
    }
}
