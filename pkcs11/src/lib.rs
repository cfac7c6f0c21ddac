//! A PKCS#11 module in which each partition of a group of keyraft members is a single slot. Buffer
//! lengths and similar details are never sent to a member.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]

mod attribute; // converts attributes between C and Rust
mod attribute_cache; // the attributes of the group's objects
mod cipher_stream; // multi-part encryption and decryption
mod config; // finds client.toml
mod group_client; // sends calls to the members of a group
mod hash; // hashes, which need no member
mod mechanism; // the mechanisms of the slot
mod member_slot; // a slot for a single member
mod member_stream; // long MACs and AES-GCM
mod multipart_message; // messages in several parts
mod object; // session objects
mod operation; // operations with a key
mod output; // output buffers of callers
mod precheck; // checks of mechanisms and keys before a request
mod rv; // return values
mod session; // sessions with their operations
mod slot; // the state of a slot: identity, login, session objects

mod create; // creates objects
mod digest; // hashes in the application's process
mod generated_iv; // IVs of AES-GCM that the application leaves to the token
mod group_slots; // the slots of a group's partitions
mod initialization; // C_Initialize and forks
mod message; // message-based operations
mod module; // slots, sessions and all functions, in safe Rust
mod search; // searches for objects

mod ffi; // the C interface, and the only module with `unsafe`
mod hash_and_sign; // splits mechanisms that hash and sign
mod info; // the structures of C_GetInfo and similar functions
