//! Backups and restores.

pub(crate) mod backup; // reading a backup
