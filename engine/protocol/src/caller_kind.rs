//! The kinds of callers of the virtual slot, and how a call encodes them.

use crate::slot::SlotCall;

/// The `process` of all calls of KMIP clients. Many of them open a connection for each request, and nothing shows
/// which connections belong together.
const KMIP_PROCESS: u64 = u64::MAX;

/// Who makes a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerKind {
    /// An operator, who needs no PIN.
    Operator,
    /// A client of the KMIP port.
    Kmip,
    /// An application with a certificate.
    Application,
    /// Any other application, such as one at the member's socket.
    Local,
}

impl SlotCall {
    /// Who makes this call. Valid once a member has set [`SlotCall::who`].
    pub fn caller_kind(&self) -> CallerKind {
        match self.who.application_name() {
            _ if self.who.is_operator() => CallerKind::Operator,
            _ if self.process == KMIP_PROCESS => CallerKind::Kmip,
            Some(_) => CallerKind::Application,
            None => CallerKind::Local,
        }
    }

    /// Makes this the call of a KMIP client.
    pub fn mark_as_kmip(&mut self) {
        self.process = KMIP_PROCESS;
    }
}
