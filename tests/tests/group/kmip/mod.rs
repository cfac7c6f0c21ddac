//! The KMIP port.

mod baseline; // destroyed objects, the names in certificates, and Log
mod crypto; // KMIP's cryptographic operations and key formats
mod enrollment; // the certificates of KMIP clients
mod locate; // Locate by every attribute
mod port;
mod products; // the requests of databases, hypervisors and storage
pub(crate) mod pykmip; // the KMIP port
pub(crate) mod script; // runs scripts against KMIP ports
mod wrapping; // wrapped keys, and the Digest of sensitive ones
mod years; // five years of a database
