//! Who may do what, and what an attacker finds.

pub(crate) mod audit; // the audit log
mod certificates; // rotation of the CA, and renewal
mod clients; // applications on other machines
mod guards; // no second feature leads around a guard
mod limits; // quotas, and attacks on logins
mod management; // host configurations, operators and `settings push`
mod partition_table; // every request against every role
mod secrets; // no plaintext keys
mod store_attacks; // altered and rolled back stores
