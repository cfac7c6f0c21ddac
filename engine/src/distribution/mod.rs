//! Which member executes the use of a key, if the group's service mode decides that and not the application.
//!
//! By default, each process selects members by itself, and nothing here runs. In the mode `active-passive`, a member
//! relays a use to the member that serves. In the mode `distributed`, it selects a member by one round of the failover
//! that applications use, with the connections between members in place of sockets. So health checks and load balancing
//! exist once. A KMIP client cannot select members, so its member does that in its place. A relayed call is not
//! distributed again.
//!
//! If the selected member fails, the relaying member reports that to the application, and does not try the next one.
//! The application must count the failed members itself: if the call also crashed the relaying member, that member's
//! count would be lost.
//!
//! With distribution by source, a table keeps each source at its member. The members copy their entries to each other
//! with their heartbeats, and not through the log. A use must not need a quorum, and a lost entry only means that a
//! source gets another member.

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
