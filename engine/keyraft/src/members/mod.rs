//! The status of a group, and the changes of its members, as an operator sees them from outside.
//!
//! The status needs no quorum, because it matters most when there is none. Changes name a member by its name, which passes
//! on to its replacement, so a quorum first confirms whom the name means. A removal is refused if the group would lose a
//! key or its quorum with it, unless the caller forces it.
//!
//! Members send no events. A thread asks for the status once a second, and a pure function turns two statuses into the
//! events between them. So the events always lead to the present state, also after a failover or an outage.

pub(crate) mod changes; // the status, invitations, removals and roles
pub(crate) mod events; // the thread that watches the status, and what has changed
#[doc(hidden)]
pub mod removal; // also for the commands
