//! The part of OpenBao's HTTP API that its clients use: translates their requests into calls to the virtual slot. It
//! stores nothing and checks no permission itself: the slot does both, as for the PKCS#11 module and for KMIP.
//!
//! A [`Connection`] answers one request after another. It reads the `route`, asks the [`Member`] whose token it is,
//! and only then reads the body into `fields`. The handler of the mount gets a `session` in the caller's partition, and
//! returns a `reply` or a `failure`. Sockets, TLS and timeouts belong to the program that implements [`Member`].
//!
//! # Reasons
//!
//! **There is no separate gateway process**, for the reasons that `engine/kmip` gives.
//!
//! **Sessions outlast connections.** sops and `bao` connect anew for each command, and each new session would cost a
//! login and an entry in the group's table of clients. A session holds no right: the slot checks each of its calls
//! against the present grant.
//!
//! **What was listed is kept until the member's state changes, and not for some time.** With a time limit, a member
//! would encrypt with the previous version after another one has answered a rotation. Without a cache, each use would
//! wait for a read index, and fail without a quorum.
//!
//! **An option that keyraft lacks is refused.** OpenBao only warns about fields that it does not know. If keyraft did
//! the same for `derived`, the tenants of a service would silently share one key.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod auth; // logins, and the tokens that they give
mod connection; // the way of a request
mod failure; // errors with their status codes (pure)
mod fields; // the loosely typed fields of a request (pure)
mod kv; // secret/
mod member; // what the translation needs of its member
mod reply; // the envelope of an answer (pure)
mod route; // methods, paths and namespaces (pure)
mod session; // what is kept of a client between its requests
mod sys; // what clients ask before they work
mod transit; // transit/

pub use connection::{BODY_MAX_BYTES, Connection};
pub use keyraft_protocol::Issuing;
pub use member::{Client, Health, Jwks, Member, Sender};
pub use session::Sessions;
