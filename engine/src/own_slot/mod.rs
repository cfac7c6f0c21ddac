//! A member's own slot, and the commands that make the members' tokens equal again.

mod calls; // calls of applications
mod key_adoption; // takes the keys of this member's token into the group
mod resolution; // undoes the changes, or applies them to the group
mod synchronize; // compares the replicated state with all tokens

use crate::context::Context;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::logins::Logins;
use crate::objects::Objects;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::serving::Serving;
use keyraft_protocol::Comparison;
use keyraft_token::Token;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The objects in this member's token.
pub(crate) struct OwnSlot {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    logins: Arc<Logins>,
    objects: Arc<Objects>,
    /// Requests a full comparison from the reconciler.
    comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
}

impl OwnSlot {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it uses")]
    pub fn new(
        cx: &Arc<Context>,
        token: &Token,
        index: &Arc<ObjectIndex>,
        local_changes: &Arc<LocalChanges>,
        quorum: &Arc<Quorum>,
        keyring: &Arc<Keyring>,
        serving: &Arc<Serving>,
        logins: &Arc<Logins>,
        objects: &Arc<Objects>,
        comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cx: cx.clone(),
            token: token.clone(),
            index: index.clone(),
            local_changes: local_changes.clone(),
            quorum: quorum.clone(),
            keyring: keyring.clone(),
            serving: serving.clone(),
            logins: logins.clone(),
            objects: objects.clone(),
            comparisons,
        })
    }
}
