//! Host configurations: which servers applications use, and in which order.
//!
//! The group stores them, and sends each to the applications that are bound to it. A `HostConfig` and a `Cluster` hold only
//! names. Each change is one edit that the state machine applies, so two operators never overwrite each other's changes
//! with what they have read earlier.

pub(crate) mod cluster;
pub(crate) mod host_config;
