//! The formats and the state machine of commit b75852a. They never change. A type of the other crates is used only
//! where it is released, and so cannot change either, and had the same encoding then.

mod apply; // applies log entries
mod files; // reads the store
#[cfg(test)]
mod tests;
mod types; // the state and the commands

pub(crate) use files::Directory;
pub(crate) use types::{Member, OwnSlot};
