//! The C interface, and the only module with `unsafe`. A panic is returned as CKR_GENERAL_ERROR and never unwinds
//! into C.

#![allow(unsafe_code, reason = "the C interface of the module")]

mod active; // the operations that an error ends
mod host; // the caller's stack, its cancellation, and its forks
#[macro_use]
mod entry; // turns a table of functions into entry points
mod input; // reads arguments
mod interfaces; // the interfaces of PKCS#11 v3
mod parameters; // reads mechanisms
mod results; // writes results

// The sections of the standard's chapter "Functions". Each is a table of functions with safe bodies.
mod digesting;
mod dual;
mod encryption;
mod general;
mod keys;
mod message_encryption;
mod objects;
mod parallel;
mod random;
mod sessions;
mod signatures;
mod slots;
