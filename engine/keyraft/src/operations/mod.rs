//! The one implementation of what an operator does, for `Admin` and for the commands of the program `keyraft`.
//!
//! This module is public only for that program, and is no part of the library's interface: it changes with any release.
//! The functions for a running group take the caller's way to it as a [`SendRequest`], need no async runtime, and fail
//! with the group's own errors, from which the commands derive their exit codes.

#![allow(clippy::missing_errors_doc, reason = "the methods of Admin document the errors")]

pub mod backups; // reads and records backups
#[cfg(feature = "hsm-member")]
pub mod client_folder; // the files of a client
pub mod clients; // clients, grants and quotas
#[cfg(feature = "hsm-member")]
pub mod ensure; // brings up a member
#[cfg(feature = "hsm-member")]
pub mod files; // writes credentials and backups
pub mod finality; // whether a revocation is final
pub mod key_rings; // which keys belong to a ring
pub mod members; // invites and removes members, and changes their roles
pub mod partitions; // partitions and PINs
pub mod requests; // optional and simultaneous requests
pub mod status; // the verdict about a group
pub mod values; // listings and watches

use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::ApiError;
use keyraft_client::protocol::typed::TypedRequest;

/// Sends a request, and returns its result.
pub async fn request<T>(group: &impl SendRequest, typed: TypedRequest<T>) -> Result<T, ApiError> {
    (typed.read)(group.send(typed.request).await?)
}
