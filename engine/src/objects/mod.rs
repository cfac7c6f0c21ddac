//! The group's slot as the members implement it: the calls with which the PKCS#11 module, the KMIP port, the library
//! and the commands create, find, use, change and delete objects.
//!
//! # Three kinds of call
//!
//! - A *use* of a key involves neither the log nor another member. The member that was asked checks the permit and the
//!   key's attributes, and calls its token. It checks again afterwards, so that no result follows the answer to a
//!   deletion. If nothing has to be waited for, all this runs on the connection's own thread.
//! - A *read* is answered from the state, the index and the envelopes. What is not found is searched again at the read
//!   index, because this member may not have applied an acknowledged creation yet.
//! - A *change* runs at the primary, and is answered when the members in sync have followed. It carries a request id,
//!   and the state records its result. So a client may repeat it at any member, also after the primary has changed.
//!
//! A member that cannot execute a call passes it on: `forwarding` says to whom.
//!
//! # The life of a key
//!
//! 1. The primary's token generates the key as a session object, wraps it, unwraps it once as a test, and destroys
//!    both. The primary commits the envelope. The object now exists in the state, but nobody can see it.
//! 2. The reconciler of each member imports it, on the primary too. So every token gets its keys from their envelopes, and a
//!    creation that fails leaves nothing behind.
//! 3. When all members in sync have reported the import, the primary commits `Finalize`, which makes the object
//!    visible, and answers. Members with session objects import the key before the envelope is committed. If all in sync
//!    have done so, the first entry makes the object visible, and there is no second.
//! 4. A change of attributes proposes the next version of the envelope. The entry takes effect only if no other change
//!    of the object was committed first. Otherwise the primary reads the object again.
//! 5. A deletion makes the object invisible at once, and is answered when the tokens have destroyed it. Ids are never
//!    reused, so a member that was away cannot bring an object back.
//!
//! A session object takes only the first step, without the log: it is encrypted and returned to the module.
//!
//! # What the primary decides
//!
//! Attributes are encrypted in the log, so the state machine cannot see labels. Whatever depends on them is decided at
//! the primary: that a name is unused, that no key takes the name of a protected one, and which object is the value of
//! a name. `names` and `values` say how such a decision stays valid until its entry is applied.
//!
//! # The parts
//!
//! [`Objects`] hands each call to one of its parts. Each part uses only those in the rows below its own.
//!
//! | part | job |
//! | --- | --- |
//! | [`Values`], [`Streams`] | values by name; operations that are too long for one call |
//! | [`Creation`], [`Reads`] | has the token make objects, and replicates them; searches and reads |
//! | [`Planner`], [`Names`], [`Operations`], [`Identities`] | checks templates; checks labels and ids; uses keys; compares keys |
//! | [`Lookup`] | finds the object of a handle |
//! | [`Permits`], [`SessionObjects`] | asks the policy; opens and seals session objects |

mod call; // the permit, the time limit and the errors of a call
mod changes; // creates, changes and deletes the group's objects, at the primary
mod creation; // checks templates, and has the token make new objects
mod dispatch; // executes a call at this member
mod erasure; // erases purged objects and earlier versions from this member's files
mod forwarding; // calls that this member cannot execute
mod key_identity; // fingerprints, and whether a key exists
mod lookup; // from a handle to its object
mod names; // who may take a label or an id
mod operations; // operations with keys
mod reads; // searches and reads objects
mod session_objects; // objects that the module keeps
mod streams; // operations that are too long for one call
mod values; // values by name

pub(crate) use call::{SlotError, SlotResult, attempt_limit, by_operator, to_slot_result};
pub(crate) use creation::Destination;
pub(crate) use creation::plan::{ObjectSource, origin_of, set_token_attributes};

use crate::audit::AuditLog;
use crate::context::{Context, Tasks};
use crate::diagnostics::operation_log::OperationLog;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::logins::Logins;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::reconciler::ObjectIndex;
use crate::rotation::Rotation;
use crate::router::Router;
use crate::serving::Serving;
use call::Permits;
use creation::Creation;
use creation::plan::Planner;
use key_identity::Identities;
use keyraft_token::Token;
use lookup::Lookup;
use names::Names;
use operations::Operations;
use reads::Reads;
use session_objects::SessionObjects;
use std::sync::Arc;
use streams::Streams;
use values::Values;

/// Executes the calls to the virtual slot. Other features use its public parts directly.
pub(crate) struct Objects {
    cx: Arc<Context>,
    token: Token,
    keys: Arc<EnvelopeKeys>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    rotation: Arc<Rotation>,
    logins: Arc<Logins>,
    operation_log: Arc<OperationLog>,
    pub permits: Arc<Permits>,
    pub session_objects: Arc<SessionObjects>,
    pub lookup: Arc<Lookup>,
    operations: Arc<Operations>,
    pub names: Arc<Names>,
    pub planner: Arc<Planner>,
    pub creation: Arc<Creation>,
    pub reads: Arc<Reads>,
    pub identities: Arc<Identities>,
    pub streams: Arc<Streams>,
    pub values: Arc<Values>,
}

impl Objects {
    #[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
    pub fn new(
        cx: Arc<Context>,
        token: Token,
        keys: Arc<EnvelopeKeys>,
        index: Arc<ObjectIndex>,
        quorum: Arc<Quorum>,
        keyring: Arc<Keyring>,
        audit: Arc<AuditLog>,
        quotas: Arc<Quotas>,
        primary: Arc<Primary>,
        serving: Arc<Serving>,
        router: Arc<Router>,
        rotation: Arc<Rotation>,
        logins: Arc<Logins>,
        operation_log: Arc<OperationLog>,
    ) -> Self {
        let permits = feature!(Permits, cx, quotas, logins);
        let session_objects = feature!(SessionObjects, cx, token, keys, keyring, rotation);
        let lookup = feature!(Lookup, cx, index, quorum, keyring, session_objects);
        let operations = feature!(Operations, cx, token, keyring, serving, session_objects, lookup);
        let names = feature!(Names, cx, index, quorum, keyring, primary, lookup);
        let planner = feature!(Planner, cx, index, lookup);
        let creation = feature!(
            Creation,
            cx,
            token,
            index,
            quorum,
            keyring,
            audit,
            quotas,
            primary,
            serving,
            rotation,
            session_objects,
            names
        );
        let reads = feature!(Reads, cx, token, index, quorum, keyring, serving, logins, lookup, operations);
        let identities = feature!(Identities, cx, token, index, keyring, serving);
        let streams = feature!(Streams, cx, token, lookup, operations);
        let values = feature!(
            Values, cx, keys, quorum, keyring, audit, quotas, primary, serving, router, permits, names,
            creation
        );
        Self {
            cx,
            token,
            keys,
            quorum,
            keyring,
            audit,
            quotas,
            primary,
            serving,
            router,
            rotation,
            logins,
            operation_log,
            permits,
            session_objects,
            lookup,
            operations,
            names,
            planner,
            creation,
            reads,
            identities,
            streams,
            values,
        }
    }

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        tasks.spawn(self.clone().age_kept_objects());
        tasks.spawn(erasure::erase_unused_envelopes(self.cx.clone()));
        tasks.spawn(self.streams.clone().expire());
        tasks.spawn(self.clone().report_uses());
        tasks.spawn(self.clone().rotate_rings_on_schedule());
        tasks.spawn(self.values.clone().maintain());
        tasks.spawn(self.values.clone().expire_leases());
    }
}
