//! The HTTP port. `keyraft_tests::http` has its groups and clients.

mod auth; // logins, and the routes of tokens
mod port; // TLS, limits and failover
