//! How requests refer to objects. The order of the variants is the wire format.

use keyraft_core::domain::{Envelope, Generation, ObjectId, SessionObjectId};
use serde::{Deserialize, Serialize};

/// Refers to an object: an object of the group by its handle, or a session object by its encrypted form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRef {
    /// An object of the group.
    Object(ObjectId),
    /// A session object. If `sealed` is missing, a member that does not know the name answers
    /// [`SlotAnswer::SendSealed`](crate::SlotAnswer::SendSealed).
    Session {
        /// Its name.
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
