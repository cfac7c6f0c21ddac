//! A member's own slot, and the commands that make the members' tokens equal again.

mod calls; // calls of applications
mod key_adoption; // takes the keys of this member's token into the group
mod resolution; // undoes the changes, or applies them to the group
mod synchronize; // compares the replicated state with all tokens

use crate::context::Context;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::objects::Objects;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::serving::Serving;
use keyraft_protocol::Comparison;
use keyraft_token::Token;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The objects in this member's token.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct OwnSlot {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    objects: Arc<Objects>,
    /// Requests a full comparison from the reconciler.
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
}
