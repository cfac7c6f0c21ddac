//! Tests of complete groups.

mod access;
mod backups;
mod commands;
mod faults;
mod http;
mod keys;
mod kmip;
mod locks;
mod membership;
mod network;
mod releases;
mod replication;
mod sites;
mod tokens;
