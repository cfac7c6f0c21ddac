//! Clients, operators and their certificates.

pub(crate) mod certificates; // the expiry of certificates, and the KMIP CA
pub(crate) mod management; // host configurations and operators
pub(crate) mod topology; // what applications fetch
