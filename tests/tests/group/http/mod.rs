//! The HTTP port. `keyraft_tests::http` has its groups and clients.

mod auth; // logins, and the routes of tokens
mod kv;
mod port; // TLS, limits and failover // secret/
