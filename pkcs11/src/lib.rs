//! A PKCS#11 module in which each partition of a group of keyraft members is a single slot. Any application can load
//! it, it keeps working when any member fails, and it adds little time to an operation of the token.
//!
//! A call enters through `ffi`, which turns pointers into slices. `module` has each function in safe Rust. A `session`
//! holds its `operation`s, and a `slot` holds the login and the session objects, and sends requests through the
//! failover of `keyraft_client`. Buffer lengths and similar details of the C interface are never sent to a member.
//!
//! # Design
//!
//! - **The module keeps the state, and the members do the work.** Sessions, handles, searches, partial data and results
//!   are kept in the application's process. A member only gets complete operations. So any member can execute the next
//!   operation, and a failover has no state to restore. To make this possible, the module splits or collects the parts
//!   of multi-part operations. The exceptions are long MACs and AES-GCM, which are streamed to one member.
//! - **Blocking sockets, no threads.** GnuTLS and NSS forbid a module to start threads, and threads do not survive a
//!   fork. All threads of the application share a few persistent connections. No lock is held during a call.
//! - **A stack of its own.** A TLS handshake needs more stack than the 32 KiB that OpenSSL gives its asynchronous jobs.
//!   So a call on a short stack, or on one that is not its thread's, switches to a stack that the module keeps for the
//!   thread. Other calls do not switch, because garbage collectors expect a thread on its own stack. The module asks
//!   for the ends of that stack once for each thread, so a call only compares addresses.
//! - **One thread per application connection in the member**, on the Unix socket and, after the handshake, over TLS. If
//!   a call needs no other member or thread, the thread that read it also answers it. This takes one wake-up in each
//!   direction. With the asynchronous runtime and the token's own threads it would take four.
//! - **Session objects are kept by the module,** wrapped under the SMK and encrypted with the envelope key, so any
//!   member can unwrap a session object when the module sends it.
//!
//! # Consequences
//!
//! If the module has to collect the parts of an operation, the application gets the output only from the last call,
//! such as C_EncryptFinal. A member has a thread for each connection of an application, up to 1,024 on its Unix socket
//! and as many over TLS.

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
