//! Programs and files of earlier releases.

mod migrate; // data directories of commit b75852a
mod released_backups;
mod stopped_groups; // recorded groups of three
pub(crate) mod upgrade; // members and modules of different releases
