//! What releases have stored, and how a group of any release gets to the newest feature level.
//!
//! What users have stored opens for ever, but programs work together across only one release. So this folder knows all
//! feature levels, and no other code knows one below 8, the level of release 0.3.0. Other code sees only the current
//! types, and asks for a `Feature` by its name. `Feature::Base` stands for all that level 8 has.
//!
//! # Stored values describe their own form
//!
//! bincode writes neither the names nor the number of a struct's fields, so a struct cannot gain a field once it is
//! released. Without a rule for this, new data would be squeezed into old fields, and the code would be organized by
//! release instead of by topic. So values are converted when they are encoded or decoded: here for entries and for the
//! state, and in `engine/core/src/compat` for the three kinds of value that messages contain too.
//!
//! **The encoding depends on the value, not on the level.** A member decodes an entry before it knows the group's level at
//! that entry. It also sends the entry on, and hashes it for the history's digest. So decoding an entry and encoding it
//! again must give the same bytes, and the decoded command records which form it had. A proposal is converted to the form
//! of the group's level once, before it enters the log.
//!
//! **One table describes all entries.** Each row has an entry's number, its fields and its feature. Encoding, decoding and
//! the check of the level are generated from it, so a command without a row does not compile. A second, frozen enum with
//! conversions would repeat every command three times. The enums within commands are matched exhaustively for the same
//! reason.
//!
//! **A value keeps its released form as long as it fits that form.** The group's options and a token's capabilities are
//! contained in many other types. In its released form, each has a field with only two possible values. A third value
//! there announces *numbered fields*: optional fields that are each encoded with a number, so that more can be added. It is
//! written only when a newer field is in use, so the containing types need no second version. The state knows its own
//! level, and from level 8 on its encoding ends with numbered fields. Any other struct within a command cannot grow: to
//! extend it, add a command.
//!
//! **An unknown field of a stored value is an error.** Members that skipped different parts of an entry would reach
//! different states. Unknown fields may be skipped only in answers to requests.
//!
//! A self-describing format such as protobuf would need none of this, but the released bytes would have to stay readable
//! beside it.
//!
//! # Raft converts an old group
//!
//! Take a stopped group at level 7 whose three logs end at the entries 100, 98 and 95. No member knows whether its tail
//! was committed. The upgrade also depends on its index: it sets the point of erasure, begins the revisions, and is followed
//! by the history's first digest. Members that each converted their own files would therefore diverge. Choosing the longest
//! log would discard the other members. So the conversion is an entry like any other:
//!
//! 1. A member opens a state of any level, and replays its log with the rules of that level.
//! 2. While [`State::awaits_upgrade`](crate::State::awaits_upgrade), the member serves nothing, and holds its tasks back
//!    (`engine/src/context/upgrade.rs`). So no feature has to work at an old level, and no proposal has to be put into an
//!    old form.
//! 3. The election and replication settle the tails, and each member announces its release.
//! 4. Once every member's record has level 8 or a higher one, the primary proposes `Upgrade`, and all members convert at
//!    its index.
//!
//! A lost member blocks that entry until an operator removes it. The check cannot be relaxed, because old logs may contain
//! upgrades that were rejected for this reason, and a replay must reject them again.
//!
//! A new group begins at the newest level of its first member. The first state of a new epoch, after a forced quorum, a
//! restore or a migration, has one member and no log, so it is upgraded at once, by the same function.

mod checkpoint; // the state in checkpoints, snapshots and backups
mod level; // the group's feature level, and its upgrade
mod log; // commands in the log
mod rules; // what `apply` does only from some level on
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use level::Level;
pub(crate) use rules::Rule;
