//! Declared state: `apply` makes a group match a file, and `export` prints the file that it matches already.
//!
//! A group changes one log entry at a time, and other operators and other runs change it too. So a file is not applied
//! as one transaction. The command reads the group, plans the steps that are missing, executes them, and reads the group
//! again. It reports success only when a fresh plan is empty. An interrupted run therefore needs no record: the next one
//! finds what is left, and several can run at once.
//!
//! The plan is a pure function of the file and the group, and a dry run shows that same plan. Two rules shape it:
//!
//! - Nothing that cannot be brought back goes by itself. A key is never deleted or replaced, and every other removal
//!   needs `--prune`. A key that has left is not generated again under its name, because applications would get a key
//!   that decrypts none of their data.
//! - One team's mistake delays nobody else. Revocations come first, a part that the group is known to refuse is left out,
//!   and a failed step holds up only those that depend on it.
//!
//! Neighbouring keys, and neighbouring clients, are made at the same time. The report has the order of the plan.
//!
//! `settings push` is an export of one group's options and host configurations, which is applied to another. The file
//! names members by their names, so it means the right servers there.

pub(crate) mod apply; // the command, which goes on past the steps that fail, and its report
mod execute; // makes one change
pub(crate) mod export; // the present state as a file
pub mod file; // the format (pure)
pub mod plan; // compares a file with a group (pure)
pub mod present; // reads what a group has
pub(crate) mod push; // `settings push`
