//! Small secrets by name, and what is built on them: transactions, watches, leases, locks and mirrors.
//!
//! Each write has a revision, which is the same at every member. It is the condition of a compare-and-swap, and the place
//! from which a watch continues. Members keep no state for a watch: it asks for the changes after its position, and the
//! member answers when there are some. So a watch continues at any member after a failover, and in another process after
//! a restart, and reports each change once.
//!
//! Such a request occupies a thread and a connection while it waits. It must not take the threads of other calls, and a
//! thousand idle watches must not need a thousand connections. So the watches of a group share a few long polls, each on
//! a thread of its own, which puts the changes into their inboxes. A watch sends a request itself only if it is behind,
//! and that request does not wait.
//!
//! Leases and locks do not depend on the program's runtime or on the threads for calls either: an alarm begins each
//! renewal, on threads that do nothing else. Whether one is lost is decided by the clock, and not by an answer.

pub(crate) mod handle; // writes, reads and lists
pub(crate) mod history; // earlier contents
mod inbox; // the changes that a watch has received (pure)
#[cfg(feature = "hsm-member")]
pub(crate) mod kept; // what a purge erases
pub(crate) mod lease;
pub(crate) mod lock; // locks and elections
mod long_polls; // the requests in which watches wait
#[cfg(feature = "mirror")]
pub(crate) mod mirror;
#[cfg(feature = "mirror")]
mod mirror_decoding; // from JSON contents to a mirror's type (pure)
pub(crate) mod range; // reads of many values at one revision
mod renewal; // keeps a lease or a lock
pub(crate) mod threads; // the threads beside those for calls, and their limits
pub(crate) mod transaction;
mod update; // read, change and write until there is no conflict
pub(crate) mod value; // revisions, values, listings and changes as results
pub(crate) mod watch;
