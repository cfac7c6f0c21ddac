//! Invites and admits members. A new member receives the SMK and the envelope keys, and with them all keys of the
//! group.
//!
//! So it needs two things. An invitation says that an operator wants this member, and pins the TLS keys of the group.
//! The secret of a cloning domain says that its token may have the keys. The handshake that proves this secret is in
//! [`keyraft_custody::admission`]. Only a member that has the same domain can answer it. That is the primary if
//! possible, and any other member refers the joining one to it.
//!
//! After the proof, the primary commits the new member, and only then are the keys sent. So no token has the SMK
//! without being in the member list. If the answer is lost, the joining member repeats the join, and is recognized by
//! its keys. A member that was ever in sync is not readmitted this way, because its disk may have acknowledged entries.
//!
//! A member with a new token takes the same steps, with its TLS key in place of an invitation. That is refused while
//! the member still runs with its old token, because the request then comes from a copy of its data directory.
//!
//! A running member announces changes of its address, its token and its domains, so that the member list stays true.

mod announcements; // keeps this member's entry in the member list up to date
mod domain_store; // stores and changes this member's cloning domains
mod joins; // combines the handshake with the log, the token and the CA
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
