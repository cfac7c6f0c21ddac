//! Configures, starts and ends real members. Tests, fault tests and benchmarks add their own faults and measurements.
//! It has no test hooks, because benchmarks measure the shipped code.

mod files; // a member's directory and configuration
pub mod http; // a cheap client of OpenBao's API
pub mod issuer; // signs JWTs
mod ports; // ports for servers
mod process; // a member's commands and its two processes

pub use files::{
    MemberFiles, SOFTHSM, TokenLibrary, configure_softhsm, create_private_dir, replace_private,
    set_token_faults, write_private,
};
pub use ports::free_port;
pub use process::{MemberProcess, select_member};

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn every_member_has_its_own_port() {
        let ports: BTreeSet<u16> = (0..250).map(|_| super::free_port()).collect();
        assert_eq!(ports.len(), 250, "{ports:?}");
    }
}
