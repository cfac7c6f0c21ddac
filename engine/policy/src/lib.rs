//! Decides who may do what. A request of a client passes these steps:
//!
//! 1. The transport proves a [`Caller`], and [`may_send`] keeps it to its kind of request.
//! 2. [`admit`] applies the declaration of the request at the client's member, and writes the proven name into the request.
//! 3. A [`Guard`] checks the role in the partition at each member that the request passes.
//! 4. [`authorize`] makes the [`Permit`] at the member that executes it. A call to a slot reaches no object without
//!    one.
//! 5. The rules of [`key_uses`] compare that permit with the attributes of each key, and its scope with the key's label.
//! 6. On the way back, the guard, [`Admitted::restrict`] and [`ValueRequest`] take out what the caller may not see.
//!
//! The crate has no IO, clock, randomness or token, so each decision follows from its arguments alone and can be tested
//! as a table. It trusts the transport for who calls, and other members for the names in the calls that they pass on: a
//! hostile member has all keys anyway. It does not assume that its state is current. A member may be behind, so
//! refusals are confirmed at the read index, and the state machine checks the role of each change again.
//!
//! # Partitions
//!
//! The replicated state says which partition an object is in. Envelopes and tokens do not record the partition, and all
//! partitions share one SMK.
//!
//! - Every member holds every key, so a separate SMK for each partition would stop no attacker. Separate SMKs would
//!   multiply the work of joins and rotations, and moving a key to another partition would need a token operation.
//! - A caller must not learn that a handle exists in another partition. So the guard does not refuse such a handle. The
//!   lookup simply does not find the object, and the caller gets the same error code and text, at the same step of the
//!   checks, as for an unused handle. The guard also checks the answer, in case a handler has looked outside the
//!   partition.
//! - The name of a session object includes its partition, and the object's encryption authenticates that name.
//! - Handles and log indexes are counted for the whole group, so a client can tell from them how busy other partitions
//!   are.
//! - A member without a quorum may have missed a grant, so when it refuses a client, it marks the refusal as temporary.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod answer_view; // what each kind of client sees of an answer
mod caller; // who calls
mod guard; // surrounds a request at each member
pub mod key_dates; // the dates of a key's life cycle
pub mod key_owner; // the only client that gets the value of a registered key
pub mod key_uses; // what the attributes of an object permit
pub mod key_values; // withholds the values of keys in answers
pub mod names; // who may take a label or an id
pub mod object_flags; // the properties that operations and searches need
mod operator_limits; // operators of some partitions, or for backups
mod partition_rules; // what a call needs in its partition
mod permit; // the decision about a call
mod scopes; // grants that name keys, rings and values
mod senders; // which requests each kind of caller may send
#[cfg(test)]
mod tests;
pub mod usages; // keys that are made from others permit no more

pub use caller::Caller;
pub use guard::Guard;
pub use key_values::ValueRequest;
pub use object_flags::ObjectFlags;
pub use partition_rules::{named_objects, partition_failure_kind};
pub use permit::{Action, Facts, Permit, Refusal, authorize, login_role, logs_in_by_certificate};
pub use senders::{Admitted, admit, ends_own_access, may_send, suspended_operator_error, suspension_error};
