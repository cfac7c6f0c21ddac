//! Mechanisms, and what the token of a member can do.
//!
//! The members of a group may have different tokens, and the result of a call must not depend on which member gets
//! it. So one table says which mechanisms exist, with their parameters and lengths, and the module and the members
//! both check a call against it. Each member announces what its own token supports. From these announcements follows
//! what the group offers, and which member can execute a call.

pub mod ability; // what a token can do
pub mod fips; // what is approved in FIPS mode
pub mod input_lengths; // the lengths that keys and mechanisms permit
pub mod mechanism; // mechanisms with their parameters
pub mod mechanism_table; // the supported mechanisms
pub mod member; // members, and the capabilities of their tokens
pub mod pkcs11_names; // names of PKCS#11 constants
