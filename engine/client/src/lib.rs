//! The client side of a group: connections to members, their health, load balancing, and failover. It starts
//! no threads and needs no async runtime, because the PKCS#11 module runs inside other programs.
//!
//! A call passes through four layers. [`objects`] and [`session`] turn what the caller wants into requests, with
//! request ids and a login. [`failover`] repeats each request until a member answers it. It asks [`balance`] for the
//! order of the members, and tells [`health`] how each attempt has ended. A [`Connection`] carries one attempt.
//! Beside them, [`topology`] and [`trust`] keep the list of members and their keys up to date.
//!
//! Without threads there are no heartbeats, so a client learns about members only while it makes a call. The upper
//! layers are async all the same, because the simulator and the members run them on their runtime. Over [`Sockets`],
//! each step blocks, and [`run_blocking`] runs the future to its end.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[cfg(test)]
extern crate self as keyraft_client; // for a test module that other crates include

pub mod approval; // signs approvals
pub mod balance; // selection of the member to ask
mod call_error; // why a member has not answered
pub mod config; // client.toml
mod connection; // a connection to one member
pub mod failover; // retries at other members
pub mod health; // health of each member, as a client sees it
pub mod objects; // token objects, for programs without the PKCS#11 module
pub mod operator_folder; // the files of `keyraft operator add`
pub mod session; // request ids, the seen index and the login of a client
pub mod stream; // operations that are too long for one call
pub mod tcp; // socket options
pub mod tls; // TLS configurations
pub mod tls_pipe; // TLS over a blocking socket
pub mod toml_file; // reads the TOML files that people write
pub mod topology; // host configurations that the group publishes
pub mod trust; // which servers a client accepts as members

pub use call_error::CallError;
pub use connection::{
    Connection, Connector, Credentials, MemberAddress, PendingConnect, PendingRequest, Received, Resolver,
    Sockets, look_up, permission_advice, run_blocking,
};
pub use keyraft_core::{
    atomic_file, clock, codec, domain, escape, events, fields, key_encoding, limits, mutant, simulation,
    staged_file, text, time_format,
};
pub use keyraft_protocol as protocol;
