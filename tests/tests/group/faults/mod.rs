//! Members, tokens and disks that fail.

mod crash; // members that are killed under load
mod failover; // an application while members fail
pub(crate) mod faulty_token; // faulty tokens
mod full; // full tokens and disks
mod isolation; // force-quorum
mod lagging; // applications at members that are not up to date
mod long_running; // applications that run for months
pub(crate) mod lost; // lost tokens and data directories
mod rollback; // a majority that comes back from snapshots
mod scrub; // damaged envelopes and tokens
mod token_outage; // tokens that go away, and refused PINs
mod under_load; // all faults under load
