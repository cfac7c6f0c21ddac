//! The test of a group's whole life: long sequences of all operations, compared with a model after every step.
//!
//! A step is a command of the program `keyraft`, or an event of a machine, such as a kill or a return to a snapshot. A
//! [`Site`] executes it, in the simulation or with real processes. The test knows only what an operator would: it reads
//! `keyraft status`, and repairs the group by the steps of the manual. So a wrong verdict or a wrong advice fails a life, just
//! as a lost key does.
//!
//! Steps never overlap, so the model needs no search for an order. It is a set of states nevertheless. A command without a
//! decided outcome may take effect at once, later or never, and after a rollback of disks the group may continue from any
//! earlier state. What the members then show narrows the set again, and a life fails if no state is left.
//!
//! A life is also a script. A failing one is reduced until no step can be left out, and the rest is a regression test as it
//! is.
//!
//! A new feature is one row in `operations.rs`. [`coverage`] fails for a command or a request that no step uses, unless it
//! lists the reason.

// A module uses only those of the groups before it, and of its own group.
mod audit; // which answered changes must have audit records (pure)
mod contents; // a value with its earlier contents and its lifetime (pure)
pub mod coverage; // which commands and requests are drawn
mod model; // the states that the group may be in (pure)
mod recovery_keys; // the operator's three recovery keys
mod site; // where the members run
mod state; // keys, partitions and roles, and their changes (pure)
mod step; // an operation's name and arguments (pure)

mod approvers; // who approves requests
mod operator; // what the operator knows, its commands, and actions on machines
mod view; // reads the state of one member by using it

mod checks; // what must hold after every step
mod revocations; // what was reported as final holds everywhere

mod access_tokens; // access tokens and JWT bindings
mod approvals; // rules, and commands that wait for them
mod backups; // backups, restores and new cluster epochs
mod ceremonies; // locking, ceremonies, and changes of the recovery keys
mod changes; // the steps that the model predicts
mod declared; // `apply` and `export`
mod machines; // kills, rollbacks, joins, removals and upgrades
mod macs; // a MAC in parts, with real members only
mod peers; // new groups, and members that leave or are replaced with a join secret
mod repair; // does what docs/how-to/recover.md says
mod ring; // a key ring of the library, with real members only
mod scopes; // the scope of the application's grant
mod transit; // key rings at the HTTP port, only in the simulation
mod values; // puts, deletes, reads and watches of values

mod transactions; // transactions, lifetimes, earlier contents, leases and locks of values

mod generator; // draws the next step
mod operations; // the table of all operations
mod run; // one life
mod script; // lives as text (pure)

pub use operator::{Check, Counts, Progress, Violation};
pub use run::{Steps, live};
pub use script::{Script, shrink};
pub use site::{Action, HttpPort, HttpTask, MACHINES, Site, at_http_port, block_on};
pub use step::Step;

/// The names of the operations that the simulation executes.
pub fn operation_names() -> impl Iterator<Item = &'static str> {
    let simulated = operations::OPERATIONS.iter().filter(|one| one.topic != operations::Topic::Real);
    simulated.map(|operation| operation.name)
}
