//! Lets other crates sign with a key of the group: rustls, rcgen, and those that take the traits of `signature`.
//!
//! All of them sign synchronously, and a signature here may wait for a failover. In async code, that would hold a worker
//! of the program's runtime. So x509-cert gets a signer that is really async, and a TLS handshake, whose signature is deep
//! within rustls, is polled as a whole on threads of the library.

#[cfg(feature = "rustls")]
pub(crate) mod handshake;
pub(crate) mod signature_traits;
pub(crate) mod signing_key;
