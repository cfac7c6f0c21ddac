//! Programs and files of earlier releases.

mod hellos; // programs from before 0.3.0 are refused
mod migrate; // data directories of commit b75852a
mod released_backups;
mod stopped_groups; // recorded groups of three
pub(crate) mod upgrade; // members and modules of different releases
