//! The HTTP port. `keyraft_tests::http` has its groups and clients.
