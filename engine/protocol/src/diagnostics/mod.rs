//! What shows the state of a group.

pub(crate) mod activity; // recent activity, for the dashboard
pub(crate) mod coverage; // which members have which objects
pub(crate) mod dependencies; // what depends on some of the members
pub(crate) mod own_state; // lists without a quorum, and failed lookups
pub(crate) mod scrub; // the verification of envelopes and tokens
pub(crate) mod standing; // whether a member's state is that of its group
pub(crate) mod status; // the status of a group and of its members
pub(crate) mod telemetry; // diagnostics
