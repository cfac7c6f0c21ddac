//! What turns separate processes into a group: [`raft`] orders their changes, and [`transport`] carries their
//! requests and those of their callers. Neither knows what a key is, nor uses the other. `keyraft-engine` connects them.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod blocking; // work on other threads
pub mod envelope; // the envelope keys of a running member
pub mod log_throttle; // limits repeated log messages
pub mod raft; // the replicated log
pub mod timer; // the timer of periodic tasks
pub mod transport; // connections between members, and from their callers
