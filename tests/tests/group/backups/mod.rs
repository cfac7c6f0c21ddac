//! Backups, and keys that come back from them.

pub(crate) mod backup; // backup files
mod backup_keys;
pub(crate) mod fingerprints; // what identifies a key
mod kept; // deleted keys on disks and in backups
mod other_histories; // backups in which the ids of the running group mean other keys
mod recovery; // the offline recovery key
mod recovery_keys; // other recovery keys
mod restored_groups; // whom a restored group serves, and its former members
mod unattended; // backups that are written, pruned and checked without the recovery key
