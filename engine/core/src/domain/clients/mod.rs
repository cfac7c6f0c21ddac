//! Clients: who they are, how they reach the group, and what they may do.
//!
//! A client is known by the TLS key of its certificate, or by its user id at a member's socket. It has a role in each
//! of its partitions, and quotas. A host configuration tells it which servers to use. Nearly all of this is changed
//! by one type, `ManagementChange`, so that one request carries, authorizes and records such a change, and the state
//! machine applies it once.

pub mod access_token; // the logins that expire
pub mod client; // clients and operators, with their logins and quotas
pub mod host_config; // the servers that an application uses, with edits and checks
pub mod jwt_binding; // which JWTs log in as a client
pub mod machine_client; // the client of a member's machine
pub mod management; // changes to host configurations, bindings and operators
pub mod partition; // partitions, and the roles of their clients
pub mod scope; // what a grant names
pub mod virtual_address; // IP addresses that move between members
