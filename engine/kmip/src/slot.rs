//! How a connection reaches the virtual slot.

use futures::future::BoxFuture;
use keyraft_client::objects::SendRequest;
use keyraft_protocol::{Answer, ApiError, ClientRequest};
use std::sync::Arc;

pub(crate) type SlotResult = Result<Answer, ApiError>;

/// The virtual slot, as the connection's client reaches it.
#[derive(Clone)]
pub struct Slot(Arc<dyn Fn(ClientRequest) -> BoxFuture<'static, SlotResult> + Send + Sync>);

impl Slot {
    /// `send` executes a request under the client's name, and repeats it if that can help.
    pub fn new(
        send: impl Fn(ClientRequest) -> BoxFuture<'static, SlotResult> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(send))
    }
}

impl SendRequest for Slot {
    fn send(&self, request: ClientRequest) -> impl Future<Output = SlotResult> + Send {
        (self.0)(request)
    }
}
