//! Types of keys and their mechanisms.

mod imports; // certificates and check values
mod input_lengths; // wrong lengths, and the limits of all interfaces
mod key_types; // the less common curves, sizes and HMAC keys
mod mechanisms; // advertised flags, wrapping, and the codes for wrong data
pub(crate) mod post_quantum; // ML-DSA, ML-KEM and SLH-DSA
mod streams; // long MACs and AES-GCM
