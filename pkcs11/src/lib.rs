//! A PKCS#11 module in which each partition of a group of keyraft members is a single slot. Buffer
//! lengths and similar details are never sent to a member.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]

mod attribute; // converts attributes between C and Rust
mod config; // finds client.toml
mod group_client; // sends calls to the members of a group
mod mechanism; // the mechanisms of the slot
mod operation; // operations with a key
mod output; // output buffers of callers
mod rv; // return values
mod session; // sessions with their operations
mod slot; // the state of a slot: identity, login, session objects

mod module; // slots, sessions and all functions, in safe Rust

mod ffi; // the C interface, and the only module with `unsafe`
