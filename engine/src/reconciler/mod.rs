//! Makes the token match the replicated state. The state says which keys should exist, and the token is only a copy of
//! it. So replication, catching up after an absence, the recovery of a lost token and `synchronize` are the same
//! comparison at different times, and no step has to be remembered across a crash.
//!
//! # A round
//!
//! One task takes the objects that have changed since its last round, or all of them after a start, a snapshot or a
//! request. `plan` compares their versions in the state with those in the token, and lists imports and deletions. The
//! task executes these, updates the index of objects, and reports to the primary, which finalizes a change when every
//! member in sync has reported it. Each report contains everything again, so a lost one is harmless. An object that
//! fails is retried with a backoff, and does not hold up the others.
//!
//! A copy is destroyed only if a quorum has confirmed, since this start, a state without it. Otherwise a lost or
//! foreign data directory would clear a token that may hold the last copy of a key.
//!
//! # What keeps it fast
//!
//! - **Imports before the entry.** A member whose keys are session objects imports a new key when the primary asks it to,
//!   so that one entry can create and finalize the key (`prepared`). A member whose keys are token objects imports after
//!   the commit.
//! - **Imports after a restart are deferred.** A restart destroys all session objects. If the member was in sync
//!   before, and has the same token, it only makes a list of the keys that it had, and is then in sync again. It
//!   imports each listed key at the key's first use, or in the background. If the token then refuses the key, other
//!   members execute the calls with it, the import is retried, and `keyraft coverage` shows the failure.
//! - **A new member indexes while its token imports,** and the leader reads the next chunk of a snapshot while it sends
//!   the current one.
//! - **Attributes stay on disk.** Of an object's attributes, the replicated state contains only the class. The index in
//!   memory contains the object's flags, its label, the value of a public key, and hashes of the other attributes.
//!   Everything else is read from the envelope when it is needed.
//! - **Diagnostics read no list of all objects.** Each round also updates the `catalog`, which orders the finalized objects
//!   by name, by expiry and by the members that can hold them.
//! - **Written values are indexed together.** No token holds a data object, so the reconciler collects their writes for
//!   100 ms. Any other change of an object ends that wait, and so does a search. The index of values does not wait,
//!   because it must read each content before a later write lets the store delete it.

pub(crate) mod catalog; // the objects by name, by expiry and by their holders (pure)
mod compare; // updates the index of objects, and plans the steps
mod import_progress; // the progress, for `status`, `synchronize` and the primary
mod object_index; // an index of all objects
mod plan; // compares the state with the token (pure)
mod prepared; // objects that are imported before their entries
pub(crate) mod ring_index; // the versions and settings of key rings (pure)
mod sorted_list; // a compact sorted set (pure)
mod task; // the loop
mod token_monitor; // detects a token that fails
mod word_index; // finds objects by a part of their name (pure)

pub use catalog::{Catalog, SimilarObjects, StoredCertificate};
pub use compare::Replica;
pub(crate) use compare::open_stored;
pub use import_progress::{Progress, ReconcileFailure};
pub use object_index::ObjectIndex;
pub use plan::held_before_restart;
pub use prepared::Preparation;
pub use task::{Reconciler, Reporter};
pub use token_monitor::watch_token;
pub use word_index::is_found_by;
