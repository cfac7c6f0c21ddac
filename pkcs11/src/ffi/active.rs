//! An error ends the operation that a function continues, even if its arguments could not be read (PKCS#11 v3.1
//! section 5.8.2 and the similar ones).

use crate::module;
use crate::operation::OperationKind;
use crate::session::Session;

/// What a function continues.
#[derive(Clone, Copy)]
pub(super) enum Active {
    Digest,
    Keyed(OperationKind),
    /// A message of several parts. Its operation stays active for the next message.
    Message(OperationKind),
}

impl Active {
    /// Ends it, if it is active.
    pub fn end(self, session: &Session) {
        match self {
            Self::Digest => session.cancel_digest(),
            Self::Keyed(kind) => module::cancel(session, kind).unwrap_or_default(),
            Self::Message(kind) => drop(session.take_multipart(kind)),
        }
    }
}
