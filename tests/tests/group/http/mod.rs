//! The HTTP port. `keyraft_tests::http` has its groups and clients.

mod auth; // logins, and the routes of tokens
mod kv; // secret/
mod logins; // JWTs, certificates, and the keys of issuers
mod port; // TLS, limits and failover
mod transit; // formats, batches and conventions
mod transit_members; // rotations, grants and outages
