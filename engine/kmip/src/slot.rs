//! How a connection reaches the virtual slot.

use crate::failure;
use futures::FutureExt;
use futures::future::{BoxFuture, pending, select};
use keyraft_client::objects::SendRequest;
use keyraft_core::domain::{KeyDefaults, PartitionId};
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest};
use std::sync::Arc;
use std::time::Duration;

pub(crate) type SlotResult = Result<Answer, ApiError>;
type AsyncFunction<In, Out> = Arc<dyn Fn(In) -> BoxFuture<'static, Out> + Send + Sync>;

/// What changes depend on, apart from their objects.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// The client's `--keys`. None for a client that an early release has added.
    pub keys: Option<KeyDefaults>,
}

impl Settings {
    pub(crate) fn is_readable(self) -> bool {
        self.keys == Some(KeyDefaults::Readable)
    }
}

/// The virtual slot, as the connection's client reaches it.
#[derive(Clone)]
pub struct Slot {
    send: AsyncFunction<ClientRequest, SlotResult>,
    settings: AsyncFunction<Duration, Option<Settings>>,
    log: Option<AsyncFunction<(PartitionId, String), ApiResult<()>>>,
    sleep: fn(Duration) -> BoxFuture<'static, ()>,
}

impl Slot {
    /// `send` executes a request under the client's name, and repeats it if that can help.
    pub fn new(
        send: impl Fn(ClientRequest) -> BoxFuture<'static, SlotResult> + Send + Sync + 'static,
    ) -> Self {
        let settings = |_| async { Some(Settings::default()) }.boxed();
        Self {
            send: Arc::new(send),
            settings: Arc::new(settings),
            log: None,
            sleep: |_| pending::<()>().boxed(),
        }
    }

    /// `settings` reads the client's settings at the read index, and keeps trying for the given time. It
    /// returns None without a quorum.
    #[must_use]
    pub fn with_settings(
        self,
        settings: impl Fn(Duration) -> BoxFuture<'static, Option<Settings>> + Send + Sync + 'static,
    ) -> Self {
        Self { settings: Arc::new(settings), ..self }
    }

    /// Limits the wait for changes that an answer does not depend on.
    #[must_use]
    pub fn with_timer(self, sleep: fn(Duration) -> BoxFuture<'static, ()>) -> Self {
        Self { sleep, ..self }
    }

    /// Enables the operation Log. `log` writes a client's message to the audit log.
    #[must_use]
    pub fn with_log(
        self,
        log: impl Fn((PartitionId, String)) -> BoxFuture<'static, ApiResult<()>> + Send + Sync + 'static,
    ) -> Self {
        Self { log: Some(Arc::new(log)), ..self }
    }

    pub(crate) async fn log(&self, partition: PartitionId, text: &str) -> failure::Result<()> {
        let log = self.log.as_ref().ok_or_else(|| failure::unsupported("Log"))?;
        Ok(log((partition, text.into())).await?)
    }

    /// Cancels `work` after this time.
    pub(crate) async fn run_within(&self, limit: Duration, work: BoxFuture<'_, ()>) {
        select(work, (self.sleep)(limit)).await;
    }

    pub(crate) async fn settings(&self, patience: Duration) -> Option<Settings> {
        (self.settings)(patience).await
    }
}

impl SendRequest for Slot {
    fn send(&self, request: ClientRequest) -> impl Future<Output = SlotResult> + Send {
        (self.send)(request)
    }
}
