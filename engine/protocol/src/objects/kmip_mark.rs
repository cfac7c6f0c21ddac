//! How a call between members shows that it comes from a KMIP client.

use crate::SlotCall;

/// The `process` of all calls of KMIP clients. Many of them open a connection for each request, and nothing shows
/// which connections belong together.
const KMIP_PROCESS: u64 = u64::MAX;

impl SlotCall {
    /// True if it has the mark. Any client can set it, so it only counts after a member has admitted the call.
    pub fn is_marked_as_kmip(&self) -> bool {
        self.process == KMIP_PROCESS
    }

    /// Sets the mark, or removes it.
    pub fn mark_as_kmip(&mut self, is_kmip: bool) {
        if is_kmip != self.is_marked_as_kmip() {
            self.process = if is_kmip { KMIP_PROCESS } else { 0 };
        }
    }
}
