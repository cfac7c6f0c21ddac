//! Single calls of an application at a member's socket, without the module and its retries.

use crate::STEP_LIMIT;
use keyraft_core::domain::{ClientId, LogIndex, RequestId};
use keyraft_node::engine::SocketClient;
use keyraft_protocol::{Answer, ApiError, ClientRequest, Role, SecretBytes, SlotCall, SlotRequest};

/// The call of an application that has seen this index, and under which this number of members was lost.
pub async fn call(
    socket: &SocketClient,
    seen: LogIndex,
    members_lost: u8,
    request: SlotRequest,
) -> Result<Answer, ApiError> {
    let call = SlotCall { seen, tries: 1 + members_lost, members_lost, ..SlotCall::new(request) };
    socket.call(ClientRequest::Slot(Box::new(call)), STEP_LIMIT).await
}

/// An attempt to log in.
pub async fn login(socket: &SocketClient, role: Role, pin: &str, sequence: u64) -> Result<Answer, ApiError> {
    let attempt = RequestId { client: ClientId { born: LogIndex(1), nonce: 77 }, sequence };
    let pin = SecretBytes(pin.as_bytes().to_vec().into());
    call(socket, LogIndex(0), 0, SlotRequest::Login { role, pin, attempt }).await
}
