//! Invites and admits members. The handshake itself is in [`keyraft_custody::admission`].

mod announcements; // keeps this member's entry in the member list up to date
mod domain_changes; // adds and removes cloning domains
mod domain_store; // stores this member's cloning domains
mod joins; // combines the handshake with the log, the token and the CA
mod key_support; // whether a new token supports the keys
pub(crate) mod machine_secrets; // the group's secrets on this machine

pub use domain_store::{DomainStore, DomainStoreError};

use crate::access::Access;
use crate::context::Context;
use crate::discovery::{Discovery, Processes};
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use joins::Joins;
use keyraft_token::Token;
use std::sync::Arc;

/// Invites and admits members.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Admission {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    discovery: Arc<Discovery>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    processes: Arc<Processes>,
    primary: Arc<Primary>,
    access: Arc<Access>,
    domains: DomainStore,
    #[new(default)]
    joins: Joins,
}
