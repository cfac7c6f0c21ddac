//! How objects are created, found, used and deleted.
//!
//! Every interface ends in the same `SlotRequest`, which is one function of PKCS#11. An application sends it within a
//! `SlotCall`, with the ticket of its login. An operator sends it within an `OperatorCall`, needs no PIN, and may
//! need approval instead. A call carries all that a member needs, even a session object in encrypted form, so any
//! member can take over when another is lost. Only the steps of a stream have to return to their member.

pub(crate) mod call; // the sender of a call, its route and its approval
pub(crate) mod create; // the functions that create objects
pub(crate) mod key_adoption; // `key adopt`
pub(crate) mod key_copy; // copies between groups
pub(crate) mod key_management; // what only operators do with objects
pub(crate) mod slot; // requests to the virtual slot, and their answers

use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ContentKey, Envelope, KeyAlgorithm, ObjectClass, ObjectId,
    RequestId,
};
use serde::{Deserialize, Serialize};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// A call to the virtual slot by an application.
    Slot(call: Box<SlotCall>) = 9 => call.info();

    /// A call to the virtual slot by an operator.
    Operator(call: Box<OperatorCall>) = 22 => call.info();

    /// Sets an attribute of an object if it has an expected value.
    CompareAndSet(request: Box<CompareAndSet>) = 21 =>
        modification(Base).guarded_as(Guarded::CompareAndSet(request));

    /// Makes an object of a single member's own slot an object of a partition.
    // With an envelope from a copy of a store, an operator could copy any key into any partition.
    Adopt(adoption: Box<Adoption>, partition: PartitionId) = 18 => write(Base)
        .sent_by(Senders::Members)
        .in_partition(*partition)
        .with("source_objects", adoption.content.object)
        .audited("adopt", adoption.content)
        .shown_as("key adopt");

    /// Takes the keys that the member's token already holds into the group.
    KeyAdoption(request: KeyAdoptionRequest) = 32 => request.info();

    /// A step of a copy between two groups.
    KeyCopy(step: Box<KeyCopyRequest>) = 35 => step.info().shown_as("key copy");
}}}
pub(crate) use client_requests;

/// Atomically sets an attribute if it has an expected value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CompareAndSet {
    /// Repeating it with the same id executes it once, with the same result.
    pub request: RequestId,
    /// Requests with a lower sequence will not be repeated.
    pub watermark: u64,
    pub object: ObjectId,
    /// The attribute, which must be modifiable.
    pub attribute: AttributeType,
    /// The expected value. None if the attribute must be absent.
    pub expected: Option<AttributeValue>,
    pub value: AttributeValue,
    /// How long the caller still waits: see [`crate::SlotCall::time_left_ms`].
    pub time_left_ms: u32,
}

/// An object of a single member that becomes an object of the group: the same key with a new id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adoption {
    /// Repeating it with the same id executes it once.
    pub request: RequestId,
    /// Its name on the member.
    pub content: ContentKey,
    /// Its content, encrypted under that name.
    pub envelope: Envelope,
}

/// An object with its readable attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRow {
    /// Its id, which is also its handle.
    pub object: ObjectId,
    pub class: ObjectClass,
    /// Type and size of a key.
    pub algorithm: Option<KeyAlgorithm>,
    /// Its readable attributes.
    pub attributes: Attributes,
    /// In the result of a creation: a message for each member that does not get it.
    pub warnings: Vec<String>,
}

impl ObjectRow {
    /// A byte array that is not empty.
    pub fn bytes(&self, attribute: AttributeType) -> Option<&[u8]> {
        match self.attributes.get(&attribute) {
            Some(AttributeValue::Bytes(bytes)) if !bytes.is_empty() => Some(bytes),
            _ => None,
        }
    }

    /// True if it has this flag with this value. A missing flag has neither.
    pub fn is(&self, flag: AttributeType, value: bool) -> bool {
        self.attributes.get(&flag) == Some(&AttributeValue::Bool(value))
    }
}
