//! Which member serves which process of an application.

mod relay; // one attempt of a relayed call
mod service_mode; // sends uses of keys where the service mode wants them
mod session_pickup; // copies the source table to the other members
mod source_table; // the member of each source, and its copies at other members
#[cfg(test)]
mod tests;

pub use source_table::{PickupCursor, Source, SourceTable, batch_bytes_max};

use crate::context::Context;
use crate::diagnostics::operation_log::OperationLog;
use crate::objects::Objects;
use crate::quorum::Quorum;
use crate::router::Router;
use crate::serving::Serving;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// What a member needs to distribute calls.
#[derive(derive_new::new)]
pub(crate) struct Distributor {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    operation_log: Arc<OperationLog>,
    objects: Arc<Objects>,
    this: Weak<Self>,
    #[new(default)]
    pool: Mutex<Option<Arc<service_mode::Pool>>>,
    #[new(default)]
    sources: Mutex<SourceTable>,
}
