//! Mechanisms, and what the token of a member can do.

pub mod ability; // what a token can do
pub mod fips; // what is approved in FIPS mode
pub mod input_lengths; // the lengths that keys and mechanisms permit
pub mod mechanism; // mechanisms with their parameters
pub mod mechanism_table; // the supported mechanisms
pub mod member; // members, and the capabilities of their tokens
pub mod pkcs11_names; // names of PKCS#11 constants
