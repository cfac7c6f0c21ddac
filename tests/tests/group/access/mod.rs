//! Who may do what, and what an attacker finds.

pub(crate) mod approvals; // commands that need several operators
pub(crate) mod audit; // the audit log
mod audit_find; // recorded uses, and the logs of all members
mod audit_values; // the records of values
mod certificates; // rotation of the CA, and renewal
mod clients; // applications on other machines
mod effects; // every effect through every interface against every guard
mod guards; // no second feature leads around a guard
mod limits; // quotas, and attacks on logins
mod management; // host configurations, operators and `settings push`
mod partition_table; // every request against every role
mod protected_names; // no other key takes the name of a protected one
mod restrictions; // `key restrict`
mod scopes; // grants that name keys, rings and values
mod secrets; // no plaintext keys
mod stolen_operators; // suspensions, and keys that only their operators hold
mod store_attacks; // altered and rolled back stores
