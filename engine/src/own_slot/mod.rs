//! A member's own slot, and the commands that make the members' tokens equal again.
//!
//! Besides the group's slot, an application can open the slot of a single member. It shows what that member's token
//! holds, and its calls are never forwarded. Only attempts to log in go to the primary, because the PINs belong to the
//! group.
//!
//! A change in this slot does not enter the log. A new object is stored, encrypted, in the file `direct` of the data
//! directory, and is used like a session object. A deleted object of the group is noted in the same file, so that the
//! reconciler does not import it again. The checks of templates, names and uses are those of `objects`, so this slot is
//! no way around them.
//!
//! `synchronize` ends these differences. An option of the group says whether they are undone or applied to the group.
//! Before an object is handed to the primary, the id of that request is stored, so the group creates the object only
//! once, whatever is interrupted. Then every member compares its whole token with the state.
//!
//! `key adopt` takes in the keys that a token held before keyraft. A key that can be wrapped is copied into the group.
//! Any other gets a reference in the member's own slot, because it cannot leave its token.

mod calls; // calls of applications
mod key_adoption; // takes the keys of this member's token into the group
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
